"""Tables for spreadsheet programs: writes .xlsx, and finds the cells that they would misread in CSV.

Invariant: in a workbook, a text stays a text, and a number has all its digits. One that it cannot hold is a text.
"""

import math
import re
from collections.abc import Iterable, Sequence
from itertools import chain
from typing import Any, BinaryIO

from meshflow.jsonable import Table

_MAX_ROWS = 1_048_576
_MAX_COLUMNS = 16_384
_MAX_CELL_CHARS = 32_767
_MAX_EXACT = 2**53
_ESCAPED = re.compile("[\0-\x08\x0b-\x1f\ud800-\udfff\ufffe\uffff]|_(?=x[0-9A-Fa-f]{4}_)")
"""What XML cannot hold, and what would pass for its escape."""
_MONTHS = "jan|feb|mar|march|apr|april|may|jun|june|jul|july|aug|sep|sept|oct|nov|dec"
_MISREAD = re.compile(
    r"(?P<formula>(?!-\d*\.?\d+(e[-+]?\d+)?$)\s*[-+=@].+)"
    r"|(?P<number>0\d+|\d{16,}|\d+e\d+)"
    rf"|(?P<date>(0?[1-9]|[12]\d|3[01])[-/](0?[1-9]|[12]\d|3[01])|({_MONTHS})-?\d\d?|\d\d?-({_MONTHS}))",
    re.IGNORECASE | re.DOTALL,
)


def find_misread(table: Table) -> str:
    """A cell that a spreadsheet would change if it read the table as CSV, and how; empty: there is none."""
    for cell in chain(table.names, *table.columns):
        if isinstance(cell, str) and (found := _MISREAD.fullmatch(cell)):
            return f"take {cell[:40]!r} for a {found.lastgroup}"
        if isinstance(cell, int) and abs(cell) > _MAX_EXACT:
            return f"round {cell}"
    return ""


def write_workbook(table: Table, file: BinaryIO) -> None:
    """Write a table whose cells are single values.

    Raises:
        ValueError: it is too large for a worksheet.
        ImportError: openpyxl is missing.
    """
    from openpyxl import Workbook
    from openpyxl.cell import WriteOnlyCell

    rows: list[Sequence[Any]] = [table.names] if table.names else []
    if len(table.columns) > _MAX_COLUMNS or len(rows) + max(map(len, table.columns), default=0) > _MAX_ROWS:
        raise ValueError(f"a worksheet has at most {_MAX_ROWS:,} rows and {_MAX_COLUMNS:,} columns; choose .csv")
    _check_lengths(chain(table.names, *table.columns))
    book = Workbook(write_only=True)
    sheet = book.create_sheet("result")

    def to_cell(value: Any) -> Any:
        if value is None or isinstance(value, bool):
            return value
        # Left to itself, openpyxl rounds numbers to 16 digits, and makes a formula of a text.
        cell = WriteOnlyCell(sheet, _escape(str(value)))
        cell.data_type = "n" if _is_number(value) else "s"
        return cell

    for row in chain(rows, zip(*table.columns, strict=True)):
        sheet.append([to_cell(value) for value in row])
    book.save(file)


def _check_lengths(cells: Iterable[Any]) -> None:
    for cell in cells:
        if isinstance(cell, str) and len(_escape(cell).encode("utf-16-le")) > 2 * _MAX_CELL_CHARS:
            raise ValueError(f"a cell has at most {_MAX_CELL_CHARS:,} characters, unlike {cell[:20]!r}...; choose .csv")


def _is_number(value: Any) -> bool:
    if isinstance(value, int):
        return abs(value) <= _MAX_EXACT
    return isinstance(value, float) and math.isfinite(value)


def _escape(text: str) -> str:
    return _ESCAPED.sub(lambda found: f"_x{ord(found[0]):04X}_", text)
