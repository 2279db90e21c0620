"""Finds out whether a call cleans up, from the byte code on the stack. The source may be missing or edited."""

import sys
from collections.abc import Iterator, Sequence
from functools import lru_cache
from inspect import CO_COROUTINE
from types import CodeType, FrameType
from typing import NamedTuple

from meshflow.processes.runner.control_flow import ControlFlow

_RUNTIME = (
    "meshflow.models.",
    "meshflow.tasks.",
    "meshflow.attempts.",
    "meshflow.processes.",
    "asyncio.",
    "concurrent.",
    "threading",
)
_ENTRIES = ("__enter__", "__aenter__")
_EXITS = ("__exit__", "__aexit__")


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


class Position(NamedTuple):
    """An instruction."""

    code: CodeType
    offset: int


class Block(NamedTuple):
    """A block with `with` or `finally`."""

    code: CodeType
    handler: int


class Checkpoint(NamedTuple):
    """Where a task has last made a call, or first seen that one has failed."""

    stack: Sequence[Position] = ()
    """From the innermost frame."""
    failed: str = ""
    """The key of that call; empty: it has made one."""
    is_raised: bool = False
    """Whether the failure was raised there."""

    @property
    def blocks(self) -> list[Block]:
        """Those around it."""
        return [Block(code, handler) for code, offset in self.stack for handler in _place(code, offset).blocks]

    @classmethod
    def here(cls, *, failed: str = "", is_raised: bool = False) -> "Checkpoint":
        """For the current thread."""
        return cls([Position(each.f_code, each.f_lasti) for each in user_frames(sys._getframe())], failed, is_raised)


def role_of_call(task_code: CodeType | None, *, has_seen_failure: bool) -> Role:
    """For the call that this thread is making. `has_seen_failure`: the task has read the error of a call."""
    frames = [*user_frames(sys._getframe())]
    has_handlers = any(frame.f_code.co_exceptiontable for frame in frames)
    is_in_handler = sys.exception() is not None
    is_cleanup = any(frame.f_code.co_name in _EXITS for frame in frames)
    places = [_place(frame.f_code, frame.f_lasti) for frame in frames]
    is_cleanup |= any(place.is_cleanup for place in places)
    may_undo = is_cleanup or any(place.is_in_handler and place.is_statement for place in places)
    # If every way through the task ends in `raise`, that is a mistake in the task, and no reaction to anything.
    is_unfinished = bool(frames) and frames[-1].f_code is task_code and places[-1].always_fails and not has_seen_failure
    may_undo |= any(place.leads_to_raise for place in (places[:-1] if is_unfinished else places))
    is_failing = is_in_handler and bool(frames) and frames[-1].f_code is task_code and _leaves_all(places)
    return Role(has_handlers, is_cleanup, may_undo, is_in_handler, is_failing)


def place_of_call() -> object:
    """Equal for the calls that the same lines make."""
    return tuple([(id(frame.f_code), frame.f_lineno) for frame in user_frames(sys._getframe())])


def enclosing_blocks() -> Iterator[tuple[object, tuple[int, ...]]]:
    """For the call that this thread is making: a key for each frame, with its open blocks that may clean up."""
    for frame in user_frames(sys._getframe()):
        if frame.f_code.co_exceptiontable:
            yield (id(frame), id(frame.f_code)), _place(frame.f_code, frame.f_lasti).blocks


def is_call_returned() -> bool:
    """Whether that call is a part of a `return` statement in such a block."""
    frame = next(user_frames(sys._getframe()))
    return _place(frame.f_code, frame.f_lasti).is_returned


def is_call_discarded() -> bool:
    """Whether that call is a statement, apart from `.result()` or `await`."""
    frame = next(user_frames(sys._getframe()), None)
    return frame is not None and _place(frame.f_code, frame.f_lasti).is_statement


def is_last_call_of(task_code: CodeType | None) -> bool:
    """Whether the function of the task leaves such a block and returns, as soon as that call is made."""
    frame = next(user_frames(sys._getframe()))
    place = _place(frame.f_code, frame.f_lasti)
    return frame.f_code is task_code and bool(place.blocks) and place.ends_return


def is_entering_block() -> bool:
    """Whether a context manager makes that call at the start of a `with` block."""
    return any(frame.f_code.co_name in _ENTRIES for frame in user_frames(sys._getframe()))


def user_frames(frame: FrameType | None) -> Iterator[FrameType]:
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
    always_fails: bool
    """Whether the whole function does."""
    fails_function: bool
    """Whether the function does not catch that exception."""
    passes_errors_on: bool
    """Whether the function does not catch an exception of the call."""
    blocks: tuple[int, ...]
    is_returned: bool
    ends_return: bool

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
    flow = ControlFlow(code)
    index = flow.index_at(offset)
    handler = flow.handler_of(index)
    return _Place(
        is_in_handler=bool(flow.running_handlers(index)),
        is_in_finally=flow.is_in_finally(index),
        is_statement=flow.is_discarded(index),
        leads_to_raise=flow.always_raises(index, is_uncaught=False),
        always_fails=flow.always_raises(0, is_uncaught=False),
        fails_function=flow.always_raises(index, is_uncaught=True),
        passes_errors_on=handler is None or flow.always_raises(handler, is_uncaught=True),
        blocks=flow.blocks(index),
        is_returned=flow.is_returned(index),
        ends_return=flow.ends_return(index),
    )
