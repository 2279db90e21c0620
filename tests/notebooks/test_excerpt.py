"""What the store gets of an executed notebook."""

import json
from typing import Any

from meshflow.notebooks.excerpt import excerpt

ERROR = {"output_type": "error", "traceback": ["x" * 500, "ValueError: cold"]}


def cell(*outputs: dict[str, Any]) -> dict[str, Any]:
    """A cell of code."""
    return {"cell_type": "code", "source": ["plot()"], "outputs": list(outputs)}


def picture(length: int) -> dict[str, Any]:
    """An output that also has HTML, which no page shows."""
    return {"output_type": "display_data", "data": {"image/png": "A" * length, "text/html": "<b>" * 10_000}}


def test_excerpt_drops_largest_outputs_first_and_keeps_error() -> None:
    kept = excerpt({"cells": [cell(picture(5000), picture(100)), cell(picture(400), ERROR)]}, "a.ipynb", 1300)
    assert len(kept) <= 1300
    first, second = (each["outputs"] for each in json.loads(kept)["cells"])
    assert ("left out" in first[0]["text"], first[1]["data"]) == (True, {"image/png": "A" * 100})
    assert ("left out" in second[0]["text"], second[1]["traceback"]) == (True, ERROR["traceback"])


def test_excerpt_of_too_many_cells_keeps_those_just_before_error() -> None:
    kept = excerpt({"cells": [*[cell()] * 500, cell(ERROR), *[cell()] * 500]}, "a.ipynb", 2000)
    assert len(kept) <= 2000
    cells = json.loads(kept)["cells"]
    assert "cells are left out" in cells[0]["source"]
    assert cells[-1]["outputs"] == [{"traceback": ERROR["traceback"]}]


def test_long_output_is_truncated_in_the_middle() -> None:
    printed = {"output_type": "stream", "text": ["first\n", *["more\n"] * 100_000, "last\n"]}
    (output,) = json.loads(excerpt({"cells": [cell(printed)]}, "a.ipynb"))["cells"][0]["outputs"]
    assert (output["text"][:5], output["text"][-5:], len(output["text"]) < 20_000) == ("first", "last\n", True)
