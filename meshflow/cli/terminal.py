"""Draws with rich what only terminals get: tables that fit their width, and the lines below a followed run.

Import this module only when something is drawn, because rich takes long to import.

Invariant: texts are given to rich as `Text`. In a `str`, it would read `[red]` as a colour and `:x:` as an emoji.
"""

import io
import shutil
from collections.abc import Mapping, Sequence
from typing import IO

import click
from rich.cells import cell_len
from rich.console import Console, Group, RenderableType
from rich.live_render import LiveRender
from rich.padding import Padding
from rich.progress_bar import ProgressBar
from rich.table import Column, Table
from rich.text import Text

_GAP = 2
_MIN_COLUMN = 4
_NOTE_INDENT = 4
_BAR_WIDTH = 24
_MOST_LINES = 6
"""The number of reasons or progress bars below a followed run."""


def fitted_table(lines: Sequence[Sequence[str]], room: int, colors: Mapping[str, str], *, has_notes: bool) -> str:
    """A table of at most `room` columns; the first line holds the headers. `colors` are those of single words.
    `has_notes`: see `output.table`."""
    widths = [max(map(cell_len, column)) for column in zip(*lines, strict=True)]
    has_notes_below = has_notes and _total(widths) > room
    widths = _narrowed(widths[:-1] if has_notes_below else widths, room)
    parts: list[RenderableType] = [grid := _grid(widths)]
    grid.add_row(*(Text(cell, "bold") for cell in lines[0][: len(widths)]))
    for line in lines[1:]:
        grid.add_row(*(Text(cell, colors.get(cell, "")) for cell in line[: len(widths)]))
        if has_notes_below and line[-1]:
            parts += [Padding(Text(line[-1], "dim"), (0, 0, 0, _NOTE_INDENT), expand=False), grid := _grid(widths)]
    drawn = io.StringIO()
    _console(drawn, room, has_color=True).print(Group(*parts))  # click removes the colours if they are not wanted.
    return "\n".join(line.rstrip() for line in drawn.getvalue().splitlines())


def _total(widths: Sequence[int]) -> int:
    return sum(widths) + _GAP * (len(widths) - 1)


def _narrowed(widths: list[int], room: int) -> list[int]:
    """The widest columns give way first. All parts of a table get the same widths, so rich cannot choose them."""
    widths = [min(width, room) for width in widths]
    while _total(widths) > room and max(widths) > _MIN_COLUMN:
        widths[widths.index(max(widths))] -= 1
    return widths


def _grid(widths: Sequence[int]) -> Table:
    return Table.grid(*(Column(width=width, overflow="fold") for width in widths), padding=(0, _GAP, 0, 0))


def broken(text: str, room: int) -> list[str]:
    """A text as lines of at most `room` columns. It may contain colours."""
    drawn = io.StringIO()
    _console(drawn, max(_MIN_COLUMN, room), has_color=True).print(Text.from_ansi(text))
    return [line.rstrip() for line in drawn.getvalue().splitlines()]


def _console(file: IO[str], width: int, *, has_color: bool) -> Console:
    return Console(
        file=file,
        width=width,
        height=shutil.get_terminal_size().lines,
        force_terminal=True,
        force_jupyter=False,
        color_system="standard" if has_color else None,
    )


class Footer:
    """The lines at the bottom of a terminal, which are redrawn. The cursor stays visible, so a command that is killed
    leaves the terminal as it was."""

    def __init__(self, terminal: IO[str]) -> None:
        context = click.get_current_context(silent=True)
        self._console = _console(terminal, 1, has_color=context is None or context.color is not False)
        self._drawn: LiveRender | None = None

    def show_run(self, head: str, done: int, total: int, reasons: Sequence[str]) -> None:
        """Show the progress of a run, and the reasons below it."""
        first = Table.grid(Column(no_wrap=True), padding=(0, _GAP, 0, 0))
        has_bar = total > 0 and cell_len(head) + _GAP + _BAR_WIDTH < shutil.get_terminal_size().columns
        bar = ProgressBar(total, done, _BAR_WIDTH, style="bright_black", complete_style="green", finished_style="green")
        first.add_row(Text(head), *([bar] if has_bar else []))
        self._show(Group(first, *(Padding(Text(each), (0, 0, 0, _GAP), expand=False) for each in _first(reasons))))

    def show_bars(self, bars: Sequence[str]) -> None:
        """Show the progress bars that tasks print."""
        self._show(Group(*(Text(each, no_wrap=True, overflow="crop") for each in _first(bars))))

    def _show(self, content: RenderableType) -> None:
        columns, lines = shutil.get_terminal_size()
        self._console.size = (columns - 1, lines)  # A line that wraps or scrolls out could not be removed.
        with self._console:  # One write, so that nothing flickers.
            self.clear()
            self._drawn = LiveRender(content, vertical_overflow="crop")
            self._console.print(self._drawn, end="")

    def clear(self) -> None:
        """Remove the lines, so that other text can be written."""
        if self._drawn is not None:
            self._console.control(self._drawn.position_cursor())
            self._drawn = None


def _first(lines: Sequence[str]) -> Sequence[str]:
    more = len(lines) - _MOST_LINES + 1
    return lines if len(lines) <= _MOST_LINES else [*lines[: _MOST_LINES - 1], f"and {more} more"]
