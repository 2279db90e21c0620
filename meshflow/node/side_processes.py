"""The processes beside a node: one for each watch that falls to it (`services/watcher.py`), and one for each pool
(`services/pool.py`)."""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING

from meshflow.core.membership.view import MAX_RECORD_LENGTH, record_length
from meshflow.event_log import log_problem
from meshflow.ids import NodeId
from meshflow.node.side_process import side_process
from meshflow.protocol.catalog import Entry, Recurring
from meshflow.protocol.member import Member, PoolOffer
from meshflow.protocol.structs import Struct, replace

if TYPE_CHECKING:
    from meshflow.protocol.pools import Pool

_SPARE_LENGTH = 128
"""The other texts in the record of a member may grow by this much."""


class Setup(Struct):
    """How a process reaches its node, and what it is for."""

    address: str
    mesh: str
    key_file: str
    node: str
    node_id: NodeId
    subject: str
    """The id of its watch, or the name of its pool."""


class SideProcesses:
    """Those of one node. `me` returns its member, `alive` the living members."""

    def __init__(self, key_file: str, me: Callable[[], Member], alive: Callable[[], Sequence[Member]]) -> None:
        self._key_file = key_file
        self._me = me
        self._alive = alive
        self._tasks: dict[str, dict[str, asyncio.Task[None]]] = {"watcher": {}, "pool": {}}
        """By service and subject."""
        self._is_closed = False

    def update_watches(self, schedules: Sequence[Entry[Recurring]]) -> None:
        """The node has read all schedules."""
        if schedules or self._tasks["watcher"]:
            from meshflow.core.upkeep.watches import watcher_of  # Few meshes have schedules.

            me, alive = self._me().id, self._alive()
            own = [each for each in schedules if watcher_of(each, alive) == me]
            self._keep("watcher", {each.id: f"watch {each.id} of {each.name!r}" for each in own})

    def update_pools(self, pools: Sequence["Pool"]) -> tuple[tuple[PoolOffer, ...], list[str]]:
        """The node has read all pools. Returns what it must announce of its own ones, and the addresses of their
        nodes, which may only know a node that is gone."""
        if not (pools or self._tasks["pool"]):
            return (), []
        from meshflow.core.pools import offer_of, submitter_of  # Few meshes have pools.

        me, alive = self._me(), self._alive()
        own = [pool for pool in pools if submitter_of(pool, alive) == me.id]
        self._keep("pool", {pool.name: f"pool {pool.name!r}" for pool in own})
        offers = tuple(offer_of(pool) for pool in own if not pool.is_closed)
        while offers and record_length(replace(me, pools=offers)) > MAX_RECORD_LENGTH - _SPARE_LENGTH:
            offers = offers[:-1]
        return offers, [job.address for pool in own for job in pool.jobs if job.address]

    def _keep(self, service: str, labels: Mapping[str, str]) -> None:
        """Start and end processes, so that each of these subjects has one, and replace those that have died."""
        if self._is_closed:
            return
        tasks = self._tasks[service]
        for subject in [subject for subject, task in tasks.items() if subject not in labels or task.done()]:
            tasks.pop(subject).cancel()
        for subject in labels.keys() - tasks:
            tasks[subject] = asyncio.get_running_loop().create_task(self._run(service, subject, labels[subject]))

    async def close(self) -> None:
        """End all processes."""
        self._is_closed = True
        tasks = [task for own in self._tasks.values() for task in own.values()]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _run(self, service: str, subject: str, label: str) -> None:
        me = self._me()
        try:
            async with side_process(f"services.{service}") as side:
                side.send(Setup(me.address, me.mesh, self._key_file, me.name, me.id, subject))
                async for line in side.output:
                    log_problem(f"{label}: {line.decode(errors='replace').strip()}")
        except OSError as problem:
            log_problem(f"{label} has no process: {problem}")
