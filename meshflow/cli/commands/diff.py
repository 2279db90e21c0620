"""`meshflow diff`: what differs between two runs."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

import click

from meshflow.cli.base import command, echo, hint, load_config, mesh_options, open_reader, output_option
from meshflow.cli.completion import runs
from meshflow.cli.named_runs import client_of, named_run
from meshflow.cli.output import colored, local_time, one_line, print_json, seconds, table
from meshflow.client.documents import Document, document, run_document
from meshflow.labels import without_secrets
from meshflow.passwords import HIDDEN, hide_passwords, without_passwords
from meshflow.protocol.records import RunRecord
from meshflow.protocol.requests import ListRuns
from meshflow.protocol.structs import replace
from meshflow.views.references import LAST, NotFound

if TYPE_CHECKING:
    from meshflow.client.client import Client
    from meshflow.client.run_diff import RunDiff
    from meshflow.views.value_diff import Difference

_SECTIONS = ("arguments", "code", "packages", "inputs", "tasks", "results", "outputs")
_MAX_LINES = 12
_MAX_CODE_LINES = 60
_MAX_TIMES = 5
_LINE_COLORS = {"+": "green", "-": "red", "@": "cyan"}


@command("diff")
@click.argument("first", metavar="[A]", default=LAST, shell_complete=runs)
@click.argument("second", metavar="[B]", required=False, shell_complete=runs)
@click.option("-a", "--all", "shows_all", is_flag=True, help="Show all differences, not just the first few.")
@output_option
@mesh_options
def diff(first: str, second: str | None, shows_all: bool, output: str) -> None:
    """Compare the arguments, code, packages, files, results and times of runs A and B.

    A single run is compared with the previous run of its workflow.
    """
    from meshflow.client.run_diff import diff_runs

    config = load_config()
    with open_reader(config) as client:
        handles = [named_run(client, each) for each in (first, second) if each is not None]
        if len({each.session is client for each in handles}) > 1:
            raise click.UsageError("these runs are in different stores, so they cannot be compared")
        source = client_of(handles[0])
        named = handles[0].record
        pair = (_previous(source, named), named) if second is None else (named, handles[1].record)
        if pair[0].run == pair[1].run:
            hint(f"note: both name the same run; to compare it with the one before: meshflow diff {named.run}")
        found = diff_runs(source, *pair)
        if output == "json":
            print_json(_document([run_document(record, client.mesh.node_name) for record in pair], found))
            return
    for letter, record in zip("AB", pair, strict=True):
        started = local_time(record.started_at or record.created_at, config.settings.cli.time_format)
        echo(f"{letter}  {record.run}  {one_line(record.name)}  {colored(record.state.value)}  {started}")
    for section in _SECTIONS:
        if getattr(found, section):
            click.secho(f"\n{section}", bold=True)
            lines = _code_lines(found) if section == "code" else [*map(_line, getattr(found, section))]
            _echo(lines, None if shows_all else _MAX_CODE_LINES if section == "code" else _MAX_LINES)
    _show_times(pair, found, None if shows_all else _MAX_TIMES)
    if same := [section for section in _SECTIONS if not getattr(found, section)]:
        echo(f"\nno difference {'found ' * bool(found.not_compared)}in: {', '.join(same)}")
    if found.not_compared:
        click.secho("\nnot compared", bold=True)
        _echo([f"  {one_line(hide_passwords(each))}" for each in found.not_compared], None)


def _previous(client: "Client", record: RunRecord) -> RunRecord:
    from meshflow.client.run_search import RunSearch

    request = ListRuns(workflows_only=True, workflow=record.workflow, limit=1, before=record.created_at)
    match client.ask(replace(request, folders=record.folders[:1])):
        case (RunRecord() as of_project,):
            return of_project
    found = RunSearch(client, workflow=record.workflow, before=record.created_at).first(1)
    if not found:
        raise NotFound(f"no run of {record.workflow!r} is older than {record.run}", "name two runs: meshflow diff A B")
    return found[0].record


def _document(both: Sequence[Document], found: "RunDiff") -> Document:
    content: Document = {name: [*map(_item, getattr(found, name))] for name in _SECTIONS if name != "code"}
    content["code"] = [{"file": name, "diff": "\n".join(lines)} for name, lines in found.code.items()]
    content["times"] = [{"task": each.task, "a_s": each.first_s, "b_s": each.second_s} for each in found.times]
    content["not_compared"] = without_passwords(found.not_compared)
    return document("diff", None, a=both[0], b=both[1], **content)


def _item(difference: "Difference") -> Document:
    from meshflow.views.value_diff import ABSENT

    place, first, second, note = difference
    if ABSENT in (first, second):
        note = f"only in {'B' if first is ABSENT else 'A'}"
    first, second = (None if each is ABSENT else without_secrets(each, place) for each in (first, second))
    return {"place": hide_passwords(place), "a": first, "b": second, "note": note or None}


def _line(difference: "Difference") -> str:
    place, first, second, note = difference
    texts = [_value(without_secrets(each, place)) for each in (first, second)]
    note = "in a password" if texts[0] == texts[1] and HIDDEN in texts[0] and not note else note
    change = note if first is second is None else " -> ".join(texts) + (f"  ({note})" if note else "")
    return f"  {one_line(hide_passwords(place))}: {one_line(change)}"


def _value(value: object) -> str:
    text = str(value)
    return text if text.isprintable() and text == text.strip() and text else repr(text)


def _code_lines(found: "RunDiff") -> list[str]:
    lines = []
    for name, changed in found.code.items():
        lines.append(f"  {one_line(name)}")
        lines += [click.style(f"    {one_line(each.expandtabs())}", fg=_LINE_COLORS.get(each[0])) for each in changed]
    return lines


def _echo(lines: Sequence[str], count: int | None) -> None:
    echo("\n".join(lines[:count]))
    if count is not None and len(lines) > count:
        echo(f"  and {len(lines) - count:,} more lines: --all")


def _show_times(pair: Sequence[RunRecord], found: "RunDiff", count: int | None) -> None:
    whole = [each.ended_at - each.started_at if each.ended_at and each.started_at else None for each in pair]
    rows = [("the run", whole[0], whole[1]), *found.times[:count]]
    click.echo()
    table(["TIMES", "A", "B"], [[f"  {name}", seconds(first), seconds(second)] for name, first, second in rows])
