"""The part of an executed notebook that is kept in the store, for the page and the report.

Invariant: it has at most `MAX_BYTES`, however large the notebook is. It says what is left out, and the cell that has
failed is left out last.
"""

import json
from collections.abc import Mapping
from typing import Any

MAX_BYTES = 2 * 1024 * 1024

_MAX_CHARS = 16_000
"""Below the length at which the page cuts off the end of a text."""
_NOTE_BYTES = 100
"""Room for the note about cells that are left out."""
_IMAGE_TYPES = ("image/png", "image/jpeg", "image/svg+xml")
_OMITTED = {"text": "(this output is left out, because the notebook is too large)"}

_Json = dict[str, Any]


def excerpt(notebook: Mapping[str, Any], name: str, max_bytes: int = MAX_BYTES) -> bytes:
    """The cells with their texts and pictures, as JSON in the structure of a notebook, with `name` in its metadata."""
    cells = [_cell(cell) for cell in notebook["cells"]]
    content = {"metadata": {"name": name}, "cells": cells}
    surplus = _length(content) - max_bytes
    outputs = [output for cell in cells for output in cell["outputs"] if "traceback" not in output]
    for output in sorted(outputs, key=_length, reverse=True) if surplus > 0 else ():
        if surplus <= 0 or (saved := _length(output) - _length(_OMITTED)) <= 0:
            break
        surplus -= saved
        output.clear()
        output.update(_OMITTED)
    if surplus > 0:
        content["cells"] = _drop_cells(cells, surplus + _NOTE_BYTES)
    return json.dumps(content).encode()


def _drop_cells(cells: list[_Json], surplus: int) -> list[_Json]:
    """Without as many cells as have `surplus` bytes: first those after the last error, then those at the beginning."""
    failed = [index for index, cell in enumerate(cells) if any("traceback" in each for each in cell["outputs"])]
    start, end = 0, len(cells)
    while surplus > 0 and start < end:
        if end - 1 > (failed[-1] if failed else start):
            end -= 1
            surplus -= _length(cells[end]) + len(", ")
        else:
            surplus -= _length(cells[start]) + len(", ")
            start += 1
    note = f"({start} earlier and {len(cells) - end} later cells are left out)"
    return [{"cell_type": "raw", "source": note}, *cells[start:end]]


def _cell(cell: Mapping[str, Any]) -> _Json:
    outputs = [_output(each) for each in cell.get("outputs", ())]
    return {"cell_type": cell["cell_type"], "source": _truncate("".join(cell["source"])), "outputs": outputs}


def _output(output: Mapping[str, Any]) -> _Json:
    if "traceback" in output:
        text = "\n".join(output["traceback"])
        return {"traceback": output["traceback"] if len(text) <= _MAX_CHARS else [_truncate(text)]}
    data = output.get("data", {})
    if kind := next((kind for kind in _IMAGE_TYPES if kind in data), None):
        return {"data": {kind: "".join(data[kind])}}
    return {"text": _truncate("".join(output.get("text") or data.get("text/plain", "")))}


def _truncate(text: str) -> str:
    half, more = _MAX_CHARS // 2, len(text) - _MAX_CHARS
    return text if more <= 0 else f"{text[:half]}\n... ({more} characters are left out) ...\n{text[-half:]}"


def _length(value: object) -> int:
    return len(json.dumps(value))
