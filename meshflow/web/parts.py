"""Values and files in the forms that the page draws: texts, tables and pictures.

Invariants:
1. A part contains no markup. A picture is a `data:` address for an `img` element, in which no script runs.
2. Parts have a limited size, however large the value is. They say how much was left out.
"""

import base64
import csv
import io
import json
import re
import sys
from codecs import BOM_UTF16_BE, BOM_UTF16_LE
from collections.abc import Callable, Mapping, Sequence
from contextlib import nullcontext
from itertools import islice
from typing import Any

from meshflow.client.documents import size
from meshflow.config.texts import BadText, to_text
from meshflow.errors import UsageError
from meshflow.jsonable import fields_of, library_of, table_of
from meshflow.labels import without_secrets
from meshflow.passwords import hide_passwords
from meshflow.session.runs.exports import as_array, figure_of, image_bytes, image_format, misread_in_csv
from meshflow.session.runs.return_values import size_bytes
from meshflow.views.result_text import as_line
from meshflow.views.rows import Row, for_people
from meshflow.web.frames import frame_of, is_frame

Part = dict[str, Any]
"""Has `name` and `form`. The form `text` has `text`, `code` too, `picture` has `url`, and `table` has `columns`, `rows`
and `total`. `downloads` lists the files with its whole value, and `caption` stands below it. The table of a map has
`tasks` and `errors`, with an item for each row."""

MAX_BYTES = 4 * 1024 * 1024
"""Larger pictures and files are only named."""

_TABLE_FORMATS = ("csv", "xlsx")
_MAX_ROWS = 200
_MAX_COLUMNS = 40
_MAX_PARTS = 50
_MAX_ROW_PARTS = 24
_MAX_CHARS = 20_000
_MAX_CELL_CHARS = 200
_MAX_ERROR_CHARS = 400
_MAX_DEPTH = 4
_MAX_OPENED_BYTES = 256 * 1024
"""Larger values are shortened by their own libraries."""

_MEDIA = {"png": "image/png", "jpg": "image/jpeg", "gif": "image/gif", "svg": "image/svg+xml"}
_COLOURS = re.compile(r"\x1b\[[\d;]*m")

Links = Callable[[Any, str, tuple[int, ...], Sequence[str]], list[dict[str, str]]]
"""`(value, name, positions, formats)`: the downloads of a part."""


def parts_of(value: Any, name: str = "", links: Links | None = None, at: tuple[int, ...] = ()) -> list[Part]:
    """The parts that show a value. Tables and pictures inside a dictionary or a list get their own parts. `at` are the
    positions that lead to the value, for `inner_value`."""

    def with_downloads(part: Part, *formats: str) -> Part:
        if not links or not formats:
            return part
        downloads = links(value, name, at, formats)
        warn_of_misreading(downloads, value)
        return part | {"downloads": downloads}

    if form := _browser_format(data := image_bytes(value)):
        return [with_downloads(_picture(data, name) or {}, form)]
    if is_frame(value):
        frame = frame_of(value)
        picture = (_picture(frame.png, name) or {}) | {"caption": frame.caption}
        return [with_downloads(picture, *_formats(value))]
    if part := _table(value, name):
        return [with_downloads(part, *_formats(value))]
    entries = _entries(value)
    if entries and len(at) < _MAX_DEPTH:
        rows, parts = [], []
        for place, (key, each) in enumerate(islice(entries.items(), _MAX_ROWS)):
            redacted = without_secrets(each, key) if isinstance(each, str | int) else each
            own = parts_of(redacted, f"{name}.{key}" if name else str(key), links, (*at, place))
            if [part["form"] for part in own] == ["text"] and not own[0].get("downloads"):
                rows.append([key, own[0]["text"]])
            else:
                parts += own
        total = len(rows) + max(0, len(entries) - _MAX_ROWS)
        is_flat = all(each is None or isinstance(each, str | int | float) for each in entries.values())
        fields = [with_downloads(_rows(name, [], rows, total), *_TABLE_FORMATS * is_flat, "json")] if rows else []
        return fields + _limit_parts(parts)
    if isinstance(value, list | tuple) and value and len(at) < _MAX_DEPTH and _has_own_part(value[0]):
        visible = enumerate(value[:_MAX_PARTS])
        parts = [part for place, each in visible for part in parts_of(each, f"{name}[{place}]", links, (*at, place))]
        return parts + _rest(len(value) - _MAX_PARTS)
    if isinstance(value, bytes):
        return [with_downloads(text_part(size(len(value)), name), image_format(value) or "bin")]
    text = _text(value)
    if len(text) > _MAX_CELL_CHARS or (hasattr(value, "ndim") and value.ndim and ("..." in text or not at)):
        return [with_downloads(text_part(text, name), *_formats(value))]
    return [text_part(text, name)]


def parts_of_rows(rows: Sequence[Row], total: int, links_of: Callable[[Row], Links | None]) -> list[Part]:
    """The table of some of the `total` rows of a map. The pictures and tables in their values follow it."""
    lines, parts, left_out = [], list[Part](), 0
    for row in rows:
        entries = _entries(row.value)
        if _has_own_part(row.value):
            large, small = {tuple[int, ...](): (row.value, "")}, None
        else:
            own = enumerate(entries.items())
            large = {(place,): (each, f": {key}") for place, (key, each) in own if _has_own_part(each)}
            small = {key: each for key, each in entries.items() if not _has_own_part(each)} if large else row.value
        lines.append(row._replace(value=small))
        for at, (value, key) in large.items():
            if len(parts) < _MAX_ROW_PARTS:
                parts += parts_of(value, f"{row.task} {row.label}".strip() + key, links_of(row), at)
            else:
                left_out += 1
    cells = for_people(lines)
    table = _rows("", [*cells[0]], [[*line.values()] for line in cells], total)
    rest = [text_part(f"and {left_out} more; choose a row to see its value")] if left_out else []
    table["tasks"] = [line["task"] for line in cells]
    table["errors"] = [_truncate(line.get("error", ""), _MAX_ERROR_CHARS) for line in cells]
    return [table, *parts, *rest]


def inner_value(value: Any, at: Sequence[int]) -> tuple[Any, str]:
    """The value of a part, and its name.

    Raises:
        UsageError: there is none at these positions.
    """
    name = ""
    for place in at:
        if isinstance(value, list | tuple) and not fields_of(value) and place < len(value):
            value, name = value[place], f"{name}[{place}]"
        elif entry := next(islice(_entries(value).items(), place, None), None):
            value, name = entry[1], f"{name}.{entry[0]}" if name else str(entry[0])
        else:
            raise UsageError(f"the value has no part {'.'.join(map(str, at))}")
    return value, name


def _entries(value: Any) -> Mapping[Any, Any]:
    return value if isinstance(value, Mapping) else fields_of(value)


def _text(value: Any) -> str:
    """The text of a value, in which arrays are not rounded."""
    if value is None or isinstance(value, str | int | float):
        return str(value)
    is_array = hasattr(value, "tolist") and not hasattr(value, "units") and not hasattr(value, "unit")
    is_tensor = is_array and hasattr(value, "detach")
    is_opened = is_tensor or (is_array and hasattr(value, "ndim") and value.ndim) or type(value) in (list, tuple, dict)
    is_table = library_of(value) in ("pandas", "polars") and hasattr(value, "head") and hasattr(value, "shape")
    if (is_opened or is_table) and size_bytes(value) <= _MAX_OPENED_BYTES:
        return as_line(value)
    if is_table:
        return f"{as_line(value.head())} ..."
    numpy = sys.modules.get("numpy")
    with numpy.printoptions(floatmode="unique") if numpy else nullcontext():
        return str(as_array(value) if is_tensor and numpy and not value.is_sparse else value)


def warn_of_misreading(downloads: Sequence[dict[str, str]], value: Any) -> None:
    """Add a warning to the CSV among the downloads of a value, if a spreadsheet would change one of its cells."""
    for each in downloads:
        if each["format"] == "csv" and _is_misread(value):
            each["warning"] = "a spreadsheet would change cells of the csv, but not of the xlsx"


def _is_misread(value: Any) -> bool:
    """Of a long table, only the rows that are shown are searched. No cell is named, for it may be a secret."""
    is_whole = isinstance(value, dict) or size_bytes(value) <= _MAX_OPENED_BYTES
    try:
        return bool(misread_in_csv(value if is_whole else value[:_MAX_ROWS]))
    except Exception:  # The download says why it is no table.
        return False


def _has_own_part(value: Any) -> bool:
    """Whether it is a table of a library, a frame or a picture. No figure is drawn for this."""
    is_table = hasattr(value, "columns") or (library_of(value) != "" and table_of(_head(value)) is not None)
    return is_table or is_frame(value) or figure_of(value) is not None or bool(_browser_format(image_bytes(value)))


def _head(value: Any) -> Any:
    """The rows that are shown of a table or an array of a library. None: it has no rows."""
    if not getattr(value, "shape", ()):
        return None
    return value.head(_MAX_ROWS) if library_of(value) == "pandas" and hasattr(value, "head") else value[:_MAX_ROWS]


def _formats(value: Any) -> list[str]:
    """The formats that suit a table, an array or a text."""
    if isinstance(value, str):
        return ["txt"]
    if library_of(value) in ("pandas", "polars", "pyarrow"):
        return [*_TABLE_FORMATS, "json"]
    if hasattr(value, "ndim") and hasattr(value, "tolist"):
        is_plain = type(value).__name__ in ("ndarray", "Tensor") and str(value.dtype) != "object"
        return [*_TABLE_FORMATS * (value.ndim <= 2 and not hasattr(value, "units")), *["npy"] * is_plain, "json"]
    if isinstance(value, list | tuple):
        rows = value[:_MAX_ROWS]
        is_ragged = len({len(row) if type(row) in (list, tuple) else -1 for row in rows}) > 1
        return ["json"] if is_ragged else [*_TABLE_FORMATS, "json"]
    return ["json"]


def parts_of_file(key: str, data: bytes) -> list[Part]:
    """The parts that show the content of a file; none if it is no picture, notebook, table or text."""
    if picture := _picture(data, ""):
        return [picture]
    is_text = key.lower().endswith((".csv", ".tsv", ".txt"))
    if b"\0" in data and not is_text and not data.startswith((BOM_UTF16_LE, BOM_UTF16_BE)):
        return []
    try:
        text = to_text(data, "it")
    except BadText as problem:
        return [text_part(str(problem), form="problem")] if is_text else []
    try:
        if key.endswith(".ipynb"):
            return [part for cell in json.loads(text)["cells"] for part in _of_cell(cell)]
        if key.endswith((".csv", ".tsv")):
            first, *rows = csv.reader(io.StringIO(text), delimiter="," if key.endswith(".csv") else "\t")
            return [_rows("", first, rows, len(rows))]
    except (ValueError, LookupError, TypeError, AttributeError, csv.Error):
        pass  # It is not what its name says, but it is a text.
    return [] if "\0" in text or not text else [text_part(text)]


def text_part(text: str, name: str = "", form: str = "text") -> Part:
    """A text, or its beginning."""
    return {"form": form, "name": _truncate(name, _MAX_CELL_CHARS), "text": _truncate(text, _MAX_CHARS)}


def _truncate(text: str, most: int) -> str:
    text = hide_passwords(text[: 2 * most]) + text[2 * most :]
    visible = text[:most].encode(errors="replace").decode()  # JSON in UTF-8 cannot have halves of characters.
    return visible if len(text) <= most else f"{visible} ... ({len(text) - most} more characters)"


def _limit_parts(parts: list[Part]) -> list[Part]:
    return parts[:_MAX_PARTS] + _rest(len(parts) - _MAX_PARTS)


def _rest(count: int) -> list[Part]:
    return [text_part(f"and {count} more")] if count > 0 else []


def _browser_format(data: bytes) -> str:
    """The format of a picture that a browser shows; empty: it is none."""
    return form if (form := image_format(data)) in _MEDIA else ""


def _picture(value: bytes | str, name: str) -> Part | None:
    if not (form := _browser_format(data := image_bytes(value))):
        return None
    if len(data) > MAX_BYTES:
        return text_part(f"a picture of {size(len(data))}, which is too large to show", name)
    url = f"data:{_MEDIA[form]};base64,{base64.b64encode(data).decode()}"
    return {"form": "picture", "name": _truncate(name, _MAX_CELL_CHARS), "url": url}


def _table(value: Any, name: str) -> Part | None:
    if hasattr(value, "itertuples") and hasattr(value, "columns"):  # A table of pandas, with its index.
        columns = [", ".join(str(level) for level in value.index.names if level is not None), *value.columns]
        return _rows(name, columns, list(islice(value.itertuples(), _MAX_ROWS)), len(value))
    if library_of(value) and (table := table_of(_head(value))) is not None:
        return _rows(name, table.names, list(zip(*table.columns, strict=True)), len(value))
    if getattr(value, "ndim", 0) == 2 and hasattr(value, "tolist"):
        return _rows(name, range(value.shape[1]), value[:_MAX_ROWS, :_MAX_COLUMNS].tolist(), len(value))
    if not isinstance(value, list | tuple) or not value or fields_of(value):
        return None
    rows: list[Any] = [fields_of(row) if hasattr(row, "_asdict") else row for row in value[:_MAX_ROWS]]
    if all(isinstance(row, Mapping) for row in rows):
        columns = list(dict.fromkeys(key for row in rows for key in row))
        return _rows(name, columns, [[row.get(key, "") for key in columns] for row in rows], len(value))
    if all(isinstance(row, list | tuple) for row in rows):
        return _rows(name, range(max(map(len, rows))), rows, len(value))
    return None


def _rows(name: str, columns: Sequence[object], rows: Sequence[Sequence[object]], total: int) -> Part:
    def cells(row: Sequence[object]) -> list[str]:
        texts = [size(len(cell)) if isinstance(cell, bytes) else _text(cell) for cell in row[:_MAX_COLUMNS]]
        return [_truncate(text, _MAX_CELL_CHARS) for text in texts]

    more = [f"{len(columns) - _MAX_COLUMNS} more columns"] if len(columns) > _MAX_COLUMNS else []
    return {
        "form": "table",
        "name": _truncate(name, _MAX_CELL_CHARS),
        "columns": cells(columns) + more,
        "rows": [cells(row) for row in rows[:_MAX_ROWS]],
        "total": total,
    }


def _of_cell(cell: Mapping[str, Any]) -> list[Part]:
    """The source of a cell of a notebook, and its outputs. Of outputs in HTML, the plain text is shown."""
    parts = [text_part("".join(cell["source"]), form="code" if cell["cell_type"] == "code" else "text")]
    for output in cell.get("outputs", ()):
        data = {kind: "".join(text) for kind, text in output.get("data", {}).items() if not kind.endswith("json")}
        coded = data.get("image/png") or data.get("image/jpeg")
        picture = _picture(base64.b64decode(coded) if coded else data.get("image/svg+xml", ""), "")
        text = "".join(output.get("text", "")) or "\n".join(output.get("traceback", ())) or data.get("text/plain", "")
        parts.append(picture or text_part(_COLOURS.sub("", text), form="problem" if "traceback" in output else "text"))
    return [part for part in parts if part.get("text") != ""]
