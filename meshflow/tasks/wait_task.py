"""`wait_for`: a task whose result is a value that a person or a program sends to the run.

The owner holds the task back until the wait is over (`core/owner/value_waits.py`). The job then only converts the value
to a result, or raises the error of the timeout, because a node does not pickle.
"""

from typing import Any

from meshflow.config.amounts import read
from meshflow.config.durations import Duration, wait_limit
from meshflow.errors import NoValueSent, UsageError
from meshflow.fingerprints.digest import digest_of
from meshflow.labels import ELLIPSIS
from meshflow.models.action import Action
from meshflow.models.calling import callable_in_tasks
from meshflow.models.datastore import DataStoreDocument
from meshflow.models.sent_values import TYPES, check_name, unpack_value
from meshflow.models.signal import TaskSignal
from meshflow.models.task import BaseTask
from meshflow.models.task_context import TaskContext
from meshflow.models.task_data import MultiTaskData
from meshflow.models.wiring import Handle, current_wiring, map_leaves
from meshflow.protocol.inbox import ValueWait

_MAX_ABOUT_CHARS = 2000


class WaitTask(BaseTask):
    """Its result is the next value that is sent for `value_name`."""

    _job_role = "builtin"
    _is_wait = True
    _ended_wait: ValueWait | None = None

    def __init__(self, name: str, value_name: str, wait_s: float | None, type_name: str, queue: str) -> None:
        super().__init__(name, queue=queue, persist=True)
        self._wait_name, self._wait_s, self._wait_type = value_name, wait_s, type_name

    @property
    def returns_result(self) -> bool:
        """A value that no task uses is a result of the run."""
        return True

    def _receive_wait(self, wait: ValueWait) -> None:
        self._ended_wait = wait

    def run(
        self, data: MultiTaskData, store: DataStoreDocument, signal: TaskSignal, context: TaskContext, **kwargs: object
    ) -> Action:
        """Return the value.

        Raises:
            NoValueSent: the timeout has passed.
            UsageError: the value has another type, or no owner has held this task back.
        """
        if self._ended_wait is None:
            raise UsageError(f"wait_for({self._wait_name!r}) works only in a run")
        if self._ended_wait.value is None:
            raise NoValueSent(f"no value for {self._wait_name!r} was sent within the timeout of {self._wait_s:g} s")
        return Action.of(unpack_value(self._ended_wait.value, self._wait_type))


def wait_for(
    name: str,
    timeout: Duration | None = None,
    *,
    about: object = None,
    after: object = None,
    type: type | None = None,
    queue: str = "task",
) -> Handle[Any]:
    """A handle of the next value that `meshflow send RUN NAME VALUE` or `run.send` delivers. The wait takes no slot.

    Args:
        name: The name of the value, and of the task.
        timeout: After this time, the task fails with `NoValueSent`, a `TimeoutError`. None: no limit.
        about: The subject of the question, which is shown with it as text. A task waits for the results of handles in
            it. In a workflow function, the wait begins after their tasks, and shows the names of these.
        after: A handle or a list of handles. The wait begins when these tasks have ended.
        type: `bool`, `int`, `float`, `str`, `list` or `dict`. Other values are refused.
        queue: The queue of the short job that passes the value on.

    Raises:
        UsageError: an argument is invalid, or the call is outside of a workflow.
    """
    check_name(name)
    wait_s = read(f"wait_for({name!r}): timeout", wait_limit, timeout)
    if type not in (None, bool, int, float, str, list, dict):
        raise UsageError(f"wait_for({name!r}): type is {type!r:.80}, but must be one of {', '.join(TYPES)}")
    if current_wiring() is None:
        about = map_leaves(about, lambda leaf: leaf.result() if isinstance(leaf, Handle) else leaf)
    plain_name = name[:]  # The name may be of an enumeration.
    type_name = "" if type is None else type.__name__
    return _add_wait(plain_name, None if wait_s is None else float(wait_s), type_name, queue, about, after)


@callable_in_tasks
def _add_wait(name: str, wait_s: float | None, type_name: str, queue: str, about: object, after: object) -> Handle[Any]:
    wiring = current_wiring()
    if wiring is None:
        raise UsageError(f"wait_for({name!r}) is called outside of a workflow; call it in a @workflow or a @task")
    task = WaitTask(wiring.unique_name(name), name, wait_s, type_name, queue)
    judged = list(after) if isinstance(after, list | tuple) else [] if after is None else [after]

    def named(leaf: object) -> object:
        if not isinstance(leaf, Handle):
            return leaf
        judged.append(leaf)
        return f"the result of {leaf.name}"

    if about is not None:  # Other waits keep the fingerprints of version 0.4.0.
        subject = map_leaves(about, named)
        text = str(subject).encode(errors="backslashreplace").decode()
        task._wait_about = text if len(text) <= _MAX_ABOUT_CHARS else text[:_MAX_ABOUT_CHARS] + ELLIPSIS
        task._about_digest = digest_of(subject)
    return wiring.order(wiring.add(task, ()), judged)
