"""Sample sheets as people save them."""

import io
import re
import sys
import zipfile
from datetime import date, datetime, time

import openpyxl
import pytest

from meshflow.config.sheets import MAX_SHEET_BYTES, parse_sheet
from meshflow.errors import UsageError

CLEAN = "sample,group\n007,Müller\nb,\n"
ROWS = [{"sample": "007", "group": "Müller"}, {"sample": "b", "group": ""}]
NAMES = [{}, {"columns": ["sample"]}, {"spellings": {"sample", "samples", "b", "study"}}]


def parse(text, **options):
    return parse_sheet(text.encode() if isinstance(text, str) else text, "s.csv", **options)


@pytest.mark.parametrize("names", NAMES)
@pytest.mark.parametrize(
    "text",
    [
        *(CLEAN.encode(each) for each in ("utf-8", "utf-8-sig", "utf-16", "utf-16-le", "cp1252")),
        *(CLEAN.replace(",", each) for each in (";", "\t", "|", " , ", "\xa0,\xa0")),
        *(CLEAN.replace("\n", each) for each in ("\r", "\r\n", "\n\n", ",,\n", "\n,\n")),
        *(each + CLEAN for each in ("Samples\n", "Study 4,\n,\n", "# by Ann, in May\n#\n", "a; b\n")),
        "sep=;\n" + CLEAN.replace(",", ";"),
        "Study, May\n" + CLEAN.replace(",", ";"),
        "#" + CLEAN,
        f"```csv\n{CLEAN}```\n",
        CLEAN + "# the end\n",
        '"Sample" , "GROUP"\n"007","Müller" \nb',
        ",sample,group\n,007,Müller\n,b,",
    ],
)
def test_saved_forms_give_the_same_rows(text, names):
    assert parse(text, **names) == ROWS


@pytest.mark.parametrize("names", NAMES[1:])
@pytest.mark.parametrize("title", ["Date,May\n\n", "[Header]\nDate,May\n[Data]\n\n"])
def test_names_find_the_header_below_other_rows(title, names):
    assert parse(title + CLEAN, **names) == ROWS


def test_headings_get_the_spelling_of_the_workflow():
    [row] = parse("Sample ID,Read-Group,r1,T,t,Lane No\n1,2,3,4,5,6", spellings={"R1", "T", "laneNo", "-t", "x"})
    assert list(row) == ["sample_id", "read_group", "R1", "T", "t", "laneNo"]
    assert parse("Sample\na", columns=["sample"], spellings={"Sample"}) == [{"sample": "a"}]


def test_values_stay_as_typed():
    assert parse("a;b\n1,5;2,5\n3,5;NA\n") == [{"a": "1,5", "b": "2,5"}, {"a": "3,5", "b": "NA"}]
    assert parse('a,b\n"x, ""y"" , z\r\nw",#1') == [{"a": 'x, "y" , z\nw', "b": "#1"}]
    assert parse('name\nA B\n"C, D"\n') == [{"name": "A B"}, {"name": "C, D"}]
    assert parse("a\nŁódź".encode("cp1250"), encoding="cp1250") == [{"a": "Łódź"}]
    assert parse("a,b\n") == []


def archive(name):
    with zipfile.ZipFile(file := io.BytesIO(), "w") as opened:
        opened.writestr(name, "x")
    return file.getvalue()


@pytest.mark.parametrize(
    ("text", "options", "message"),
    [
        (" \n,,\n", {}, "s.csv is empty"),
        ("a,b,A\n1,2,3", {}, "s.csv, row 1, column C: the heading 'A' repeats 'a'"),
        ('a,b\n\n"1\n1",2\n1,2,3', {}, "row 4, column C: '3' is under no heading"),
        ("a,,c\n1,2,3", {}, "row 2, column B: '2' is under no heading"),
        ("a\nx,y\nz,w", {"spellings": {"a"}}, "row 2, column B"),
        ("a\nx\ny,z\nw", {}, "row 3"),
        ("a,b;c\n1,2;3", {}, "by commas or by semicolons"),
        ("a,b\n1,2\nA,B\n3,4", {}, "row 3: the header, row 1, is repeated"),
        ("a,b\n1,2\n3;4\n5,6", {}, "row 3: '3;4' is not separated"),
        ("a,b\n1,2\n#3,4", {}, "row 3, column A: '#3' may be a value"),
        ('a,b\n1,"2\n3,4', {}, "row 2: a cell begins with a quote"),
        ("a,b\nx,2\nTotal,2", {}, "row 3: 'Total' may be a row of sums"),
        ("a,b\n,mg\nx,2", {}, "row 2 may be a row of units"),
        ("a\n\xfc\nu\u0308", {}, "row 3, column A: .* looks as in row 2"),
        ("1,2\n3,4", {}, "add a header"),
        (CLEAN, {"columns": ["lane"]}, "no column 'lane'; its header, row 1, has 'sample', 'group'"),
        ("A B\n1", {"spellings": {"aB", "Ab"}}, "may be Ab or aB"),
        (CLEAN, {"encoding": "ascii"}, "line 2 it is not in ascii"),
        (CLEAN, {"encoding": "nope"}, "no encoding 'nope'"),
        (CLEAN, {"sheet": "x"}, "has no worksheet"),
        (b"\xd0\xcf\x11\xe0abc", {}, r"old \.xls"),
        (archive("content.xml"), {}, r"an \.ods file"),
        (archive("Index/Document.iwa"), {}, r"a \.numbers file"),
        (archive("xl/workbook.xml"), {}, "damaged workbook"),
    ],
    ids=lambda each: each if isinstance(each, str) else "",
)
def test_what_is_ambiguous_is_refused_with_its_place(text, options, message):
    with pytest.raises(UsageError, match=message):
        parse(text, **options)


def test_large_file_is_refused():
    with pytest.raises(UsageError, match="20 MB"):
        parse(b"a" * (MAX_SHEET_BYTES + 1))


def workbook(value="x", form="General", change=lambda sheet: None):
    book = openpyxl.Workbook()
    for row in (["A title"], [], ["Sample", "Value"], ["a", value]):
        book.active.append(row)
    book.active.merge_cells("A1:B1")
    book.active["B4"].number_format = form
    book.active["XFD1000000"].number_format = "0"
    book.create_sheet("Empty")
    change(book.active)
    book.save(file := io.BytesIO())
    return file.getvalue()


@pytest.mark.parametrize(
    ("value", "form", "text"),
    [
        (7, "000", "007"),
        (7, '"S"00', "S07"),
        (1.0, "General", "1"),
        (0.1 + 0.2, "General", "0.3"),
        (-1.5, "0.00", "-1.50"),
        (1.234, "0.0", "1.234"),
        (0.07, "0%", "7%"),
        (1234, "#,##0", "1234"),
        (True, "General", "TRUE"),
        (None, "General", ""),
        (" 007\xa0", "@", "007"),
        (date(2024, 2, 1), "dd/mm/yy", "2024-02-01"),
        (datetime(2024, 2, 1, 8, 30), "dd/mm/yy hh:mm", "2024-02-01T08:30:00"),
        (time(8, 30), "hh:mm", "08:30:00"),
        (0.00001, "0.00000", "0.00001"),
        (-0.0000001, "0.0%", "-0.00001%"),
    ],
)
def test_cells_of_a_workbook_are_texts(value, form, text):
    assert parse(workbook(value, form)) == [{"sample": "a", "value": text}]


@pytest.mark.parametrize(
    ("value", "change", "message"),
    [
        ("=1+1", lambda sheet: None, "row 4, column B: the formula has no saved value"),
        ("#N/A", lambda sheet: None, "row 4, column B: the cell has the error #N/A"),
        ("x", lambda sheet: sheet.merge_cells("A4:A5"), "A4:A5 are merged"),
        ("x", lambda sheet: setattr(sheet.row_dimensions[4], "hidden", True), "row 4 is hidden"),
    ],
)
def test_unclear_cells_of_a_workbook_are_refused(value, change, message):
    with pytest.raises(UsageError, match=message):
        parse(workbook(value, change=change))


def edited(data, pattern, replacement):
    result = io.BytesIO()
    with zipfile.ZipFile(io.BytesIO(data)) as old, zipfile.ZipFile(result, "w") as new:
        for name in old.namelist():
            new.writestr(name, re.sub(pattern, replacement, old.read(name)))
    return result.getvalue()


@pytest.mark.parametrize(("form", "text"), [("General", "0"), ("yyyy-mm-dd", "00:00:00")])
def test_a_zero_counts_only_if_its_formula_was_calculated(form, text):
    data = edited(workbook("=1-1", form), rb"</f><v( ?/>|></v>)", b"</f><v>0</v>")
    with pytest.raises(UsageError, match="row 4, column B: the formula was never calculated"):
        parse(data)
    assert parse(edited(data, b'fullCalcOnLoad="1"', b""))[0]["value"] == text


def test_a_strict_workbook_is_named():
    usual, strict = b"schemas.openxmlformats.org/spreadsheetml/2006", b"purl.oclc.org/ooxml/spreadsheetml"
    with pytest.raises(UsageError, match="Strict Open XML"):
        parse(edited(workbook(), usual, strict))


def test_one_of_several_worksheets_must_be_chosen():
    data = workbook(change=lambda sheet: sheet.parent.create_sheet("Notes").append(["note"]))
    with pytest.raises(UsageError, match="worksheets 'Sheet', 'Notes'; choose one"):
        parse(data)
    with pytest.raises(UsageError, match="no worksheet 'x'"):
        parse(data, sheet="x")
    assert parse(data, sheet="sheet") == [{"sample": "a", "value": "x"}]


def test_missing_library_is_named(monkeypatch):
    data = workbook()
    monkeypatch.setitem(sys.modules, "openpyxl", None)
    with pytest.raises(UsageError, match="needs the package openpyxl"):
        parse(data)


def test_samples_are_commented_out_on_request() -> None:
    assert parse_sheet(b"sample,lane\nA,1\n#B,3\n", "s.csv", comments=True) == [{"sample": "A", "lane": "1"}]
