"""Finds clean-up that a failed caller may have done in its own code, as in `finally: shutter.close()`.

Only a call tells the owner that earlier calls may be undone. So a retry keeps them here, and the run must warn.
"""

import dis
from collections.abc import Iterator
from itertools import chain, dropwhile
from types import CodeType

from meshflow.interpreter.loaded_modules import is_installed
from meshflow.processes.runner.call_roles import Checkpoint, Position
from meshflow.processes.runner.control_flow import ControlFlow
from meshflow.processes.runner.elapsed_time import LOGGERS, line_of, place_in

_CLOSERS = frozenset(("ExitStack", "AsyncExitStack", "closing", "aclosing"))
"""Other context managers only undo their own start."""

_HARMLESS = frozenset(
    (*LOGGERS, "result", "wait", "cancel", "sleep", "append", "extend", "add", "update", "setdefault", "sort", "pop")
)
"""Statements with these names only log, wait, or fill a container."""

_NAMES = ("LOAD_GLOBAL", "LOAD_ATTR", "LOAD_METHOD")

_Found = tuple[CodeType, dis.Instruction]


def own_cleanup(error: BaseException, checkpoint: Checkpoint, *, has_entered_by_call: bool) -> str:
    """The place of a clean-up before or after this error; empty: there is none. `has_entered_by_call`: a context
    manager has made a call at the start of its block."""
    errors = _with_earlier_errors(error)
    places = chain(_in_handlers(errors, has_entered_by_call=has_entered_by_call), _before_error(error, checkpoint))
    return next((place_in(code, line_of(step)) for code, step in places), "")


def _with_earlier_errors(error: BaseException) -> list[BaseException]:
    """Those during whose handling it was raised, and those of a group."""
    errors = [error]
    for each in errors:
        inner = [each.__context__, *(each.exceptions if isinstance(each, BaseExceptionGroup) else ())]
        errors += [other for other in inner if other is not None and not any(other is known for known in errors)]
    return errors


def _traceback(error: BaseException) -> Iterator[Position]:
    entry = error.__traceback__
    while entry is not None:
        yield Position(entry.tb_frame.f_code, entry.tb_lasti)
        entry = entry.tb_next


def _passed(error: BaseException) -> Iterator[Position]:
    return filter(_is_own, _traceback(error))


def _is_own(position: Position) -> bool:
    return not is_installed(position.code.co_filename)


# --- in the handlers that an error has passed ---


def _in_handlers(errors: list[BaseException], *, has_entered_by_call: bool) -> Iterator[_Found]:
    interruptions = [each for error in errors if not isinstance(error, Exception) for each in _passed(error)]
    for code, offset in chain.from_iterable(map(_passed, errors)):
        flow = ControlFlow(code)
        counts_with = has_entered_by_call or not _CLOSERS.isdisjoint(code.co_names)
        interrupted = {flow.steps[flow.index_at(each.offset)].offset for each in interruptions if each.code is code}
        for handler in flow.with_handlers(flow.index_at(offset))[1:]:
            for index in flow.reachable(handler, follows_exceptions=False):
                if any(step.offset in interrupted for step in flow.statement(index)):
                    break
                if _is_cleanup(flow, index, counts_with=counts_with):
                    yield code, flow.steps[index]


def _is_cleanup(flow: ControlFlow, index: int, *, counts_with: bool) -> bool:
    name = flow.steps[index].opname
    if name == "WITH_EXCEPT_START":
        return counts_with
    is_action = name.startswith(("CALL", "STORE_ATTR")) and not any(map(_logs_or_raises, flow.statement(index)))
    return is_action and bool(flow.running_handlers(index)) and flow.always_raises(index, is_uncaught=False)


def _logs_or_raises(step: dis.Instruction) -> bool:
    return step.argval in LOGGERS or step.opname == "RAISE_VARARGS"


# --- on the way to an error ---


def _before_error(error: BaseException, checkpoint: Checkpoint) -> Iterator[_Found]:
    """A retry may take another path if the task has decided to fail, or has gone on after a failed call."""
    passed = [*filter(_is_own, dropwhile(_is_own, _traceback(error)))]  # MeshFlow calls the task.
    is_decided = any(map(_is_raise, passed))
    if not isinstance(error, Exception) or not (is_decided or checkpoint.is_failure):
        return
    ends = dict(passed)
    can_return = not checkpoint.is_raised
    for code, offset in filter(_is_own, checkpoint.stack):
        flow = ControlFlow(code)
        index = flow.index_at(offset)
        handler = flow.handler_of(index) if checkpoint.is_raised else None
        starts = [index + 1] if can_return else []
        if handler is not None:
            starts.append(handler)
            can_return = True
        goals = [flow.index_at(ends.pop(code))] if code in ends else flow.returns()
        yield from _actions(code, flow, flow.between(starts, goals, avoiding=index))
    for code, end in ends.items() if is_decided else ():
        flow = ControlFlow(code)
        yield from _actions(code, flow, flow.between([0], [flow.index_at(end)]))


def _actions(code: CodeType, flow: ControlFlow, indices: list[int]) -> Iterator[_Found]:
    return ((code, flow.steps[index]) for index in indices if _is_action(flow, index))


def _is_raise(position: Position) -> bool:
    flow = ControlFlow(position.code)
    return flow.steps[flow.index_at(position.offset)].opname == "RAISE_VARARGS"


def _is_action(flow: ControlFlow, index: int) -> bool:
    """Whether this ends a statement that exists for its side effect."""
    name = flow.steps[index].opname
    if name != "STORE_ATTR" and not (name.startswith("CALL") and flow.is_discarded(index)):
        return False
    names = [step.argval for step in flow.statement(index) if step.opname in _NAMES]
    return _HARMLESS.isdisjoint(names)
