"""`meshflow runs`: finds runs by their arguments and files."""

import difflib
import time
from datetime import datetime
from functools import partial
from typing import TYPE_CHECKING

import click

from meshflow.cli.arguments import parse_pairs
from meshflow.cli.base import (
    command,
    hint,
    load_config,
    mesh_options,
    open_reader,
    output_option,
    selected_user,
    user_options,
)
from meshflow.cli.completion import workflows
from meshflow.cli.named_runs import FORMER, former_client
from meshflow.cli.output import print_json, table
from meshflow.client.documents import Document, listing, run_document
from meshflow.config.durations import seconds_of
from meshflow.config.moments import moment
from meshflow.passwords import hide_passwords
from meshflow.session.runs.project_runs import with_known_folders
from meshflow.session.runs.summary import Summaries

if TYPE_CHECKING:
    from meshflow.client.client import Client
    from meshflow.client.run_search import FileUse, Match, RunSearch

_STATES = (
    "queued",
    "running",
    "waiting",
    "paused",
    "stopping",
    "completed",
    "failed",
    "aborted",
    "stopped",
    "cancelled",
)
_CONTENTS = {True: "the same", False: "another", None: ""}
_MAX_FILES = 3


@command("runs")
@click.argument("words", nargs=-1, metavar="[WORKFLOW] [NAME=VALUE]...", shell_complete=workflows)
@click.option("--file", metavar="FILE", help="Only runs that wrote or read this file.")
@click.option("--state", "states", type=click.Choice(_STATES), multiple=True, help="Only runs in this state.")
@click.option(
    "--since", metavar="WHEN", help="Only runs since this time (today, 2026-03-01), or within this period (7d)."
)
@click.option("--before", metavar="WHEN", help="Only runs before this time.")
@click.option(
    "-l",
    "--limit",
    type=click.IntRange(min=0),
    default=20,
    show_default=True,
    help="Number of runs to show; 0 shows all.",
)
@user_options
@output_option
@mesh_options
def runs(
    words: tuple[str, ...],
    file: str | None,
    states: tuple[str, ...],
    since: str | None,
    before: str | None,
    limit: int,
    output: str,
) -> None:
    """List runs, newest first. Filter them by WORKFLOW, by argument or row values, or by a file they used.

    VALUE and FILE may contain *, and may be just the end of a path.
    """
    from meshflow.client.run_search import RunSearch

    workflow, *others = [word for word in words if "=" not in word] or [""]
    if others:
        raise click.UsageError(f"{others[0]!r} is not an argument of a workflow; expected NAME=VALUE")
    arguments, config = parse_pairs(word for word in words if "=" in word), load_config()
    search_in = partial(
        RunSearch,
        arguments=arguments,
        file=file,
        workflow=workflow.rpartition("/")[2].removesuffix(".py") if workflow.endswith(".py") else workflow or None,
        states=states,
        user=selected_user(),
        since=_wall_time("--since", since, config.settings.cli.time_format) or 0.0,
        before=_wall_time("--before", before, config.settings.cli.time_format),
    )
    with open_reader(config) as client:
        search = search_in(client)
        found = search.first(limit + 1 if limit else None)
        items = _show(client, found[: limit or None], output, has_files=file is not None)
        if (not limit or len(found) <= limit) and (former := former_client(client)):
            room = limit - len(found) if limit else None
            former_search = search_in(former)
            earlier = former_search.first(None if room is None else room + 1)
            if earlier[:room] and output == "text":
                hint(f"\n{FORMER}:" if found else f"{FORMER}:")
            items += _show(former, earlier[:room], output, has_files=file is not None)
            found += earlier
            search.undecided += former_search.undecided
    has_more = 0 < limit < len(found)
    if output == "json":
        print_json(listing("runs", items, has_more=has_more, undecided=search.undecided))
    if not found:
        hint(_no_match_message(search, arguments))
    if has_more:
        hint(f"these are the newest {limit}; for all: --limit 0")
    if search.undecided:
        count, newest = len(search.undecided), search.undecided[0]
        hint(f"note: in {count} more runs, such as {newest}, the value was too large to save; they may match")


def _show(client: "Client", listed: "list[Match]", output: str, *, has_files: bool) -> list[Document]:
    """Print the runs as text, or return their JSON objects."""
    records = with_known_folders(client, client.with_current_counts([each.record for each in listed]))
    is_any_open = any(not record.state.is_final for record in records)
    summaries = Summaries(client).of_records(records, client.nodes() if is_any_open else ())
    if output == "json":
        items = [run_document(record, client.mesh.node_name, summaries[record.run]) for record in records]
        if has_files:
            items = [{**item, "files": [*map(_file, each.files)]} for item, each in zip(items, listed, strict=True)]
        return items
    if listed:
        from meshflow.cli.listings import run_table

        run_table(records, client.mesh.node_name, client.config.settings.cli.time_format, summaries)
        if has_files:
            _show_files(listed)
    return []


def _wall_time(flag: str, text: str | None, form: str) -> float | None:
    """The point in time in the value of a flag, which may also be an age."""
    if text is None:
        return None
    try:
        return moment(text, datetime.now(), form).timestamp()
    except (ValueError, OverflowError) as problem:
        if (age_s := seconds_of(text)) is None:
            raise click.UsageError(f'{flag} is {text!r}, {problem}, or an age such as "12h" or "7d"') from None
    return time.time() - age_s


def _file(use: "FileUse") -> dict[str, object]:
    return {"action": use.action, "path": hide_passwords(use.path), "is_same": use.is_same}


def _show_files(found: "list[Match]") -> None:
    rows = []
    for record, files in found:
        rows += [
            [record.run, use.action, _CONTENTS[use.is_same], hide_passwords(use.path)] for use in files[:_MAX_FILES]
        ]
        rows += [[record.run, "", "", f"and {len(files) - _MAX_FILES:,} more"]] if len(files) > _MAX_FILES else []
    click.echo()
    table(["RUN", "USE", "CONTENT", "FILE"], rows)


def _no_match_message(search: "RunSearch", arguments: dict[str, str]) -> str:
    unknown = next((name for name in arguments if name not in search.names), None)
    if unknown is None or not search.names:
        return "no run fits"
    close = difflib.get_close_matches(unknown, search.names, 1)
    return f"no run has an argument {unknown!r}, or rows with it" + (f"; did you mean {close[0]!r}?" if close else "")
