"""The environment variables that a script reads while it is loaded, so that it can find the same ones on a node.

Only variables that the user's own code asks for by name count. The whole environment is full of secrets, and describes
this host.
"""

import os
import sys
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from types import FrameType
from typing import Any

from meshflow.interpreter.loaded_modules import is_installed
from meshflow.interpreter.process_environment import environment

_FORWARDING_MODULES = ("os", "posixpath", "collections.abc", "_collections_abc", __name__)
"""The modules whose functions read variables for their callers, as `os.getenv` and `os.path.expandvars` do."""

_Reads = dict[tuple[str, str], bytes | None]
"""By file and name. They are judged at the end, because `is_installed` reads a variable too."""

_lock = threading.Lock()
_readers: dict[object, tuple[int, _Reads]] = {}
"""The open blocks of `record_variable_reads`, with their threads."""
_replayed: list[Mapping[str, str | None]] = []
"""The open blocks of `replay_variables`."""
_iterating_sites: set[tuple[object, int]] = set()
"""The places in the code that go through all variables."""

_ENVIRON_CLASS: Any = os._Environ
_original_get, _original_iterate = _ENVIRON_CLASS.__getitem__, _ENVIRON_CLASS.__iter__


def _get(environ: Any, name: Any) -> Any:
    if environ is os.environ and isinstance(name, str):
        frame = _caller()
        if (frame.f_code, frame.f_lineno) not in _iterating_sites:
            for thread, reads in [*_readers.values()]:
                if thread == threading.get_ident():
                    reads.setdefault((frame.f_code.co_filename, name), environment().get(os.fsencode(name)))
    return _original_get(environ, name)


def _iterate(environ: Any) -> Any:
    frame = _caller()
    _iterating_sites.add((frame.f_code, frame.f_lineno))
    return _original_iterate(environ)


@contextmanager
def record_variable_reads() -> Iterator[dict[str, str | None]]:
    """The variables that the user's code reads in this thread within the block, each with the value that it
    finds first; None: it was not set. The result is filled when the block ends."""
    found: dict[str, str | None] = {}
    reads: _Reads = {}
    with _lock:
        _readers[key := object()] = threading.get_ident(), reads
        _ENVIRON_CLASS.__getitem__, _ENVIRON_CLASS.__iter__ = _get, _iterate
    try:
        yield found
    finally:
        with _lock:
            del _readers[key]
            if not _readers:
                _ENVIRON_CLASS.__getitem__, _ENVIRON_CLASS.__iter__ = _original_get, _original_iterate
                _iterating_sites.clear()
    for (file, name), text in reads.items():
        if not is_installed(file) and not file.startswith("<frozen "):
            found.setdefault(name, None if text is None else os.fsdecode(text))


@contextmanager
def replay_variables(variables: Mapping[str, str | None]) -> Iterator[None]:
    """Within the block, these variables have the values from `record_variable_reads`. What the block sets, stays."""
    before = {name: os.environ.get(name) for name, text in variables.items() if os.environ.get(name) != text}
    _set({name: variables[name] for name in before})
    _replayed.append(variables)
    try:
        yield
    finally:
        _replayed.remove(variables)
        _set({name: text for name, text in before.items() if os.environ.get(name) == variables[name]})


def is_replayed(name: str) -> bool:
    """Whether an open block of `replay_variables` has this variable."""
    return any(name in variables for variables in _replayed)


def _set(variables: Mapping[str, str | None]) -> None:
    for name, text in variables.items():
        if text is None:
            os.environ.pop(name, None)
        else:
            os.environ[name] = text


def _caller() -> FrameType:
    frame = sys._getframe(1)
    while frame.f_back is not None and frame.f_globals.get("__name__") in _FORWARDING_MODULES:
        frame = frame.f_back
    return frame
