"""Chooses `__file__` for a module that a task imports from a package with data files.

Such a module has the path of its copy, so that it reads the submitted data. But if it may leave its package, as in
`Path(__file__).parents[1]`, it needs the original path to find the project.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import PurePath
from types import ModuleType

from meshflow.dependencies.editable_installs import digests_of, is_submitter_file, may_leave_package, package_files
from meshflow.dependencies.observer import observer
from meshflow.dependencies.package_copies import note_copy
from meshflow.interpreter import byte_code, user_code
from meshflow.sources.importer import ActiveSnapshot
from meshflow.sources.state.mutations import attributes

_MAX_DEPTH = 3
_MAX_ITEMS = 100


@contextmanager
def importing_package(module: ModuleType, snapshot: ActiveSnapshot) -> Iterator[None]:
    """The module runs within this block. It gets its original path only if the package is unchanged there. Otherwise,
    the run has a note, unless the values from the submitter have replaced all paths that leave the copy."""
    copy = str(module.__file__)
    top = module.__name__.partition(".")[0]
    root = next((root for root in snapshot.roots if copy.startswith(f"{root}/")), "")
    with observer.paused():
        may_leave = bool(root) and may_leave_package(copy, top)
        is_unchanged = may_leave and _is_unchanged(root, top, snapshot)
    if is_unchanged:
        module.__file__ = snapshot.original_path(copy)
    yield
    if may_leave and not is_unchanged and _leaves_copy(module, f"{root}/{top}", snapshot.folder):
        note_copy(top)


def _is_unchanged(root: str, top: str, snapshot: ActiveSnapshot) -> bool:
    if not is_submitter_file(snapshot.original_path(f"{root}/{top}")):
        return False
    return all(digests_of(path) == digests_of(snapshot.original_path(path)) for path in package_files(root, top))


def _leaves_copy(module: ModuleType, package: str, snapshot_folder: str) -> bool:
    values = [value for name, value in vars(module).items() if not name.startswith("__")]
    definitions = [each for each in values if callable(each)]
    codes = (code for code, table in user_code.reached_code(definitions, through_objects=True) if table is vars(module))
    if any("__file__" in byte_code.global_names(code) for code in codes):
        return True
    paths = (os.path.normpath(text) for text in _texts_in(values, _MAX_DEPTH) if text.startswith(snapshot_folder))
    return any(not f"{path}/".startswith(f"{package}/") for path in paths)


def _texts_in(values: list[object], depth: int) -> Iterator[str]:
    for value in values:
        if isinstance(value, str | PurePath):
            yield str(value)
        elif depth and not isinstance(value, ModuleType):
            yield from _texts_in(_items_of(value)[:_MAX_ITEMS], depth - 1)


def _items_of(value: object) -> list[object]:
    if isinstance(value, list | tuple):
        return [*value[:_MAX_ITEMS]]
    if isinstance(value, type):
        return [*vars(value).values()]
    return [*(value if isinstance(value, dict) else attributes(value) or {}).values()]
