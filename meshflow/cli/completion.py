"""Completions for the Tab key of the shell: workflows, the current runs of the mesh with their tasks, and its nodes.

Errors are not shown at the prompt. In this case, there are no completions.
"""

import re
from contextlib import suppress
from typing import TYPE_CHECKING

import click

from meshflow.errors import MeshflowError

if TYPE_CHECKING:
    from click.shell_completion import CompletionItem

_MOST = 50
_WORKFLOW = re.compile(rb"Dag\(|@[\w.]*workflow\b|from_flowserv")


def runs(ctx: click.Context, parameter: click.Parameter, incomplete: str) -> "list[CompletionItem]":
    """Names of workflows that were run, and ids of runs; after a slash, the tasks of that run."""
    from click.shell_completion import CompletionItem

    from .base import open_client

    name, slash, begun = incomplete.partition("/")
    with suppress(MeshflowError), open_client() as client:
        if slash:
            tasks = dict.fromkeys(task.name for task in client.run(name).view().tasks)
            return [CompletionItem(f"{name}/{task}") for task in tasks if task.startswith(begun)][:_MOST]
        found = client.runs(limit=_MOST)
        offered = {"@last": "the newest run"}
        offered |= {record.name: "its newest run" for record in found}
        offered |= {record.run[:8]: f"{record.name}, {record.state.value}" for record in found}
        return [CompletionItem(value, help=text) for value, text in offered.items() if value.startswith(incomplete)]
    return []


def workflows(ctx: click.Context, parameter: click.Parameter, incomplete: str) -> "list[CompletionItem]":
    """Names of scripts that look like workflows. None of them is imported. If no name fits, the shell offers files."""
    from click.shell_completion import CompletionItem

    from meshflow.config.config import Config, workflow_folders
    from meshflow.models.script import list_scripts

    names: dict[str, None] = {}
    with suppress(MeshflowError):
        for path in list_scripts(workflow_folders(Config.from_file(None, strict=False).settings)):
            with suppress(OSError):
                if path.stem.startswith(incomplete) and _WORKFLOW.search(path.read_bytes()):
                    names[path.stem] = None
    return [CompletionItem(name, help="a workflow") for name in names] or [CompletionItem(incomplete, type="file")]


def workflows_and_runs(ctx: click.Context, parameter: click.Parameter, incomplete: str) -> "list[CompletionItem]":
    """As `workflows` and `runs`."""
    found = workflows(ctx, parameter, incomplete)
    named = {item.value: item for item in (*runs(ctx, parameter, incomplete), *found) if item.type == "plain"}
    return list(named.values()) or found


def runs_and_nodes(ctx: click.Context, parameter: click.Parameter, incomplete: str) -> "list[CompletionItem]":
    """As `runs`, and also the names of nodes."""
    from click.shell_completion import CompletionItem

    from .base import open_client

    found = runs(ctx, parameter, incomplete)
    with suppress(MeshflowError), open_client() as client:
        names = [report.member.name for report in client.nodes()]
        found += [CompletionItem(name, help="a node") for name in names if name.startswith(incomplete)]
    return found
