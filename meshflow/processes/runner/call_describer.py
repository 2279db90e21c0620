"""Collects the `CallFacts` for the calls of one attempt."""

import sys
import time
from collections.abc import Iterator
from functools import cached_property
from itertools import islice
from types import CodeType, FunctionType

from meshflow.dependencies.observer import observer
from meshflow.dependencies.states import status_of
from meshflow.fingerprints.fingerprint import Fingerprints
from meshflow.ids import short_digest
from meshflow.interpreter import byte_code
from meshflow.labels import value_label
from meshflow.models.task import BaseTask
from meshflow.models.wiring import ValueOf
from meshflow.processes.runner.call_roles import Role
from meshflow.protocol.call_facts import CallFacts
from meshflow.protocol.dependencies import Kind
from meshflow.system.file_times import is_since
from meshflow.tasks.call_wiring import WiredCall, named_arguments
from meshflow.tasks.callees import own_functions

_MAX_ARGUMENTS = 16
_MAX_READS = 16
_DIGITS = 8
_SCALARS = (int, float, str, type(None))


class CallDescriber:
    """For the running attempt at `task`."""

    def __init__(self, task: BaseTask) -> None:
        self._task = task
        self._events = observer.events
        self._event_count = len(self._events)
        self._reads: set[str] = set()
        self._digested_count = 0
        self._read_digest = ""
        self._uncompared: dict[str, None] = {}
        self.seen_failures: dict[str, None] = {}
        """The keys of the failed calls that the task has seen."""
        self._reported_count = 0

    @cached_property
    def own_functions(self) -> list[FunctionType]:
        """Those that the task may run in its own process."""
        return [*own_functions(self._task)]

    @cached_property
    def own_code(self) -> list[CodeType]:
        """Of these functions."""
        return [function.__code__ for function in self.own_functions]

    @cached_property
    def _has_handlers(self) -> bool:
        return any(code.co_exceptiontable for own in self.own_code for code in byte_code.nested(own))

    def facts(self, call: WiredCall, role: Role, now: float, fingerprints: Fingerprints) -> CallFacts:
        """`now` is the time by the caller's clock."""
        new_count = len(self.seen_failures) - self._reported_count
        self._reported_count += new_count
        return CallFacts(
            at=now,
            lag_s=time.time() - now,
            arguments=tuple(_arguments(call, fingerprints)),
            has_handlers=role.has_handlers or self._has_handlers,
            is_cleanup=role.is_cleanup,
            may_undo=role.may_undo and not call.is_wait,
            is_in_handler=role.is_in_handler,
            reads=self._new_reads(),
            read_digest=self._digest_of_reads(),
            seen_failures=tuple(islice(reversed(self.seen_failures), new_count)),
        )

    def _new_reads(self) -> tuple[str, ...]:
        events = self._events[self._event_count :]
        self._event_count += len(events)
        paths = sorted({event.name for event in events if event.kind is Kind.READ} - self._reads)[:_MAX_READS]
        self._reads.update(paths)
        return tuple(paths)

    def _digest_of_reads(self) -> str:
        """Source files are left out, because an edit of the caller keeps its approvals."""
        events = self._events[self._digested_count :]
        self._digested_count += len(events)
        for event in events:
            if event.kind in (Kind.READ, Kind.LISTED) and not event.name.endswith(".py"):
                self._read_digest = short_digest(f"{self._read_digest} {event.state}".encode())
                self._uncompared[event.name] = None
        return self._read_digest

    def changed_reads(self, past: CallFacts) -> list[str]:
        """The files and folders that the task has read with other content than when it first made this call. A path is
        compared once. The digest alone would also differ if the process had cached a file."""
        is_same = past.read_digest in ("", self._digest_of_reads())
        paths = [*self._uncompared]
        self._uncompared.clear()
        return [] if is_same else [path for path in paths if _has_changed_since(path, past.at + past.lag_s)]


def _has_changed_since(path: str, moment: float) -> bool:
    status = status_of(path)
    return status is None or is_since(status.st_ctime_ns, int(moment * 1e9))


def _arguments(call: WiredCall, fingerprints: Fingerprints) -> Iterator[tuple[str, str, str]]:
    """A sole argument that may be large gets no digest: if no other one differs, it does."""
    values = dict(islice(named_arguments(call), _MAX_ARGUMENTS))
    for name, value in values.items():
        if isinstance(value, ValueOf) and value.task in call.arguments:
            values[name] = f"<{call.arguments[value.task].name}>"
    large = [name for name, value in values.items() if not isinstance(value, _SCALARS)]
    for name, value in values.items():
        text = value_label(name, value)
        if large == [name]:
            yield name, text, ""
        elif type(value) is float or (type(value) is int and abs(value) < sys.maxsize):
            yield name, text, short_digest(repr(value).encode())[:_DIGITS]  # This is several times as fast.
        else:
            yield name, text, fingerprints.digest_of(value)[:_DIGITS]
