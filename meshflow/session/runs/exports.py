"""Writes a result in the format that the name of a file asks for.

Invariants:
1. Numbers are exact, and a table keeps its index. A value that a format cannot hold whole is refused.
2. A file is complete, or it is as it was before.
"""

import csv
import io
import json
import os
import re
import shutil
import zipfile
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from datetime import date, time, timedelta
from decimal import Decimal
from functools import partial
from importlib import import_module
from pathlib import Path
from types import NoneType
from typing import Any, BinaryIO

from meshflow.errors import MeshflowError, UsageError
from meshflow.jsonable import Table, as_cells, fields_of, jsonable, labels, library_of, table_of, with_common_index
from meshflow.session.runs.spreadsheets import find_misread, write_workbook
from meshflow.strict_json import dumps
from meshflow.volumes.file_ref import FileRef

_MAGIC_BYTES = {b"\x89PNG\r\n\x1a\n": "png", b"\xff\xd8\xff": "jpg", b"GIF8": "gif", b"%PDF-": "pdf"}
_SVG = re.compile(rb"\s*(<\?xml[^>]*>\s*)?(<!DOCTYPE[^>]*>\s*)?(<!--.{0,500}?-->\s*)?<svg[\s>]", re.DOTALL)
_ALIASES = {"jpeg": "jpg", "tiff": "tif", "pickle": "pkl", "pq": "parquet"}
_IMAGE_FORMATS = ("png", "jpg", "gif", "svg", "pdf", "tif")
_CELLS = frozenset({NoneType, bool, int, float, str})


def format_of(name: str | Path) -> str:
    """The format that the ending of a name stands for, such as `csv`."""
    suffix = Path(name).suffix.lower().removeprefix(".")
    return _ALIASES.get(suffix, suffix)


class FormatMismatch(UsageError):
    """A value cannot be written in the chosen format."""


def save(value: Any, path: Path) -> None:
    """Write the value to a file, in the format of its name.

    Raises:
        UsageError: as `export`, or the file cannot be written.
    """
    target = Path(os.path.realpath(path))
    temporary = target.with_name(f".meshflow-{os.urandom(6).hex()}.part")
    try:
        if path.exists() and not path.is_file():  # A pipe or a device must not be replaced.
            with path.open("wb") as file:
                export(value, format_of(path), file)
            return
        with temporary.open("xb") as file:
            export(value, format_of(path), file)
        if target.exists():
            shutil.copymode(target, temporary)
        temporary.replace(target)
    except OSError as problem:
        raise UsageError(f"{path} cannot be written: {problem.strerror or problem}") from None
    finally:
        if temporary.exists():
            temporary.unlink()


def export(value: Any, form: str, file: BinaryIO) -> None:
    """Write the value in this format. Bytes, texts and files of volumes are written as they are.

    Raises:
        UsageError: the format is unknown, the value does not fit it, or a library is missing.
    """
    if isinstance(value, FileRef) and form == format_of(value.key):
        copy_file(value, file)
    elif isinstance(value, bytes | str) and form not in ("json", "pkl", *_IMAGE_FORMATS) and _is_verbatim(value, form):
        file.write(value if isinstance(value, bytes) else value.encode(errors="surrogateescape"))
    elif form not in _WRITERS:
        raise UsageError(f"the file name must end with one of .{', .'.join(_WRITERS)}")
    else:
        try:
            if isinstance(value, FileRef) and form != "pkl":
                raise ValueError(f"it is the file {value.key}; choose a name with the same extension")
            _WRITERS[form](value, file)
        except ImportError as problem:
            from meshflow.system.extras import install_command

            missing = problem.name or "pyarrow"  # pandas names no module.
            raise UsageError(
                f".{form} needs the package {missing}; choose .csv, .json or .pkl, "
                f"or run: {install_command([missing.partition('.')[0]])}"
            ) from None
        except OSError:
            raise
        except Exception as problem:  # Each library refuses values in its own way.
            raise FormatMismatch(f"this {type(value).__name__} cannot be written as .{form}: {problem}") from None


def copy_file(source: FileRef, file: BinaryIO) -> None:
    """Write the content of a file of a volume."""
    from meshflow.volumes.file_access import open_file  # It needs the extra `volumes`.

    with open_file(source) as opened:
        shutil.copyfileobj(opened, file)


def _is_verbatim(value: bytes | str, form: str) -> bool:
    magic = {"npy": b"\x93NUMPY", "npz": b"PK", "xlsx": b"PK", "parquet": b"PAR1"}.get(form)
    return magic is None or (isinstance(value, bytes) and value.startswith(magic))


# --- tables ---


def as_table(value: Any) -> Table:
    """The value as columns. They have no names if the value is an array, or a list of numbers or of lists.

    Raises:
        ValueError: it is no table.
    """
    if (table := table_of(value := _without_xarray(value))) is not None:
        return table
    if hasattr(value, "tocoo"):
        raise ValueError("it is sparse")
    if isinstance(value, list | tuple) and value and all(map(_is_frame, value)):  # As a mapped task returns.
        frames = enumerate(with_common_index(value))
        return _table_from_rows([_with_key("item", place, row) for place, each in frames for row in jsonable(each)])
    if isinstance(value, Mapping) and any(map(_is_frame, value.values())):
        raise ValueError("it has tables inside")
    if isinstance(value, list | tuple) and not hasattr(value, "_asdict"):
        value = [fields_of(row) if hasattr(row, "_asdict") else row for row in value]
    plain = jsonable(fields_of(value) if hasattr(value, "_asdict") else value, is_exact=True)
    if isinstance(plain, dict):
        return _table_from_mapping(plain)
    rows = plain if isinstance(plain, list) else [plain]
    kinds = set(map(type, rows))
    if dict in kinds and kinds <= {dict, NoneType}:
        return _table_from_rows([row or {} for row in rows])
    if kinds <= _CELLS:
        return Table([], [rows])
    if kinds == {list} and len(set(map(len, rows))) == 1 and not any(list in map(type, row) for row in rows):
        return Table([], [list(column) for column in zip(*rows, strict=True)])
    raise ValueError("it has more than two dimensions, or rows of different forms")


def _without_xarray(value: Any) -> Any:
    """Data of xarray as a table of pandas, whose index has the coordinates."""
    if library_of(value := as_cells(value)) != "xarray":
        return [*map(as_cells, value)] if type(value) is list else value
    return value.to_dataframe(name=value.name or "value") if hasattr(type(value), "name") else value.to_dataframe()


def _is_frame(value: Any) -> bool:
    return library_of(value) in ("pandas", "polars", "pyarrow") and hasattr(value, "columns")


def _with_key(name: str, key: object, row: dict[str, Any]) -> dict[str, Any]:
    return {labels([*row, name])[-1]: key, **row}


def _table_from_rows(rows: list[dict[str, Any]]) -> Table:
    names = list(dict.fromkeys(name for row in rows for name in row))
    return Table(names, [[row.get(name) for row in rows] for name in names])


def _table_from_mapping(plain: dict[str, Any]) -> Table:
    kinds = set(map(type, plain.values()))
    if kinds <= _CELLS:
        return _table_from_rows([plain])
    if kinds == {dict}:
        return _table_from_rows([_with_key("key", key, row) for key, row in plain.items()])
    if kinds == {list} and len(set(map(len, plain.values()))) == 1:
        return Table(list(plain), list(plain.values()))
    raise ValueError("its entries are neither single values, nor rows, nor columns of one length")


def _flat_table(value: Any) -> Table:
    """The value as columns of single values. Lists and dictionaries in cells are JSON."""
    table = as_table(value)
    columns = [
        [dumps(cell) if isinstance(cell, list | dict) else cell for cell in jsonable(column, is_exact=True)]
        for column in table.columns
    ]
    return Table(table.names, columns)


def misread_in_csv(value: Any) -> str:
    """What a spreadsheet would do to a cell of the value as CSV, such as `take '007' for a number`; empty: nothing, or
    it is no table that we write."""
    if isinstance(value, str | bytes | FileRef) or getattr(getattr(value, "dtype", None), "kind", "") == "f":
        return ""
    return find_misread(_flat_table(value))


def _write_xlsx(value: Any, file: BinaryIO) -> None:
    write_workbook(_flat_table(value), file)


def _write_csv(delimiter: str, value: Any, file: BinaryIO) -> None:
    table = _flat_table(value)
    text = io.TextIOWrapper(file, "utf-8", "surrogateescape", newline="")
    try:
        writer = csv.writer(text, delimiter=delimiter)
        writer.writerows([table.names] if table.names else [])
        writer.writerows(zip(*table.columns, strict=True))
    finally:
        text.detach()


def _write_parquet(value: Any, file: BinaryIO) -> None:
    if library_of(value) == "polars" and hasattr(value, "write_parquet"):
        value.write_parquet(file)
        return
    arrow, parquet = import_module("pyarrow"), import_module("pyarrow.parquet")
    if library_of(value := _without_xarray(value)) == "pandas" and hasattr(value, "iloc"):
        frame = value.to_frame() if value.ndim == 1 else value
        value = arrow.Table.from_pandas(frame)
        levels = [frame.index.get_level_values(level) for level in range(frame.index.nlevels)]
        own = [*(column for _, column in frame.items()), *levels]  # An index that only counts is no column.
        for name, column, written in zip(value.column_names, own, value.columns, strict=False):
            if column.dtype == object and not _round_trips(written, column.where(column.notna(), None).tolist()):
                raise ValueError(f"the values of the column {name!r} have no common type that holds them exactly")
    elif not isinstance(value, arrow.Table):
        names, columns = as_table(value)
        own = columns
        if isinstance(value, list | tuple) and all(type(row) is dict and [*row] == names for row in value):
            own = [[row[name] for row in value] for name in names]
        elif isinstance(value, dict) and all(type(each).__name__ in ("list", "ndarray") for each in value.values()):
            own = list(value.values())
        names = names or labels(range(len(columns)))
        value = arrow.table(
            [_arrow_column(*each) for each in zip(names, own or columns, columns, strict=True)], names=names
        )
    parquet.write_table(value, file)


def _arrow_column(name: str, cells: Any, plain: list[Any]) -> Any:
    """The cells with their own type, so that dates stay dates. If that would change one, their plain forms."""
    arrow = import_module("pyarrow")
    for source in _sources(cells, plain):
        with suppress(ValueError, TypeError, OverflowError, arrow.ArrowException):
            column = arrow.array(source)
            if (hasattr(cells, "dtype") and source is cells and cells.dtype != object) or _round_trips(
                column, list(cells)
            ):
                return column
    raise ValueError(f"the values of the column {name!r} have no common type that holds them exactly")


def _sources(cells: Any, plain: list[Any]) -> Iterator[Any]:
    yield cells
    if any(library_of(cell) == "pandas" for cell in cells):  # Arrow finds nanoseconds only in a Series.
        yield import_module("pandas").Series(list(cells))
    yield jsonable(plain, is_exact=True)


def _round_trips(column: Any, cells: list[Any]) -> bool:
    """Whether a column of Arrow gives these values back."""
    kinds = set(map(type, cells)) - {NoneType}
    return (len(kinds) == 1 and kinds <= _CELLS) or _is_same(column.to_pylist(), cells)


def _is_same(read: Any, written: Any) -> bool:
    """A missing entry of a dictionary is read as None, and a time may be read in another zone."""
    if isinstance(read, date | time | timedelta | Decimal) and read == written:
        return True
    if isinstance(read, dict) and type(written) is dict and read.keys() >= written.keys():
        return all(_is_same(each, written.get(key)) for key, each in read.items())
    if isinstance(read, list) and type(written) in (list, tuple):
        return len(read) == len(written) and all(map(_is_same, read, written))
    read, written = jsonable(read), jsonable(written)
    return bool(read == written) or dumps(read) == dumps(written)


# --- arrays ---


def as_array(value: Any) -> Any:
    """The value as an array of numpy.

    Raises:
        ValueError: an array cannot hold it.
    """
    numpy = import_module("numpy")
    if hasattr(value, "detach") and hasattr(value, "cpu"):  # A tensor of torch.
        value = value.detach().cpu().resolve_conj()
        return (value.float() if "bfloat" in str(value.dtype) else value).numpy()
    if type(value) in (numpy.ndarray, numpy.recarray, numpy.memmap, numpy.matrix) and not value.dtype.hasobject:
        return value
    table = table_of(value)
    if table is None and isinstance(value, list | tuple) and value and isinstance(value[0], Mapping):
        table = as_table(value)
    if table is not None:
        columns = [as_array(column) for column in table.columns]
        is_plain = len(columns) == 1 and getattr(value, "ndim", 2) == 1
        return columns[0] if is_plain else numpy.rec.fromarrays(columns, names=table.names)
    if isinstance(value, list) and value and all(getattr(each, "tz", ...) is None for each in value):
        return numpy.array([each.to_datetime64() for each in value])  # Times of pandas.
    if hasattr(value, "units") or library_of(value) == "xarray":
        raise ValueError("its units or coordinates would be lost")
    array = numpy.asarray(value.tolist() if type(value) is numpy.ndarray else value)
    if array.dtype.hasobject or json.loads(dumps(jsonable(array))) != json.loads(dumps(jsonable(value))):
        raise ValueError("an array has values of one type, without gaps, labels or units")
    return array


def _write_npy(value: Any, file: Any) -> None:
    import_module("numpy.lib.format").write_array(file, as_array(value), allow_pickle=False)


def _write_npz(value: Any, file: BinaryIO) -> None:
    table = table_of(value)
    arrays = dict(zip(*table, strict=True)) if table else value if isinstance(value, Mapping) else fields_of(value)
    arrays = arrays or {"arr_0": value}
    with zipfile.ZipFile(file, "w") as archive:
        for name, each in zip(labels(arrays), arrays.values(), strict=True):
            with archive.open(f"{name}.npy", "w", force_zip64=True) as entry:
                _write_npy(each, entry)


# --- images ---


def image_format(data: bytes) -> str:
    """The format of an image by its first bytes; empty: it is none."""
    found = next((form for magic, form in _MAGIC_BYTES.items() if data.startswith(magic)), "")
    return found or ("svg" if _SVG.match(data) else "")


def image_bytes(value: Any) -> bytes:
    """The bytes that may be an image. Objects are asked as in a notebook, figures of matplotlib are saved."""
    if isinstance(value, bytes | str):
        return value if isinstance(value, bytes) else value.encode(errors="replace")
    if isinstance(value, type):
        return b""
    for method in ("_repr_png_", "_repr_jpeg_", "_repr_svg_"):
        if callable(draw := getattr(value, method, None)) and (found := draw()):
            return image_bytes(found[0] if isinstance(found, tuple) else found)
    if (figure := figure_of(value)) is not None:
        figure.savefig(file := io.BytesIO(), format="png", bbox_inches="tight")  # As a notebook does.
        return file.getvalue()
    return b""


def figure_of(value: Any) -> Any:
    """The figure itself, or that of axes."""
    return next((each for each in (value, getattr(value, "figure", None)) if hasattr(type(each), "savefig")), None)


def _write_image(form: str, value: Any, file: BinaryIO) -> None:
    if (figure := figure_of(value)) is not None:
        figure.savefig(file, format=form)
        return
    if library_of(value) == "numpy" and value.dtype.name in ("uint8", "uint16") and value.ndim > 1:
        value = import_module("PIL.Image").fromarray(as_array(value))
    if hasattr(value, "getpixel"):  # An image of Pillow.
        file.write(_encode_image(value, form))
    elif (own := image_format(data := image_bytes(value))) == form:
        file.write(data)
    else:
        raise ValueError(f"it is a picture for .{own}" if own else "it is no picture")


def _encode_image(image: Any, form: str) -> bytes:
    """An image of Pillow in this format. JPEG and PDF compress with losses, as users expect; others must be exact."""
    is_deep = image.mode.startswith(("I", "F"))
    if is_deep and form in ("gif", "jpg", "pdf"):
        raise ValueError("its pixels have more than 8 bits; choose .tif or .npy")
    if form == "svg":
        raise ValueError("it has pixels; choose .png or .tif")
    image.save(file := io.BytesIO(), format=(name := {"jpg": "JPEG", "tif": "TIFF"}.get(form, form.upper())))
    if form in ("png", "gif"):  # Pillow clips values and reduces colours to fit these.
        read = import_module("PIL.Image").OPEN[name][0](io.BytesIO(file.getvalue()))  # Without a limit of the size.
        mode = "I" if is_deep else "RGBA"
        if read.convert(mode).tobytes() != image.convert(mode).tobytes():
            raise ValueError("the values of its pixels would change; choose .tif or .npy")
    return file.getvalue()


# --- any value ---


def _write_json(value: Any, file: BinaryIO) -> None:
    file.write(f"{dumps(jsonable(value, is_exact=True))}\n".encode())


def _write_pickle(value: Any, file: BinaryIO) -> None:
    from meshflow.pickling.pickler import dump_to_file

    dump_to_file(value, file)


def _write_text(value: Any, file: BinaryIO) -> None:
    from meshflow.views.result_text import as_text

    text = as_text(value)
    if not text.is_whole:
        raise MeshflowError("some of its parts are not text")
    file.write(f"{text.text}\n".encode(errors="surrogateescape"))


_WRITERS: dict[str, Callable[[Any, BinaryIO], None]] = {
    "csv": partial(_write_csv, ","),
    "tsv": partial(_write_csv, "\t"),
    "xlsx": _write_xlsx,
    "json": _write_json,
    "npy": _write_npy,
    "npz": _write_npz,
    "parquet": _write_parquet,
    "pkl": _write_pickle,
    "txt": _write_text,
    **{form: partial(_write_image, form) for form in _IMAGE_FORMATS},
}
