"""Gives a working folder the programs of an environment, as small scripts that start the originals.

Invariant: nothing in the working folder is a link to the environment. Whatever a step removes or overwrites there is
its own.
"""

import os
import shlex
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

PROGRAMS = "bin"
"""The folder of an environment that has them."""

ACTIVATE = "activate"
_MODE = 0o755
_WRAPPER = """#!/bin/sh
'''exec' {quoted} "$@"
'''
import runpy
runpy.run_path({path!r}, run_name="__main__")
"""
"""Both the shell and Python can run it, the latter as in `.venv/bin/python .venv/bin/tool`."""


@contextmanager
def wrapped(prefix: str, folder: Path, key: str) -> Iterator[None]:
    """Within the block, `key` in the folder has the programs of the environment `prefix`, unless inputs are there."""
    programs = folder / key / PROGRAMS
    parents = [each for each in (programs, *programs.parents) if folder in each.parents]
    if programs.exists() or any(each.is_symlink() for each in parents):
        yield
        return
    new_folders = [each for each in parents if not each.exists()]
    scripts = {programs / name: text for name, text in _scripts_for(f"{prefix}/{PROGRAMS}")}
    programs.mkdir(parents=True)
    for path, text in scripts.items():
        path.write_bytes(text)
        path.chmod(_MODE)
    try:
        yield
    finally:
        for path, text in scripts.items():
            with suppress(OSError):  # The step may have removed or replaced it.
                if path.stat().st_size == len(text) and path.read_bytes() == text:
                    path.unlink()
        for each in new_folders:
            with suppress(OSError):
                each.rmdir()


def _scripts_for(programs: str) -> Iterator[tuple[str, bytes]]:
    for name in os.listdir(programs) if os.path.isdir(programs) else ():
        path = f"{programs}/{name}"
        if name == ACTIVATE:
            yield name, os.fsencode(f". {shlex.quote(path)}\n")
        elif os.path.isfile(path) and os.access(path, os.X_OK):
            yield name, os.fsencode(_WRAPPER.format(quoted=shlex.quote(path), path=path))
