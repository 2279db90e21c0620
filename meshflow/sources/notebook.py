"""The notebook or prompt in which this program runs, if there is one: where its output appears, and the names of its
code.

IPython is never imported here. If it is in use, it was imported already.
"""

import ast
import contextvars
import linecache
import os
import re
import sys
from collections.abc import Callable
from contextlib import suppress
from types import TracebackType
from typing import Any

from meshflow.interpreter import outline, user_code

_FRAME = re.compile(r'File "(.*)", line (\d+), in (.*)')
"""A frame in a traceback as text."""

_TRACEBACK = "Traceback (most recent call last):\n"
"""The line before the frames. If an error has causes, their frames come before the last such line."""

_IPYTHON_PATH = os.path.join("", "IPython", "")
"""A notebook does not show frames whose files have this in their paths."""

_CALL, _CALL_LINE = "<call>", "function(*arguments, **keywords)\n"
"""They represent the place where the function was called."""

_context: list[contextvars.Context] = []
"""The context of the running cell, from which a notebook knows where output belongs."""


def shell() -> Any:
    """The object that runs the cells; None: there are no cells."""
    module = sys.modules.get("IPython")
    return None if module is None else module.get_ipython()


def watch(end: Callable[..., object]) -> Callable[[], None]:
    """Call `end` before the end of each cell, until the returned function is called."""
    running = shell()
    if running is None:
        return lambda: None
    running.events.register("pre_run_cell", _capture_context)
    running.events.register("post_run_cell", end)
    _capture_context()

    def unregister() -> None:
        with suppress(ValueError):  # It was called before.
            running.events.unregister("post_run_cell", end)

    return unregister


def _capture_context(*_: object) -> None:
    _context[:] = [contextvars.copy_context()]


def write(stream: Any, text: str) -> None:
    """Write output that belongs to the running cell. Any thread may call this."""
    if _context:
        _context[0].copy().run(stream.write, text)
    else:
        stream.write(text)


def with_cell_names(text: str) -> str:
    """A traceback as text, in which cells have the names that users know."""
    running = shell()
    if running is None:
        return text

    def name(frame: re.Match[str]) -> str:
        cell = _cell_name(running, frame[1])
        return f"{cell}, line {frame[2]}, in {frame[3]}" if cell else frame[0]

    return _FRAME.sub(name, text)


def frames_of(text: str) -> TracebackType | None:
    """The frames of a traceback as text, in a form as if they were of this process, so that a notebook shows the lines
    of its cells. None if there are no cells."""
    if shell() is None:
        return None
    frames = [frame for frame in _FRAME.findall(text.rpartition(_TRACEBACK)[2]) if _IPYTHON_PATH not in frame[0]]
    if not frames:  # Code outside of Python has raised it. IPython shows the last frame, even if it is ours.
        linecache.cache[_CALL] = len(_CALL_LINE), None, [_CALL_LINE], _CALL
        frames = [(_CALL, "1", "call")]
    result: TracebackType | None = None
    for file, line, name in reversed(frames):
        result = _frame(file, int(line), name, result)
    return result


def _frame(file: str, line: int, name: str, inner: TracebackType | None) -> TracebackType | None:
    first = _first_line(file, line, name)
    code = compile("\n" * (line - first) + "raise StopIteration", file, "exec")
    code = code.replace(co_name=name, co_qualname=name, co_firstlineno=first)
    try:
        exec(code, {"__name__": name})
    except StopIteration as raised:
        trace = raised.__traceback__ and raised.__traceback__.tb_next
        return trace and TracebackType(inner, trace.tb_frame, trace.tb_lasti, trace.tb_lineno)
    return None


def _first_line(file: str, line: int, name: str) -> int:
    """The first line of the function that contains a running line. The search for its source begins there."""
    nodes = outline.statements(user_code.outline_of(file).body())
    functions = [each for each in nodes if isinstance(each, ast.FunctionDef | ast.AsyncFunctionDef)]
    return max((each.lineno for each in functions if each.name == name and each.lineno <= line), default=1)


def _cell_name(running: Any, file: str) -> str:
    try:
        return " ".join(running.compile.format_code_name(file) or ())
    except AttributeError:  # Before IPython 8.
        return ""
