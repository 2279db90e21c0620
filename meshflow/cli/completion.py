"""Completions for the Tab key of the shell: workflows, the current runs of the mesh with their tasks, and its nodes.

Errors are not shown at the prompt. In this case, there are no completions.
"""

import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from functools import wraps
from typing import TYPE_CHECKING

import click

if TYPE_CHECKING:
    from click.shell_completion import CompletionItem

    from meshflow.client.client import Client
    from meshflow.config.config import Config

Candidates = Iterator[tuple[str, str]]
"""Values, each with its help."""
Completer = Callable[[click.Context, click.Parameter, str], "list[CompletionItem]"]

_MAX_RUNS = 500
_MAX_IDS = 50
_TIMEOUT_S = 1.0
_WORKFLOW = re.compile(rb"Dag\(|@[\w.]*workflow\b|from_flowserv")


def _completer(*, or_files: bool = False) -> Callable[[Callable[[click.Context, str], Candidates]], Completer]:
    """Make a callback for click. `or_files`: if nothing fits, the shell offers files."""

    def decorate(candidates: Callable[[click.Context, str], Candidates]) -> Completer:
        @wraps(candidates)
        def complete(ctx: click.Context, parameter: click.Parameter, incomplete: str) -> "list[CompletionItem]":
            from click.shell_completion import CompletionItem

            found: dict[str, str] = {}
            with suppress(Exception):
                found.update(each for each in candidates(ctx, incomplete) if each[0].startswith(incomplete))
            items = [CompletionItem(value, help=text) for value, text in found.items() if value.isprintable()]
            return items or ([CompletionItem(incomplete, type="file")] if or_files else [])

        return complete

    return decorate


def _config(ctx: click.Context) -> "Config":
    """The settings, with the options that were typed so far."""
    from meshflow.config.config import Config

    options = {**ctx.find_root().params, **(ctx.obj or {})}
    config = Config.from_file(options.get("config"), strict=False)
    mesh = config.settings.mesh
    mesh = replace(mesh, connect=options.get("connect") or mesh.connect, timeout_s=min(mesh.timeout_s, _TIMEOUT_S))
    config.settings = replace(config.settings, mesh=mesh)
    return config


def _client(ctx: click.Context) -> "Client":
    from meshflow.cli.base import open_client

    config = _config(ctx)
    if config.settings.mesh.is_over_ssh:
        raise LookupError("a login takes too long for a key press, and may ask for a password")
    return open_client(config)


def _runs(client: "Client", incomplete: str) -> Candidates:
    name, slash, prefix = incomplete.partition("/")
    if slash:
        yield from ((f"{name}/{task}", text) for task, text in _tasks(client, name, prefix))
        return
    found = client.runs(limit=_MAX_RUNS)
    yield "@last", "the newest run"
    yield from ((record.name, "its newest run") for record in found)
    matching = [record for record in found if record.run.startswith(incomplete)][:_MAX_IDS]
    yield from ((record.run[: max(8, len(incomplete))], f"{record.name}, {record.state.value}") for record in matching)


def _tasks(client: "Client", run: str, prefix: str) -> Candidates:
    """The instances of a mapped task come only after its bracket."""
    names = (task.name for task in client.run(run).view().tasks)
    return ((name, "a task") for name in names if "[" in prefix or not name.endswith("]"))


def _workflows(ctx: click.Context, incomplete: str) -> Candidates:
    from meshflow.config.config import workflow_folders
    from meshflow.sources.script import list_scripts

    for path in list_scripts(workflow_folders(_config(ctx).settings)):
        with suppress(OSError):
            if path.stem.startswith(incomplete) and _WORKFLOW.search(path.read_bytes()):
                yield path.stem, "a workflow"


@_completer()
def runs(ctx: click.Context, incomplete: str) -> Candidates:
    """Names of workflows that were run, and ids of runs; after a slash, the tasks of that run."""
    with _client(ctx) as client:
        yield from _runs(client, incomplete)


@_completer()
def tasks(ctx: click.Context, incomplete: str) -> Candidates:
    """The tasks of the run in the argument `reference`."""
    with _client(ctx) as client:
        yield from _tasks(client, ctx.params["reference"], incomplete)


@_completer(or_files=True)
def workflows(ctx: click.Context, incomplete: str) -> Candidates:
    """Names of scripts that look like workflows. None of them is imported."""
    return _workflows(ctx, incomplete)


@_completer(or_files=True)
def workflows_and_runs(ctx: click.Context, incomplete: str) -> Candidates:
    """As `workflows` and `runs`."""
    yield from _workflows(ctx, incomplete)
    with _client(ctx) as client:
        yield from _runs(client, incomplete)


@_completer()
def runs_and_nodes(ctx: click.Context, incomplete: str) -> Candidates:
    """As `runs`, and also the names of nodes."""
    with _client(ctx) as client:
        yield from _runs(client, incomplete)
        yield from ((report.member.name, "a node") for report in client.nodes())
