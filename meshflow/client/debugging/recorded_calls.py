"""Gives the calls of a debugged task the results that they had in its run. No called task runs."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from typing import NamedTuple, cast

from meshflow.attempts.attempt import TaskAttempt
from meshflow.errors import RequestFailed, UsageError
from meshflow.models import calling
from meshflow.pickling import run_data
from meshflow.pickling.pickler import Large
from meshflow.processes.runner import inherited_roles
from meshflow.processes.runner.owner_channel import CallsRefused
from meshflow.processes.runner.task_caller import TaskCaller
from meshflow.protocol import wire
from meshflow.protocol.earlier_calls import EarlierCall, EarlierCalls
from meshflow.protocol.graph import OF_LISTS, DagSpec
from meshflow.protocol.requests import Request
from meshflow.protocol.structs import replace
from meshflow.protocol.task_calls import CallEnd, CallEnds, CallRequest, CallStarted, ReadEnds, StartCall
from meshflow.system.memory_file import MemoryFile

_ADVICE = "`debug` starts no tasks, so retry the run, and debug the new run"
_REMOVED_ADVICE = "submit the workflow with --keep-data, and debug the new run"
_KEPT_ADVICE = "this retry has only kept the result of the task, so debug it in the run in which it has run"


class RecordedCall(NamedTuple):
    """A call that has ended, with all its values."""

    end: CallEnd
    lists: Sequence[str]


def lists_of(spec: bytes) -> list[str]:
    """The digests of the lists of the maps in a call, which its site lacks."""
    return [task.fingerprint.partition(OF_LISTS)[2] for task in wire.decode(DagSpec, spec).tasks]


def _fetch_result(fetch: run_data.Fetch, key: str, size_bytes: int) -> Large | MemoryFile:
    found = fetch(key, size_bytes)
    if found is None:
        raise _ResultRemoved("the large result of a call is no longer stored")
    return found


class _ResultRemoved(CallsRefused):
    """A retry would not help, because it removes the result too."""


class RecordedOwner:
    """Answers a `TaskCaller` in place of its `TaskClient`. `calls` are by their sites, in the order of their ends."""

    is_node_gone = False

    def __init__(self, calls: Mapping[str, RecordedCall], tell: Callable[[str], None], *, is_kept: bool) -> None:
        self._advice = _KEPT_ADVICE if is_kept else _ADVICE
        self._calls, self._tell = calls, tell
        self._ends: list[CallEnd] = []
        self._changed: set[str] = set()

    def ask_owner(self, action: str, request: bytes) -> bytes:
        """As the owner would answer."""
        match cast(CallRequest, wire.decode(CallRequest, request)):
            case StartCall() as start:
                return wire.encode(CallStarted(self._start(start)))
            case ReadEnds(start=position):
                return wire.encode(CallEnds(tuple(self._ends[position:]), earlier="order", salt=""))
        return wire.encode(CallEnds(()))

    def _start(self, request: StartCall) -> str:
        name, recorded = wire.decode(DagSpec, request.spec).result, self._calls.get(request.site)
        if recorded is None or recorded.lists != lists_of(request.spec):
            raise RequestFailed(f"the run has no result of the call {name}({request.label or '...'})")
        if recorded.end.key != request.key and name not in self._changed:
            self._changed.add(name)
            self._tell(f"note: the calls of {name!r} end as in the run, although their code or inputs have changed")
        self._ends.append(replace(recorded.end, key=request.key))
        return recorded.end.name

    def ask(self, request: Request) -> bytes:
        """The order of the ends, which is all that a caller reads from the store."""
        return wire.encode(EarlierCalls(tuple([EarlierCall("", site, "", "", has_ended=True) for site in self._calls])))

    def save_data(self, key: str, content: memoryview) -> None:
        """Nothing is stored."""

    @contextmanager
    def answering(self, attempt: TaskAttempt, fetch: run_data.Fetch) -> Iterator[None]:
        """Within the block, the task may call tasks.

        Raises:
            UsageError: it needs a result that the run does not have.
        """
        make_caller = partial(TaskCaller, self, attempt, may_forward=False)
        calling.make_caller = make_caller if attempt.may_call else None
        run_data.fetch_for_task = partial(_fetch_result, fetch)
        try:
            yield
        except CallsRefused as refusal:
            problem = str(refusal) or "the run has ended before this call"
            advice = _REMOVED_ADVICE if isinstance(refusal, _ResultRemoved) else self._advice
            raise UsageError(f"{problem}; {advice}").with_traceback(refusal.__traceback__) from None
        finally:
            calling.caller = calling.make_caller = run_data.fetch_for_task = None
            inherited_roles.reset()
