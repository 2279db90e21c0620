"""Relative paths among the arguments of a workflow. They mean what they meant in the folder where they were typed.

If there is one, the tasks of the run start in that folder. The path itself is not changed, because it may be a name
below another folder (`DATA / name`), or on a volume. It is made absolute only if tasks must start elsewhere.
"""

import logging
import os
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from copy import deepcopy
from pathlib import Path
from types import NoneType, UnionType
from typing import Any, Union, get_args, get_origin

from meshflow.models.named_fields import has_fields
from meshflow.models.parameters import DocumentValue, Parameters
from meshflow.models.workflow import resolve_arguments
from meshflow.sources.script import current_folder

_SIMPLE = frozenset((str, bytes, int, float, bool, NoneType))

_log = logging.getLogger(__name__)


def relative_path_arguments(parameters: Parameters, arguments: Mapping[str, Any]) -> dict[str, Any]:
    """The converted arguments and defaults that are or contain relative paths.

    Raises:
        WorkflowArgumentError: an argument cannot be converted.
    """
    path_names = [option.name for option in parameters if _takes_path(option.type)]
    return {
        name: value
        for name, value in parameters.consolidate(arguments).items()
        if any(_relative_paths(Path(value) if name in path_names and isinstance(value, str) else value, set()))
    }


def rebase_for_retry(
    parameters: Parameters, arguments: Mapping[str, Any], new: Collection[str], folder: str
) -> tuple[Mapping[str, Any], str]:
    """The arguments of a retry, and the folder for their relative paths; empty: the current one. Those named in `new`
    were typed here, and the others in `folder`.

    Raises: as `relative_path_arguments`.
    """
    cwd, annotated = current_folder(), {option.name for option in parameters if option._is_annotated}
    old = {
        name: DocumentValue(value) if name in annotated and type(value) in (list, dict) else value
        for name, value in arguments.items()
        if name not in new
    }
    overridden = {name.partition(".")[0] for name in new} - {*new}  # Their other values were typed in `folder`.
    overridden |= old.keys()
    arguments = resolve_arguments(
        parameters, {**arguments, **old}, has_dags=True, folder="" if folder in ("", cwd) else cwd
    )
    new = {name for name, value in arguments.items() if value is not old.get(name)} - overridden
    found = relative_path_arguments(parameters, arguments)
    if folder in ("", cwd) or all(name in new for name in found):
        return arguments, ""
    return {**arguments, **{name: _map_paths(found[name], Path(cwd).joinpath) for name in found if name in new}}, folder


def rebase_arguments(
    parameters: Parameters, arguments: Mapping[str, Any], base_folder: str, folder: str
) -> Mapping[str, Any]:
    """The arguments for a script that has changed to `folder`. Paths that exist where they were typed are absolute. The
    others start at `folder`, as in `python script.py`.

    Raises: as `relative_path_arguments`.
    """

    def rebase(path: Path) -> Path:
        return base_folder / path if os.path.exists(base_folder / path) else path

    changed = dict(arguments)
    for name, value in relative_path_arguments(parameters, arguments).items():
        if name not in arguments:  # The author of a default knows the folder of the script.
            continue
        paths = [Path(value)] if isinstance(value, str) else list(_relative_paths(value, set()))
        for path in paths:
            if not os.path.exists(folder / rebase(path)):
                _log.warning("the relative path %r starts at %s, to which the script has changed", str(path), folder)
        if any(rebase(path) != path for path in paths):
            changed[name] = _map_paths(value, rebase)
    return changed


@contextmanager
def working_in(folder: str) -> Iterator[None]:
    """Within the block, this is the current folder, if it exists on this host. Empty: nothing changes."""
    with ExitStack() as stack:
        if folder and folder != (cwd := current_folder()):
            with suppress(OSError):
                os.chdir(folder)
                stack.callback(os.chdir, cwd)
        yield


def _takes_path(kind: Any) -> bool:
    """Whether a text for this type is a path. It stays a text for `str | Path`, and for `Option(type=Path)`."""
    kinds = get_args(kind) if get_origin(kind) in (Union, UnionType) else (kind,)
    return any((get_origin(each) or each) in (Path, type(Path()), os.PathLike) for each in kinds)


def _relative_paths(value: Any, seen: set[int]) -> Iterator[Path]:
    """The relative paths in a value, its items and its fields."""
    if isinstance(value, Path):
        if not value.is_absolute():
            yield value
    elif type(value) not in _SIMPLE and id(value) not in seen:
        seen.add(id(value))
        parts = _parts(value)
        for part in () if _SIMPLE.issuperset(map(type, parts)) else parts:
            yield from _relative_paths(part, seen)


def _parts(value: Any) -> Collection[Any]:
    if isinstance(value, dict):
        return [*value, *value.values()]
    if isinstance(value, list | tuple | set | frozenset):
        return value
    kind = type(value)
    if not has_fields(kind) and not hasattr(kind, "model_fields"):  # As those of pydantic have.
        return ()
    slots = [name for each in kind.__mro__ for name in vars(each).get("__slots__", ())]
    names = [*getattr(value, "__dict__", ()), *slots, *getattr(kind, "__struct_fields__", ())]
    return [getattr(value, name, None) for name in names if not name.startswith("__")]


def _map_paths(value: Any, change: Callable[[Path], Path]) -> Any:
    """A copy of a value from `relative_path_arguments`, in which these paths are changed."""
    if isinstance(value, str):
        return value if (path := change(Path(value))) == Path(value) else str(path)
    return deepcopy(value, {id(path): change(path) for path in _relative_paths(value, set())})
