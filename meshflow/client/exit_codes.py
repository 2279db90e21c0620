"""The exit codes of the commands, and the errors that lead to them. The code of a failure is never 0."""

from enum import IntEnum

from meshflow.protocol.records import State


class ExitCode(IntEnum):
    """Exit codes; scripts may rely on them, and JSON errors carry their names in lower case."""

    OK = 0
    FAILURE = 1
    USAGE = 2
    RUN_FAILED = 3
    NOT_FOUND = 4
    NO_MESH = 5
    TIMEOUT = 6
    CANCELLED = 7
    INVALID = 8
    DENIED = 9
    FINDINGS = 11
    INTERRUPTED = 130


MEANINGS = {
    ExitCode.OK: "success, also for an empty list; with `--wait` or `--follow`: the run completed",
    ExitCode.FAILURE: "any other error",
    ExitCode.USAGE: "bad option or argument, or a mistake in the configuration",
    ExitCode.RUN_FAILED: "with `--wait` or `--follow`: the run failed or was aborted; `chaos`: a check failed",
    ExitCode.NOT_FOUND: "no such run, workflow or node",
    ExitCode.NO_MESH: "no node answered",
    ExitCode.TIMEOUT: "the wait timed out; the run continues",
    ExitCode.CANCELLED: "with `--wait` or `--follow`: the run was stopped or cancelled",
    ExitCode.INVALID: "a workflow that cannot be run: import error, cycle, missing or wrong parameter",
    ExitCode.DENIED: "wrong or missing mesh key",
    ExitCode.FINDINGS: "`doctor` found a problem",
    ExitCode.INTERRUPTED: "interrupted with Ctrl-C (143: ended by SIGTERM)",
}

_BY_STATE = {
    State.COMPLETED: ExitCode.OK,
    State.STOPPED: ExitCode.CANCELLED,
    State.CANCELLED: ExitCode.CANCELLED,
}


def exit_code_for_state(state: State) -> ExitCode:
    """The exit code for a run that ended in `state`."""
    return _BY_STATE.get(state, ExitCode.RUN_FAILED)


def exit_code_for_error(error: Exception) -> ExitCode:
    """The exit code for an error of MeshFlow."""
    # Imported here because only a command that failed needs them.
    from meshflow.errors import UsageError, WorkflowArgumentError, WorkflowError, WorkflowNotFound
    from meshflow.network.problems import WrongKey
    from meshflow.session.connection.mesh import NoMesh
    from meshflow.views.references import NotFound, WaitTimeout

    table: tuple[tuple[type[Exception], ExitCode], ...] = (
        (NoMesh, ExitCode.NO_MESH),
        (WrongKey, ExitCode.DENIED),
        (NotFound, ExitCode.NOT_FOUND),
        (WorkflowNotFound, ExitCode.NOT_FOUND),
        (WaitTimeout, ExitCode.TIMEOUT),
        (WorkflowArgumentError, ExitCode.INVALID),
        (WorkflowError, ExitCode.INVALID),
        (UsageError, ExitCode.USAGE),
    )
    return next((code for kind, code in table if isinstance(error, kind)), ExitCode.FAILURE)
