"""Results on the command line: printed, as JSON, or written to a file."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from meshflow.cli.base import hint
from meshflow.cli.output import terminal_height, terminal_width
from meshflow.client.documents import Document, document, listing, size
from meshflow.jsonable import jsonable, labels

if TYPE_CHECKING:
    from meshflow.views.rows import Row


def result_document(run: str, task: str, value: Any) -> Document:
    """The result of a run, or of its task `[DAG/]NAME`."""
    from meshflow.session.runs.return_values import split_task, user_data

    subject = f"{run}/{split_task(task)[1]}" if task else run
    return document("result", subject, type=type(value).__name__, value=jsonable(user_data(value)))


def rows_document(rows: Sequence["Row"]) -> Document:
    """The rows of a map. It has no `value`, which a program could take for the whole result."""
    return listing("rows", [row._replace(value=jsonable(row.value))._asdict() for row in rows])


def print_result(value: Any) -> bool:
    """Print a value for people. Returns whether all of it was shown."""
    from meshflow.views.result_text import as_text

    text = as_text(value, terminal_width(), terminal_height())
    click.echo(text.text)
    return text.is_whole


def write_result(value: Any, path: Path) -> None:
    """Write a result to a file, and say so. Of a step, this is the file that it has made with this name or ending.

    Raises:
        UsageError: see `exports.save`.
    """
    from meshflow.session.runs.exports import FormatMismatch, format_of, misread_in_csv, save
    from meshflow.session.runs.return_values import file_for, user_data

    value = file_for(value, path) or user_data(value)
    try:
        save(value, path)
    except FormatMismatch as problem:
        if isinstance(value, Mapping) and value:
            problem.hint = f"`meshflow result --key KEY` chooses one of its entries: {list_names(labels(value))}"
        raise
    hint(f"{path}  ({size(path.stat().st_size)})")
    if format_of(path) in ("csv", "tsv") and (misread := misread_in_csv(value)):
        workbook = path.with_suffix(".xlsx")
        hint(f"warning: the file is exact, but a spreadsheet would {misread}; for a spreadsheet, use -O {workbook}")


def list_names(names: Sequence[str], limit: int = 20) -> str:
    """The first names, and the number of the others."""
    return ", ".join(names[:limit]) + (f", and {len(names) - limit} more" if len(names) > limit else "")
