"""Tells in an error which call has failed: of those that were gathered, or that another call depends on."""

import logging
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from meshflow.core.caller.call_batches import Call
from meshflow.labels import arguments_label
from meshflow.pickling.pickler import load_restricted
from meshflow.sources.state.call_settings import WITHOUT_STREAMS

_log = logging.getLogger(__name__)

_START = "gathered at index"
_PASSED_ON = "on which other calls depend"


def name_call(error: BaseException, awaited: Sequence[Any], place: int, given: object = None) -> None:
    """Add a note to the error of one of these futures. It replaces that of an earlier `gather`. `given` is the argument
    of `gather`."""
    call = getattr(awaited[place], "call", None)
    if isinstance(call, Call) and (len(awaited) > 1 or hasattr(error, "__notes__")):
        path = _path_to(awaited[place], given) or []
        steps = "".join(f"[{arguments_label([each], {})}]" for each in path)
        key = "" if path in ([], [place]) else f", at {steps}"
        note = f"{_START} {place} of {len(awaited)} calls{key}: {call.function.name}({_arguments_of(call)})"
        others = [each for each in getattr(error, "__notes__", ()) if _START not in each]
        with suppress(Exception):  # The error may be a frozen dataclass.
            error.__notes__ = [*others, note] if len(awaited) > 1 else others


def name_source(error: BaseException, failed: object) -> None:
    """Add a note to the error of a future that other calls get as their own, unless it is from an earlier one."""
    call = getattr(failed, "call", None)
    with suppress(Exception):  # As above.
        if isinstance(call, Call) and not any(each.endswith(_PASSED_ON) for each in getattr(error, "__notes__", ())):
            error.add_note(f"raised by {call.function.name}({_arguments_of(call)}), {_PASSED_ON}")


def _path_to(future: object, given: object) -> list[object] | None:
    """The keys and indices that lead to it; None: it is not there."""
    parts = given.items() if isinstance(given, dict) else enumerate(given) if isinstance(given, list | tuple) else ()
    for key, part in parts:
        if (rest := [] if part is future else _path_to(future, part)) is not None:
            return [key, *rest]
    return None


def warn_of_exit(error: SystemExit, awaited: Sequence[Any], place: int) -> None:
    """Python shows no traceback for this error, so the program would seem to have finished. One that a signal handler
    of the program raises is not from a call."""
    future = awaited[place]
    if future.done() and not future.cancelled() and future.exception() is error:
        _log.warning("the call at index %d of %d has called sys.exit(%r)", place, len(awaited), error.code)


def _arguments_of(call: Call) -> str:
    """Only small, plain ones are shown: unpickling others may run code."""
    with suppress(ValueError):
        if isinstance(call.data, bytes):
            arguments, keywords = load_restricted(call.data, WITHOUT_STREAMS)
            return arguments_label(arguments, keywords or {})
    return "..."
