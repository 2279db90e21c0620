"""Prevents unwanted actions of a script while it is only imported.

Simple programs submit their own workflow at their end, without `if __name__ == "__main__"`. Listing workflows must not
start runs, so a script cannot create a client meanwhile. Submitting such a script must start one run, so it cannot
submit itself as well.

A refused action ends the import, and the script is used as far as it was executed.
"""

import os
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, nullcontext, redirect_stdout, suppress

from meshflow.errors import UsageError
from meshflow.interpreter import misfit
from meshflow.interpreter.loaded_modules import spec_of


class RefusedDuringImport(UsageError):
    """The script is being imported, and must not act like a program."""

    def __init__(self, what: str) -> None:
        super().__init__(f"{what} while the script is only imported; put it below: if __name__ == '__main__':")


class _Import:
    """A script that is being imported. There is one at a time, unless scripts import others."""

    def __init__(self, path: str, outer: "_Import | None", is_inspected: bool) -> None:
        self.path = path
        self.outer = outer
        self.is_inspected = is_inspected
        self.is_refused = False
        """Whether the script has tried to do something that is not allowed during its import."""
        me = threading.get_ident()
        self._others = {thread.ident for thread in threading.enumerate() if thread.ident != me}

    def owns_this_thread(self) -> bool:
        """Whether the script runs in this thread, or has started this thread."""
        return threading.get_ident() not in self._others


class _Thread(threading.local):
    """The state of this thread."""

    is_inspecting = False
    prints_to_stderr = False


_thread = _Thread()

_current: _Import | None = None


@contextmanager
def inspecting() -> Iterator[None]:
    """Within the block, scripts are only imported to read their workflows."""
    before, _thread.is_inspecting = _thread.is_inspecting, True
    try:
        yield
    finally:
        _thread.is_inspecting = before


@contextmanager
def importing_script(path: str) -> Iterator[None]:
    """Within, the script at that path is imported.

    Raises:
        OnlyImported: the script is already being imported.
    """
    global _current
    check_not_importing(path)
    script = _current = _Import(path, _current, _thread.is_inspecting)
    try:
        with _empty_stdin() if _thread.is_inspecting else nullcontext():
            yield
    except (Exception, SystemExit):
        if not script.is_refused:
            raise
    finally:
        _current = script.outer


@contextmanager
def _empty_stdin() -> Iterator[None]:
    """Within the block, standard input is empty: a user who lists scripts has not started them, so they must not ask
    for input."""
    before = sys.stdin
    with open(os.devnull) as empty:
        sys.stdin = empty
        try:
            yield
        finally:
            sys.stdin = before


def check_client_allowed() -> None:
    """Refuse to make a client if a script is imported for inspection.

    Raises:
        OnlyImported: a script is being imported in this way.
    """
    if _current is not None and _current.is_inspected and _current.owns_this_thread():
        _current.is_refused = True
        raise RefusedDuringImport("no client is made")


def check_callable(function: object) -> None:
    """In a task process, refuse a call of a function whose module is being imported. The process that gets the call
    would import the module too, and so on without end.

    Raises:
        RefusedDuringImport: it is such a function.
    """
    if misfit.node_name:
        module = getattr(getattr(function, "func", function), "__module__", "")
        if getattr(spec_of(sys.modules.get(module)), "_initializing", False):
            raise RefusedDuringImport(f"the module {module!r} cannot call its own functions on the mesh")


def check_not_importing(path: str) -> None:
    """Refuse to submit the script at a path, or a workflow in it, if it is being imported.

    Raises:
        OnlyImported: it is being imported.
    """
    script = _current
    while script is not None:
        if script.path == path and script.owns_this_thread():
            script.is_refused = True
            raise RefusedDuringImport("its workflow is not submitted")
        script = script.outer


@contextmanager
def script_output_to_stderr() -> Iterator[None]:
    """Within the block, scripts print to stderr while they are imported and their dags are created, because stdout
    contains the data of a command."""
    before, _thread.prints_to_stderr = _thread.prints_to_stderr, True
    try:
        yield
    finally:
        _thread.prints_to_stderr = before


@contextmanager
def redirect_output() -> Iterator[None]:
    """Within the block, the output of a script, and of programs that it starts, goes to the stream that
    `script_output_to_stderr` has selected."""
    if not _thread.prints_to_stderr:
        yield
        return
    with ExitStack() as stack, redirect_stdout(sys.stderr):
        with suppress(OSError):  # One of them is closed.
            saved = os.dup(1)
            stack.callback(os.close, saved)
            os.dup2(2, 1)
            stack.callback(os.dup2, saved, 1)
        yield
