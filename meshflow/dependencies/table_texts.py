"""The texts in arrays and tables of NumPy, pandas, Polars and Arrow, among which may be paths (`literals.py`)."""

from collections.abc import Callable
from typing import Any

_MAX_TEXTS = 20_000
"""A table with more contains data, and no list of files."""


def _of_numpy(array: Any) -> list[object]:
    has_texts = type(array).__name__ == "ndarray" and array.dtype.kind in "OU"
    return list(array.flat) if has_texts and array.size <= _MAX_TEXTS else []


def _of_pandas(table: Any) -> list[object]:
    match type(table).__name__:
        case "DataFrame" if len(table) <= _MAX_TEXTS:
            columns = [index for index, each in enumerate(table.dtypes) if each.kind in "OU"]
            return [table.iloc[:, index] for index in columns] if len(table) * len(columns) <= _MAX_TEXTS else []
        case "Series" if len(table) <= _MAX_TEXTS and table.dtype.kind in "OU":
            return list(table)
    return []


def _of_polars(table: Any) -> list[object]:
    match type(table).__name__:
        case "DataFrame" if len(table) <= _MAX_TEXTS:
            return list(table.get_columns())
        case "Series" if len(table) <= _MAX_TEXTS and str(table.dtype).startswith(("String", "Categorical", "Enum")):
            return list(table.to_list())
    return []


def _of_arrow(table: Any) -> list[object]:
    kind = type(table).__name__
    if kind in ("Table", "RecordBatch") and len(table) <= _MAX_TEXTS:
        return list(table.columns)
    if kind.endswith("Array") and len(table) <= _MAX_TEXTS and "string" in str(table.type):
        return list(table.to_pylist())
    return []


PARTS: dict[str, Callable[[Any], list[object]]] = {
    "numpy": _of_numpy,
    "pandas": _of_pandas,
    "polars": _of_polars,
    "pyarrow": _of_arrow,
}
"""For each package: the function that gives the columns of a table, or the cells of a column, that may be texts."""
