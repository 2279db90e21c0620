"""Finds the folder volumes that a function refers to without declaring files, as for `save_file` and `load_file`."""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from types import FunctionType

from meshflow.volumes.file_ref import FileRef
from meshflow.volumes.places import folder_of
from meshflow.volumes.volume import Volume


def named_folders(function: object, arguments: Iterable[object] = ()) -> list[tuple[str, bool, bool]]:
    """As `BaseTask._used_folders`, for the arguments, globals, defaults and closure of a function."""
    values = [*arguments, *_values_of(function)] if isinstance(function, FunctionType) else arguments
    volumes = (each.volume if type(each) is FileRef else each for each in values)
    return [(path, False, False) for each in volumes if type(each) is Volume and (path := folder_of(each))]


def _values_of(function: FunctionType) -> Iterator[object]:
    codes = [function.__code__]
    for code in codes:
        codes += [each for each in code.co_consts if type(each) is type(code)]
        yield from map(function.__globals__.get, code.co_names)
    yield from function.__defaults__ or ()
    for cell in function.__closure__ or ():
        with suppress(ValueError):  # The cell is empty.
            yield cell.cell_contents
