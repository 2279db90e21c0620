"""Where the Python of another process is, read from its memory by py-spy.

The process is not paused and gets no signal. A signal would cut short a sleep or a `poll` in compiled code, and a
thread could not answer while such code holds the interpreter's lock.
"""

import json
import os
import re
import shutil
import subprocess
import sysconfig
from collections.abc import Sequence
from contextlib import suppress
from itertools import dropwhile
from typing import Any

from meshflow.system.process_tree import tree_of

LIMIT_S = 2.0
"""The time for one process. Usually it takes a tenth of a second."""

_TRIES = 3
"""A reading fails if the stack changes meanwhile."""

_MAX_PYTHONS, _MAX_THREADS, _MAX_FRAMES = 3, 4, 30

_RUNNER = "processes/runner/"
_STANDARD = re.compile(r"<string>$|<frozen |.*/python3\.\d+t?/(?!site-packages/|dist-packages/)")


def stacks_of(root: int) -> str:
    """Those of a task process and of the Python programs below it, in the form of tracebacks, or why they cannot be
    read. Empty: no code of the user runs in them."""
    pythons = [pid for pid in tree_of(root) if pid == root or _is_python(pid)][:_MAX_PYTHONS]
    stacks = []
    for pid in pythons:
        try:
            stacks += describe(_read(pid), "" if pid == root else f"process {pid}")
        except OSError as problem:
            if pid == root:
                return f"its stack cannot be read: {problem}"
    return "\n".join(stacks)


def describe(threads: Sequence[Any], process: str = "") -> list[str]:
    """The stacks of the threads that py-spy has found: the main one, then those that work."""
    files = (frame["filename"] for thread in threads for frame in thread["frames"])
    package = next((file.rpartition(_RUNNER)[0] for file in files if _RUNNER in file), None)

    def is_prelude(frame: Any) -> bool:
        file = frame["filename"]
        if process and file == "<string>":
            return False
        is_own = package is not None and file.startswith(package) and not file.startswith(f"{package}examples/")
        return is_own or bool(_STANDARD.match(file))

    stacks = []
    for thread in sorted(threads, key=lambda each: (each["thread_name"] != "MainThread", not each["active"])):
        name = "" if len(threads) == 1 or thread["thread_name"] == "MainThread" else f"thread {thread['thread_name']}"
        place = ", ".join(filter(None, (process, name)))
        if frames := [*dropwhile(is_prelude, reversed(thread["frames"]))]:
            title = f"Stack of {place}" if place else "Stack"
            stacks.append("\n".join([f"{title} (most recent call last):", *_lines(frames)]))
    return stacks[:_MAX_THREADS]


def _lines(frames: Sequence[Any]) -> list[str]:
    lines = [f'  File "{each["filename"]}", line {each["line"]}, in {each["name"]}' for each in frames]
    if len(lines) > _MAX_FRAMES + 1:
        half = _MAX_FRAMES // 2
        lines[half:-half] = [f"  [{len(lines) - _MAX_FRAMES} more calls]"]
    return lines


def _is_python(pid: int) -> bool:
    with suppress(OSError):  # It has ended.
        return os.path.basename(os.readlink(f"/proc/{pid}/exe")).startswith("python")
    return False


def _read(pid: int) -> Any:
    """Raises OSError: the message says why it cannot be read."""
    program = shutil.which("py-spy", path=sysconfig.get_path("scripts")) or shutil.which("py-spy")
    if program is None:
        raise OSError("its node lacks the package py-spy")
    command = [program, "dump", "--json", "--nonblocking", "--pid", str(pid)]
    for _ in range(_TRIES):
        try:
            ended = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, timeout=LIMIT_S, check=False)
        except subprocess.TimeoutExpired:
            raise OSError(f"py-spy took more than {LIMIT_S:g} s") from None
        with suppress(ValueError):
            return json.loads(ended.stdout)
    message = ended.stderr.decode(errors="replace").strip().partition("\n")[0]
    if "permission denied" in message.lower():
        raise OSError("its host lets no process read another one (ptrace)")
    raise OSError(f"py-spy says: {message}")
