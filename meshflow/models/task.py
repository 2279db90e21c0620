"""The base class of all tasks, and the wrapper that runs one.

A task object is a blueprint. It is pickled when the workflow is submitted, and each attempt runs a copy made from this
pickle. The information that the mesh needs (queue, flags, retries) is sent separately in a `TaskSpec`.
"""

import logging
import os
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import astuple, replace
from enum import IntEnum
from typing import Any, Protocol, Unpack

from meshflow.config.durations import Duration
from meshflow.errors import AbortWorkflow, MeshflowError, StopTask, TaskReturnActionInvalid, UsageError
from meshflow.fingerprints.reach import Reach
from meshflow.models.action import Action
from meshflow.models.datastore import DataStoreDocument
from meshflow.models.job_needs import NeedOptions, environment_name, needs_text, split_needs
from meshflow.models.job_options import JobOption, JobOptions, Tracing, validate_options
from meshflow.models.option_table import For, RetryOn, named_options, read_options
from meshflow.models.signal import TaskSignal
from meshflow.models.task_context import TaskContext
from meshflow.models.task_data import MultiTaskData, TaskData, compose, to_parts
from meshflow.protocol.directives import Directives
from meshflow.protocol.inbox import ValueWait
from meshflow.protocol.job_adapter import write_needs
from meshflow.protocol.limits import Limit, limit_of


class TaskState(IntEnum):
    """The state of a task object, for programs that run tasks themselves. The mesh has its own records."""

    Init = 1
    Waiting = 2
    Running = 3
    Completed = 4
    Stopped = 5
    Aborted = 6


class TaskStatus(IntEnum):
    """The outcome of a task, as passed to `callback_finally`."""

    Success = 1
    Stopped = 2
    """It raised StopTask."""
    Aborted = 3
    """It raised AbortWorkflow."""
    Error = 4
    """It raised another exception, or returned an invalid value."""


InitCallback = Callable[[MultiTaskData, DataStoreDocument, TaskSignal, TaskContext], object]
FinallyCallback = Callable[[TaskStatus, MultiTaskData, DataStoreDocument, TaskSignal, TaskContext], object]


_CallbackArguments = tuple[MultiTaskData, DataStoreDocument, TaskSignal, TaskContext]
"""The arguments of every callback of a task."""


_DEFAULT_OPTIONS = astuple(JobOptions())
"""The job options of most tasks. Options that are equal to them, such as 0 for False, need no further check."""


_NOT_FINGERPRINTED = frozenset(
    (
        *("_name", "_queue", "_job_options", "workflow_name", "dag_name"),
        *("_force_run", "_propagate_skip", "_runs_always", "_skips_failed"),
    )
) | {
    "_job_needs",
    "_job_need_functions",
    "_job_environment",
    "_job_resumes",
    "_job_limit",
    "_may_suspend",
    "_has_default_timeout",
    "_retry_on",
    "_trace",
    "_is_eager",
    "_splits_without_results",
    "_foretells",
    "_defaults",
    "_wait_s",
    "_wait_about",
}


class JobHandle(Protocol):
    """The information about a queued task, for code that runs tasks itself."""

    @property
    def state(self) -> str:
        """`PENDING` while it waits on its queue."""

    def ready(self) -> bool:
        """Whether it has ended."""

    def failed(self) -> bool:
        """Whether it has ended in failure."""

    def forget(self) -> None:
        """Drop its result."""


class BaseTask:
    """The base class of all tasks. Derive from it and implement `run`.

    `workflow_name` and `dag_name` are set where the task runs.
    """

    retries = JobOption()
    retry_delay = JobOption()
    backoff = JobOption()
    timeout = JobOption()
    priority = JobOption()
    at_most_once = JobOption()
    cache = JobOption()
    persist = JobOption()

    # Values that most tasks do not change are here, and not in each task and its pickle.
    workflow_name: str | None = None
    dag_name: str | None = None
    flow_env: Mapping[str, str] = {}
    """The environment variables of its flow for all tasks (`flows/flow_config.py`)."""
    flow_image: str | None = None
    """The image of its flow for containers without one."""
    declared_inputs: tuple[str, ...] = ()
    staged_bytes: Mapping[str, int] = {}
    """Its files, by the names in their declaration, and their sizes after the task has run."""
    _callback_init: InitCallback | None = None
    _callback_finally: FinallyCallback | None = None
    _force_run = False
    _propagate_skip = True
    _runs_always = False
    _skips_failed = False
    _job_options = JobOptions()
    _job_resumes = 0
    _job_limit = ""
    _may_suspend = False
    _has_default_timeout = False
    """Whether its timeout comes from its workflow."""
    _retry_on: RetryOn = None
    _job_needs = ""
    _job_environment = ""
    _job_env: Mapping[str, str] = {}
    """The option `env` of a function."""
    _trace: Tracing | None = None
    _is_eager = _is_remover = _splits_without_results = False
    """As in `TaskSpec`."""
    _job_role = "function"
    """What it runs: a `function` of the user, a `command`, or only something `builtin`."""
    _starts_run = False
    _may_call = False
    """Whether its code may call tasks (`calling.py`)."""
    _defaults = b""
    """The pickled defaults of its workflow function, for the tasks that it calls."""
    _given_to_callees = ""
    """A digest of the default volume and the environments of the tasks that it may call."""
    _is_wait = False
    _wait_name = _wait_type = ""
    _wait_about = ""
    _wait_s: float | None = None
    """As in `TaskSpec`."""
    _about_digest = ""
    """Of the `about=` of a wait. Its text may be shortened, or differ between processes."""
    _sleep_place: str | None = None
    """For a `sleep`: its place in the code of its caller, if it has a caller. None: it is no sleep."""
    _job_need_functions: Mapping[str, Callable[..., object]] = {}
    _state = TaskState.Init
    _is_skipped = False
    _job_result: JobHandle | None = None

    def __init__(
        self,
        name: str,
        *,
        queue: str = "task",
        callback_init: InitCallback | None = None,
        callback_finally: FinallyCallback | None = None,
        force_run: bool = False,
        propagate_skip: bool = True,
        retries: int = 0,
        retry_delay: Duration = 0.0,
        backoff: float = 1.0,
        timeout: Duration | None = None,
        priority: int = 0,
        at_most_once: bool = False,
        cache: bool = False,
        persist: bool = False,
        always: bool = False,
        skip_failed: bool = False,
        resumes: int = 0,
        concurrency: int | None = None,
        rate: str | None = None,
        retry_on: RetryOn = None,
        suspend: bool = False,
        **resources: Unpack[NeedOptions],
    ) -> None:
        """Describe the task. Its name is unique within the dag, and all other options have a default.

        Args:
            queue: only nodes that serve this queue run the task.
            callback_init: `(data, store, signal, context)`, called before `run`. Its exceptions are the task's.
            callback_finally: `(status, data, store, signal, context)`, called once after `run`, if its process lives.
            force_run: run even if every parent was skipped or has selected other successors.
            propagate_skip: False: if this task is skipped, its successors still run.
            retries: how often a failed or lost attempt is repeated, in addition to the first one.
            retry_delay, backoff: the time before the first repetition, such as "30s", and its factor for each next one.
            retry_on: the exceptions that are retried: classes, or a function of the exception; None: all.
            timeout: the time after which an attempt is ended and fails; None: no limit.
            priority: tasks with a larger number start first; for equal numbers, runs share the slots.
            at_most_once: never start a second attempt: if the node is lost, the task fails.
            cache: if a task with the same code has already run with the same inputs, use its result and do not run.
            persist: save a large result in the store. Otherwise the task may run again if its node dies.
            always: run however the parents have ended, also after a failure or a stop, but not after a cancellation.
            skip_failed: for a map: the run goes on if instances fail, and successors get the results of the others.
            resumes: how often it may get SIGTERM before a batch job ends, and go on from its checkpoint in the next.
            concurrency, rate: how many of its calls in a dag run may run at once, and start in a time such as "5/s".
            suspend: in a long wait for its calls, end its process, and run it again from its first line afterwards.
            **resources: `cpus`, `memory`, `gpus`, `duration`, `needs` and `environment`, see `NeedOptions`.

        Raises:
            UsageError: an option is out of its range.
        """
        if not isinstance(name, str) or not name:  # Only what is given is read: there may be 100,000 tasks.
            raise UsageError(f"task {name!r}: name is {name!r:.80}, but must be a non-empty string")
        if queue != "task" or callback_init is not None or callback_finally is not None or retry_on is not None:
            self._set_callbacks(name, queue, callback_init, callback_finally, retry_on)
        needs = named_options(For.TASKS, {"timeout": timeout, **resources}) if resources else {}
        timeout = needs.pop("timeout", timeout)
        if force_run or skip_failed or not propagate_skip:
            self._set_skipping(force_run=force_run, propagate_skip=propagate_skip, skip_failed=skip_failed)
        job_options = (retries, retry_delay, backoff, timeout, priority, at_most_once, cache, persist)
        if job_options != _DEFAULT_OPTIONS:
            self._job_options = validate_options(name, *job_options)
        if resumes != 0 or concurrency is not None or rate is not None or suspend is not False:
            self._set_newer(name, at_most_once, resumes=resumes, concurrency=concurrency, rate=rate, suspend=suspend)
        if needs:
            self._set_job_needs(name, needs)
        if always:
            self.run_always()
        self._name, self._queue = name, queue

    def _set_callbacks(self, name: str, queue: str, init: object, final: object, retry_on: object) -> None:
        given = {"queue": queue, "callback_init": init, "callback_finally": final, "retry_on": retry_on}
        for option, value in read_options(f"task {name!r}", given).items():
            if value is not None and option != "queue":
                setattr(self, f"_{option}", value)

    def _set_newer(self, name: str, at_most_once: object, **given: object) -> None:
        """Set the options that are not among the `JobOptions`, whose fields are fixed by the pickles in stores."""
        values = read_options(f"task {name!r}", given | {"at_most_once": bool(at_most_once)})
        if values["suspend"]:
            self._may_suspend = True
        if values["resumes"]:
            self._job_resumes = values["resumes"]
        if values["concurrency"] or values["rate"]:
            starts, period_s = values["rate"] or (0, 0.0)
            self._job_limit = Limit(values["concurrency"] or 0, starts, period_s, name).text

    def _share_limit(self, name: str) -> None:
        """Count with the other tasks of the function or step that has this name."""
        if self._job_limit:
            self._job_limit = limit_of(self._job_limit)._replace(name=name).text

    def _has_callees(self) -> bool:
        """Whether its code refers to tasks that it may call."""
        return False

    @property
    def _settle_s(self) -> float:
        """For its rate: the time from the start of its code within which it is taken to reach its service."""
        return 0.2 if self._job_role == "function" else 1.0

    def _set_skipping(self, *, force_run: bool, propagate_skip: bool, skip_failed: bool) -> None:
        if force_run:
            self._force_run = True
        if not propagate_skip:
            self._propagate_skip = False
        if skip_failed:
            self._skips_failed = True

    def _set_job_needs(self, name: str, options: Mapping[str, Any]) -> None:
        needs, functions = split_needs(f"task {name!r}", self._job_options.timeout, options)
        if needs:
            self._job_needs = needs_text(write_needs(needs))
        if environment := environment_name(f"task {name!r}", options.get("environment")):
            self._job_environment = environment
        if functions:
            self._job_need_functions = functions

    @property
    def name(self) -> str:
        """The name, unique within the dag."""
        return self._name

    @property
    def splits(self) -> tuple[str, ...] | None:
        """For a mapped task: the parents whose values are only split into its instances; else None."""
        return None

    @property
    def follows(self) -> tuple[str, ...]:
        """For a mapped task: those of `splits` of which each instance only gets one element."""
        return ()

    def _count_rows(self) -> int:
        """For a mapped task: the number of its instances, if this is known before it runs; else 0."""
        return 0

    @property
    def returns_result(self) -> bool:
        """Whether the result of the task is a result of the run if no other task uses it."""
        return False

    @property
    def queue(self) -> str:
        """The queue on which attempts wait for a node."""
        return self._queue

    @property
    def has_to_run(self) -> bool:
        """Whether the task runs even if every parent was skipped or chose other successors."""
        return self._force_run

    @property
    def propagate_skip(self) -> bool:
        """Whether skipping this task speaks against running its successors."""
        return self._propagate_skip

    @property
    def runs_always(self) -> bool:
        """Whether the task runs after a failure or a stop too."""
        return self._runs_always

    def run_always(self) -> None:
        """Give the task the option `always`. It then has no cache, because it runs for its effect."""
        self._runs_always = True
        if self._job_options.cache:
            self._job_options = replace(self._job_options, cache=False)

    @property
    def skips_failed(self) -> bool:
        """For a mapped task: whether its successors go on without the instances that have failed."""
        return self._skips_failed

    @property
    def job_options(self) -> JobOptions:
        """How its attempts are made: retries, timeout, priority."""
        return self._job_options

    @property
    def job_needs(self) -> str:
        """What each attempt needs, as in `cpus=4 gpus=1`; empty: one slot."""
        return self._job_needs

    @property
    def job_need_functions(self) -> Mapping[str, Callable[..., object]]:
        """The options for what it needs that are functions of an element."""
        return self._job_need_functions

    @property
    def state(self) -> TaskState:
        """The state that was last set; `TaskState.Init` at first."""
        return self._state

    @state.setter
    def state(self, state: TaskState) -> None:
        self._state = state

    @property
    def is_waiting(self) -> bool:
        """Whether the state is Waiting."""
        return self._state == TaskState.Waiting

    @property
    def is_running(self) -> bool:
        """Whether the state is Running."""
        return self._state == TaskState.Running

    @property
    def is_completed(self) -> bool:
        """Whether the state is Completed; a skipped task is completed too."""
        return self._state == TaskState.Completed

    @property
    def is_stopped(self) -> bool:
        """Whether the state is Stopped."""
        return self._state == TaskState.Stopped

    @property
    def is_aborted(self) -> bool:
        """Whether the state is Aborted."""
        return self._state == TaskState.Aborted

    @property
    def is_skipped(self) -> bool:
        """Whether the task was skipped; independent of `state`."""
        return self._is_skipped

    @is_skipped.setter
    def is_skipped(self, value: bool) -> None:
        self._is_skipped = value

    @property
    def job_result(self) -> JobHandle | None:
        """The handle of the queued job that was set; None before."""
        return self._job_result

    @job_result.setter
    def job_result(self, result: JobHandle | None) -> None:
        self._job_result = result

    @property
    def has_job_result(self) -> bool:
        """Whether a handle was set."""
        return self._job_result is not None

    @property
    def job_pending(self) -> bool:
        """Whether the job waits on its queue."""
        return self._job_result is not None and self._job_result.state == "PENDING"

    @property
    def job_completed(self) -> bool:
        """Whether the job has ended, in whatever way."""
        return self._job_result is not None and self._job_result.ready()

    @property
    def job_failed(self) -> bool:
        """Whether the job has failed."""
        return self._job_result is not None and self._job_result.failed()

    @property
    def job_state(self) -> str:
        """The state of the job, `NOT_QUEUED` before there is one."""
        return "NOT_QUEUED" if self._job_result is None else self._job_result.state

    def fingerprint_parts(self) -> dict[str, object]:
        """Everything that affects the result, except the name, the options and the inputs. While it stays the same, a
        retry keeps the result of the task."""
        return {name: value for name, value in vars(self).items() if name not in _NOT_FINGERPRINTED}

    def made_of(self) -> dict[str, object]:
        """The name of `fingerprint_parts` in version 0.1.0. Fingerprints call this one, so a subclass may override
        either."""
        return self.fingerprint_parts()

    def pin_values(self, states: dict[str, Any]) -> Callable[[], None] | None:
        """For a task that is called in a workflow function: see `WiredTask`."""
        return None

    def mark_shared(self, parents: Sequence[str]) -> None:
        """Other tasks get the results of these parents too."""

    def label_parts(self, content: Mapping[str, object]) -> dict[str, object]:
        """The parts of `fingerprint_parts`, by names for users."""
        return {f"its {name.lstrip('_').replace('_', ' ')}": value for name, value in content.items()}

    def reachable_values(self, datasets: Iterable[TaskData]) -> Sequence[object]:
        """The values among which may be paths that compiled code or a program opens unseen."""
        return (vars(self), *[[*each.data.values()] for each in datasets])

    def _set_trace(self, trace: bool | None) -> None:
        if trace is not None:
            self._trace = Tracing(trace)

    def _is_traced(self, directives: Directives) -> bool:
        """Whether its programs run under `strace`."""
        return directives.is_traced if self._trace is None else self._trace.value

    def _receive_wait(self, wait: ValueWait) -> None:
        """For `wait_for`: take the ended wait of the job."""

    def _check_for_mistakes(self) -> None:
        """Refuse what cannot work, and log what is probably not meant. It is called when the task is packed."""
        if vars(self).get("at_most_once") and not self._job_options.at_most_once:
            logging.getLogger(__name__).warning(
                "the attribute at_most_once of task %r has no effect; pass at_most_once=True to BaseTask.__init__",
                self.name,
            )

    def _command_reach(self) -> Reach | None:
        """For a task that only runs programs: what gets to these. None: it runs Python of the user."""
        return None

    def receipt_parts(self) -> dict[str, object] | None:
        """For a task whose results are kept beside its files: the parts of its fingerprint that count there."""
        return None

    def cache_inputs(self, data: MultiTaskData, store: DataStoreDocument) -> object:
        """All that the task gets from its run. With the fingerprint, this is the key of its result in the cache."""
        return self._name, to_parts(data)

    @property
    def _has_callbacks(self) -> bool:
        return self._callback_init is not None or self._callback_finally is not None

    @property
    def _makes_only_files(self) -> bool:
        """As in `TaskSpec`."""
        return False

    @property
    def has_files(self) -> bool:
        """Whether it declares files on a volume."""
        return False

    @property
    def has_free_name(self) -> bool:
        """Whether the task would do the same under another name. In this case, a retry finds its result even if the
        name has changed."""
        return False

    def _used_folders(self) -> list[tuple[str, bool, bool]]:
        """The paths of its folder volumes, each with whether it declares inputs there, and outputs."""
        return []

    def merged_outputs(self, arguments: Mapping[str, object], *, follows_map: bool) -> list[str]:
        """The files into which it merges many others, if these arguments of the workflow tell their names."""
        return []

    @staticmethod
    def check_order(workflow: str, dags: Sequence[Any], arguments: Mapping[str, Any]) -> None:
        """Refuse a workflow with these `Dag`s if a task reads files too early. One task with `declared_inputs` is asked
        for all."""

    def clear_job_result(self) -> None:
        """Drop the result of the job, if there is a job."""
        if self._job_result is not None:
            self._job_result.forget()

    def run(
        self, data: MultiTaskData, store: DataStoreDocument, signal: TaskSignal, context: TaskContext, **kwargs: Any
    ) -> Action | None:
        """Do the work of the task. This method of the base class does nothing.

        Returns None to pass `data` to all successors, or an Action.
        """

    def _run(
        self,
        data: MultiTaskData | None,
        store: DataStoreDocument,
        signal: TaskSignal,
        context: TaskContext,
        *,
        success_callback: Callable[[], object] | None = None,
        stop_callback: Callable[..., object] | None = None,
        abort_callback: Callable[..., object] | None = None,
    ) -> Action:
        """Run the task with its callbacks and return its result: one dataset with the task in its history.

        At the end exactly one of the callbacks is called: `success_callback()`, `stop_callback(exc=StopTask)` or
        `abort_callback(exc=AbortWorkflow)`; none if the task failed. `data` None is one empty dataset.

        Raises the exceptions of `_run_with_callbacks`.
        """
        arguments = compose([], task_name=self._name) if data is None else data
        action, raised = self._run_with_callbacks(arguments, store, signal, context)
        if raised is None:
            if success_callback is not None:
                success_callback()
        elif (callback := stop_callback if isinstance(raised, StopTask) else abort_callback) is not None:
            callback(exc=raised)
        return action

    def _run_with_callbacks(self, *arguments: *_CallbackArguments) -> tuple[Action, StopTask | AbortWorkflow | None]:
        """Run the task with its callbacks. Returns its result, one dataset with the task in its history, and the
        exception that stopped it, if there is one. The owner of the run decides how the run continues, so this sends no
        signal.

        Raises all exceptions of the task except StopTask and AbortWorkflow, and:
            TaskReturnActionInvalid: the task returned neither None nor an Action.
            DataMergeConflict: the datasets cannot be merged into one.
        """
        context = arguments[3]  # Programs that run tasks without a mesh may have none.
        self.workflow_name = getattr(context, "workflow_name", self.workflow_name)
        self.dag_name = getattr(context, "dag_name", self.dag_name)
        action, raised = self._attempt(arguments)
        if self._callback_finally is not None:
            raised = self._finish(raised, *arguments)
        if raised is None:
            return self._finalize_result(action or Action(arguments[0])), None
        if isinstance(raised, StopTask):
            return self._finalize_result(Action(arguments[0], limit=[] if raised.skip_successors else None)), raised
        if isinstance(raised, AbortWorkflow):
            return self._finalize_result(Action(arguments[0])), raised
        raise _trim_traceback(raised)

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self._name!r})"

    def _attempt(self, arguments: _CallbackArguments) -> tuple[Action | None, BaseException | None]:
        try:
            if self.flow_env or self._job_env:
                os.environ.update({**self.flow_env, **self._job_env})  # The process takes them back after the task.
                time.tzset()
            if self._callback_init is not None:
                self._callback_init(*arguments)
            action = self.run(*arguments)
            if action is not None and not isinstance(action, Action):
                raise TaskReturnActionInvalid(
                    f"task {self._name!r} returned {type(action).__name__} {action!r:.80}; "
                    "a task returns None or an Action"
                )
        # SystemExit is also a failure of the task, so callback_finally must be called.
        except BaseException as exc:
            return None, exc
        return action, None

    def _finish(self, raised: BaseException | None, *arguments: *_CallbackArguments) -> BaseException | None:
        """Call `callback_finally` once, and return the final exception of the task. The callback may stop, abort or
        fail a task, but it cannot undo a failure."""
        assert self._callback_finally is not None
        status = _status(raised)
        try:
            self._callback_finally(status, *arguments)
        except BaseException as exc:
            if raised is None or status is not TaskStatus.Error:
                return exc
            raised.add_note(f"callback_finally of task {self._name!r} raised too: {exc!r}")
        return raised

    def _finalize_result(self, action: Action) -> Action:
        data = action.data
        data.flatten()
        data.add_task_history(self._name)
        return action


def _trim_traceback(raised: BaseException) -> BaseException:
    """The error. If it is an error of MeshFlow, and no code of a user is in its traceback, the traceback is removed,
    because the message is sufficient."""
    trace = raised.__traceback__
    while trace is not None and trace.tb_frame.f_globals.get("__name__", "").startswith(("meshflow.", "contextlib")):
        trace = trace.tb_next
    return raised.with_traceback(None) if isinstance(raised, MeshflowError) and trace is None else raised


def _status(raised: BaseException | None) -> TaskStatus:
    match raised:
        case None:
            return TaskStatus.Success
        case StopTask():
            return TaskStatus.Stopped
        case AbortWorkflow():
            return TaskStatus.Aborted
        case _:
            return TaskStatus.Error
