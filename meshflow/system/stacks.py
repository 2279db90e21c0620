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
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import dropwhile, islice
from typing import Any

from meshflow.system.process_tree import tree_of

LIMIT_S = 2.0
"""The time for one process. Usually it takes a tenth of a second."""

_TRIES = 3
"""A reading fails if the stack changes meanwhile."""

_MAX_PYTHONS, _MAX_STACKS, _MAX_FRAMES = 3, 5, 30

_RUNNER = "processes/runner/"
_STANDARD = re.compile(r"<frozen |.*/python3\.\d+t?/(?!site-packages/|dist-packages/)")


def stacks_of(root: int) -> str:
    """Those of a task process and of the Python programs below it, in the form of tracebacks, or why they cannot be
    read. Equal ones are shown once. Empty: no code of the user runs in them."""
    pythons = [pid for pid in tree_of(root) if pid == root or _is_python(pid)][:_MAX_PYTHONS]
    places: dict[str, list[str]] = {}
    unread: dict[str, str] = {}
    for pid in pythons:
        try:
            threads = _read(pid)
        except OSError as problem:
            if pid == root:
                return f"its stack cannot be read: {problem}"
            if _is_python(pid):  # Otherwise it has just ended.
                unread.setdefault(str(problem), f"the stack of process {pid} cannot be read: {problem}")
            continue
        for place, stack in describe(threads, "" if pid == root else f"process {pid}"):
            places.setdefault(stack, []).append(place)
    shown = [f"{_title(each)}\n{stack}" for stack, each in islice(places.items(), _MAX_STACKS)]
    return "\n".join([*shown, *unread.values()])


def describe(threads: Sequence[Any], process: str = "") -> Iterator[tuple[str, str]]:
    """The name and the stack of the threads that py-spy has found: the main one, and those that work or are in the
    user's code. `process` is empty for the task process."""
    files = (frame["filename"] for thread in threads for frame in thread["frames"])
    package = next((file.rpartition(_RUNNER)[0] for file in files if _RUNNER in file), None)

    def is_prelude(frame: Any) -> bool:
        file = frame["filename"]
        if file == "<string>":
            return package is not None
        is_own = package is not None and file.startswith(package) and not file.startswith(f"{package}examples/")
        return is_own or bool(_STANDARD.match(file))

    for thread in sorted(threads, key=lambda each: (not _is_main(each), not each["active"])):
        whole = thread["frames"][::-1]
        frames = [*dropwhile(is_prelude, whole)]
        own = [not is_prelude(each) and "-packages/" not in each["filename"] for each in frames]
        if not _is_main(thread) and not thread["active"] and not any(own):
            continue
        starts = [at for at, is_own in enumerate(own) if is_own and not (at and own[at - 1])]
        if process and starts:  # A fork has the frames of its parent before its own, and a kernel those of Jupyter.
            frames = frames[starts[-1] :]
        lines = _lines(frames)
        if _is_main(thread) and [each["name"].rpartition(".")[2] for each in whole[-2:]] == ["_run_once", "select"]:
            lines.append("  [its event loop waits; which `await` this is cannot be seen from outside]")
        name = "" if _is_main(thread) or len(threads) == 1 else f"thread {thread['thread_name']}"
        if lines:
            yield ", ".join(filter(None, (process, name))), "\n".join(lines)


def _is_main(thread: Any) -> bool:
    return bool(thread["thread_name"] == "MainThread" or thread["os_thread_id"] == thread["pid"])


def _title(places: Sequence[str]) -> str:
    of = f" of {places[0]}" if places[0] else ""
    more = f" and {len(places) - 1} more" if len(places) > 1 else ""
    return f"Stack{of}{more} (most recent call last):"


def _lines(frames: Sequence[Any]) -> list[str]:
    lines = [f'  File "{each["filename"]}", line {each["line"]}, in {each["name"]}' for each in frames]
    if len(lines) > _MAX_FRAMES + 1:
        half = _MAX_FRAMES // 2
        lines[half:-half] = [f"  [{len(lines) - _MAX_FRAMES} more calls]"]
    return lines


def _is_python(pid: int) -> bool:
    """The helpers that `multiprocessing` and joblib start before their workers do not count."""
    with suppress(OSError), open(f"/proc/{pid}/cmdline", "rb") as command:  # It may have ended.
        if b".resource_tracker import main" in command.read():
            return False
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
