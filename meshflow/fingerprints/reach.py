"""What of its context can reach a task that only runs programs: the variables that these get, and the folder in which
they start. The settings of libraries, the seeds, and the top levels of modules stay in Python.

Invariant: whatever this module does not know by its name counts.
"""

from collections.abc import Callable, Mapping
from functools import lru_cache
from typing import NamedTuple

from meshflow.interpreter.library_settings import TABLE
from meshflow.interpreter.process_environment import REMOVED

CURRENT_FOLDER, VARIABLE, ENVIRONMENT = "the current folder", "variable ", "its declared environment"
"""Names among the parts of a fingerprint."""

_SETTINGS = {"seed", *(group.name for group in TABLE)}
_TOP_LEVEL = "the top level of "


class Reach(NamedTuple):
    """The ways from a script to the programs of a task."""

    gets_variable: Callable[[str], bool]
    starts_in_folder: bool
    may_run_python: bool
    """Whether one of them may be the Python of the task."""


def reaching(parts: Mapping[str, str], reach: Reach | None) -> Mapping[str, str]:
    """Those parts of a fingerprint that count. `reach` None: the task runs Python, and all do."""
    if reach is None:
        return parts
    return {name: parts[name] for name in _counting(tuple(parts), reach)}


@lru_cache(maxsize=64)
def _counting(names: tuple[str, ...], reach: Reach) -> list[str]:
    # Only the node knows which variables a declared environment hands on.
    return [name for name in names if _counts(name, reach, ENVIRONMENT in names)]


def _counts(name: str, reach: Reach, has_environment: bool) -> bool:
    if name == CURRENT_FOLDER:
        return reach.starts_in_folder
    if name.startswith(VARIABLE):
        variable = name.removeprefix(VARIABLE)
        return has_environment or variable == REMOVED or reach.gets_variable(variable)
    return not name.startswith(_TOP_LEVEL) and name.partition(" ")[0] not in _SETTINGS
