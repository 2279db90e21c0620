"""The exceptions that a caller gets from its calls."""

from meshflow.errors import TaskFailed
from meshflow.packing.calls import RemoteTraceback
from meshflow.pickling.error_copies import unpickle_error, with_type_of
from meshflow.protocol.outcomes import Cause
from meshflow.protocol.task_calls import CallFailure


def error_of(failure: CallFailure) -> BaseException:
    """The exception of the failed task, with its traceback as the cause."""
    error = unpickle_error(failure.error) if failure.error else None
    if error is None:
        failed = TaskFailed(f"task {failure.task!r}: {failure.summary}")
        error = with_type_of(failed, TimeoutError()) if failure.facts.cause is Cause.TIMEOUT else failed
    remote = RemoteTraceback(f"in task {failure.task!r}:\n{failure.details or failure.summary}\n")
    vars(remote)["called_task"] = failure.task
    BaseException.__setattr__(error, "__cause__", remote)  # The error may be a frozen dataclass.
    return error


def failed_call(error: BaseException | None) -> str:
    """The called task whose failure is this error of the caller, or its declared cause; empty: there is none."""
    seen = set()
    while error is not None and not isinstance(error, RemoteTraceback) and id(error) not in seen:
        seen.add(id(error))
        error = error.__cause__ or (error.exceptions[0] if isinstance(error, BaseExceptionGroup) else None)
    return getattr(error, "called_task", "")
