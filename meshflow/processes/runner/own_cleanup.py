"""Finds clean-up that a failed caller has done in its own code, as in `finally: shutter.close()`.

Only a call tells the owner that earlier calls may be undone. So a retry keeps them here, and the run must warn.
"""

import dis
from collections.abc import Iterator
from types import CodeType

from meshflow.interpreter.loaded_modules import is_installed
from meshflow.processes.runner.control_flow import ControlFlow
from meshflow.processes.runner.elapsed_time import LOGGERS, line_of, place_in

_ACTIONS = ("CALL", "STORE_ATTR")
_CLOSERS = frozenset(("ExitStack", "AsyncExitStack", "closing", "aclosing"))
"""Other context managers only undo their own start."""


def own_cleanup(error: BaseException, *, has_entered_by_call: bool) -> str:
    """The place of a clean-up that this error has passed; empty: there is none. `has_entered_by_call`: a context
    manager has made a call at the start of its block."""
    for code, offset in _passed_instructions(error):
        counts_with = has_entered_by_call or not _CLOSERS.isdisjoint(code.co_names)
        for step in _cleanup_steps(ControlFlow(code), offset, counts_with=counts_with):
            return place_in(code, line_of(step))
    return ""


def _passed_instructions(error: BaseException) -> Iterator[tuple[CodeType, int]]:
    """In the user's functions, also for the errors during whose handling this one was raised."""
    errors = [error]
    for each in errors:
        entry = each.__traceback__
        while entry is not None:
            if not is_installed(entry.tb_frame.f_code.co_filename):
                yield entry.tb_frame.f_code, entry.tb_lasti
            entry = entry.tb_next
        inner = [each.__context__, *(each.exceptions if isinstance(each, BaseExceptionGroup) else ())]
        errors += [other for other in inner if other is not None and not any(other is known for known in errors)]


def _cleanup_steps(flow: ControlFlow, offset: int, *, counts_with: bool) -> Iterator[dis.Instruction]:
    for handler in flow.with_handlers(flow.index_at(offset))[1:]:
        for index in flow.reachable(handler, follows_exceptions=False):
            step = flow.steps[index]
            if step.opname == "WITH_EXCEPT_START" and counts_with:
                yield step
            is_action = step.opname.startswith(_ACTIONS) and not any(map(_logs_or_raises, flow.statement(index)))
            if is_action and flow.running_handlers(index) and flow.always_raises(index, is_uncaught=False):
                yield step


def _logs_or_raises(step: dis.Instruction) -> bool:
    return step.argval in LOGGERS or step.opname == "RAISE_VARARGS"
