"""Draws with rich what only terminals get: tables that fit their width, and the lines below a followed run.

Import this module only when something is drawn, because rich takes long to import.

Invariants:
1. Texts are given to rich as `Text`. In a `str`, it would read `[red]` as a colour and `:x:` as an emoji.
2. A number is never broken across lines.
"""

import re
import shutil
from collections.abc import Iterator, Mapping, Sequence
from itertools import zip_longest
from typing import IO

import click
from rich.cells import cell_len
from rich.console import Console, Group, RenderableType
from rich.live_render import LiveRender
from rich.progress_bar import ProgressBar
from rich.table import Column, Table
from rich.text import Text

_NUMBER = re.compile(
    r"(?<![^\W_])[-+]?\.?\d++(?>\.\d++|(?:[,:/]\d++){1,2}|)\.?(?>[eE][-+]?\d++|)"
    r"(?:%| (?:s|min|h|bytes|[KMG]iB)\b)?(?![^\W_])"
)
_WORD = re.compile(rf"(?:{_NUMBER.pattern}|\S)+ *|\s")
_PIECE = re.compile(rf"\x1b\[[\d;]*m|{_NUMBER.pattern}|.", re.DOTALL)
_COMMAND = re.compile(r"((?:(?<=  )\w{1,12}: )?(?<!\S)meshflow(?: \S+)+ *)")
_ADDRESS = re.compile(r"https?://\S+")

_GAP = 2
_MIN_COLUMN = 4
_NOTE_INDENT = 4
_BAR_WIDTH = 24
_MAX_LINES = 6
"""The number of reasons or progress bars below a followed run."""


def fitted_table(lines: Sequence[Sequence[str]], max_width: int, colors: Mapping[str, str], *, has_notes: int) -> str:
    """A table of at most `max_width` columns; the first line holds the headers. `colors` are those of single words.
    `has_notes`: see `output.table`. Columns that have no room for their numbers follow as a further table."""
    columns = list(zip(*lines, strict=True))
    widths = [max(map(cell_len, column)) for column in columns]
    count = len(widths)
    while count > len(widths) - has_notes and _total(widths[:count]) > max_width:
        count -= 1
    minimums = [min(width, _min_width(column)) for width, column in zip(widths, columns, strict=True)]
    drawn: list[str] = []
    for number, places in enumerate(_blocks(minimums[:count], max_width)):
        own = _shrink([widths[each] for each in places], [minimums[each] for each in places], max_width)
        drawn += [""] if number else []
        for row, line in enumerate(lines):
            drawn += _row([line[each] for each in places], own, colors, is_head=not row)
            for note in line[count:] if row and not number else ():
                parts = wrap_text(note, max_width - _NOTE_INDENT) if note else ()
                drawn += [" " * _NOTE_INDENT + click.style(part, dim=True) for part in parts]
    return "\n".join(drawn)


def _total(widths: Sequence[int]) -> int:
    return sum(widths) + _GAP * (len(widths) - 1)


def _min_width(column: Sequence[str]) -> int:
    """The width that the numbers of a column need."""
    return max([_MIN_COLUMN, *(cell_len(number) for cell in column for number in _NUMBER.findall(cell))])


def _blocks(widths: Sequence[int], max_width: int) -> list[list[int]]:
    """The places of the columns that fit side by side. Each block begins with the first column, if there is room."""
    blocks: list[list[int]] = [[]]
    for place, width in enumerate(widths):
        if blocks[-1] and _total([*(widths[each] for each in blocks[-1]), width]) > max_width:
            blocks.append([0] if _total([widths[0], width]) <= max_width else [])
        blocks[-1].append(place)
    return blocks


def _shrink(widths: list[int], minimums: Sequence[int], max_width: int) -> list[int]:
    """The widest columns give way first."""
    widths = [max(low, min(width, max_width)) for width, low in zip(widths, minimums, strict=True)]
    while _total(widths) > max_width and (wide := [place for place, low in enumerate(minimums) if widths[place] > low]):
        widths[max(wide, key=widths.__getitem__)] -= 1
    return widths


def _row(cells: Sequence[str], widths: Sequence[int], colors: Mapping[str, str], *, is_head: bool) -> list[str]:
    lines = []
    for parts in zip_longest(*map(_cell_lines, cells, widths), fillvalue=""):
        line = ""
        for part, cell, width in zip(parts, cells, widths, strict=True):
            is_styled = part and (is_head or cell in colors)
            styled = click.style(part, bold=is_head or None, fg=colors.get(cell)) if is_styled else part
            line += styled + " " * (width + _GAP - cell_len(part))
        lines.append(line.rstrip())
    return lines


def _cell_lines(cell: str, width: int) -> list[str]:
    """The lines of a cell. If it is indented, all of them are."""
    indent = cell[: len(cell) - len(cell.lstrip(" "))]
    if not indent or width - len(indent) < _min_width([cell]):
        return wrap_text(cell, width)
    return [indent + line for line in wrap_text(cell.lstrip(" "), width - len(indent))]


def wrap_text(text: str, max_width: int) -> list[str]:
    """A text as lines of at most `max_width` columns, broken between words where possible, and never within a number.
    It may contain colours."""
    max_width = max(_MIN_COLUMN, max_width)
    if "\x1b" not in text and "\n" not in text and cell_len(text) <= max_width:
        return [text]
    lines, used = [""], 0
    for word in _words(text, max_width):
        fits_alone = cell_len(click.unstyle(word).rstrip()) <= max_width
        for piece in [word] if fits_alone and "\n" not in word else _PIECE.findall(word):
            plain = click.unstyle(piece)
            if piece == "\n" or (used and plain.strip() and used + cell_len(plain.rstrip()) > max_width):
                lines.append("")
                used = 0
            if piece != "\n":
                lines[-1] += piece
                used += cell_len(plain)
    return [line.rstrip() for line in lines]


def _words(text: str, max_width: int) -> Iterator[str]:
    """A command is one word if it fits on a line, so that it can be copied."""
    for place, part in enumerate(_COMMAND.split(text)):
        yield from [part] if place % 2 and cell_len(part.rstrip()) <= max_width else _WORD.findall(part)


def wrap_line(line: str, max_width: int) -> str:
    """A line as several of at most `max_width` columns; the further ones are indented more. A line that redraws itself,
    or has a link that would be broken, is left to the terminal."""
    if cell_len(click.unstyle(line).expandtabs()) <= max_width or "\r" in line:
        return line
    line = line.expandtabs()
    text = line.lstrip(" ")
    indent = " " * min(len(line) - len(text), max_width // 4)
    further = indent + " " * _NOTE_INDENT
    if any(len(address) > max_width - len(further) for address in _ADDRESS.findall(text)):
        return line
    return indent + f"\n{further}".join(wrap_text(text, max_width - len(further)))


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
        max_width = shutil.get_terminal_size().columns - 1 - _GAP
        first = Table.grid(Column(no_wrap=True), padding=(0, _GAP, 0, 0))
        has_bar = total > 0 and cell_len(head) + _GAP + _BAR_WIDTH < shutil.get_terminal_size().columns
        bar = ProgressBar(total, done, _BAR_WIDTH, style="bright_black", complete_style="green", finished_style="green")
        first.add_row(Text(head), *([bar] if has_bar else []))
        self._show(
            Group(first, *(Text(" " * _GAP + line) for each in _first(reasons) for line in wrap_text(each, max_width)))
        )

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
    more = len(lines) - _MAX_LINES + 1
    return lines if len(lines) <= _MAX_LINES else [*lines[: _MAX_LINES - 1], f"and {more} more"]
