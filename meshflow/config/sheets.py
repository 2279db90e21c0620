"""Reads sample sheets as people save them: as text with separators, or as a workbook of Excel.

Invariants:
1. Each value is a text, as it was typed, without the spaces around it.
2. Only empty rows, comments and what stands above the header are left out. What can be read in two ways is refused,
   with its row and column as a spreadsheet shows them.
"""

import csv
import io
import re
import unicodedata
from collections.abc import Collection, Sequence
from typing import NamedTuple

from meshflow.config.texts import to_text
from meshflow.config.workbooks import BadSheet, Row, is_workbook, place_of, read_workbook
from meshflow.errors import UsageError

MAX_SHEET_BYTES = 20_000_000

_SEPARATORS = {",": "commas", ";": "semicolons", "\t": "tabs", "|": "bars"}
_DECLARED = re.compile(r'"?sep=([^"\r\n])"?[,;\t ]*(\r\n|\r|\n)', re.IGNORECASE)
_INVISIBLE = "\u200b\u2060\ufeff"
_CONTROL = re.compile(r"[\0-\x08\x0e-\x1f]")
_GAP = re.compile(r"[\s\-\u2010-\u2015]+")
_INNER_GAP = re.compile(r"(?<=[^_])_+(?=[^_])")
_NUMBER = re.compile(r"[-+]?[\d.,]*")
_FENCE = re.compile(r"\A```\w*(?=[\r\n])|(?<=[\r\n])```\s*\Z")
"""The lines around a table that was copied from Markdown."""
_TOTAL = re.compile(r"(grand )?(totals?|sum):?", re.IGNORECASE)
_MAX_TITLE_ROWS = 100


def parse_sheet(
    data: bytes,
    name: str,
    *,
    columns: Sequence[str] = (),
    spellings: Collection[str] = (),
    sheet: str | None = None,
    encoding: str | None = None,
    comments: bool = False,
) -> list[dict[str, str]]:
    """The rows of the file `name`, each as `{name of the column: text}`. "Sample ID" gives the name `sample_id`, unless
    one of `columns` or `spellings` differs from it only in case and spacing. All `columns` must be there. `sheet` is
    the name of a worksheet, and `encoding` that of a text; None: it is found out. With `comments`, each row that
    begins with # is one.

    Raises:
        UsageError: the file is no sheet, is ambiguous, or lacks a column.
    """
    if len(data) > MAX_SHEET_BYTES:
        raise BadSheet(f"{name} is too large for a sheet, which may have {MAX_SHEET_BYTES // 10**6} MB")
    names = _Names(columns, spellings)
    if is_workbook(data):
        name, rows = read_workbook(data, name, sheet)
        rows = _filled(rows)
    elif sheet is not None:
        raise BadSheet(f"{name} is a text, and has no worksheet {sheet!r}; leave out sheet=")
    else:
        rows = _split_text(_decode(data, name, encoding), name, names)
    if not rows:
        raise BadSheet(f"{name} is empty; it needs a row of headings, and the rows below it")
    header, *body = rows[_find_header(rows, names) :]
    for row in (header, *body):
        if row.flaw:
            raise BadSheet(row.flaw)
    headings = _read_header(header, name, names)
    body = [row for row in body if not _is_comment(row)] if comments else _without_comments(body, header, name)
    is_sure = header is rows[0] or names.count(header) > 0
    for row in body:
        _check_row(row, header, name, is_sure=is_sure)
    _check_ends(body, name)
    for column in headings.values():
        _check_accents(body, column, name)
    return [{key: _cell(row, column) for key, column in headings.items()} for row in body]


# --- names ---


class _Names:
    """The names that the workflow has for columns."""

    def __init__(self, columns: Sequence[str], spellings: Collection[str]) -> None:
        self.columns = columns
        self._by_key: dict[str, set[str]] = {}
        for each in (*columns, *spellings):
            self._by_key.setdefault(_key(each), set()).add(each)

    def count(self, row: Row) -> int:
        """How many of them are in this row."""
        return len({_key(cell.lstrip("# ")) for cell in row.cells if cell} & self._by_key.keys())

    def has_columns(self, row: Row) -> bool:
        return {_key(each) for each in self.columns} <= {_key(cell) for cell in row.cells}

    def choices(self, heading: str, headings: Collection[str]) -> list[str]:
        """The best names for one of the headings. A name that another one has exactly is taken."""
        free = {each for each in self._by_key.get(_key(heading), ()) if each == heading or each not in headings}
        free = free.intersection(self.columns) or free
        for best in (heading, _plain(heading)):
            if best in free:
                return [best]
        return sorted(free) or [_plain(heading)]


def _plain(heading: str) -> str:
    return _GAP.sub("_", unicodedata.normalize("NFC", heading).lower())


def _key(heading: str) -> str:
    """The same for names that differ only in case and spacing."""
    return _INNER_GAP.sub("", _plain(heading))


# --- texts ---


class _Reading(NamedTuple):
    """A text, split at one separator."""

    separator: str
    rows: list[Row]
    problem: str
    """Why the rows end before the text does; empty: they do not."""


def _decode(data: bytes, name: str, encoding: str | None) -> str:
    if encoding is None:
        text = to_text(data, name, ', or name its encoding, such as encoding="cp1250"')
    else:
        try:
            text = data.decode(encoding)
        except LookupError:
            raise UsageError(f"{name} cannot be read: there is no encoding {encoding!r}") from None
        except UnicodeDecodeError as problem:
            line = data.count(b"\n", 0, problem.start) + 1
            raise BadSheet(f"{name} cannot be read: on line {line} it is not in {encoding}") from None
    text = text.lstrip("\ufeff").removesuffix("\x1a")  # DOS marks the end of a file.
    text = _FENCE.sub("", text)
    if found := _CONTROL.search(text):
        line = text.count("\n", 0, found.start()) + 1
        raise BadSheet(f"{name} is no text: line {line} has the character {found[0]!r}; save it as .csv or .xlsx")
    if text.lstrip().lower().startswith(("<?xml", "<!doctype", "<html", "<table", "{\\rtf")):
        raise BadSheet(f"{name} is HTML, XML or RTF, and no plain table; save it as .csv or .xlsx")
    return text


def _split_text(text: str, name: str, names: _Names) -> list[Row]:
    """The rows, split at the separator that gives the best table."""
    if declared := _DECLARED.match(text):
        readings = [_split(text[declared.end() :], declared[1])]
    else:
        readings = [_split(text, each) for each in _SEPARATORS if each == "," or each in text]
    ranks = [_rank(each.rows, names) for each in readings]
    best, *others = [each for each, rank in zip(readings, ranks, strict=True) if rank == max(ranks)]
    if others and any(len(row.cells) > 1 for row in others[0].rows) and max(ranks)[1]:
        raise BadSheet(
            f"{name} may be separated by {_SEPARATORS[best.separator]} or by {_SEPARATORS[others[0].separator]}; "
            f"say which in a first line such as sep={best.separator}"
        )
    if best.problem:
        raise BadSheet(f"{name}, {best.problem}")
    return best.rows


def _split(text: str, separator: str) -> _Reading:
    rows: list[Row] = []
    padding = "[ \xa0]+"
    text = re.sub(f'(?<=[^"]"){padding}(?={re.escape(separator)}|[\r\n]|$)', "", text)  # After a closing quote.
    reader = csv.reader(io.StringIO(text, newline=None), delimiter=separator, skipinitialspace=True, strict=True)
    try:
        for number, cells in enumerate(reader, 1):
            rows.append(Row(number, cells))
    except csv.Error as problem:
        cause = "a cell is too long" if "limit" in str(problem) else "a cell begins with a quote, but ends without one"
        return _Reading(separator, _filled(rows), f'row {len(rows) + 1}: {cause}; a quote inside quotes is written ""')
    return _Reading(separator, _filled(rows), "")


def _rank(rows: list[Row], names: _Names) -> tuple[int, int]:
    """The number of known headings, and that of the rows which are split as the header is."""
    if not rows:
        return 0, 0
    table = rows[_find_header(rows, names) :]
    width = len(table[0].cells)
    return names.count(table[0]), sum(len(row.cells) == width > 1 for row in table)


# --- tables ---


def _filled(rows: list[Row]) -> list[Row]:
    """The rows that have a value, without the spaces around their values."""
    trimmed = (row._replace(cells=[cell.strip().strip(_INVISIBLE).strip() for cell in row.cells]) for row in rows)
    return [row for row in trimmed if any(row.cells)]


def _cell(row: Row, column: int) -> str:
    return row.cells[column] if column < len(row.cells) else ""


def _width(row: Row) -> int:
    return sum(map(bool, row.cells))


def _is_comment(row: Row) -> bool:
    return row.cells[0].startswith("#") and (row.cells[0] != "#" or _width(row) == 1)


def _find_header(rows: list[Row], names: _Names) -> int:
    """The place of the header: the first row with several values that is no comment, unless the names of the workflow
    show another one."""
    top = rows[:_MAX_TITLE_ROWS]
    plain = [place for place, row in enumerate(top) if not _is_comment(row)] or [0]
    complete = [place for place in plain if names.columns and names.has_columns(top[place])]
    if complete:
        return max(complete[:2], key=lambda place: _width(top[place]) > 1)  # A title may be the name of a column.
    first = next((place for place in plain if _width(top[place]) > 1), plain[0])
    width, known = _width(top[first]), names.count(top[first])

    def may_be_header(place: int) -> bool:
        row = top[place]
        if _is_comment(row):
            return place < first and _width(row) >= width
        if place <= first:
            return place == first or not known
        is_apart = row.number > top[place - 1].number + 1
        return _width(row) > width or (is_apart and not known)

    best = max(filter(may_be_header, range(len(top))), key=lambda place: names.count(top[place]), default=first)
    if names.count(top[best]) > known:
        return best
    is_marked = first > 0 and re.match(r"#\w", top[first - 1].cells[0]) and _width(top[first - 1]) >= width > 1
    return first - 1 if is_marked and not known else first  # As in `#SampleID`.


def _read_header(header: Row, name: str, names: _Names) -> dict[str, int]:
    """The place of each column by its name."""
    headings = [re.sub(r"^#\s*(?=\w)", "", header.cells[0]), *header.cells[1:]]
    if all(map(_NUMBER.fullmatch, headings)):
        raise BadSheet(f"{name}, row {header.number}: there are numbers where headings are expected; add a header")
    places: dict[str, int] = {}
    for column, heading in enumerate(headings):
        if not heading:
            continue
        key, *others = names.choices(heading, headings)
        place = place_of(name, header.number, column)
        if others:
            raise BadSheet(f"{place}: the heading {heading!r} may be {key} or {others[0]}; write it as one of them")
        if key in places:
            raise BadSheet(f"{place}: the heading {heading!r} repeats {headings[places[key]]!r}; rename one of them")
        places[key] = column
    if missing := [each for each in names.columns if each not in places]:
        raise BadSheet(
            f"{name} has no column {', '.join(map(repr, missing))}; its header, row {header.number}, has "
            f"{', '.join(map(repr, places))}"
        )
    return places


def _without_comments(body: list[Row], header: Row, name: str) -> list[Row]:
    """If all rows begin with #, these are values, such as colours."""
    if all(map(_is_comment, body)) and not any(row.cells[0].startswith("# ") for row in body):
        return body
    for row in filter(_is_comment, body):
        is_remark = _width(row) < _width(header) and (_width(row) == 1 or row.cells[0].startswith("# "))
        if not is_remark:
            raise BadSheet(
                f"{place_of(name, row.number, 0)}: {row.cells[0]!r} may be a value or begin a comment; "
                "remove the row, or the #, or give comments=True to leave out such rows"
            )
    return [row for row in body if not _is_comment(row)]


def _check_row(row: Row, header: Row, name: str, *, is_sure: bool) -> None:
    """`is_sure`: the header cannot be a value of a single column above it."""
    for column, cell in enumerate(row.cells):
        if cell and not _cell(header, column):
            raise BadSheet(
                f"{place_of(name, row.number, column)}: {cell!r} is under no heading; add one to the header, row "
                f"{header.number}, or put a value that contains the separator in quotes. If row {header.number} is "
                "a title, begin it with #"
            )
    if len(row.cells) == 1 < _width(header) and (not is_sure or re.search(r"[\s,;|]", row.cells[0])):
        raise BadSheet(
            f"{name}, row {row.number}: {row.cells[0]!r} is not separated as the header, row {header.number}; "
            "if it is a remark, begin it with #"
        )
    if all(_key(_cell(row, column)) == _key(heading) for column, heading in enumerate(header.cells)):
        raise BadSheet(f"{name}, row {row.number}: the header, row {header.number}, is repeated; remove this row")


def _check_ends(body: list[Row], name: str) -> None:
    """Units below the header, and sums below the rows, would pass for samples."""
    if len(body) < 2:
        return
    first, *others = body
    label, *sums = body[-1].cells
    if _TOTAL.fullmatch(label) and any(sums) and all(map(_NUMBER.fullmatch, sums)):
        raise BadSheet(f"{name}, row {body[-1].number}: {label!r} may be a row of sums; remove it, or rename it")
    if first.cells[0] or not all(row.cells[0] for row in others):
        return
    filled = [column for column, cell in enumerate(first.cells) if cell]
    are_numbers = all(_NUMBER.fullmatch(_cell(row, column)) for row in others for column in filled)
    if are_numbers and not any(first.cells[column][-1].isdigit() for column in filled):
        raise BadSheet(f"{name}, row {first.number} may be a row of units; remove it, or fill in its first cell")


def _check_accents(body: list[Row], column: int, name: str) -> None:
    """Unicode has two codes for letters such as ü. Values that look the same would make two groups."""
    seen: dict[str, Row] = {}
    for row in body:
        cell = _cell(row, column)
        earlier = seen.setdefault(unicodedata.normalize("NFC", cell), row)
        if _cell(earlier, column) != cell:
            raise BadSheet(
                f"{place_of(name, row.number, column)}: {cell!r} looks as in row {earlier.number}, but its accents "
                "are encoded in another way; copy one cell to the other"
            )
