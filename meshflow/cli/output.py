"""The output of commands: JSON documents (`client/documents.py`), and tables."""

import math
import re
import shutil
import sys
from collections.abc import Sequence
from datetime import datetime
from operator import itemgetter
from typing import TYPE_CHECKING, Any

import click

from meshflow.client.documents import Document, view_document
from meshflow.labels import without_colors
from meshflow.strict_json import dumps, dumps_large

if TYPE_CHECKING:
    from meshflow.views.run import RunView


_ID = re.compile("[0-9a-f]{24}")
_SHORT_ID = 8
_CONTROL = re.compile(r"[\x00-\x1f\x7f-\x9f]")
_MAX_DRAWN = 500
"""Tables with more rows are plain in a terminal too, because rich needs about a millisecond for a row."""

STATE_COLORS = {
    "running": "blue",
    "started": "blue",
    "completed": "green",
    "succeeded": "green",
    "alive": "green",
    "queued": "yellow",
    "paused": "yellow",
    "stopping": "yellow",
    "stopped": "yellow",
    "cancelled": "yellow",
    "draining": "yellow",
    "suspect": "yellow",
    "lost": "red",
    "failed": "red",
    "aborted": "red",
    "silent": "red",
}


def print_json(content: Document, *, is_stream: bool = False) -> None:
    """Print one document: indented, or as a line of a stream."""
    is_plain = sys.stdout.encoding.lower() != "utf-8"  # Characters that the terminal cannot display must not be lost.
    click.echo(dumps(content, indent=not is_stream, ascii_only=is_plain))


def print_view(view: "RunView", **more: Any) -> None:
    """Print a run with all its tasks as JSON. `json` would take a second for a hundred thousand."""
    is_plain = sys.stdout.encoding.lower() != "utf-8"
    click.echo(dumps_large(view_document(view) | more, "dags", indent=True, ascii_only=is_plain))


def seconds(value: float | None) -> str:
    """A duration for a table: milliseconds below ten seconds, then ever coarser; empty for none."""
    if value is None:
        return ""
    if value < 10:
        return f"{value:.3f} s"
    if value < 120:
        return f"{value:.1f} s"
    if value < 7200:
        return f"{value / 60:.0f} min"
    return f"{value / 3600:.1f} h"


def colored(word: str) -> str:
    """A state or event word in its colour. Other words are not changed."""
    return click.style(word, fg=STATE_COLORS[word]) if word in STATE_COLORS else word


def terminal_width() -> float:
    """The number of columns of the terminal; infinity: the output does not go to a terminal."""
    return shutil.get_terminal_size().columns if sys.stdout.isatty() else math.inf


def terminal_height() -> int:
    """The number of lines of about one screen. Small windows scroll a little."""
    return max(shutil.get_terminal_size().lines - 4, 40)


def cells(text: str) -> int:
    """The number of columns that a text takes in a terminal. Chinese characters take two, accents none."""
    if text.isascii():
        return len(text)
    from rich.cells import cell_len

    return cell_len(text)


def padded(text: str, width: int) -> str:
    """The text with spaces after it, up to this number of columns."""
    return text + " " * (width - cells(text))


def one_line(text: str) -> str:
    """The first line of a text, without characters that would move the cursor or change colours."""
    return text if text.isprintable() else _CONTROL.sub(" ", without_colors((text.splitlines() or [""])[0]))


def table(headers: Sequence[str], rows: Sequence[Sequence[str]], *, has_notes: int = False) -> None:
    """Print rows under headers. If a cell has several lines, for example a reason with its traceback, only the first
    is shown. Pipes and files get one plain line for each row. In a terminal, the table fits the width: ids are
    shortened, because their beginnings also name the runs, and long cells continue on the next line. `has_notes`
    is the number of last columns with sentences, which go below their rows if they have no room beside them."""
    columns = [_plain_cells(column) for column in _columns([headers, *rows])]
    widths = [_width(column) for column in columns]
    available = terminal_width()
    if available == math.inf or len(rows) > _MAX_DRAWN:
        click.echo("\n".join(_plain_lines(columns, widths)))
        return
    from meshflow.cli.terminal import fitted_table

    if sum(widths) + len("  ") * (len(headers) - 1) > available:
        columns = [[cell[:_SHORT_ID] if _ID.fullmatch(cell) else cell for cell in column] for column in columns]
    click.echo(fitted_table(list(zip(*columns, strict=True)), int(available), STATE_COLORS, has_notes=has_notes))


def _columns(lines: Sequence[Sequence[str]]) -> list[list[str]]:
    return [list(map(itemgetter(place), lines)) for place in range(len(lines[0]))]


def _plain_cells(column: Sequence[str]) -> Sequence[str]:
    return column if "".join(column).isprintable() else [one_line(cell) for cell in column]


def _width(column: Sequence[str]) -> int:
    return max(map(len if "".join(column).isascii() else cells, column))


def _plain_lines(columns: Sequence[Sequence[str]], widths: Sequence[int]) -> list[str]:
    """The rows with aligned cells. A format pads fastest, but it counts characters, so it is right only for ASCII."""
    forms, filled = [], []
    for column, width in zip(columns, widths, strict=True):
        is_ascii = "".join(column).isascii()
        forms.append(f"%-{width}s" if is_ascii else "%s")
        filled.append(column if is_ascii else [padded(cell, width) for cell in column])
    form = "  ".join(forms)
    return [(form % line).rstrip() for line in zip(*filled, strict=True)]


def local_time(at: float | None, form: str) -> str:
    """A wall-clock time in local time; empty for None."""
    return "" if at is None else datetime.fromtimestamp(at).strftime(form)
