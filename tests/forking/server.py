"""A process that has imported the modules of one program, and forks this program on request (`popen.py`).

Its standard input is a socket with requests. It imports little of its own, so a fork has the modules of its program.
"""

import ctypes
import fcntl
import gc
import json
import os
import resource
import signal
import socket
import sys
from importlib import import_module
from types import ModuleType

_ARGUMENTS_START, _ENVIRONMENT_START = 45, 47
"""Places in `/proc/self/stat`, after the name. The end of each area follows its start."""

_setns = ctypes.CDLL(None, use_errno=True).setns


def serve() -> list[str]:
    """Returns only in a fork, with its command."""
    requests = socket.socket(fileno=0)
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    while True:
        request, filenos, _, _ = socket.recv_fds(requests, 1 << 17, 16)
        if not request:
            os._exit(0)
        if not os.fork():
            requests.detach()
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            status, *files = filenos
            if pid := os.fork():
                report_end(pid, status)
            return become(status, files, **json.loads(request))
        for fileno in filenos:
            os.close(fileno)


def report_end(pid: int, status: int) -> None:
    """Send the exit code of a child, and end."""
    try:
        os.closerange(0, status)
        os.closerange(status + 1, 1 << 16)
        os.write(status, b"exit %d" % os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
    finally:
        os._exit(0)


def become(status, files, *, command, environment, numbers, namespaces, cwd, umask, limits, has_session):
    """Take the state of a process that was just started in this way, and send its id. `files` get these `numbers`."""
    if has_session:
        os.setsid()
    enter(namespaces)
    os.chdir(cwd)
    os.umask(umask)
    for kind, limit in enumerate(limits):
        resource.setrlimit(kind, limit)
    os.environ.clear()
    os.environ.update(environment)
    show(_ARGUMENTS_START, command)
    show(_ENVIRONMENT_START, [f"{name}={text}" for name, text in environment.items()])
    os.write(status, b"%d" % os.getpid())
    os.close(status)
    renumber(files, numbers)
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        old = getattr(sys, name)
        buffering = 1 if name == "stderr" or old.write_through else -1
        new = os.fdopen(number, old.mode, buffering, old.encoding, old.errors, closefd=False)
        setattr(sys, name, new)
        setattr(sys, f"__{name}__", new)
    return command


def enter(namespaces: str) -> None:
    """Move to the host of the process that has this folder in `/proc`."""
    for kind in ("net", "uts", "mnt"):
        if not os.path.samefile(f"{namespaces}/{kind}", f"/proc/self/ns/{kind}"):
            with open(f"{namespaces}/{kind}") as namespace:
                if _setns(namespace.fileno(), 0):
                    raise OSError(ctypes.get_errno(), f"{namespace.name} cannot be entered")
    if calls := sys.modules.get("meshflow.packing.calls"):  # The one module that reads the name at its import.
        calls._HOST = socket.gethostname()


def renumber(files: list[int], numbers: list[int]) -> None:
    """Give descriptors these numbers, which some of the others may have now."""
    copies = [fcntl.fcntl(fileno, fcntl.F_DUPFD, max(numbers) + 1) for fileno in files]
    for fileno in files:
        os.close(fileno)
    for copy, number in zip(copies, numbers, strict=True):
        os.dup2(copy, number)
        os.close(copy)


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


def run(command: list[str]) -> None:
    """Do what Python does for a command with `-m` or `-c`."""
    sys.orig_argv = command
    option, program, *arguments = command[3 if command[2] == "-S" else 2 :]
    sys.argv = [option, *arguments]
    if option == "-m":
        import_module("runpy").run_module(program, run_name="__main__", alter_sys=True)
    else:
        main = sys.modules["__main__"] = ModuleType("__main__")
        exec(program, vars(main))


def main(modules: list[str], servers: dict[str, int], variables: dict[str, str]) -> None:
    """`servers` and `variables` are for the programs that the forks start."""
    gc.disable()
    for module in modules:
        import_module(module)
    if servers:
        popen = import_module("runpy").run_path(os.path.join(os.path.dirname(__file__), "popen.py"))
        sys.modules["subprocess"].Popen = popen["inherited_popen"](servers, variables)
    gc.freeze()
    gc.enable()
    run(serve())


if __name__ == "__main__":
    main(**json.loads(os.environ["OPTIONS"]))
