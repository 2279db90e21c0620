"""In a task process: whether a failure comes from the packages of this node, and how these differ."""

from meshflow.errors import WorkflowImportError
from meshflow.interpreter.installed_packages import installed
from meshflow.protocol.profile import profile_of

node_name = ""
"""Empty: this is no task process."""

profile = b""
"""That of the running job."""

_MAX_CAUSES = 8


def cannot_load(exc: BaseException) -> bool:
    """Whether another node may be able to load the code or the values for which this one has raised `exc`."""
    return isinstance(exc, WorkflowImportError) or _import_error(exc) is not None


def misses_package(exc: BaseException) -> bool:
    """Whether running code has failed to import from a package that its submitter has, and this node does not."""
    software, error = profile_of(profile).software, _import_error(exc)
    module = (error.name or "").partition(".")[0] if error else ""
    packages = [each for each in software.packages if each.module == module] if software and module else []
    return any(installed().versions.get(each.name) != each.version for each in packages)


def _import_error(exc: BaseException | None) -> ImportError | None:
    for _ in range(_MAX_CAUSES):
        if exc is None or isinstance(exc, ImportError):
            return exc
        exc = exc.__cause__
    return None


def is_in_environment(digest: str) -> bool:
    """Whether the running job has the declared environment with this digest."""
    environment = profile_of(profile).environment
    return environment is not None and environment.digest == digest


def place() -> str:
    """Where the job runs, for an error: the node, and how it differs from the submitter. Empty: it does not."""
    found = profile_of(profile)
    if found.environment is not None:
        return f"on node {node_name!r}, in the environment {found.environment.name!r}"
    differences = installed().fit(found.software).differences if found.software else ""
    return differences and f"on node {node_name!r}, which has {differences}"
