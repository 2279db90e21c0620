"""Runs the calls of a task as plain function calls, for unit tests without a mesh."""

import asyncio
import inspect
import sys
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from contextvars import ContextVar, copy_context
from functools import partial
from itertools import count
from types import CodeType, FrameType
from typing import Any

from meshflow.errors import NoValueSent, TaskFailed, UsageError
from meshflow.models import calling
from meshflow.models.retry_filter import allows_retry, read_filter
from meshflow.models.sent_values import pack_value, unpack_value
from meshflow.models.slices import results_in, slices_of
from meshflow.models.task_context import TaskContext
from meshflow.models.wiring import map_leaves
from meshflow.models.workflow_function import WorkflowFunction
from meshflow.tasks.call_handle import CallHandle
from meshflow.tasks.call_wiring import Scope, evaluated, wire_call
from meshflow.tasks.function_task import TaskFunction
from meshflow.tasks.mapping import as_list, check_lengths
from meshflow.tasks.signatures import injected_names

_NEEDS_MESH = "needs a mesh; test it with the pytest fixture `mesh`"

_numbers = count()

_unread: ContextVar[dict["_FinishedCall", None]] = ContextVar("unread")
"""The failed calls of the running task whose handles were neither read nor cancelled."""


@contextmanager
def inline(answers: Mapping[str, Sequence[object]] | None = None) -> Iterator[None]:
    """For unit tests: within this block, tasks and workflow functions run at once, in this process, and return
    finished handles. `sleep` takes no time. Of the options, only `retries`, `retry_on` and `batch_size` count.

    Args:
        answers: For each name of a `wait_for`, the list of its values. After the last one, a wait times out.

    Raises:
        UsageError: an answer is not in a list.
    """
    before = calling.make_caller, calling.caller, calling.inline_globals
    caller = InlineCaller(answers or {})
    calling.make_caller = lambda: caller
    calling.caller = caller
    calling.inline_globals = sys._getframe(2).f_globals  # Above `__enter__`.
    try:
        yield
    finally:
        calling.make_caller, calling.caller, calling.inline_globals = before


class _FinishedCall:
    """What a `CallHandle` asks. The keys are the numbers of the calls in the order of their ends."""

    def __init__(self, name: str, run: Callable[[], Any]) -> None:
        self._name = name
        self._future: Future[Any] = Future()
        self._unread = _unread.get({})
        try:
            self._future.set_result(run())
        except UsageError:
            raise
        except Exception as error:
            self._future.set_exception(error)
            self._unread[self] = None

    def raise_unread(self) -> None:
        error = self._future.exception()
        raise TaskFailed(f"task {self._name!r} has failed, and its caller has not read its .result()") from error

    def result(self, key: str) -> Any:
        self._unread.pop(self, None)
        return self._future.result()

    def first(self, keys: Sequence[str]) -> str:
        return min(keys, key=int)

    async def ended(self, key: str) -> None:
        self._unread.pop(self, None)
        await asyncio.sleep(0)

    def cancel(self, key: str) -> None:
        self._unread.pop(self, None)


class InlineCaller:
    """A `calling.Caller` without a run."""

    def __init__(self, answers: Mapping[str, Sequence[object]]) -> None:
        for name, values in answers.items():
            if not isinstance(values, list | tuple):
                raise UsageError(f"inline() takes a list of answers for each name, as in {{{name!r}: [{values!r}]}}")
        self._answers = {name: deque(values) for name, values in answers.items()}

    def call(self, entry: Callable[..., Any], arguments: Sequence[Any], keywords: Mapping[str, Any]) -> Any:
        """Run the call, and return its handle."""
        target, *rest = map(evaluated, arguments)
        if isinstance(target, WorkflowFunction):
            return _handle(target.name, lambda: _resolved(target.function(*rest, **keywords)))
        if isinstance(target, TaskFunction) and target._step is None:
            run = _run_map if entry is inspect.unwrap(TaskFunction.map) else _run_task
            return _handle(target.name, lambda: run(target, _resolved(rest), _resolved({**keywords})))
        call = wire_call(entry, [target, *rest], keywords, Scope({}, "", "task"))
        if not call.is_wait:
            raise UsageError(f"task {call.dag.result_task!r} has files or works on tables, so it {_NEEDS_MESH}")
        (task,) = call.tasks
        answer = partial(self._answer, task._wait_name, task._wait_s, task._wait_type)
        return _handle(task.name, lambda: None if call.is_sleep else answer())

    def _answer(self, name: str, wait_s: float | None, type_name: str) -> Any:
        if self._answers.get(name):
            return unpack_value(pack_value(name, self._answers[name].popleft()), type_name)
        if wait_s is None or name not in self._answers:
            raise UsageError(
                f"wait_for({name!r}) has no answer; write `with meshflow.inline(answers={{{name!r}: [VALUE]}}):`, or "
                "give an empty list to let its timeout pass"
            )
        raise NoValueSent(f"no value for {name!r} was sent within the timeout of {wait_s:g} s")

    def call_or_defer(
        self, entry: Callable[..., Any], arguments: Sequence[Any], keywords: Mapping[str, Any], code: CodeType
    ) -> Any:
        """As `call`."""
        return self.call(entry, arguments, keywords)

    def finish(self, returned: Any) -> Any:
        """The value with results in place of handles."""
        return _resolved(returned)

    def defers_termination(self, frame: FrameType | None) -> bool:
        """No call is ever open."""
        return False


def _handle(name: str, run: Callable[[], Any]) -> CallHandle[Any]:
    return CallHandle(name, _FinishedCall(name, run), str(next(_numbers)), "")


def _resolved(value: Any) -> Any:
    return map_leaves(value, lambda leaf: leaf.result() if isinstance(leaf, CallHandle) else leaf)


def _run_map(task: TaskFunction[Any], lists: Sequence[Any], keywords: dict[str, Any]) -> list[Any]:
    size = task._batch_size()
    if size is None:
        return [_run_task(task, row, {**keywords}) for row in zip(*lists, strict=True)]
    lists = [as_list(each, f"argument {index} of {task.name}.map()", size) for index, each in enumerate(lists, 1)]
    check_lengths(task.name, lists)
    results = []
    for place, parts in slices_of(lists, size):
        returned = _run_task(task, parts, {**keywords})
        place.check(task.name, returned)
        results += results_in(returned)
    return results


def _run_task(task: TaskFunction[Any], arguments: Sequence[Any], keywords: dict[str, Any]) -> Any:
    task._pop_after(keywords)
    for name in injected_names(task.function):
        if name != "context":
            raise UsageError(f"task {task.name!r} has the parameter {name!r}, so it {_NEEDS_MESH}")
        keywords[name] = TaskContext(task.name, "inline", "inline", "inline", "inline")
    for _ in range(task._options.get("retries") or 0):
        try:
            return _attempt(task.function, arguments, keywords)
        except Exception as error:
            if not allows_retry(read_filter(task._options.get("retry_on") or Exception), error):
                raise
    return _attempt(task.function, arguments, keywords)


def _attempt(function: Callable[..., Any], arguments: Sequence[Any], keywords: Mapping[str, Any]) -> Any:
    unread: dict[_FinishedCall, None] = {}
    token = _unread.set(unread)
    try:
        value = function(*arguments, **keywords)
        if inspect.iscoroutine(value):
            with ThreadPoolExecutor(1) as thread:  # This thread may have a running loop.
                value = thread.submit(copy_context().run, asyncio.run, value).result()
    finally:
        _unread.reset(token)
    result = _resolved(value)
    for call in unread:
        call.raise_unread()
    return result
