"""In a task process: whether a failure comes from the packages of this node, and how these differ."""

import os
import sys
import time
from collections.abc import Sequence

from meshflow.errors import WorkflowImportError
from meshflow.interpreter.installed_packages import installed
from meshflow.interpreter.loaded_modules import variable
from meshflow.protocol.profile import ACTIVATED_PYTHON, profile_of

node_name = ""
"""Empty: this is no task process."""

profile = b""
"""That of the running job."""

submitted: Sequence[tuple[str, str]] = ()
"""The packages with which its submitter has imported the user's modules, and their versions."""

began_at = 0.0
"""When that job began, by `time.time`."""

_MAX_CAUSES = 8

_QUICK_S = 5.0


def cannot_load(exc: BaseException) -> bool:
    """Whether another node may be able to load the code or the values for which this one has raised `exc`."""
    return isinstance(exc, WorkflowImportError) or _import_error(exc) is not None


def misses_package(exc: BaseException) -> bool:
    """Whether running code has failed at an import that may work elsewhere: from a package that its submitter has in
    another version, or quickly, in a Python that is not like the submitter's. A misspelled import must not repeat hours
    of work on each node."""
    software, error = profile_of(profile).software, _import_error(exc)
    if software is None or error is None or software.digest == (here := installed()).digest:
        return False
    packages = [
        each for each in software.packages if each.module and each.module == (error.name or "").partition(".")[0]
    ]
    return time.time() < began_at + _QUICK_S or any(here.versions.get(each.name) != each.version for each in packages)


def _import_error(exc: BaseException | None) -> ImportError | None:
    for _ in range(_MAX_CAUSES):
        if exc is None or isinstance(exc, ImportError):
            return exc
        exc = exc.__cause__
    return None


def advice() -> str:
    """What to do about a missing package, if the running job has a declared environment; otherwise empty."""
    environment = profile_of(profile).environment
    if environment is None:
        return ""
    return f"{environment.name!r} must have all that the task imports, and the packages of the values that it gets"


def python_for_programs() -> str:
    """The Python that has the packages of the running job. The variable is read unobserved."""
    return os.fsdecode(os.environ._data.get(ACTIVATED_PYTHON.encode(), b"")) or sys.executable  # type: ignore[attr-defined]


def other_versions() -> str:
    """Those of the `submitted` packages that this process has imported in another version, for people."""
    found = [(name, variable(sys.modules.get(name), "__version__"), version) for name, version in submitted]
    return ", ".join(f"{name} {own} instead of {version}" for name, own, version in found if own and own != version)


def place() -> str:
    """Where the job runs, for an error: the node, and how it differs from the submitter. Empty: it does not."""
    found = profile_of(profile)
    if found.environment is not None:
        which = f", which has {others}" if (others := other_versions()) else ""
        return f"on node {node_name!r}, in the environment {found.environment.name!r}{which}"
    differences = installed().fit(found.software).differences if found.software else ""
    return differences and f"on node {node_name!r}, which has {differences}"
