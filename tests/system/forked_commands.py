"""Starts `meshflow` in a fork of a process that has its imports behind it. They take most of the time of a command.

The fork is a real process, with its own session, descriptors, folder, environment and command line. Only a new
interpreter shows faults in the order of imports, or has another hash seed. So the stress tests, and CI, do not fork.
"""

import atexit
import json
import os
import select
import signal
import socket
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from functools import cache
from pathlib import Path
from typing import IO

from tests.patience import IS_STRESS
from tests.system.command_server import can_show

MESHFLOW = (sys.executable, "-P", "-m", "meshflow")

_SERVER = str(Path(__file__).with_name("command_server.py"))
_NODE_IMPORTS = ("cli.commands.node", "services.private_node", "workers", "node.serve", "store.store_process")
_CLIENT_IMPORTS = ("client.client", "client.resolver", "client.documents", "session.connection.connect", "cli.output")

_READ_LATER = ("MESHFLOW_", "HOME", "XDG_", "PYTEST_", "PWD", "OLDPWD", "CUDA_")
"""The beginnings of variables that neither the start of Python nor these imports read."""
_ROOM = " " * 8192
"""In the command line and the environment of the server, for those of its forks."""


class ForkedCommand:
    """Has the parts of `subprocess.Popen` that tests use."""

    def __init__(self, request: Sequence[object], server: socket.socket, stdin: int, stdout: int, stderr: int) -> None:
        self.returncode: int | None = None
        self.stdin: IO[bytes] | None = None
        self.stdout: IO[bytes] | None = None
        self._status, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with theirs, ExitStack() as their_ends:
            if stdin == subprocess.PIPE:
                stdin, own = os.pipe()
                their_ends.callback(os.close, stdin)
                self.stdin = os.fdopen(own, "wb")
            if stdout == subprocess.PIPE:
                own, stdout = os.pipe()
                their_ends.callback(os.close, stdout)
                self.stdout = os.fdopen(own, "rb")
            socket.send_fds(server, [json.dumps(request).encode()], [stdin, stdout, stderr, theirs.fileno()])
        self.pid = int(self._status.recv(32))

    def poll(self) -> int | None:
        with suppress(subprocess.TimeoutExpired):
            self.wait(0)
        return self.returncode

    def wait(self, timeout: float) -> int:
        if self.returncode is None:
            waiter = select.poll()
            waiter.register(self._status, select.POLLIN)
            if not waiter.poll(1000 * timeout):
                raise subprocess.TimeoutExpired(MESHFLOW, timeout)
            with self._status:
                self.returncode = int(self._status.recv(32))
        return self.returncode

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            with suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


Process = ForkedCommand | subprocess.Popen[bytes]


def start(
    command: Sequence[str], environment: Mapping[str, str], cwd: Path, *, stdin: int, stdout: int, stderr: int
) -> Process:
    """Start a program in a new session. `stdin` and `stdout` may be `subprocess.PIPE`."""
    if not _can_fork(command, environment):
        streams = {"stdin": stdin, "stdout": stdout, "stderr": stderr}
        return subprocess.Popen(command, env=environment, cwd=cwd, start_new_session=True, **streams)
    imports = _NODE_IMPORTS if command[len(MESHFLOW) :][:1] == ["node"] else _CLIENT_IMPORTS
    os.umask(umask := os.umask(0o077))
    request = [command, dict(environment), os.path.abspath(cwd), umask]
    server = _server(imports, *sorted(_read_at_start(environment).items()))
    return ForkedCommand(request, server, stdin, stdout, stderr)


def _can_fork(command: Sequence[str], environment: Mapping[str, str]) -> bool:
    """A server is not worth starting for a variable that one test has set."""
    own, theirs = _read_at_start(os.environ), _read_at_start(environment)
    is_usual = tuple(command[: len(MESHFLOW)]) == MESHFLOW and own | {"PYTHONPATH": ""} == theirs | {"PYTHONPATH": ""}
    fits = len(ascii((command, environment))) - len(ascii(theirs)) < len(_ROOM)
    return not IS_STRESS and is_usual and fits and can_show()


def _read_at_start(environment: Mapping[str, str]) -> dict[str, str]:
    return {name: text for name, text in environment.items() if not name.startswith(_READ_LATER)}


@cache
def _server(imports: Sequence[str], *variables: tuple[str, str]) -> socket.socket:
    """The socket to a server, which ends with it."""
    own, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with theirs:
        process = subprocess.Popen(
            [sys.executable, "-P", _SERVER, _ROOM, *(f"meshflow.{name}" for name in ("cli.app", *imports))],
            env=dict(variables, ROOM=_ROOM),
            stdin=theirs.fileno(),
            stdout=subprocess.DEVNULL,
            cwd="/",
        )
    atexit.register(lambda: (own.close(), process.kill(), process.wait()))
    return own
