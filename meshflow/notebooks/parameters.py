"""Inserts values into a notebook, in a cell that assigns them.

The convention is that of papermill. The new cell comes after the cell with the tag `parameters`, which contains the
defaults of the notebook. If there is no such cell, it becomes the first one. A cell from an earlier run is replaced.

Values that must not replace a variable of the notebook are assigned in a further cell, before all others.
"""

import math
from collections.abc import Mapping
from copy import deepcopy
from datetime import date, datetime, time
from keyword import iskeyword
from pathlib import PurePath
from typing import Any

from meshflow.errors import WorkflowError

DEFAULTS_TAG = "parameters"
INJECTED_TAG = "injected-parameters"

_FIRST_CELL_ID = "injected-files"

_MINOR_WITH_IDS = 5
"""From format 4.5 on, each cell must have an id. In older formats, ids are not allowed."""

_LEAVES = (type(None), bool, int, str, bytes)


def with_parameters(
    notebook: Mapping[str, Any], values: Mapping[str, object], at_start: Mapping[str, object] | None = None
) -> dict[str, Any]:
    """A copy of a notebook (in the form of its file) with assignments of `values`, and of `at_start` in a first cell.

    Raises:
        WorkflowError: a name cannot be the name of a variable, or a value cannot be written as a literal.
    """
    changed = deepcopy(dict(notebook))
    cells = [cell for cell in changed["cells"] if INJECTED_TAG not in _tags(cell)]
    after_defaults = next((index for index, cell in enumerate(cells, start=1) if DEFAULTS_TAG in _tags(cell)), 0)
    for place, cell_id, given in ((after_defaults, INJECTED_TAG, values), (0, _FIRST_CELL_ID, at_start)):
        if given:
            lines = [f"{_validate_name(name)} = {literal(name, value)}" for name, value in given.items()]
            cells.insert(place, _cell("\n".join(lines)))
            if changed.get("nbformat_minor", 0) >= _MINOR_WITH_IDS:
                cells[place]["id"] = cell_id
    changed["cells"] = cells
    return changed


def literal(name: str, value: object) -> str:
    """`value` as Python source. Values of NumPy become numbers and lists.

    Raises:
        WorkflowError: the value is not a plain value. Plain values are numbers, texts, dates, paths, and lists, tuples,
            sets and dictionaries of them.
    """
    kind = type(value)
    if kind in _LEAVES:
        return repr(value)
    if isinstance(value, float) and kind is float:
        return repr(value) if math.isfinite(value) else f"float({str(value)!r})"
    if isinstance(value, dict) and kind is dict:
        return "{" + ", ".join(f"{literal(name, key)}: {literal(name, each)}" for key, each in value.items()) + "}"
    if isinstance(value, (list, tuple, set)) and kind in (list, tuple, set):
        inner = "".join(f"{literal(name, each)}, " for each in value)
        return f"{kind.__name__}([{inner}])" if kind is not list else f"[{inner.removesuffix(', ')}]"
    # Imported inside the expression, because the notebook may use the names of the modules for other things.
    if isinstance(value, (date, time)) and kind in (date, datetime, time):
        return f"__import__('datetime').{kind.__name__}.fromisoformat({value.isoformat()!r})"
    if isinstance(value, PurePath):
        return f"__import__('pathlib').Path({str(value)!r})"
    if hasattr(value, "tolist"):
        return literal(name, value.tolist())
    raise WorkflowError(
        f"parameter {name!r} is of the type {kind.__name__}, which cannot be written into a notebook; "
        "give numbers, texts, lists or dictionaries, or the path of a file"
    )


def _validate_name(name: str) -> str:
    if not name.isidentifier() or iskeyword(name):
        raise WorkflowError(f"parameter {name!r} is no name of a variable")
    return name


def _tags(cell: Mapping[str, Any]) -> list[str]:
    return list(cell.get("metadata", {}).get("tags", ()))


def _cell(source: str) -> dict[str, Any]:
    return {
        "cell_type": "code",
        "execution_count": None,
        "metadata": {"tags": [INJECTED_TAG]},
        "outputs": [],
        "source": source,
    }
