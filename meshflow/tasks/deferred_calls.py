"""Calls of workflow functions whose use is not evident from the calling code (`models/dag_uses.py`).

Such a call is packed at once, so it has the values of that moment. Its first use decides whether it starts.

Invariants:
1. A call that was inspected as a `Dag` never starts.
2. Until a call is inspected or asked for its name, the others start in their order when the task starts or awaits any
   call, or returns. Afterwards, each starts only when it is used as a handle.
3. The task gets a warning if a call ends up neither inspected nor started, or if it has started and the task has read
   its name but not its result.
"""

import logging
import threading
from collections.abc import Callable, Iterable
from functools import cached_property
from typing import Any

from meshflow.errors import UsageError
from meshflow.models.dag import Dag
from meshflow.models.dag_uses import DAG_ATTRIBUTES
from meshflow.tasks.call_handle import CallHandle

_LOG = logging.getLogger(__name__)

_HANDLE_FIELDS = ("_name", "_wiring", "_path", "_calls", "_key", "_site")


class DeferredCalls:
    """Those of one attempt. Any thread may use it."""

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._undecided: dict[DeferredCall, None] = {}
        self._has_inspected = False
        self.named_keys: set[str] = set()
        """Of the started calls whose names were read."""

    def add(self, start: Callable[[], CallHandle[Any]], make_dag: Callable[[], Dag]) -> "DeferredCall":
        """A new call, with the functions for its two meanings."""
        call = DeferredCall(self, start, make_dag)
        with self._lock:
            self._undecided[call] = None
        return call

    def note_inspected(self, call: "DeferredCall") -> None:
        """The task has read an attribute that only a `Dag` has."""
        with self._lock:
            self._undecided.pop(call, None)
            self._has_inspected = True

    def note_doubt(self) -> None:
        """The task has read the name of an undecided call, or has printed the call."""
        self._has_inspected = True

    def start(self, *used: "DeferredCall") -> None:
        """Start the calls that are `used` as handles, after all others unless the task inspects workflows."""
        with self._lock:
            unread = [] if self._has_inspected else [*self._undecided]
            for call in (*unread, *used):
                self._undecided.pop(call, None)
                call._become_handle()

    def finish(self, unread_keys: Iterable[str]) -> None:
        """The task has returned, without reading the results of these calls."""
        self.start()
        if self._undecided:
            _LOG.warning("this task inspects workflows, so it has not started those whose results it does not use")
        if not self.named_keys.isdisjoint(unread_keys):
            _LOG.warning(
                "this task has run a workflow, and has read the name of its handle but not its result; "
                "to inspect a workflow without running it, write WORKFLOW.make_dag({...})"
            )


class WorkflowCall(CallHandle[Any]):
    """A call that has started, although its author may have expected a `Dag`."""

    def __init__(self, calls: DeferredCalls, handle: CallHandle[Any]) -> None:
        vars(self).update(vars(handle))
        self._deferred = calls

    @property
    def name(self) -> str:
        """The name of the task with the result."""
        self._deferred.named_keys.add(self._key)
        return self._name


class DeferredCall(WorkflowCall):
    """Acts as a `Dag` until one of the fields of a handle is needed."""

    def __init__(self, calls: DeferredCalls, start: Callable[[], CallHandle[Any]], make_dag: Callable[[], Dag]) -> None:
        self._deferred = calls
        self._start = start
        self._make_dag = make_dag
        self._is_started = False
        self._is_inspected = False

    def _become_handle(self) -> None:
        if not self._is_started:
            vars(self).update(vars(self._start()))
            self._is_started = True

    @cached_property
    def _dag(self) -> Dag:
        return self._make_dag()

    @property  # type: ignore[misc]
    def __class__(self) -> type:
        """For `isinstance(value, Dag)`."""
        return type(self) if self._is_started else Dag

    @property
    def name(self) -> str:
        """The name of the dag, or after the start that of the task with the result."""
        if self._is_started:
            return super().name
        self._deferred.note_doubt()
        return self._dag.name

    def __getattr__(self, name: str) -> Any:
        if name in DAG_ATTRIBUTES:
            if self._is_started:
                raise UsageError(
                    f"this workflow has started, so it has no {name!r}; inspect WORKFLOW.make_dag({{...}})"
                )
            self._is_inspected = True
            self._deferred.note_inspected(self)
            return getattr(self._dag, name)
        if name in _HANDLE_FIELDS:
            if self._is_inspected:
                raise UsageError(f"workflow {self.name!r} was inspected as a Dag; to run it, call its function again")
            self._deferred.start(self)
            return vars(self)[name]
        raise AttributeError(f"the call of a workflow function has no attribute {name!r}")

    def __bool__(self) -> bool:
        return super().__bool__() if self._is_started else True

    def __repr__(self) -> str:
        return super().__repr__() if self._is_started else repr(self._dag)

    def __format__(self, spec: str) -> str:
        if self._is_started:
            return super().__format__(spec)
        self._deferred.note_doubt()
        return format(self._dag, spec)
