"""A `subprocess.Popen` that has MeshFlow's own programs forked by servers (`server.py`), and starts others as usual.

The servers use this file too, so it imports no other module of the tests.
"""

import json
import os
import re
import resource
import select
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Mapping
from typing import NamedTuple

from meshflow.processes.ipc.hash_seed import with_hash_seed

CHECKOUT = os.path.abspath(os.path.join(__file__, "../../.."))

_PYTHON = sys.executable
"""Some tests replace `sys.executable`."""

ROOM = " " * 16384
"""In the command line and the environment of a server, for those of its forks."""

FIRST_SERVER_FILENO = 900
"""The sockets to the servers have high numbers, which are not among those that a fork is asked to take."""

_READ_AT_START = ("PYTHON", "LANG", "LC_", "LD_", "TZ", "COVERAGE_")
"""The beginnings of the variables that the start of Python reads."""

_PROGRAMS = {
    "from meshflow.processes.runner import fork_server\n": "fork server",
    "from meshflow.store.process_main import main": "store",
    "from meshflow.services.private_node import main": "node",
}
"""The server for each text of `python -c`."""
_UNFORKED_COMMANDS = {"chaos", "up"}
"""These commands start nodes, and then look at their processes."""

_OPTIONS = {"stdin", "stdout", "stderr", "env", "cwd", "umask", "pass_fds", "start_new_session"}
_TEXT_OPTIONS = {"text", "encoding", "errors", "bufsize"}
_ON_HOST = re.compile(r'exec nsenter -t (\d+) --net --uts --mount env -C "\$PWD" "\$@"')
"""The prefix of a lab's host."""


class Request(NamedTuple):
    """The arguments of `server.become`."""

    command: list[str]
    environment: dict[str, str]
    numbers: list[int]
    namespaces: str
    cwd: str
    umask: int
    limits: list[tuple[int, int]]
    has_session: bool


def read_at_start(environment: Mapping[str, str]) -> dict[str, str]:
    """The variables that a fork must share with its server."""
    given = {name: text for name, text in environment.items() if text and name.startswith(_READ_AT_START)}
    return {"PYTHONPATH": CHECKOUT} | given


class ForkingPopen(subprocess.Popen):
    """Pipes, `communicate` and signals are those of `Popen`. Only the start and the exit code come from the server."""

    variables: Mapping[str, str]
    """The `read_at_start` of the servers."""
    server_for: Callable[[str], int | None]
    """The socket to the server of this name; None: the program is not to be forked."""
    _status: socket.socket | None = None

    def __init__(self, args, *positional, **options):
        is_plain = not positional and isinstance(args, list | tuple) and options.keys() <= _OPTIONS | _TEXT_OPTIONS
        self._fork = self._plan([*map(os.fsdecode, args)], options) if is_plain else None
        super().__init__(args, *positional, **options)

    def _plan(self, command: list[str], options: Mapping) -> tuple[int, Request] | None:
        process, cwd = f"{os.getpid()}/task/{threading.get_native_id()}", options.get("cwd") or "."
        if command[:2] == ["sh", "-c"] and (host := _ON_HOST.fullmatch(command[2])):
            process, command = host[1], command[4:]
        if command[:2] == ["env", "-C"]:
            cwd, command = os.path.join(cwd, command[2]), command[3:]
        if not (name := _server_name(command)):
            return None
        given = os.environ if options.get("env") is None else options["env"]
        environment = {name: os.fsdecode(text) for name, text in given.items()}
        fits = max(len(ascii(command)), len(ascii(environment))) < len(ROOM)
        numbers = [0, 1, 2, *options.get("pass_fds", ())]
        variables = with_hash_seed({**self.variables}) if name == "fork server" else self.variables
        if read_at_start(environment) != variables or not fits or max(numbers) >= FIRST_SERVER_FILENO:
            return None
        if (server := type(self).server_for(name)) is None:
            return None
        return server, Request(
            command,
            environment,
            numbers,
            namespaces=f"/proc/{process}/ns",
            cwd=os.path.abspath(cwd),
            umask=_umask() if options.get("umask", -1) < 0 else options["umask"],
            limits=[resource.getrlimit(kind) for kind in range(resource.RLIMIT_RTTIME + 1)],
            has_session=options.get("start_new_session", False),
        )

    def _execute_child(self, *arguments):
        if self._fork is None:
            return super()._execute_child(*arguments)
        server, request = self._fork
        pipes = stdin, _, _, stdout, _, stderr = arguments[10:16]
        streams = [number if fileno < 0 else fileno for number, fileno in enumerate((stdin, stdout, stderr))]
        self._status, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with theirs, socket.socket(fileno=os.dup(server)) as requests:
            files = [theirs.fileno(), *streams, *request.numbers[3:]]
            socket.send_fds(requests, [json.dumps(request._asdict()).encode()], files)
        self._close_pipe_fds(*pipes)
        self.pid = int(self._status.recv(32))

    def __del__(self):
        if self._status is not None:
            self._status.close()
        super().__del__()

    def poll(self):
        if self._status is None:
            return super().poll()
        self._read_status(0)
        return self.returncode

    def wait(self, timeout=None):
        if self._status is None:
            return super().wait(timeout)
        self._read_status(timeout)
        if self.returncode is None:
            raise subprocess.TimeoutExpired(self.args, timeout)
        return self.returncode

    def _read_status(self, timeout: float | None) -> None:
        with self._waitpid_lock:
            if self.returncode is not None:
                return
            waiter = select.poll()
            waiter.register(self._status, select.POLLIN)
        if waiter.poll(None if timeout is None else 1000 * max(0, timeout)):
            with self._waitpid_lock, self._status:
                if self.returncode is None:
                    self.returncode = int(self._status.recv(32).removeprefix(b"exit "))


def _server_name(command: list[str]) -> str | None:
    if command[:1] != [_PYTHON]:
        return None
    match command[1:]:
        case ["-P", "-m", "meshflow", "node", *_]:
            return "node"
        case ["-P", "-m", "meshflow", *words] if _UNFORKED_COMMANDS.isdisjoint(words):
            return "command"
        case ["-P", "-c", program, *_] | ["-P", "-S", "-c", program, *_]:
            return next((name for text, name in _PROGRAMS.items() if text in program), None)
    return None


def _umask() -> int:
    with open("/proc/self/status") as status:
        return next(int(line.split()[1], 8) for line in status if line.startswith("Umask:"))


def inherited_popen(servers: Mapping[str, int], variables: Mapping[str, str]) -> type[ForkingPopen]:
    """The class for a server that has inherited the sockets of these others."""
    for fileno in servers.values():
        os.set_inheritable(fileno, False)
    ForkingPopen.variables, ForkingPopen.server_for = variables, servers.get
    return ForkingPopen
