"""`python masked.py SYSTEM ARGUMENTS` is `python ARGUMENTS`, but MeshFlow sees the standard library of `darwin` or
`win32`, and no `/proc`. This shows what it asks for, not how these systems behave. Paths stay those of Linux."""

import builtins
import os
import re
import runpy
import sys
from types import ModuleType, SimpleNamespace
from typing import Any

_OF_LINUX = {
    "os": r"memfd_create|pidfd_open|eventfd.*|EFD_.*|O_PATH|O_TMPFILE|sched_.*affinity|posix_f.*|waitid|pipe2|.*xattr",
    "socket": r"MSG_CMSG_CLOEXEC|MSG_NOSIGNAL|SOCK_(NONBLOCK|CLOEXEC|SEQPACKET)|SO_PEERCRED|TCP_(KEEPIDLE|USER_.*)",
    "select": r"epoll|EPOLL.*",
    "signal": r"SIGRT.*|pidfd_send_signal",
    "time": r"CLOCK_BOOTTIME",
    "mmap": r"MAP_POPULATE",
    "fcntl": r"F_(.ETLEASE|SETSIG|.ETPIPE_SZ|.*SEAL.*)",
}
_OF_UNIX = {
    "os": r"uname|gete?[ug]id|.*fork|environb|p(read|write)v?|O_(CLOEXEC|DIRECTORY|NO.*|ACCMODE)|sysconf|killpg|.*pgrp"
    r"|fchmod|statvfs|getloadavg|sendfile|set_blocking|setsid",
    "socket": r"AF_UNIX|CMSG_.*|MSG_DONTWAIT|SCM_.*",
    "select": r"poll|POLL.*",
    "signal": r"SIG(HUP|KILL|ALRM|PIPE|WINCH|USR.|QUIT|CHLD|TSTP|CONT|STOP)|setitimer|alarm|pthread_.*",
    "time": r"tzset|clock_.*|CLOCK_.*",
    "mmap": r"MAP_.*|PROT_.*|MADV_.*",
}
_UNIX_MODULES = ("_posixsubprocess", "fcntl", "grp", "posix", "pty", "pwd", "readline", "resource", "termios", "tty")


def _masked(module: ModuleType, hidden: str, changed: dict[str, object]) -> Any:
    class Masked:
        def __getattribute__(self, name: str) -> Any:
            if re.fullmatch(hidden, name):
                raise AttributeError(f"module {module.__name__!r} has no attribute {name!r}")
            return changed[name] if name in changed else getattr(module, name)

        def __setattr__(self, name: str, value: object) -> None:
            setattr(module, name, value)

    return Masked()


def _mask(system: str) -> None:
    tables = [_OF_LINUX, _OF_UNIX] if system == "win32" else [_OF_LINUX]
    changed: dict[str, dict[str, object]] = {
        "sys": {"platform": system},
        "mmap": {"PAGESIZE": 16384},
        "ctypes": {"CDLL": lambda *_, **__: SimpleNamespace()},
    }
    original = builtins.__import__

    def masking_import(name: str, names: Any = None, *more: Any, **keywords: Any) -> Any:
        module = original(name, names, *more, **keywords)
        if not (names or {}).get("__name__", "").startswith("meshflow"):
            return module
        if system == "win32" and name in _UNIX_MODULES:
            raise ModuleNotFoundError(f"No module named {name!r}")
        hidden = "|".join(table[name] for table in tables if name in table)
        return _masked(module, hidden, changed.get(name, {})) if hidden or name in changed else module

    def hide_proc(event: str, arguments: tuple[Any, ...]) -> None:
        if event == "open" and str(arguments[0]).startswith("/proc/"):
            raise FileNotFoundError(arguments[0])

    builtins.__import__ = masking_import  # type: ignore[assignment]
    sys.addaudithook(hide_proc)


if __name__ == "__main__":
    _mask(sys.argv[1])
    if sys.argv[2] == "-m":
        sys.argv, sys.path[0] = sys.argv[3:], os.getcwd()
        runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
    else:
        sys.argv, sys.path[0] = sys.argv[2:], os.path.dirname(os.path.abspath(sys.argv[2]))
        runpy.run_path(os.path.abspath(sys.argv[0]), run_name="__main__")
