"""Processes as the operating system sees them: their parents, how they are ended together, and their exit codes."""

import fcntl
import os
import re
import signal
import socket
import struct
import sys
import termios
import time
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import cache, partial
from typing import TYPE_CHECKING

from meshflow.system.reaper import MARK

if TYPE_CHECKING:
    import ctypes


# From <linux/prctl.h>; the standard library has no binding.
_PR_SET_PDEATHSIG = 1
_PR_SET_NAME = 15
_PR_SET_CHILD_SUBREAPER = 36
_PR_GET_CHILD_SUBREAPER = 37
_PR_SET_PTRACER = 0x59616D61

# Places in `_stat_of`, and a flag there: proc_pid_stat(5).
_PARENT, _FLAGS, _START_TIME, _START_CODE, _ENV_START, _ENV_END = 1, 6, 19, 23, 47, 48
_CPU_TIMES = slice(11, 15)
_PF_EXITING = 4

SIGNAL_SPREAD_S = 0.5
"""Within this time, a signal to all processes of a node has reached each of them."""

_TERMINATED = r"\bstatus (?:143|-15)\b|SIGTERM|BrokenProcessPool|TerminatedWorkerError"
"""How the errors of libraries say that a child process may have got SIGTERM."""

_EXEC_S, _EXEC_POLL_S = 1.0, 0.0002
"""The longest wait for a process that changes its program, and the pause between two looks, in seconds."""

_INT_BYTES = struct.calcsize("i")

_WRITER_NAME = b"meshflow-writer"

_OOM_SCORE = b"500"
"""The score for the kernel's choice, out of 1000. If there is no memory left, the kernel should end a task, and not the
node."""

_oom_score_before = b"0"
"""That of the node. A process without privileges may not be allowed a lower one."""

_parent: int | None = None
"""The process with which this one exits."""


def exit_with_parent(parent: int) -> None:
    """Ask the kernel to send SIGTERM to this process as soon as its parent, the process `parent`, has ended."""
    global _parent
    _parent = parent
    _prctl(_PR_SET_PDEATHSIG, signal.SIGTERM)
    if has_lost_parent():  # It has ended before this call.
        os.kill(os.getpid(), signal.SIGTERM)


def has_lost_parent() -> bool:
    """Whether the parent of `exit_with_parent` has ended. This is true before the signal arrives."""
    return _parent is not None and os.getppid() != _parent


def adopt_orphans() -> None:
    """Become the parent of all descendants that lose their own parent. So all of them stay within reach, whatever their
    session."""
    _prctl(_PR_SET_CHILD_SUBREAPER, 1)


@contextmanager
def not_adopting() -> Iterator[None]:
    """Within this block, orphans go to an ancestor of this process."""
    import ctypes

    before = ctypes.c_int()
    _libc().prctl(_PR_GET_CHILD_SUBREAPER, ctypes.byref(before), 0, 0, 0)
    _prctl(_PR_SET_CHILD_SUBREAPER, 0)
    try:
        yield
    finally:
        _prctl(_PR_SET_CHILD_SUBREAPER, before.value)


def become_writer(filenos: list[int]) -> None:
    """In a forked process: continue as an orphan that has only these descriptors, and that nothing ends together with a
    task (`move.py`).

    Raises:
        OSError: this is not possible.
    """
    signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    os.setsid()
    if _libc().prctl(_PR_SET_NAME, _WRITER_NAME, 0, 0, 0) or os.fork():
        os._exit(0)
    for fileno in {*map(int, os.listdir("/proc/self/fd"))} - {*filenos}:
        with suppress(OSError):  # the descriptor of the folder itself
            os.close(fileno)
    _set_oom_score(_oom_score_before)


def is_writer(pid: int) -> bool:
    """Whether a process has called `become_writer`."""
    with suppress(OSError), open(f"/proc/{pid}/comm", "rb") as file:
        return file.read().strip() == _WRITER_NAME
    return False


def allow_reading_by_peer(channel: socket.socket) -> None:
    """Let the process that has made this pair of sockets, and its programs, read the memory of this one. With Yama, as
    on Ubuntu, only ancestors may. Children do not inherit the permission, so each `os.fork` renews it."""
    peer = int.from_bytes(channel.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _INT_BYTES), sys.byteorder)
    allow = partial(_libc().prctl, _PR_SET_PTRACER, peer, 0, 0, 0)  # Without Yama it fails, and is not needed.
    allow()
    os.register_at_fork(after_in_child=allow)


def raise_oom_score() -> None:
    """Make this process and its children the first choice of the kernel when it must end a process because of low
    memory."""
    global _oom_score_before
    with suppress(OSError), open("/proc/self/oom_score_adj", "rb", buffering=0) as file:
        _oom_score_before = file.read()
    _set_oom_score(_OOM_SCORE)


def _set_oom_score(score: bytes) -> None:
    with suppress(OSError):  # A sandbox may forbid it. Then the kernel decides itself.
        fileno = os.open("/proc/self/oom_score_adj", os.O_WRONLY)
        try:
            os.write(fileno, score)
        finally:
            os.close(fileno)


def unread_bytes(fileno: int) -> int:
    """The number of bytes in a pipe. Both ends can be used for this.

    Raises:
        OSError: the descriptor is closed, or does not belong to a pipe.
    """
    count = bytearray(_INT_BYTES)  # `bytes` would take twice as long.
    fcntl.ioctl(fileno, termios.FIONREAD, count)
    return int.from_bytes(count, sys.byteorder)


def descriptors() -> dict[str, str]:
    """What each descriptor of this process refers to."""
    found = {}
    for fileno in os.listdir("/proc/self/fd"):
        with suppress(OSError):  # the descriptor of the folder itself
            found[fileno] = os.readlink(f"/proc/self/fd/{fileno}")
    return found


def is_open_for_writing(fileno: int) -> bool:
    """False also if a thread has just closed it."""
    try:
        return fcntl.fcntl(fileno, fcntl.F_GETFL) & os.O_ACCMODE != os.O_RDONLY
    except OSError:
        return False


def has_children() -> bool:
    """Whether this process has any living children, including adopted ones. Children that have ended are reaped. The
    resource tracker of `multiprocessing` does not count, because it ends with this process, after its own cleanup."""
    try:
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass
    except ChildProcessError:
        return False
    return not _has_only_tracker()


def has_programs() -> bool:
    """As `has_children`, for a task that still runs: ended children count, and are left for the task to reap."""
    try:
        os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
    except ChildProcessError:
        return False
    return not _has_only_tracker()


def _has_only_tracker() -> bool:
    module = sys.modules.get("multiprocessing.resource_tracker")
    tracker = module and module._resource_tracker._pid
    return bool(tracker) and _children() == [tracker]


def _children() -> list[int]:
    try:
        with open(f"/proc/self/task/{os.getpid()}/children", "rb") as file:
            return [int(pid) for pid in file.read().split()]
    except OSError:  # Not every kernel supports this.
        return children_by_parent().get(os.getpid(), [])


def mark(name: str) -> None:
    """Mark the programs that this process starts, and their children, so that `mark_of` can tell their origin."""
    os.environ[MARK] = name


def mark_of(pid: int) -> str:
    """The mark of the program in a process; empty: it has none, or the process is a fork that has not started a
    program."""
    with suppress(OSError):  # The process has ended.
        for variable in _environment_of(pid).split(b"\0"):
            name, _, text = variable.partition(b"=")
            if name == MARK.encode():
                return text.decode(errors="replace")
    return ""


def _environment_of(pid: int) -> bytes:
    """The variables of a process. While it changes its program, the kernel shows none of them, or a part, so this waits
    for that. Raises OSError if the process is gone."""
    give_up_at = time.monotonic() + _EXEC_S
    while True:
        with open(f"/proc/{pid}/environ", "rb") as file:
            variables = file.read()
        stat = _stat_of(pid)
        is_whole = int(stat[_START_CODE]) and len(variables) == int(stat[_ENV_END]) - int(stat[_ENV_START])
        is_hidden = int(stat[_FLAGS]) & _PF_EXITING or not int(_stat_of(os.getpid())[_ENV_END])  # as in some sandboxes
        if is_whole or is_hidden or time.monotonic() > give_up_at:
            return variables
        time.sleep(_EXEC_POLL_S)


def _stat_of(pid: int) -> list[bytes]:
    """The fields in `/proc/PID/stat` after the name, which may contain any character. Raises as `_environment_of`."""
    with open(f"/proc/{pid}/stat", "rb") as file:
        return file.read().rpartition(b")")[2].split()


def age_s() -> float:
    """The time since the start of this process, which on a shared disk may have imported for long; 0: unknown."""
    with suppress(OSError, AttributeError):
        started_at = int(_stat_of(os.getpid())[_START_TIME]) / os.sysconf("SC_CLK_TCK")
        return max(0.0, time.clock_gettime(time.CLOCK_BOOTTIME) - started_at)
    return 0.0


def cpu_s(pid: int) -> float:
    """The processor time of a process, and of the children that it has waited for; 0: it is gone."""
    with suppress(OSError):
        return sum(map(int, _stat_of(pid)[_CPU_TIMES])) / os.sysconf("SC_CLK_TCK")
    return 0.0


def await_own_sigterm() -> None:
    """A child has ended by SIGTERM. A batch system sends it to all processes, one after the other, so this one may be
    next. Its task is then lost, and must not take the end of the child for a result or a failure."""
    time.sleep(SIGNAL_SPREAD_S)


def await_sigterm_after(error: str) -> None:
    """The same, if this `foreign_text` of an error tells of such a child."""
    if re.search(_TERMINATED, error):
        await_own_sigterm()


def has_ended(child: int) -> bool:
    """Whether a child of this process has ended. This does not reap it."""
    return os.waitid(os.P_PID, child, os.WEXITED | os.WNOHANG | os.WNOWAIT) is not None


def is_running(pid: int) -> bool:
    """Whether a process exists, and has not ended."""
    try:
        return _stat_of(pid)[0] not in (b"Z", b"X")
    except OSError:
        return False


def session_of(pid: int) -> int:
    """The process id of the leader of this process's session; 0: the process is gone."""
    try:
        return os.getsid(pid)
    except ProcessLookupError:
        return 0


def children_by_parent() -> dict[int, list[int]]:
    """`{parent: its children}` for all current processes of this machine."""
    table: dict[int, list[int]] = {}
    for entry in os.listdir("/proc"):
        if not entry.isdigit():
            continue
        with suppress(OSError):  # The process has ended in the meantime.
            table.setdefault(int(_stat_of(int(entry))[_PARENT]), []).append(int(entry))
    return table


def tree_of(root: int) -> list[int]:
    """A process and its descendants, without a look at all other processes if the kernel lists children."""
    if not os.path.exists(f"/proc/self/task/{os.getpid()}/children"):
        return [root, *descendants(root, children_by_parent())]
    found = [root]
    for pid in found:
        with suppress(OSError):  # The process or a thread has ended.
            for thread in os.listdir(f"/proc/{pid}/task"):
                with open(f"/proc/{pid}/task/{thread}/children", "rb") as file:
                    found += map(int, file.read().split())
    return found


def descendants(root: int, table: Mapping[int, list[int]]) -> list[int]:
    """All descendants of `root`, parents before their children."""
    found = list(table.get(root, ()))
    for pid in found:
        found.extend(table.get(pid, ()))
    return found


def send_signal(pid: int, number: signal.Signals) -> None:
    """Send a signal to a process. It may have ended, or its id may now belong to another user's process."""
    with suppress(ProcessLookupError, PermissionError):
        os.kill(pid, number)


def kill_trees(roots: Iterable[int]) -> None:
    """Send SIGKILL to these processes and all their descendants."""
    table = children_by_parent()
    for root in roots:
        for pid in (root, *descendants(root, table)):
            send_signal(pid, signal.SIGKILL)


def describe_exit_code(code: int) -> str:
    """The meaning of an exit code, for example `was killed by SIGSEGV` if it is negative."""
    if code >= 0:
        return f"exited with code {code}"
    try:
        return f"was killed by {signal.Signals(-code).name}"
    except ValueError:
        return f"was killed by signal {-code}"


def _prctl(option: int, value: int) -> None:
    import ctypes  # The import is here, because the node imports this module but never calls this.

    if _libc().prctl(option, value, 0, 0, 0) != 0:
        error = ctypes.get_errno()
        raise OSError(error, f"prctl({option}) failed: {os.strerror(error)}")


@cache
def _libc() -> "ctypes.CDLL":
    """The C library. It is loaded once, in the fork server, because loading it in each fork would copy memory."""
    import ctypes

    return ctypes.CDLL(None, use_errno=True)
