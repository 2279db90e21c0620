"""Forks the nodes, commands, fork servers and store processes of tests from servers that have done their imports.

Imports take most of the time of these programs. A fork is a real process, with its own session, namespaces,
descriptors, limits, folder, environment and command line. It differs from a new interpreter in three ways: its parent
is the server, it shares memory with the server, and it shows no fault in the order of imports. A test that looks at one
of these has the marker `unforked`. Shared meshes are never forked, nor is anything with `MESHFLOW_LONG`.
"""

import atexit
import fcntl
import json
import os
import socket
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import cache
from itertools import cycle
from typing import NamedTuple

import pytest

from meshflow.processes.ipc.hash_seed import with_hash_seed
from meshflow.processes.supervisor import launcher
from meshflow.store import process_start
from tests.forking import server
from tests.forking.popen import FIRST_SERVER_FILENO, ROOM, ForkingPopen, read_at_start
from tests.patience import IS_LONG


class Program(NamedTuple):
    modules: str
    starts: tuple[str, ...] = ()
    variables: Mapping[str, str] = {}


PROGRAMS = {
    "store": Program("store.process_main", variables=process_start._MEMORY),
    "fork server": Program("processes.runner.fork_server", variables=with_hash_seed(launcher._MEMORY)),
    "node": Program(
        "cli.app cli.commands.node services.private_node workers node.serve node.log_writer store.store_process",
        starts=("store", "fork server"),
    ),
    "command": Program(
        "cli.app cli.output cli.commands.submit cli.commands.run client.client client.resolver client.documents "
        "client.private_mesh session.connection.connect session.runs.creation session.runs.placement "
        "packing.submission tasks.function_task",
        starts=("node",),
    ),
}

_turns = {name: cycle((0, 1)) for name in ("node", "command")}
"""Each program has two servers, so that two processes in a row differ in their hash seeds and addresses. A fork server
or store process that a test starts itself is what the test examines, and is not forked."""

_is_forking = True


@contextmanager
def forking(is_wanted: bool) -> Iterator[None]:
    """Choose how the programs start in this block."""
    global _is_forking
    before, _is_forking = _is_forking, is_wanted
    try:
        yield
    finally:
        _is_forking = before


class ForkingPlugin:
    """Replaces `subprocess.Popen` in this process."""

    def pytest_sessionstart(self) -> None:
        if not IS_LONG and server.can_show():
            ForkingPopen.variables, ForkingPopen.server_for = read_at_start(os.environ), _next_server
            subprocess.Popen = ForkingPopen

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item: pytest.Item):
        with forking(not item.get_closest_marker("unforked")):
            return (yield)


_MOUNTS = os.readlink("/proc/self/ns/mnt")


def _next_server(name: str) -> int | None:
    is_in_lab = os.readlink("/proc/thread-self/ns/mnt") != _MOUNTS  # A server must not outlive its host.
    return _server(name, next(_turns[name])) if name in _turns and _is_forking and not is_in_lab else None


@cache
def _server(name: str, turn: int) -> int:
    """The socket to a new server, which ends with it."""
    program = PROGRAMS[name]
    servers = {other: _server(other, turn) for other in program.starts}
    modules = [f"meshflow.{module}" for module in program.modules.split()]
    options = json.dumps({"modules": modules, "servers": servers, "variables": ForkingPopen.variables})
    own, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with own, theirs:
        process = subprocess.Popen(
            [sys.executable, "-P", server.__file__, ROOM],
            env={**program.variables, **ForkingPopen.variables, "OPTIONS": options, "ROOM": ROOM},
            stdin=theirs.fileno(),
            stdout=subprocess.DEVNULL,
            pass_fds=[*servers.values()],
            cwd="/",
        )
        atexit.register(lambda: (process.kill(), process.wait()))
        return fcntl.fcntl(own, fcntl.F_DUPFD_CLOEXEC, FIRST_SERVER_FILENO)
