"""Cleans the store of a mesh from outside: through a running node, or otherwise by opening the store directly."""

import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager

from meshflow.config.config import Config
from meshflow.core.upkeep.cleaner import Cleaner, Rule
from meshflow.ids import NodeId
from meshflow.protocol.records import RunRecord
from meshflow.protocol.requests import Answer, Request, Sweep, Swept
from meshflow.session.connection.mesh import NoMesh

Perform = Callable[[Sequence[Request]], list[Answer]]


@contextmanager
def connect_store(
    config: Config, environ: Mapping[str, str] = os.environ
) -> Iterator[tuple[Perform, Callable[[NodeId], str]]]:
    """A function that sends requests to the store of the mesh, and one that returns the names of its nodes.

    Raises:
        NoMesh: no node answers, and this host has no embedded store, or a particular node was requested.
        StoreUnavailable, StoreError: no node runs, and the store cannot be opened.
    """
    from meshflow.session.connection.connect import local_store
    from meshflow.session.runs.session import Session

    try:
        client = Session(config)
    except NoMesh:
        store = local_store(config, environ, create=False)
        if store is None:
            raise
        with closing(store):
            yield store.perform, lambda node: node[:8]
        return
    with client:
        yield client.mesh.perform, client.mesh.node_name


def sweep(perform: Perform) -> None:
    """Remove all data of the runs that were removed from the store."""
    while isinstance(swept := perform([Sweep()])[0], Swept) and not swept.is_done:
        pass


def clean(
    perform: Perform,
    rules: Sequence[Rule],
    wall_at: float,
    on_runs: Callable[[list[RunRecord]], None],
    *,
    is_dry: bool = False,
    clears_cache: bool = False,
) -> Cleaner:
    """Clean a store. `on_runs` is called with the runs that are removed, some at a time. Returns what was removed.
    `clears_cache`: also remove all stored results of tasks and calls with `cache`.

    It may be interrupted at any point. The next cleaning removes the rest.
    """
    cleaner = Cleaner(rules, wall_at, is_dry=is_dry, clears_cache=clears_cache)
    while requests := cleaner.requests():
        on_runs(cleaner.answered(perform(requests)))
    return cleaner
