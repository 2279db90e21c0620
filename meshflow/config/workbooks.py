"""Reads the cells of a workbook of Excel as texts, for `sheets.py`."""

import io
import re
import warnings
import zipfile
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Any, NamedTuple

from meshflow.errors import UsageError

_MAX_UNPACKED_BYTES = 100_000_000
_ZIP = b"PK\x03\x04"
_OLD_OFFICE = b"\xd0\xcf\x11\xe0"
_OTHER_FORMATS = {
    "content.xml": "an .ods file",
    "Index/Document.iwa": "a .numbers file",
    "xl/workbook.bin": "an .xlsb file",
}
_STRICT = b"purl.oclc.org/ooxml/spreadsheetml/main"
_NEEDS_CALCULATION = re.compile(rb"""fullCalcOnLoad\s*=\s*["'](?:1|true)""")
"""Programs that cannot calculate set this, and save 0 for each formula. openpyxl reports it also where it is absent."""
_FIXED = re.compile(r'(?P<before>(?:"[^"]*"|\\.)*)(?P<whole>0+)(?:\.(?P<part>0+))?(?P<after>%?(?:"[^"]*"|\\.| )*)')
"""A format of numbers such as `000`, `0.0%` or `"S"00`."""


class BadSheet(UsageError):
    """A file is no sheet, or can be read in two ways."""


class Row(NamedTuple):
    """A row of a sheet, with the number that a spreadsheet shows."""

    number: int
    cells: list[str]
    flaw: str = ""
    """Why it cannot be a row of the table; a title may have a flaw."""


def place_of(name: str, row: int, column: int) -> str:
    """A cell for messages. `column` counts from 0."""
    letters = ""
    while column >= 0:
        letters = chr(ord("A") + column % 26) + letters
        column = column // 26 - 1
    return f"{name}, row {row}, column {letters}"


def is_workbook(data: bytes) -> bool:
    """Whether this is the file of a spreadsheet program, and no text."""
    return data.startswith((_ZIP, _OLD_OFFICE))


def read_workbook(data: bytes, name: str, sheet: str | None) -> tuple[str, list[Row]]:
    """The name of a worksheet for messages, and its rows. `sheet` None: the only one that is visible and has values.

    Raises:
        UsageError: the file cannot be read, or has no such worksheet, or openpyxl is missing.
    """
    values, formulas, is_calculated = _load(data, name)
    titles = [each.title for each in formulas.worksheets if each.sheet_state == "visible" and _cells(each)]
    if sheet is None and len(titles) > 1:
        raise BadSheet(f"{name} has the worksheets {', '.join(map(repr, titles))}; choose one with sheet=")
    if sheet is not None:
        titles = [each.title for each in values.worksheets if each.title.strip().lower() == str(sheet).strip().lower()]
        if not titles:
            raise BadSheet(f"{name} has no worksheet {sheet!r}; it has {', '.join(map(repr, values.sheetnames))}")
    if not titles:
        return name, []
    if len(values.worksheets) > 1:
        name = f"{name}, worksheet {titles[0]!r}"
    return name, _rows(values[titles[0]], formulas[titles[0]], name, is_calculated)


def _load(data: bytes, name: str) -> tuple[Any, Any, bool]:
    """The workbook with the saved values of its formulas, that with the formulas, and whether it was calculated."""
    remedy = "save it as .xlsx or .csv"
    if data.startswith(_OLD_OFFICE):
        raise BadSheet(f"{name} is an old .xls file, or has a password; {remedy}, without a password")
    try:
        archive = zipfile.ZipFile(io.BytesIO(data))
        entries = {each.filename: each.file_size for each in archive.infolist()}
        if "xl/workbook.xml" not in entries:
            kind = next((kind for entry, kind in _OTHER_FORMATS.items() if entry in entries), "an archive")
            raise BadSheet(f"{name} is {kind}, which cannot be read as a sheet; {remedy}")
        if sum(entries.values()) > _MAX_UNPACKED_BYTES:
            raise BadSheet(
                f"{name} is too large for a sheet, which may have {_MAX_UNPACKED_BYTES // 10**6} MB unpacked"
            )
        header = archive.read("xl/workbook.xml")
        if _STRICT in header:
            raise BadSheet(f"{name} has the format Strict Open XML; save it as an Excel Workbook (.xlsx) or as .csv")
        from openpyxl import load_workbook

        with warnings.catch_warnings(action="ignore"):  # About styles and extensions, which it would not save again.
            values, formulas = load_workbook(io.BytesIO(data), data_only=True), load_workbook(io.BytesIO(data))
        return values, formulas, not _NEEDS_CALCULATION.search(header)
    except ImportError:
        from meshflow.system.extras import install_advice

        raise UsageError(
            f"{name} is a workbook, which needs the package openpyxl; save the sheet as .csv, "
            f"or {install_advice('sheets')}"
        ) from None
    except BadSheet:
        raise
    except Exception as problem:  # Each part of the file has its own parser.
        raise BadSheet(f"{name} is a damaged workbook ({problem}); {remedy} again") from None


def _cells(worksheet: Any) -> list[Any]:
    """Those with a value. `iter_rows` would make all empty cells up to the last one that has a colour."""
    return [cell for _, cell in sorted(worksheet._cells.items()) if cell.value is not None]


def _rows(values: Any, formulas: Any, name: str, is_calculated: bool) -> list[Row]:
    texts: dict[int, list[str]] = {}
    flaws: dict[int, str] = {}
    for written in _cells(formulas):
        row, column = written.row, written.column - 1
        cell = values.cell(row, written.column)
        cells = texts.setdefault(row, [])
        cells += [""] * (column - len(cells)) + [_text(cell)]
        if flaw := _flaw(cell, may_be_placeholder=written.data_type == "f" and not is_calculated):
            cells[-1] = cells[-1] or "?"
            flaws.setdefault(row, f"{place_of(name, row, column)}: {flaw}")
        if values.row_dimensions[row].hidden:
            flaws[row] = f"{name}, row {row} is hidden or filtered out, so it may not be meant; show it, or delete it"
    for merged in values.merged_cells.ranges:
        if any(texts.get(merged.min_row, [])[merged.min_col - 1 : merged.min_col]):
            place = place_of(name, merged.min_row, merged.min_col - 1)
            flaws[merged.min_row] = f"{place}: the cells {merged} are merged; unmerge them, and fill in each"
    width = max(map(len, texts.values()), default=0)
    return [Row(row, cells + [""] * (width - len(cells)), flaws.get(row, "")) for row, cells in texts.items()]


def _flaw(cell: Any, *, may_be_placeholder: bool) -> str:
    if cell.data_type == "e":
        return f"the cell has the error {cell.value}"
    if cell.value is None and cell.data_type == "n":
        return "the formula has no saved value; open the file in a spreadsheet program, and save it"
    if may_be_placeholder and (not cell.value or cell.value == time()):  # A date format shows 0 as midnight.
        return "the formula was never calculated; recalculate the file in a spreadsheet program, and save it"
    if cell.data_type == "n" and re.match(r"0+\\?[-/ ]0", cell.number_format):
        return f"the number {cell.value} is shown in the format {cell.number_format}; type it as a text"
    return ""


def _text(cell: Any) -> str:
    match value := cell.value:
        case None:
            return ""
        case bool():
            return str(value).upper()
        case int() | float():
            return _number(value, cell.number_format)
        case datetime() if value.time() == time():
            return value.date().isoformat()
        case date() | time():
            return value.isoformat()
        case timedelta():
            minutes, seconds = divmod(round(value.total_seconds()), 60)
            return f"{minutes // 60}:{minutes % 60:02}:{seconds:02}"
    return str(value).replace("_x000D_", "")


def _number(value: float, form: str) -> str:
    """A number as it is shown, but with all its digits."""
    plain = str(value) if isinstance(value, int) else f"{value:.15g}"  # Excel has 15 digits.
    fixed = _FIXED.fullmatch(form)
    if fixed is None or "e+" in plain:  # The last digits of so large a number are lost.
        return plain
    if fixed["after"].startswith("%"):
        plain = f"{value * 100:.15g}"
    whole, _, part = f"{Decimal(plain):f}".removeprefix("-").partition(".")
    digits = f"{whole.zfill(len(fixed['whole']))}.{part.ljust(len(fixed['part'] or ''), '0')}".removesuffix(".")
    sign = "-" if value < 0 else ""
    return re.sub(r'["\\]', "", f"{sign}{fixed['before']}{digits}{fixed['after']}")
