"""Converts any value to lists, dictionaries, texts and numbers, without leaving anything out.

    a table (pandas, polars, Arrow, an array with fields)   a list of rows; the index of pandas is among the columns
    a Series of pandas                                      {label: value}; rows, if labels are repeated
    an array or a tensor, a tuple, a set                    lists; a masked or missing value is None
    a sparse matrix                                         {"shape", "coords", "data"}
    a quantity with a unit                                  {"value", "unit"}
    a dataclass, or another object with fields              {field: value}; so is a tuple with more fields than items
    a date, a time                                          ISO 8601
    bytes                                                   Base64
    a key that is no text                                   its text; a repeated one is numbered: "a", "a (2)"
    all else, such as complex numbers and Decimal           its text

Floats stay floats, also NaN and infinity. Libraries are recognized by their attributes, and none is imported.
"""

import base64
import sys
from collections.abc import Iterable, Mapping, Sequence, Set, ValuesView
from contextlib import suppress
from datetime import date, time
from types import NoneType, SimpleNamespace
from typing import Any, NamedTuple

from meshflow.errors import UsageError

_SIMPLE = frozenset({NoneType, bool, float, str})
_LOSSLESS_AS_TEXT = frozenset(
    {
        "complex",
        "Decimal",
        "Fraction",
        "timedelta",
        "PurePath",
        "UUID",
        "Enum",
        "FileRef",
        "Period",
        "Interval",
        "dtype",
    }
)
"""The classes whose text is their whole value."""
_MAX_BITS = 14_000
"""Python neither writes nor reads integers of more than 4,300 digits, so these become texts."""


class Table(NamedTuple):
    """The columns of a table, with their names."""

    names: list[str]
    columns: list[list[Any]]


class _LossyText(str):
    """The text of an object that does not have all its content, such as a figure."""

    __slots__ = ()


def jsonable(value: object, *, is_exact: bool = False) -> Any:
    """The value in the forms that are listed above.

    Raises:
        UsageError: it is nested too deeply; or, with `is_exact`, it has an object that would only be named.
    """
    try:
        return _convert(value, set(), is_exact)
    except RecursionError:
        raise UsageError("the value is nested too deeply for JSON; save it as .pkl") from None


def library_of(value: object) -> str:
    """The package of the value's class, or of its base class, if it is one of those with tables."""
    packages = (str(each.__module__).partition(".")[0] for each in type(value).__mro__)
    return next((each for each in packages if each in ("pandas", "polars", "pyarrow", "xarray", "numpy")), "")


def table_of(value: Any) -> Table | None:
    """The columns of a table or a Series of a library. None: it is something else."""
    library = library_of(value)
    if library == "pandas" and hasattr(value, "iloc"):
        return _of_pandas(value)
    if library == "polars" and hasattr(value, "get_columns"):
        return Table(value.columns, [_of_polars(column) for column in value.get_columns()])
    if library == "pyarrow" and hasattr(value, "column_names"):
        return Table(labels(value.column_names), [column.to_pylist() for column in value.columns])
    if library == "numpy" and getattr(value, "ndim", 0) == 1 and (names := value.dtype.names):
        return Table(list(names), [_of_numpy(value[name]) for name in names])
    return None


def as_cells(row: Any) -> Any:
    """A row of a table, or one cell, in which each reduction of xarray is its number."""
    if "xarray" not in sys.modules:
        return row
    if type(row) is dict:
        return {key: as_cells(cell) for key, cell in row.items()}
    return row.values[()] if library_of(row) == "xarray" and getattr(type(row), "ndim", None) and not row.ndim else row


def with_common_index(values: Sequence[Any]) -> Sequence[Any]:
    """For values that become one table. If the nameless index of one table of pandas is a column, that of each is."""

    def is_nameless(value: Any) -> bool:
        return library_of(value) == "pandas" and hasattr(value, "iloc") and value.index.names == [None]

    if all(_only_counts(each.index) for each in values if is_nameless(each)):
        return values
    return [each.rename_axis("index") if is_nameless(each) else each for each in values]


def labels(keys: Iterable[object]) -> list[str]:
    """Different texts for these keys."""
    texts = [key if type(key) is str else _label(key) for key in keys]
    used = set(texts)
    if len(used) < len(texts):
        counts: dict[str, int] = {}
        for place, text in enumerate(texts):
            counts[text] = counts.get(text, 0) + 1
            while counts[text] > 1 and (numbered := f"{text} ({counts[text]})") in used:
                counts[text] += 1
            if counts[text] > 1:
                used.add(numbered)
                texts[place] = numbered
    return texts


def _label(key: object) -> str:
    plain = jsonable(key)
    if isinstance(key, tuple) and isinstance(plain, list):
        return str(tuple(plain))
    if plain is None or isinstance(plain, bool):
        return {None: "null", True: "true", False: "false"}[plain]
    return str(key if isinstance(plain, list | dict) or isinstance(key, bytes) else plain)


def _convert(value: Any, ancestors: set[int], is_exact: bool) -> Any:
    """`ancestors` has the ids of the values that contain this one."""
    kind = type(value)
    if kind in _SIMPLE or (kind is int and value.bit_length() <= _MAX_BITS):
        return value
    if kind is list and _SIMPLE.issuperset(map(type, value)):
        return value
    if id(value) in ancestors:
        return _convert(_LossyText(f"<the {kind.__name__} that contains this>"), ancestors, is_exact)
    if kind is _LossyText and is_exact:
        raise UsageError(f"{value:.80} has no form in numbers and texts; .pkl holds any value")
    ancestors.add(id(value))
    unwrapped = value if kind in (list, dict) else _unwrap(value)
    if isinstance(unwrapped, dict):
        unwrapped = dict(
            zip(labels(unwrapped), [_convert(each, ancestors, is_exact) for each in unwrapped.values()], strict=True)
        )
    elif isinstance(unwrapped, list):
        unwrapped = [_convert(each, ancestors, is_exact) for each in unwrapped]
    else:
        unwrapped = _convert(unwrapped, ancestors, is_exact)
    ancestors.remove(id(value))
    return unwrapped


def _unwrap(value: Any) -> Any:
    """A value that is one step closer to the plain forms."""
    match value:
        case _ if type(value).__name__ in ("NAType", "NaTType"):
            return None
        case str():
            return str.__str__(value)
        case float():
            return float.__float__(value)
        case int():
            from decimal import Decimal

            return int(value) if value.bit_length() <= _MAX_BITS else str(Decimal(value))
        case bytes() | bytearray() if not library_of(value):  # Those of numpy are the texts of HDF5 and FITS.
            return base64.b64encode(value).decode()
        case date() | time():
            return value.isoformat()
        case type():
            return str(value)
    try:
        return _contents(value)
    except (RecursionError, MemoryError):
        raise
    except Exception:  # The methods of any class are called, and they may mean something else.
        return _text(value)


def _contents(value: Any) -> Any:
    library = library_of(value)
    if library == "pandas" and hasattr(value, "iloc") and value.ndim == 1 and value.index.is_unique:
        return dict(zip(labels(value.index), value.tolist(), strict=True))
    if (table := table_of(value)) is not None:
        return [dict(zip(table.names, row, strict=True)) for row in zip(*table.columns, strict=True)]
    if library == "xarray":
        return value.to_dict(data="array")
    if library == "polars":
        return value.collect() if hasattr(value, "collect") else _of_polars(value)
    if library == "pyarrow":
        return value.to_pylist() if hasattr(value, "to_pylist") else value.as_py()
    if hasattr(value, "magnitude") and hasattr(value, "units"):
        return {"value": value.magnitude, "unit": str(value.units)}
    if library == "numpy":
        return {"value": value.value, "unit": str(value.unit)} if hasattr(value, "unit") else _of_numpy(value)
    if hasattr(value, "tocoo"):
        sparse = value.tocoo()
        coords = getattr(sparse, "coords", None) or (sparse.row, sparse.col)
        return {"shape": sparse.shape, "coords": coords, "data": sparse.data}
    return _of_python(value)


def _of_python(value: Any) -> Any:
    if isinstance(value, Mapping):
        return dict(value.items())
    if isinstance(value, tuple) and len(fields := fields_of(value)) > len(value):  # As results of scipy have.
        return fields if getattr(value, "_extra_fields", True) else list(value)  # Without these, the rest are aliases.
    if isinstance(value, Set):
        with suppress(TypeError):
            return sorted(value)
    if isinstance(value, Sequence | Set | ValuesView):
        return list(value)
    if hasattr(value, "tolist"):
        return (value.to_dense() if hasattr(value, "to_dense") else value).tolist()
    if hasattr(value, "to_dict"):
        return value.to_dict(orient="records") if hasattr(value, "columns") else value.to_dict()
    return fields_of(value) or _text(value)


def fields_of(value: Any) -> dict[str, Any]:
    """The fields of a dataclass, a named tuple or a similar object, or the attributes of a plain object, if all of them
    are public. MeshFlow's own objects have none, because a reference to a file has the settings of its volume."""
    kind: Any = type(value)
    if hasattr(kind, "_asdict") and issubclass(kind, tuple):
        fields = value._asdict().items()  # Those of scipy that are no items may be private.
        return {name: each for place, (name, each) in enumerate(fields) if place < len(value) or name[0] != "_"}
    if str(kind.__module__).startswith("meshflow.") and not kind.__module__.startswith("meshflow.examples"):
        return {}
    declared = ("__struct_fields__", "__dataclass_fields__", "__pydantic_fields__", "__attrs_attrs__")
    if names := next(filter(None, (getattr(kind, each, None) for each in declared)), None):
        names = [getattr(name, "name", name) for name in names]
        return {name: getattr(value, name) for name in names if hasattr(value, name)}
    if kind is SimpleNamespace or (kind.__repr__ is object.__repr__ and kind.__str__ is object.__str__):
        attributes = getattr(value, "__dict__", {})
        return {} if any(name.startswith("_") for name in attributes) else dict(attributes)
    return {}


def _text(value: object) -> str:
    """Arrays in the text of an object are not shortened."""
    numpy = sys.modules.get("numpy")
    try:
        if not _LOSSLESS_AS_TEXT.isdisjoint(each.__name__ for each in type(value).__mro__):
            return str(value)
        if numpy is None:
            return _LossyText(value)
        with numpy.printoptions(threshold=sys.maxsize, floatmode="unique"):
            return _LossyText(value)
    except Exception as problem:  # `__str__` is code of users.
        return _LossyText(f"<a {type(value).__name__} without a text: {type(problem).__name__}>")


def _of_numpy(array: Any) -> Any:
    kind = array.dtype.kind
    if array.ndim and (array.dtype.names or kind in "mMS"):  # `tolist` drops the names, and the unit of nanoseconds.
        return list(array)
    if array.dtype.names:
        return {name: array[name] for name in array.dtype.names}
    if kind in "mM":
        return None if str(array) == "NaT" else str(array)
    plain = array.tolist()
    if kind == "S":
        return plain.decode(errors="surrogateescape")
    if type(plain) is type(array):  # Python has no type for long doubles.
        return float(plain) if kind == "f" and (float(plain) == plain or plain != plain) else str(plain)
    return plain


def _of_pandas(value: Any) -> Table:
    """An index that only counts the rows is no column."""
    index = value.index
    if value.ndim == 1:
        names, columns = ["value" if value.name is None else value.name], [value.tolist()]
    else:
        names, columns = list(value.columns), [column.tolist() for _, column in value.items()]
    if index.names == [None] and _only_counts(index):
        return Table(labels(names), columns)
    levels = range(index.nlevels)
    unnamed = ["index"] if index.nlevels == 1 else [f"level_{level}" for level in levels]
    own = [unnamed[level] if index.names[level] is None else index.names[level] for level in levels]
    texts = labels([*names, *own])  # If a level has the name of a column, the column keeps it.
    indices = [index.get_level_values(level).tolist() for level in levels]
    return Table(texts[len(names) :] + texts[: len(names)], indices + columns)


def _only_counts(index: Any) -> bool:
    return bool(index.empty or (index.dtype.kind == "i" and index.tolist() == [*range(len(index))]))


def _of_polars(column: Any) -> list[Any]:
    has_nanoseconds = getattr(column.dtype, "time_unit", "") == "ns"  # The times of Python have none.
    return list((column.dt.to_string("iso:strict") if has_nanoseconds else column).to_list())
