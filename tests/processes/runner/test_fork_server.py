"""What becomes of the strays of a task process when its end and an order of the node, or another end, meet.

The fork server runs alone here, with a program of the test in the place of a task process. The order always comes after
the fork server has heard of an end, and before it looks who has ended; the other end as soon as the first is reaped.
"""

import os
import select
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from meshflow.processes.ipc.fork_requests import COMMAND, REPORT, Command, Endpoints, Report
from meshflow.system import linux
from meshflow.system.reaper import MARK
from tests.processes.supervisor_bench import PATIENCE_S, is_alive

PROGRAM = """
import os, select, signal, socket, subprocess, sys
from meshflow.system import process_tree
from meshflow.system import out_of_memory
from meshflow.processes.runner.fork_server import ForkServer

class Late(ForkServer):
    is_late = True

    def _reap(self):
        if self.is_late:
            self.is_late = False
            print("about to reap", flush=True)
            select.select([self._control], [], [])
            self.first, self.second = self._pids[1], self._pids.get(2)
        super()._reap()

def wait4(pid, options, wait4=os.wait4):
    reaped = wait4(pid, options)
    if pid == server.first and server.second in server._numbers:
        os.kill(server.second, signal.SIGKILL)
        os.waitid(os.P_PID, server.second, os.WEXITED | os.WNOWAIT)
    return reaped

if "out of memory" in sys.argv:
    counts = iter([0, 1])
    out_of_memory._count = lambda root: next(counts)
os.wait4 = wait4
server = Late(socket.socket(fileno=int(sys.argv[1])))
setup = server.serve()
if setup is not None:
    os.setsid()
    if "marks" in sys.argv:
        process_tree.mark(setup.mark)
    orphan = subprocess.Popen(["sleep", "60"], start_new_session="own session" in sys.argv)
    os.write(setup.endpoints.stdout, b"%d" % orphan.pid)
    os.read(setup.endpoints.jobs, 1)
    if "out of memory" in sys.argv:
        used = b"x" * (64 << 20)
        os.kill(os.getpid(), signal.SIGKILL)
    os._exit(0)
"""


class LateServer:
    """The node's end of a fork server that takes an order between hearing of the end of process 1 and looking for
    it."""

    def __init__(self, opened: ExitStack, *flags: str) -> None:
        self._control, theirs = (opened.enter_context(end) for end in socket.socketpair())
        self._control.settimeout(PATIENCE_S)
        self._pids: dict[int, int] = {}
        command = [sys.executable, "-c", PROGRAM, str(theirs.fileno()), *flags]
        unmarked = {name: text for name, text in os.environ.items() if name != MARK}
        self._process = opened.enter_context(
            subprocess.Popen(command, pass_fds=[theirs.fileno()], stdout=subprocess.PIPE, env=unmarked)
        )
        theirs.close()
        opened.callback(self._control.close)  # Before the process is waited for: this ends it.

    def spawn(self, number: int) -> tuple[int, int]:
        """Have a process forked; gives the process id of what it started, and what to close so that it ends."""
        (jobs, until), (received, stdout) = os.pipe(), os.pipe()
        socket.send_fds(self._control, [COMMAND.pack(Command.SPAWN, number)], Endpoints(jobs, *[stdout] * 4))
        os.close(jobs)
        os.close(stdout)
        report, reported, self._pids[number] = self.report()
        assert (report, reported) == (Report.SPAWNED, number)
        orphan = int(os.read(received, 64))
        os.close(received)
        return orphan, until

    def orphan_of_process(self) -> int:
        """Have process 1 forked, and let it end; gives the process id of what it left running."""
        orphan, until = self.spawn(1)
        os.close(until)
        assert self._process.stdout is not None
        assert self._process.stdout.readline() == b"about to reap\n"
        return orphan

    def until_ended(self, number: int) -> None:
        """Wait for the end of a process, before it is reaped."""
        watch = linux.pidfd_open(self._pids[number])
        assert select.select([watch], [], [], PATIENCE_S)[0]
        os.close(watch)

    def order(self, order: Command, number: int) -> None:
        """Give an order."""
        self._control.sendall(COMMAND.pack(order, number))

    def report(self) -> tuple[int, int, int]:
        """The next report."""
        report, number, detail = REPORT.unpack(self._control.recv(REPORT.size, socket.MSG_WAITALL))
        return report, number, detail


@pytest.fixture
def server() -> Iterator[LateServer]:
    """A fork server without task processes, which will leave something running in a session of its own."""
    with ExitStack() as opened:
        yield LateServer(opened, "own session")


def test_leftover_child_survives_if_retire_order_coincides_with_process_exit(
    server: LateServer,
) -> None:
    orphan = server.orphan_of_process()

    server.order(Command.RETIRE, 1)

    assert server.report() == (Report.EXITED, 1, 0)
    assert is_alive(orphan)


def test_leftover_child_is_killed_before_exit_is_reported_despite_unrelated_order(
    server: LateServer,
) -> None:
    orphan = server.orphan_of_process()

    server.order(Command.RETIRE, 99)

    assert server.report() == (Report.EXITED, 1, 0)
    assert not is_alive(orphan)


def test_leftover_child_of_retired_process_survives_kill_of_another_process(
    server: LateServer,
) -> None:
    of_killed, until = server.spawn(2)
    orphan = server.orphan_of_process()

    server.order(Command.RETIRE, 1)

    assert {server.report()[1], server.report()[1]} == {1, 2}
    os.close(until)
    assert is_alive(orphan)
    assert not is_alive(of_killed)


@pytest.mark.parametrize("flags", [(), ("own session", "marks")], ids=["its session", "its mark"])
def test_leftover_children_of_simultaneous_exits_are_attributed_by_session_or_mark(
    flags: tuple[str, ...],
) -> None:
    with ExitStack() as opened:
        server = LateServer(opened, *flags)
        of_killed, until = server.spawn(2)
        orphan = server.orphan_of_process()
        os.close(until)
        server.until_ended(2)

        server.order(Command.RETIRE, 1)

        assert {server.report()[1], server.report()[1]} == {1, 2}
        assert is_alive(orphan)
        assert not is_alive(of_killed)


def test_a_process_that_the_kernel_killed_for_lack_of_memory_is_reported_with_its_peak() -> None:
    with ExitStack() as opened:
        server = LateServer(opened, "out of memory")
        server.orphan_of_process()
        server.order(Command.KILL, 2)  # Any order lets it go on.
        report, number, peak_mib = server.report()
    assert (report, number) == (Report.OUT_OF_MEMORY, 1)
    assert 64 <= peak_mib < 1024
