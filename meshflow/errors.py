"""Every error that MeshFlow raises, in one tree.

    MeshflowError
    ├── UsageError        correct your call, your configuration or your key; nothing was changed
    │   └── WaitClosed    the wait for a sent value is answered, has timed out, or was cancelled
    ├── WorkflowError     the user's code or graph cannot run as it is
    ├── PeerError         a peer has sent invalid data; never leaves the node
    ├── StoreError        the store refused a request or cannot be reached; the shell repeats some requests
    ├── NoValueSent       the timeout of a `wait_for` has passed
    ├── StopTask          not an error: a task raises it to end itself early
    └── AbortWorkflow     not an error: a task raises it to end its workflow

A message says what happened, with the values, what was expected, and what to do. Lightflow's names can be imported from
`meshflow.models.exceptions`.
"""

import copyreg
import sys
from types import TracebackType
from typing import Any, NamedTuple


class ProgramExit(NamedTuple):
    """How an external program has ended."""

    code: int
    """The exit status, or the negative number of a signal."""
    output: str
    """The end of the error output; empty: it was not captured."""


class MeshflowError(RuntimeError):
    """The root of all exceptions; `str()` is the message, never empty."""

    hint = ""
    """The advice for the user, if the message has none. The command line and tracebacks show it below the message."""
    _is_host_fault = False
    """Whether this host has refused or lacked something that another host may have."""
    _program_exit: ProgramExit | None = None
    """The failed program that the error reports; None: the error has another cause."""

    def __init__(self, message: str = "") -> None:
        super().__init__(message)
        self.message = message
        if self.hint:
            self.add_note(self.hint)

    def __str__(self) -> str:
        return str(self.message)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} - {self.message}>"

    def __reduce__(self) -> tuple[object, ...]:
        """A copy is made without `__init__`, whose parameters differ between the classes. tblib, which Dask lets pickle
        exceptions, uses this method too."""
        base: Any = type(self)
        while base.__module__ != "builtins":
            base = base.__base__
        return vars(copyreg)["_reconstructor"], (type(self), base, ""), {**vars(self), "args": self.args}

    def _render_traceback_(self) -> list[str]:
        """The traceback for notebooks, without the frames of MeshFlow. IPython looks for a method with this name."""
        frames, trace = [], self.__traceback__
        while trace is not None:
            if trace.tb_frame.f_globals.get("__name__", "").partition(".")[0] != __name__.partition(".")[0]:
                frames.append(trace)
            trace = trace.tb_next
        for each in reversed(frames):
            trace = TracebackType(trace, each.tb_frame, each.tb_lasti, each.tb_lineno)
        lines: list[str] = (
            sys.modules["IPython"].get_ipython().InteractiveTB.structured_traceback(type(self), self, trace)
        )
        return lines


class UsageError(MeshflowError):
    """The call cannot be served in this form. Nothing was changed."""


class NotRetryable(UsageError):
    """This run cannot be retried, because it is running, has completed, lacks data that a retry needs, or has tasks
    that may run at most once. No new run was created."""


class WaitClosed(UsageError):
    """The wait with this ID takes no value, because it is answered, has timed out, or was cancelled."""


class WorkflowError(MeshflowError):
    """The workflow of the user has an error."""


class PeerError(MeshflowError):
    """A peer has sent a message that cannot be understood. The message is dropped and counted. A node never raises this
    error to its caller."""


class StoreError(MeshflowError):
    """A request to the store has failed."""


class StoreRefusal(StoreError):
    """The store refuses this request, and will always do so: it cannot store the data, or the requested data is
    damaged. Other requests may succeed."""


# --- control: what a task raises to end early ---


class NoValueSent(MeshflowError, TimeoutError):
    """The timeout of a `wait_for` has passed."""


class StopTask(MeshflowError):
    """Raised by a task, or a callback of one, to end the task early; it then counts as stopped, not as failed."""

    def __init__(self, message: str = "", *, skip_successors: bool = True) -> None:
        super().__init__(message)
        self.skip_successors = skip_successors


class AbortWorkflow(MeshflowError):
    """Raised by a task, or a callback of one, to end the whole workflow: nothing new starts, running tasks end."""


# --- workflows and graphs ---


class InvalidGraph(WorkflowError):
    """A dag that is not a directed acyclic graph of uniquely named tasks.

    Lightflow's name: `DirectedAcyclicGraphInvalid`.
    """

    def __init__(self, graph_name: str, reason: str = "it is not a directed acyclic graph") -> None:
        super().__init__(f"dag {graph_name!r} cannot be run: {reason}")
        self.graph_name = graph_name
        self.reason = reason


class WorkflowDefinitionError(InvalidGraph):
    """A workflow has a dag that cannot be run."""

    def __init__(self, workflow_name: str, graph_name: str, reason: str = "it is not a directed acyclic graph") -> None:
        super().__init__(graph_name, reason)
        self.message = f"dag {graph_name!r} of workflow {workflow_name!r} cannot be run: {reason}"
        self.workflow_name = workflow_name


class DirectedAcyclicGraphUndefined(WorkflowError):
    """A dag has no schema: `define` was not called, or got None."""


class WorkflowArgumentError(UsageError):
    """An argument of a workflow is missing, or does not have the type of its option."""


class WorkflowImportError(WorkflowError):
    """A workflow script cannot be imported; the message names file, line and reason."""


class WorkflowNotFound(WorkflowImportError):
    """There is no script with this name."""


class PickleFailed(WorkflowError):
    """A task or a value cannot be pickled, or its pickle is too large, so it cannot be sent to a node."""

    def __init__(self, what: str, reason: str) -> None:
        super().__init__(f"{what} cannot be pickled: {reason}")
        self.what = what
        self.reason = reason


# --- inside a running task ---


class DataInvalidIndex(UsageError):
    """A MultiTaskData has no dataset with this index."""


class DataInvalidAlias(UsageError):
    """A MultiTaskData has no dataset with this alias."""


class DataMergeConflict(WorkflowError, TypeError):
    """Two datasets cannot be merged, because a dictionary would be merged into a value of another type."""


class TaskReturnActionInvalid(WorkflowError):
    """A task returned something that is neither None nor an Action."""


class TaskFailed(WorkflowError):
    """A called task has no result, and no exception of its own: it has crashed, timed out or was cancelled, or its
    command has failed."""


class RequestFailed(UsageError):
    """The run has refused a request of its task."""


class RequestActionUnknown(RequestFailed):
    """The run does not know the requested action."""


class DagNameUnknown(RequestFailed):
    """A task has tried to start a dag that its workflow does not have."""


# --- the store ---


class StoreUnavailable(StoreError):
    """The store did not answer, so it is unknown whether it applied the batch. Batches can be sent again without harm.

    Lightflow's name: `DataStoreNotConnected`.
    """


class StoreFull(StoreUnavailable):
    """The disk of the embedded store is full. Reading and removing runs still work."""


class DataStoreKeyError(StoreError):
    """This operation is impossible for a key of a run's data store: its path leads through a list or a scalar, the
    value is not a list, or the data store no longer exists. Nothing was changed."""


class DataStoreValueError(StoreError):
    """A value cannot be stored because it cannot be pickled. Nothing was changed."""


class DataStoreDecodeUnknownType(StoreError):
    """A stored value cannot be read: its pickle cannot be loaded here, or another program wrote an unknown type."""


# --- configuration and events ---


class ConfigLoadError(UsageError):
    """The configuration cannot be read: no such file, or it names a folder that does not exist."""


class ConfigFieldError(UsageError):
    """The configuration has no such section or field."""


class EventTypeUnknown(UsageError):
    """An event has an unknown kind."""


class JobEventTypeUnsupported(UsageError):
    """An event about a job has an unknown type."""


class WorkerEventTypeUnsupported(UsageError):
    """Events about workers have no event model."""
