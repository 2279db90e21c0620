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


class OnlyImported(UsageError):
    """The script is being imported, and must not act like a program."""

    def __init__(self, what: str) -> None:
        super().__init__(f"{what} while the script is only imported; put it below: if __name__ == '__main__':")


class _Import:
    """A script that is being imported. There is one at a time, unless scripts import others."""

    def __init__(self, path: str, outer: "_Import | None", is_looked_at: bool) -> None:
        self.path = path
        self.outer = outer
        self.is_looked_at = is_looked_at
        self.is_refused = False
        """Whether the script has tried to do something that is not allowed during its import."""
        me = threading.get_ident()
        self._others = {thread.ident for thread in threading.enumerate() if thread.ident != me}

    def is_here(self) -> bool:
        """Whether the script runs in this thread, or has started this thread."""
        return threading.get_ident() not in self._others


class _Thread(threading.local):
    """The state of this thread."""

    is_looking = False
    prints_apart = False


_here = _Thread()

_now: _Import | None = None


@contextmanager
def looking() -> Iterator[None]:
    """Within the block, scripts are only imported to read their workflows."""
    before, _here.is_looking = _here.is_looking, True
    try:
        yield
    finally:
        _here.is_looking = before


@contextmanager
def script_at(path: str) -> Iterator[None]:
    """Within, the script at that path is imported.

    Raises:
        OnlyImported: the script is already being imported.
    """
    global _now
    check_own(path)
    script = _now = _Import(path, _now, _here.is_looking)
    try:
        with _nothing_to_read() if _here.is_looking else nullcontext():
            yield
    except (Exception, SystemExit):
        if not script.is_refused:
            raise
    finally:
        _now = script.outer


@contextmanager
def _nothing_to_read() -> Iterator[None]:
    """Within the block, standard input is empty: a user who lists scripts has not started them, so they must not ask
    for input."""
    before = sys.stdin
    with open(os.devnull) as empty:
        sys.stdin = empty
        try:
            yield
        finally:
            sys.stdin = before


def check_looking() -> None:
    """Refuse to make a client if a script is imported to look at it.

    Raises:
        OnlyImported: a script is being imported in this way.
    """
    if _now is not None and _now.is_looked_at and _now.is_here():
        _now.is_refused = True
        raise OnlyImported("no client is made")


def check_own(path: str) -> None:
    """Refuse to submit the script at a path, or a workflow in it, if it is being imported.

    Raises:
        OnlyImported: it is being imported.
    """
    script = _now
    while script is not None:
        if script.path == path and script.is_here():
            script.is_refused = True
            raise OnlyImported("its workflow is not submitted")
        script = script.outer


@contextmanager
def apart() -> Iterator[None]:
    """Within the block, scripts print to stderr while they are imported and their dags are created, because stdout
    contains the data of a command."""
    before, _here.prints_apart = _here.prints_apart, True
    try:
        yield
    finally:
        _here.prints_apart = before


@contextmanager
def printing() -> Iterator[None]:
    """Within the block, the output of a script, and of programs that it starts, goes to the stream that `apart` has
    selected."""
    if not _here.prints_apart:
        yield
        return
    with ExitStack() as opened, redirect_stdout(sys.stderr):
        with suppress(OSError):  # One of them is closed.
            kept = os.dup(1)
            opened.callback(os.close, kept)
            os.dup2(2, 1)
            opened.callback(os.dup2, kept, 1)
        yield
