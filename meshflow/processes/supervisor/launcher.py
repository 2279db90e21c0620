"""The node's side of a fork server: starts task processes, sends signals to them, and receives their ends.

The first fork server needs as much time as the rest of a node. So the process of a node can start it first
(`started_early`). It gets the settings of the node when the first task process is forked.

Invariants:
1. Nothing here blocks the node: requests wait in a queue while the fork server is starting or busy.
2. For every requested process there is exactly one further report: that it has ended, could not be started, or was
   lost.
3. If the first fork server has died, it is replaced when the next process is requested, not earlier. So one that cannot
   start does not keep the node busy.
"""

import array
import errno
import json
import os
import resource
import socket
import subprocess
import sys
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, NamedTuple, Protocol

from meshflow.processes.ipc.fork_requests import COMMAND, FIRST_SERVER, REPORT, Command, Report
from meshflow.processes.ipc.hash_seed import with_hash_seed
from meshflow.system import out_of_memory, pinned_code, process_tree

if TYPE_CHECKING:
    import asyncio

_START = """\
import gc, sys
gc.disable()
from meshflow.processes.runner import fork_server
fork_server.main(int(sys.argv[1]))
"""
"""The program of the fork server. It collects garbage after all imports."""

_NODE_ONLY = ("MESHFLOW_STORE__", "MESHFLOW_LOGGING__", "MESHFLOW_REDIS__", "MESHFLOW_NOTIFY__")
"""The prefixes of variables that may contain passwords. Tasks do not need these variables, and may print their
environment."""

_MEMORY = {"MALLOC_MMAP_THRESHOLD_": str(32 * 1024 * 1024), "MALLOC_TRIM_THRESHOLD_": str(64 * 1024 * 1024)}
"""Variables for the C library (mallopt(3)), unless the user has set them. With them, a task process keeps this amount
of freed memory. By default, the C library keeps only twice the largest block. Then a process with two arrays of 8 MB
would release and request them again and again, and new pages take several times as long as the calculation on them."""

_THREADS = "OMP_NUM_THREADS"
"""The number of threads for OpenBLAS, MKL, NumExpr and all libraries with OpenMP. Some of them have their own variable,
which takes precedence. By default, they use as many threads as there are cores, in each process."""

_READ_BYTES = 64 * 1024

_CLOSE_S = 10.0
"""The time, in seconds, that the node waits for its fork server at the end. The fork server itself stops waiting
earlier."""


class ProcessExit(NamedTuple):
    """How a task process has ended."""

    text: str
    """For people, for example `was killed by SIGKILL`."""
    code: int = 0
    """The exit status, or the negative number of a signal."""
    refused: OSError | None = None
    """The error of the host, if the process could not be started."""
    oom_bytes: int = 0
    """The peak of the process, if the kernel has killed it for lack of memory."""
    is_server_lost: bool = False
    """Whether the process has ended with its fork server."""


class LauncherEvents(Protocol):
    """Called for events of task processes. Processes are identified by their numbers."""

    def exited(self, number: int, end: ProcessExit) -> None:
        """The process and all its child processes are dead, or it could not be started."""


class ServerProcess:
    """The process of a fork server. It imports the modules for tasks, and then waits for the data of its node."""

    def __init__(self, umask: int = -1) -> None:
        """`umask` is the file mode mask of the task processes; -1: that of this process.

        Raises:
            OSError: no further process can be started.
        """
        self.control, theirs = socket.socketpair()
        self._environment = task_environment()
        with theirs:
            try:
                self.process = subprocess.Popen(
                    pinned_code.command(_START, str(theirs.fileno())),
                    stdin=subprocess.PIPE,
                    env=with_hash_seed(self._environment),
                    umask=umask,
                    pass_fds=[theirs.fileno()],
                    start_new_session=True,  # The node handles Ctrl-C at its terminal.
                )
            except OSError:
                self.control.close()
                raise

    def configure(self, node_name: str, thread_count: int) -> None:
        """Send the current environment for tasks. Afterwards, the fork server accepts orders. `thread_count`: see
        `Launcher`."""
        now = task_environment()
        if thread_count:
            now.setdefault(_THREADS, str(thread_count))
        before = self._environment
        changed = {name: now.get(name) for name in {*before, *now} if before.get(name) != now.get(name)}
        path = [os.path.abspath(entry) for entry in sys.path]
        assert self.process.stdin is not None
        with suppress(BrokenPipeError), self.process.stdin as stdin:  # If the other end is closed, `_read` will notice.
            stdin.write(json.dumps([node_name, path, changed, pinned_code.prelude]).encode())

    def close(self) -> None:
        """End the fork server, if it is still running. Must be called when it has no child processes."""
        self.control.close()
        self.process.kill()
        self.process.wait()
        assert self.process.stdin is not None
        self.process.stdin.close()


def task_environment() -> dict[str, str]:
    """The environment variables for tasks, from the environment of this process."""
    return _MEMORY | {name: text for name, text in os.environ.items() if not name.startswith(_NODE_ONLY)}


_early: list[ServerProcess] = []
"""The fork server that waits for the launcher of this process's node."""


@contextmanager
def started_early() -> Iterator[None]:
    """During this block, a fork server starts while the node is still being imported. If no node has taken it, it ends
    with the block."""
    raise_descriptor_limit()
    with suppress(OSError):  # If no process is possible now, the launcher will report this later.
        _early.append(ServerProcess())
    try:
        yield
    finally:
        while _early:
            _early.pop().close()


def raise_descriptor_limit() -> None:
    """Raise the soft limit for descriptors to the hard limit. A peer needs about five descriptors, and the usual soft
    limit is 1024. The limit also applies to tasks."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    with suppress(ValueError, OSError):
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))


class ServerLink:
    """The connection to one fork server."""

    def __init__(self, loop: "asyncio.AbstractEventLoop", events: LauncherEvents) -> None:
        self._loop = loop
        self._events = events
        self._control: socket.socket | None = None
        self._is_ready = False
        """Whether the fork server accepts orders."""
        self._commands: deque[tuple[bytes, tuple[int, ...]]] = deque()
        self._partial = b""
        self._pids: dict[int, int | None] = {}
        """`{number: process id}` for the processes that are not known to have ended; None: not forked yet."""

    @property
    def process_ids(self) -> tuple[int, ...]:
        """The process ids of the existing task processes."""
        return tuple(pid for number, pid in self._pids.items() if pid is not None and number < FIRST_SERVER)

    @property
    def has_processes(self) -> bool:
        """Whether it has task processes, or was asked for some."""
        return any(number < FIRST_SERVER for number in self._pids)

    def process_id(self, number: int) -> int:
        """The process id of one task process; 0: it is not known to exist."""
        return self._pids.get(number) or 0

    def spawn(self, number: int, filenos: Sequence[int]) -> None:
        """Fork process `number` with these descriptors. The launcher closes them."""
        self._spawn(Command.SPAWN, number, tuple(filenos))

    def fork_server(self, number: int, filenos: Sequence[int]) -> None:
        """Fork another fork server, with copies of these descriptors.

        Raises:
            OSError: no descriptors are left.
        """
        copies: list[int] = []
        try:
            copies += map(os.dup, filenos)
        except OSError:
            _close(copies)
            raise
        self._spawn(Command.FORK_SERVER, number, tuple(copies))

    def command(self, command: Command, number: int, filenos: tuple[int, ...] = ()) -> None:
        """Give the fork server an order about the process with this number."""
        if self._control is None:
            return  # The fork server died and took the process with it.
        if not self._is_ready and not filenos:  # A process that must end does not wait for the imports.
            for waiting in [each for each in self._commands if COMMAND.unpack(each[0])[1] == number]:
                self._commands.remove(waiting)
                _close(waiting[1])
                self._loop.call_soon(self._end, number, ProcessExit("was ended before it had started"))
            return
        self._commands.append((COMMAND.pack(command, number), filenos))
        if len(self._commands) == 1 and self._is_ready:
            self._send_commands()

    def drop(self) -> None:
        """Close the connection. A fork server that is still running then kills all processes below it, and ends."""
        self._disconnect()
        for _, filenos in self._commands:
            _close(filenos)
        self._commands.clear()

    def _launch(self) -> None:
        """Replace the fork server, which has died. Raises OSError if this is not possible."""
        raise ProcessLookupError(errno.ESRCH, "its fork server has ended")

    def _connect(self, control: socket.socket, *, is_ready: bool) -> None:
        self._disconnect()
        self._control, self._is_ready, self._partial = control, is_ready, b""
        control.setblocking(False)
        self._loop.add_reader(control, self._read)

    def _disconnect(self) -> None:
        if self._control is not None:
            self._loop.remove_reader(self._control)
            self._loop.remove_writer(self._control)
            self._control.close()
            self._control = None

    def _become_ready(self) -> None:
        self._is_ready = True
        self._send_commands()

    def _spawn(self, command: Command, number: int, filenos: tuple[int, ...]) -> None:
        self._pids[number] = None
        if self._control is None:
            try:
                self._launch()
            except OSError as problem:
                self._loop.call_soon(self._refuse, number, filenos, problem)
                return
        self.command(command, number, filenos)

    def _send_commands(self) -> None:
        assert self._control is not None
        while self._commands:
            data, filenos = self._commands[0]
            rights = [(socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", filenos))] if filenos else []
            try:
                self._control.sendmsg([data], rights)
            except ConnectionError:
                return  # The fork server is gone. `_read` will notice this.
            except OSError:  # The fork server is slow, or too many descriptors are on their way.
                self._loop.add_writer(self._control, self._send_commands)
                return
            self._commands.popleft()
            _close(filenos)
        self._loop.remove_writer(self._control.fileno())

    def _read(self) -> None:
        assert self._control is not None
        try:
            data = self._control.recv(_READ_BYTES)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        if data:
            self._feed(data)
        else:
            self._lose_server()

    def _feed(self, data: bytes) -> None:
        data = self._partial + data
        complete = len(data) - len(data) % REPORT.size
        self._partial = data[complete:]
        for report, number, detail in REPORT.iter_unpack(data[:complete]):
            self._handle_report(Report(report), number, detail)

    def _handle_report(self, report: Report, number: int, detail: int) -> None:
        match report:
            case Report.SPAWNED:
                self._pids[number] = detail
            case Report.REFUSED:
                self._refuse(number, (), OSError(detail, os.strerror(detail)))
            case Report.EXITED:
                code = os.waitstatus_to_exitcode(detail)
                self._end(number, ProcessExit(process_tree.describe_exit_code(code), code))
            case Report.OUT_OF_MEMORY:
                self._end(number, ProcessExit(out_of_memory.describe(detail), oom_bytes=max(1, detail) << 20))

    def _refuse(self, number: int, filenos: Sequence[int], problem: OSError) -> None:
        _close(filenos)
        self._end(number, ProcessExit(f"could not be started: {problem}", refused=problem))

    def _end(self, number: int, end: ProcessExit) -> None:
        if number in self._pids:
            del self._pids[number]
            self._events.exited(number, end)

    def _lose_server(self) -> None:
        self.drop()
        process_tree.kill_trees(pid for pid in self._pids.values() if pid is not None)
        end = ProcessExit(
            f"was lost with the process that starts them, which {self._reap_server()}", is_server_lost=True
        )
        for number in list(self._pids):
            self._end(number, end)

    def _reap_server(self) -> str:
        """Wait for the fork server. Returns the reason of its end."""
        return "has ended"


class Launcher(ServerLink):
    """The connection to the first fork server. It owns this process."""

    def __init__(
        self, node_name: str, loop: "asyncio.AbstractEventLoop", events: LauncherEvents, umask: int = -1
    ) -> None:
        """`umask` is the file mode mask of the task processes; -1: that of this process."""
        super().__init__(loop, events)
        self._node_name = node_name
        self._umask = umask
        self.thread_count = 0
        """The number of threads that a library may use in each task process, unless the user has set another one; 0: no
        limit."""
        self._server: ServerProcess | None = None

    def close(self) -> None:
        """End the fork server, and at once all processes that were ever started below it."""
        if self._control is not None:
            with suppress(OSError):  # The fork server has died, or takes too long.
                self._control.shutdown(socket.SHUT_WR)
                self._control.settimeout(_CLOSE_S)
                while self._control.recv(_READ_BYTES):
                    pass
            self.drop()
        self._reap_server()

    def _launch(self) -> None:
        self._reap_server()
        if _early and _early[-1].process.poll() is None:
            self._server = _early.pop()
        else:
            self._server = ServerProcess(self._umask)
        self._server.configure(self._node_name, self.thread_count)
        self._connect(self._server.control, is_ready=True)

    def _reap_server(self) -> str:
        """Wait for the fork server. Returns the reason of its end."""
        if self._server is None:
            return "is not there"
        self._server.close()  # It has closed its socket, so it has ended or cannot be used.
        code = self._server.process.returncode
        self._server = None
        return process_tree.describe_exit_code(code)


def _close(filenos: Sequence[int]) -> None:
    for fileno in filenos:
        with suppress(OSError):
            os.close(fileno)
