"""Finds out whether a call cleans up, from the byte code on the stack. The source may be missing or edited."""

import dis
import sys
from bisect import bisect_right
from collections.abc import Iterator
from functools import lru_cache
from inspect import CO_COROUTINE
from itertools import pairwise
from types import CodeType, FrameType
from typing import Any, NamedTuple

_RUNTIME = (
    "meshflow.models.",
    "meshflow.tasks.",
    "meshflow.attempts.",
    "meshflow.processes.",
    "asyncio.",
    "concurrent.",
    "threading",
)
_EXITS = ("__exit__", "__aexit__")
_CALLS = ("CALL", "CALL_KW", "CALL_FUNCTION_EX", "SEND")
_RAISES = ("RAISE_VARARGS", "RERAISE")
_RETURNS = ("RETURN_VALUE", "RETURN_CONST")
_JUMPS = ("JUMP_FORWARD", "JUMP_BACKWARD", "JUMP_BACKWARD_NO_INTERRUPT")
_STATEMENT_ENDS = ("POP_", "STORE_", "JUMP_", "RAISE_", "YIELD_", "GET_")
_AWAITS = ("GET_AWAITABLE", "SEND", "YIELD_VALUE", "RESUME", "JUMP_BACKWARD_NO_INTERRUPT", "CLEANUP_THROW", "END_SEND")


class Role(NamedTuple):
    """What the code around a call says about it. The first four fields are those of `CallFacts`."""

    has_handlers: bool = False
    is_cleanup: bool = False
    may_undo: bool = False
    is_in_handler: bool = False
    is_failing: bool = False
    """Whether the task will fail with the exception that it is handling."""

    def within(self, outer: "Role") -> "Role":
        """The role in a thread or asyncio task that was started at a place with the role `outer`."""
        return Role(*map(max, self, outer))

    def as_cleanup(self) -> "Role":
        """The role if the call is known to clean up."""
        return self._replace(is_cleanup=True, may_undo=True)


def role_of_call(task_code: CodeType | None, *, has_seen_failure: bool) -> Role:
    """For the call that this thread is making. `has_seen_failure`: the task has read the error of a call."""
    frames = [*_user_frames(sys._getframe())]
    has_handlers = any(frame.f_code.co_exceptiontable for frame in frames)
    is_in_handler = sys.exception() is not None
    is_cleanup = any(frame.f_code.co_name in _EXITS for frame in frames)
    if not (has_handlers or has_seen_failure):
        return Role(False, is_cleanup, is_cleanup, False, False)
    places = [_place(frame.f_code, frame.f_lasti) for frame in frames]
    is_cleanup |= any(place.is_cleanup for place in places)
    may_undo = is_cleanup or any(place.is_in_handler and place.is_statement for place in places)
    may_undo |= has_seen_failure and any(place.leads_to_raise for place in places)
    is_failing = is_in_handler and bool(frames) and frames[-1].f_code is task_code and _leaves_all(places)
    return Role(has_handlers, is_cleanup, may_undo, is_in_handler, is_failing)


def place_of_call() -> object:
    """Equal for the calls that the same lines make."""
    return tuple([(id(frame.f_code), frame.f_lineno) for frame in _user_frames(sys._getframe())])


def enclosing_blocks() -> Iterator[tuple[object, tuple[int, ...]]]:
    """For the call that this thread is making: a key for each frame, with its open blocks that may clean up."""
    for frame in _user_frames(sys._getframe()):
        if frame.f_code.co_exceptiontable:
            yield (id(frame), id(frame.f_code)), _place(frame.f_code, frame.f_lasti).blocks


def is_call_returned() -> bool:
    """Whether that call is a part of a `return` statement in such a block."""
    frame = next(_user_frames(sys._getframe()))
    return _place(frame.f_code, frame.f_lasti).is_returned


def _user_frames(frame: FrameType | None) -> Iterator[FrameType]:
    """From the innermost one to the function of the task, thread or asyncio task."""
    while frame is not None and _is_runtime(frame):
        frame = frame.f_back
    while frame is not None:
        if not _is_runtime(frame):
            yield frame
        elif not frame.f_code.co_flags & CO_COROUTINE:  # Such as `asyncio.wait_for`, from Python 3.12.
            return
        frame = frame.f_back


def _is_runtime(frame: FrameType) -> bool:
    return str(frame.f_globals.get("__name__")).startswith(_RUNTIME)


class _Place(NamedTuple):
    """A call in a function."""

    is_in_handler: bool
    is_in_finally: bool
    is_statement: bool
    """Whether its result is discarded."""
    leads_to_raise: bool
    """Whether the code after it always raises."""
    fails_function: bool
    """Whether the function does not catch that exception."""
    passes_errors_on: bool
    """Whether the function does not catch an exception of the call."""
    blocks: tuple[int, ...]
    is_returned: bool

    @property
    def is_cleanup(self) -> bool:
        return self.is_in_finally or (self.is_in_handler and self.leads_to_raise)


def _leaves_all(places: list[_Place]) -> bool:
    for place in reversed(places):
        if place.is_in_handler and place.fails_function:
            return True
        if not place.passes_errors_on:
            return False
    return False


@lru_cache(maxsize=1024)
def _place(code: CodeType, offset: int) -> _Place:
    flow = _Flow(code)
    index = flow.index_at(offset)
    handler = flow.handler_of(index)
    return _Place(
        is_in_handler=bool(flow.running_handlers(index)),
        is_in_finally=flow.is_in_finally(index),
        is_statement=flow.is_discarded(index),
        leads_to_raise=flow.always_raises(index, is_uncaught=False),
        fails_function=flow.always_raises(index, is_uncaught=True),
        passes_errors_on=handler is None or flow.always_raises(handler, is_uncaught=True),
        blocks=flow.blocks(index),
        is_returned=flow.is_returned(index),
    )


class _Flow:
    """The control flow of a function. Instructions are known by their indices."""

    def __init__(self, code: CodeType) -> None:
        byte_code: Any = dis.Bytecode(code)
        self._steps: list[dis.Instruction] = [*byte_code]
        self._table = byte_code.exception_entries

    def index_at(self, offset: int) -> int:
        """The instruction at this offset. Prefixes belong to the instruction after them."""
        index = bisect_right(self._steps, offset, key=lambda step: step.offset) - 1
        while self._steps[index].opname in ("EXTENDED_ARG", "PRECALL"):
            index += 1
        return index

    def handler_of(self, index: int) -> int | None:
        offset = self._steps[index].offset
        return next((self.index_at(entry.target) for entry in self._table if entry.start <= offset < entry.end), None)

    def _with_handlers(self, index: int) -> list[int]:
        chain = [index]
        handler = self.handler_of(index)
        while handler is not None and handler not in chain:
            chain.append(handler)
            handler = self.handler_of(handler)
        return chain

    def blocks(self, index: int) -> tuple[int, ...]:
        """One number for each block around the instruction that has `with` or `finally`."""
        return tuple(filter(self._runs_always, self._with_handlers(index)[1:]))

    def _runs_always(self, handler: int) -> bool:
        if self._steps[handler].opname != "PUSH_EXC_INFO":
            return False
        for step in self._steps[handler + 1 :]:
            if step.opname in ("CHECK_EXC_MATCH", "CHECK_EG_MATCH", "POP_TOP"):
                return False
            if step.opname in (*_CALLS, "WITH_EXCEPT_START"):
                break
        return True

    def is_returned(self, index: int) -> bool:
        """Whether the value is still on the stack at the end of its block."""
        for later in range(index + 1, len(self._steps)):
            if self._steps[later].opname.startswith(_STATEMENT_ENDS):
                break
            if self.handler_of(later) != self.handler_of(index):
                return True
        return False

    def running_handlers(self, index: int) -> tuple[int, ...]:
        """One number for each `except` or `finally` clause around the instruction that is handling an exception. Python
        guards each with code that restores the previous exception."""
        chain = self._with_handlers(index)
        guards = [each for inner, each in pairwise(chain) if self._steps[inner].opname != "PUSH_EXC_INFO"]
        return tuple([each for each in guards if self._steps[each].opname == "COPY"])

    def is_in_finally(self, index: int) -> bool:
        """Python compiles a `finally` clause once for exceptions, and once for each other way out."""
        positions = self._steps[index].positions
        copies = [at for at, step in enumerate(self._steps) if step.positions == positions and step.opname in _CALLS]
        return len({*map(self.running_handlers, copies)}) > 1

    def is_discarded(self, index: int) -> bool:
        """Whether only `.result()` or `await` follows in the statement."""
        for step in self._steps[index + 1 :]:
            is_result = step.opname in ("LOAD_METHOD", "LOAD_ATTR") or (step.opname.endswith("CALL") and not step.arg)
            is_await = step.opname in _AWAITS or (step.opname == "LOAD_CONST" and step.argval is None)
            if not (is_result or is_await or step.opname == "EXTENDED_ARG"):
                return step.opname == "POP_TOP"
        return False

    def always_raises(self, start: int, *, is_uncaught: bool) -> bool:
        """Whether every path from here raises. A `while` loop might go on for ever."""
        reached = {start}
        worklist = [start]
        for index in worklist:
            step = self._steps[index]
            if step.opname in _RETURNS or self._repeats_while(step):
                return False
            new = {*self._successors(index, follows_exceptions=is_uncaught)} - reached
            reached |= new
            worklist += new
        return True

    def _repeats_while(self, step: dis.Instruction) -> bool:
        if "JUMP_BACKWARD" not in step.opname or step.opname in _AWAITS:
            return False
        return self._steps[self.index_at(step.argval)].opname != "FOR_ITER"

    def _successors(self, index: int, *, follows_exceptions: bool) -> Iterator[int]:
        step = self._steps[index]
        if step.opname in _RAISES:
            handler = self.handler_of(index)
            if follows_exceptions and handler is not None:
                yield handler
            return
        if step.opcode in dis.hasjrel:
            yield self.index_at(step.argval)
        if step.opname not in _JUMPS:
            yield index + 1
