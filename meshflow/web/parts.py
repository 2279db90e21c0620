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
from collections.abc import Mapping, Sequence
from itertools import islice
from typing import Any

from meshflow.cli.output import size

Part = dict[str, Any]
"""Has `name` and `form`. The form `text` has `text`, `code` too, `picture` has `url`, and `table` has `columns`, `rows`
and `total`."""

MOST_BYTES = 4 * 1024 * 1024
"""Larger pictures and files are only named."""

_MOST_ROWS = 200
_MOST_COLUMNS = 40
_MOST_PARTS = 50
_MOST_CHARS = 20_000
_MOST_CELL_CHARS = 200
_MOST_DEPTH = 4

_BEGINNINGS = {b"\x89PNG\r\n\x1a\n": "image/png", b"\xff\xd8\xff": "image/jpeg", b"GIF8": "image/gif"}
_SVG = re.compile(rb"\s*(<\?xml[^>]*>\s*)?(<!DOCTYPE[^>]*>\s*)?(<!--.{0,500}?-->\s*)?<svg[\s>]", re.DOTALL)
_COLOURS = re.compile(r"\x1b\[[\d;]*m")


def parts_of(value: Any, name: str = "", depth: int = 0) -> list[Part]:
    """The parts that show a value. Tables and pictures inside a dictionary or a list get their own parts."""
    if part := _picture(value, name) or _table(value, name):
        return [part]
    if isinstance(value, Mapping) and value and depth < _MOST_DEPTH:
        rows, parts = [], []
        for key, each in islice(value.items(), _MOST_ROWS):
            own = parts_of(each, f"{name}.{key}" if name else str(key), depth + 1)
            if [part["form"] for part in own] == ["text"]:
                rows.append([key, own[0]["text"]])
            else:
                parts += own
        total = len(rows) + max(0, len(value) - _MOST_ROWS)
        return ([_rows(name, [], rows, total)] if rows else []) + _few(parts)
    if isinstance(value, list | tuple) and value and depth < _MOST_DEPTH and _picture(value[0], ""):
        shown = enumerate(value[:_MOST_PARTS])
        parts = [part for place, each in shown for part in parts_of(each, f"{name}[{place}]", depth + 1)]
        return parts + _rest(len(value) - _MOST_PARTS)
    return [text_part(size(len(value)) if isinstance(value, bytes) else str(value), name)]


def parts_of_file(key: str, data: bytes) -> list[Part]:
    """The parts that show the content of a file; none if it is no picture, notebook, table or text."""
    if picture := _picture(data, ""):
        return [picture]
    try:
        text = data.decode("utf-8-sig")
    except UnicodeDecodeError:
        return []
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
    return {"form": form, "name": _cut(name, _MOST_CELL_CHARS), "text": _cut(text, _MOST_CHARS)}


def _cut(text: str, most: int) -> str:
    shown = text[:most].encode(errors="replace").decode()  # JSON in UTF-8 cannot have halves of characters.
    return shown if len(text) <= most else f"{shown} ... ({len(text) - most} more characters)"


def _few(parts: list[Part]) -> list[Part]:
    return parts[:_MOST_PARTS] + _rest(len(parts) - _MOST_PARTS)


def _rest(count: int) -> list[Part]:
    return [text_part(f"and {count} more")] if count > 0 else []


def _picture(value: Any, name: str) -> Part | None:
    data = _drawn(value)
    kind = next((kind for beginning, kind in _BEGINNINGS.items() if data.startswith(beginning)), "")
    kind = kind or ("image/svg+xml" if _SVG.match(data) else "")
    if not kind:
        return None
    if len(data) > MOST_BYTES:
        return text_part(f"a picture of {size(len(data))}, which is too large to show", name)
    url = f"data:{kind};base64,{base64.b64encode(data).decode()}"
    return {"form": "picture", "name": _cut(name, _MOST_CELL_CHARS), "url": url}


def _drawn(value: Any) -> bytes:
    """The bytes that may be a picture. Objects are asked as in a notebook, figures of matplotlib are saved."""
    if isinstance(value, bytes | str):
        return value if isinstance(value, bytes) else value.encode(errors="replace")
    if isinstance(value, type):
        return b""
    for method in ("_repr_png_", "_repr_jpeg_", "_repr_svg_"):
        if callable(draw := getattr(value, method, None)) and (found := draw()):
            return _drawn(found[0] if isinstance(found, tuple) else found)
    if callable(save := getattr(value, "savefig", None)):
        save(file := io.BytesIO(), format="png")
        return file.getvalue()
    return b""


def _table(value: Any, name: str) -> Part | None:
    if hasattr(value, "columns") and hasattr(value, "itertuples"):  # A table of pandas, with its index.
        columns = [value.index.name or "", *value.columns]
        return _rows(name, columns, list(islice(value.itertuples(), _MOST_ROWS)), len(value))
    if getattr(value, "ndim", 0) == 2 and hasattr(value, "tolist"):
        return _rows(name, range(value.shape[1]), value[:_MOST_ROWS, :_MOST_COLUMNS].tolist(), len(value))
    if not isinstance(value, list | tuple) or not value:
        return None
    rows = [row._asdict() if hasattr(row, "_asdict") else row for row in value[:_MOST_ROWS]]
    if all(isinstance(row, Mapping) for row in rows):
        columns = list(dict.fromkeys(key for row in rows for key in row))
        return _rows(name, columns, [[row.get(key, "") for key in columns] for row in rows], len(value))
    if all(isinstance(row, list | tuple) for row in rows):
        return _rows(name, range(max(map(len, rows))), rows, len(value))
    return None


def _rows(name: str, columns: Sequence[object], rows: Sequence[Sequence[object]], total: int) -> Part:
    def cells(row: Sequence[object]) -> list[str]:
        texts = [size(len(cell)) if isinstance(cell, bytes) else str(cell) for cell in row[:_MOST_COLUMNS]]
        return [_cut(text, _MOST_CELL_CHARS) for text in texts]

    more = [f"{len(columns) - _MOST_COLUMNS} more columns"] if len(columns) > _MOST_COLUMNS else []
    return {
        "form": "table",
        "name": _cut(name, _MOST_CELL_CHARS),
        "columns": cells(columns) + more,
        "rows": [cells(row) for row in rows[:_MOST_ROWS]],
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
