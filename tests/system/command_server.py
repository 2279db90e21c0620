"""The program that forks commands for `forked_commands.py`. Its standard input is a socket with requests."""

import gc
import json
import os
import runpy
import signal
import socket
import sys
from importlib import import_module

_ARGUMENTS_START, _ENVIRONMENT_START = 45, 47
"""Places in `/proc/self/stat`, after the name. The end of each area follows its start."""


def serve() -> None:
    """Returns only in a fork, which is then ready for its command."""
    requests = socket.socket(fileno=0)
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    while True:
        request, filenos, _, _ = socket.recv_fds(requests, 1 << 17, 4)
        if not request:
            os._exit(0)
        if not os.fork():
            requests.detach()
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            *streams, status = filenos
            if pid := os.fork():
                report(pid, streams, status)
            os.close(status)
            return become(streams, *json.loads(request))
        for fileno in filenos:
            os.close(fileno)


def report(pid: int, streams: list[int], status: int) -> None:
    """Send the id of a child, and later its exit code. Then end."""
    try:
        for fileno in (0, *streams):
            os.close(fileno)
        os.write(status, b"%d" % pid)
        os.write(status, b"%d" % os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
    finally:
        os._exit(0)


def become(streams: list[int], command: list[str], environment: dict[str, str], cwd: str, umask: int) -> None:
    """Take the state of a process that was just started in this way."""
    os.setsid()
    os.umask(umask)
    os.chdir(cwd)
    for number, (name, fileno) in enumerate(zip(("stdin", "stdout", "stderr"), streams, strict=True)):
        os.dup2(fileno, number)
        os.close(fileno)
        old = getattr(sys, name)
        buffering = 1 if name == "stderr" else -1
        new = os.fdopen(number, old.mode, buffering, old.encoding, old.errors, closefd=False)
        setattr(sys, name, new)
        setattr(sys, f"__{name}__", new)
    os.environ.clear()
    os.environ.update(environment)
    show(_ARGUMENTS_START, command)
    show(_ENVIRONMENT_START, [f"{name}={text}" for name, text in environment.items()])
    sys.orig_argv, sys.argv = command, command[3:]


def show(place: int, texts: list[str]) -> None:
    """Replace what `/proc` shows of this process."""
    start, end = _area(place)
    content = b"\0".join(map(os.fsencode, texts))
    assert len(content) < end - start
    with open("/proc/self/mem", "r+b", buffering=0) as memory:
        os.pwrite(memory.fileno(), content.ljust(end - start, b"\0"), start)


def can_show() -> bool:
    """Whether the kernel allows this. Some sandboxes do not."""
    try:
        open("/proc/self/mem", "r+b", buffering=0).close()
        return all(_area(_ENVIRONMENT_START))
    except (OSError, ValueError):
        return False


def _area(place: int) -> tuple[int, int]:
    with open("/proc/self/stat") as file:
        start, end = map(int, file.read().rpartition(")")[2].split()[place : place + 2])
    return start, end


if __name__ == "__main__":
    gc.disable()
    for module in sys.argv[2:]:
        import_module(module)
    gc.freeze()
    gc.enable()
    serve()
    runpy.run_module("meshflow", run_name="__main__", alter_sys=True)
