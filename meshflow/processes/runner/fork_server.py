"""The fork server: a small process that has imported all modules that task processes need, and forks one on request.

A forked process is ready in milliseconds and shares the memory of the fork server, page by page, until one of them
writes to a page. Python does this even when it only reads an object, and this is the main cost of a task process. So as
much work as possible is done here, before the fork. The node itself must not be forked, because it has threads, sockets
and keys. The fork server has one thread, and only a socket to its node.

A fork server can also fork another fork server, which imports more modules (`processes/supervisor/fork_servers.py`). To
its parent, this is a process like any other.

Invariants:
1. Processes of tasks never outlive the node. The fork server sees the end of its node as the end of this socket, kills
   all processes below it, and ends. If the fork server is killed, the node kills the task processes and everything
   below them (except processes that ended tasks have left running, which can no longer be found). If both are killed,
   the kernel sends SIGTERM to the task processes. Only processes with the mark `SPARED` outlive the node; they clean up
   when no other process can (`system/reaper.py`).
2. No process of a task gets lost. Task processes adopt the orphans below them, and the fork server adopts those of
   ended task processes ("orphans"). If a process ended normally, its orphans continue, because its tasks have left them
   running on purpose. If it has died or was killed, its orphans are killed before its end is reported. A mark in the
   environment, which child processes inherit, shows to which process a program belongs. Without this mark, the session
   or the order of events must decide, and in case of doubt it is killed. A process with the mark `SPARED` is waited
   for. The writer of a result (`system/move.py`) belongs to no task, and continues.
3. Only the fork server sends signals to task processes, because only it knows which of them still exist. Until it has
   read the exit status of a process, no other process can have the same id.
"""

import _signal  # type: ignore[import-not-found]
import errno
import faulthandler
import gc
import json
import logging
import os
import select
import signal
import socket
import sys
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from typing import NamedTuple

from meshflow.dependencies.versions import imported_version
from meshflow.ids import RunId
from meshflow.interpreter import process_environment
from meshflow.packing import bundles
from meshflow.processes.ipc.fork_requests import COMMAND, REPORT, Command, Endpoints, Imports, ProcessSetup, Report
from meshflow.processes.ipc.frames import RunTask, pack
from meshflow.processes.ipc.hash_seed import hide_hash_seed
from meshflow.processes.runner import code_folder, grant, preload, shared_memory, taint
from meshflow.processes.runner.exit import NO_CHILDREN
from meshflow.processes.runner.node_link import NodeLink
from meshflow.processes.runner.runner import TaskRunner, run_tasks
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.jobs import TaskJob
from meshflow.protocol.profile import Interpreter
from meshflow.protocol.structs import msgspec
from meshflow.system import out_of_memory, process_tree
from meshflow.system.hot_pages import HotPages
from meshflow.system.move import release_unused
from meshflow.system.reaper import SPARED
from meshflow.system.shared_progress import Progress
from meshflow.tasks.python_task import PythonTask

_ENDPOINT_COUNT = len(Endpoints._fields)
_PROGRAM = "meshflow-task"
"""The program name in `sys.argv` of tasks."""
_ORPHANS_S = 1.0
"""The time, in seconds, that the fork server waits for orphans that do not die, because they are stuck in the kernel or
belong to another user."""
_LAST_KILLS_S = 5.0
"""The same time for all processes when the node is gone."""
_KILLS_EVERY_S = 0.002
_WARM_UP_COUNT = 20
"""Python adapts code that has run about ten times."""


class ServerSetup(NamedTuple):
    """The data that a forked fork server gets from its parent."""

    control: int
    imports: int
    """A file with its `Imports`."""


def main(control_fileno: int, imports_fileno: int | None = None, node_name: str | None = None) -> None:
    """Serve the node at the other end of the control socket, until the node is gone. In a forked process, run its
    tasks. The other arguments are for a forked fork server that has become one of another Python."""
    sys.argv = [_PROGRAM]
    hide_hash_seed()
    gc.enable()  # All imports are done. After `watch`, this would count as a change by a task.
    faulthandler.enable()
    # Log messages of a task are part of its output. A task may change this, for example with `basicConfig(force=True)`.
    logging.basicConfig(level=logging.INFO, format="%(levelname)s %(name)s: %(message)s")
    logging.getLogger("sentence_transformers").setLevel(logging.WARNING)  # At INFO, each call prints a progress bar.
    taint.watch()
    shared_memory.install()
    process_environment.watch_packages()
    node_name = _read_node_settings() if node_name is None else node_name
    hang_up = select.poll()
    hang_up.register(control_fileno, select.POLLHUP)
    if node_name is None or hang_up.poll(0):  # Whoever has ended the node may already have removed its folders.
        os._exit(0)
    code_folder.precheck()
    release_unused()
    control, oom_kills = socket.socket(fileno=control_fileno), out_of_memory.OomKills()
    grant.oom_kills, pages = oom_kills, None
    if imports_fileno is not None:
        _import(_read_imports(imports_fileno), control)
        os.close(imports_fileno)
    while True:
        runner, packet = warm_up(node_name)
        # The existing objects are never garbage. Collecting them in each fork would only copy their memory.
        gc.freeze()
        match ForkServer(control, oom_kills).serve():
            case None:
                os._exit(0)  # Everything is cleaned up. Python would remove every module first, while the node waits.
            case ServerSetup() as new:
                imports, control = _read_imports(new.imports), socket.socket(fileno=new.control)
                if imports.interpreter is not None:
                    _enter(msgspec.convert(imports.interpreter, Interpreter), node_name, new)
                os.close(new.imports)
                _import(imports, control)
                pages = HotPages()
            case ProcessSetup() as setup:
                return run_tasks(setup, runner, packet, pages)


def _read_imports(fileno: int) -> Imports:
    return msgspec.msgpack.decode(os.pread(fileno, os.fstat(fileno).st_size, 0), type=Imports)


def _enter(interpreter: Interpreter, node_name: str, setup: ServerSetup) -> None:
    """Does not return if it has another Python."""
    process_environment.assign(os.environ, [(name, text or None) for name, text in interpreter.variables])
    if interpreter.python:
        from meshflow.processes.runner import other_python

        other_python.enter(interpreter, node_name, setup)


def _import(imports: Imports, control: socket.socket) -> None:
    """Make these imports, and tell the node of each. If one is refused, this process ends."""

    def report(*words: object) -> None:
        control.sendall(json.dumps(words).encode() + b"\n")

    gc.disable()
    try:
        with preload.run_environment(imports.variables, imports.folder):
            if any(name.partition(".")[0] not in sys.stdlib_module_names for name in imports.modules):
                preload.cache_entry_points()
            preloader = preload.Preloader()
            for name in imports.modules:
                report("importing", name)
                if reason := preloader.add(name):
                    report("left out", reason)
            stamps = preloader.finish()
            for name in {name.partition(".")[0] for name in imports.modules} - sys.stdlib_module_names:
                if name in sys.modules:
                    imported_version(name)  # Each task process would have to look for it.
        report("ready", *stamps)
    except (preload.ImportRefused, OSError, ValueError) as problem:
        with suppress(OSError):  # The node is gone.
            report("left out", str(problem))
        preload.abort()
    gc.enable()


def _read_node_settings() -> str | None:
    """Read the data of the node from standard input (`ServerProcess.configure`), and apply it. Returns the name of the
    node; None: the node is gone."""
    with open(0, "rb", buffering=0, closefd=False) as stdin:
        data = stdin.readall()
    with open(os.devnull, "rb") as nothing:
        os.dup2(nothing.fileno(), 0)
    if not data:
        return None
    node_name, sys.path[:], environment, prelude = json.loads(data)
    exec(prelude, {})  # It may have been started before its node had pinned the code.
    process_environment.assign(os.environ, environment.items())
    return str(node_name)


class ForkServer:
    """The state of the fork server process."""

    def __init__(self, control: socket.socket, oom_kills: out_of_memory.OomKills | None = None) -> None:
        self._control = control
        self._me = os.getpid()
        self._pids: dict[int, int] = {}
        """`{number: process id}` of the task processes."""
        self._numbers: dict[int, int] = {}
        """`{process id: number}` for the same processes."""
        self._retiring: dict[int, None] = {}
        self._ended: list[tuple[Report, int, int]] = []
        """The reports of reaped processes that were not sent yet."""
        self._oom_kills = oom_kills or out_of_memory.OomKills()
        self._spared: dict[int, None] = {}
        """The process ids of orphans that may continue."""
        self._wake_reader, self._wake_writer = os.pipe()

    def serve(self) -> ProcessSetup | ServerSetup | None:
        """Follow the orders of the node. Returns None when the node is gone and all processes have ended. In a forked
        process, this returns its initial data."""
        process_tree.adopt_orphans()
        for fileno in (self._wake_reader, self._wake_writer):
            os.set_blocking(fileno, False)
        _signal.signal(_signal.SIGCHLD, lambda *_: None)
        signal.set_wakeup_fd(self._wake_writer, warn_on_full_buffer=False)
        poll = select.poll()
        poll.register(self._control, select.POLLIN)
        poll.register(self._wake_reader, select.POLLIN)
        try:
            while True:
                ready = [fileno for fileno, _ in poll.poll()]
                if self._control.fileno() in ready:
                    setup = self._execute()
                    if setup is not None:
                        return setup
                elif self._wake_reader in ready:
                    with suppress(BlockingIOError):
                        os.read(self._wake_reader, 4096)
                    self._reap()
        except (EOFError, ConnectionError):
            self._kill_all()
        return None

    def _execute(self) -> ProcessSetup | ServerSetup | None:
        """Carry out one order. Returns a value only in a forked process.

        Raises:
            EOFError: the node is gone.
        """
        data, filenos = _receive(self._control)
        if not data:
            raise EOFError
        command, number = COMMAND.unpack(data)
        match Command(command):
            case Command.SPAWN:
                if self._fork(number, filenos):
                    preload.reseed()
                    return ProcessSetup(Endpoints(*filenos), self._me, self._mark(number))
            case Command.FORK_SERVER:
                if self._fork(number, filenos):
                    process_tree.exit_with_parent(self._me)
                    return ServerSetup(*filenos)
            case Command.EXIT:
                os._exit(0)
            case Command.TERMINATE if number in self._pids:
                root = self._pids[number]
                for pid in (root, *process_tree.descendants(root, process_tree.children_by_parent())):
                    process_tree.send_signal(pid, signal.SIGTERM)
            case Command.WAKE if number in self._pids:
                process_tree.send_signal(self._pids[number], signal.SIGURG)
            case Command.KILL if number in self._pids:
                process_tree.send_signal(self._pids[number], signal.SIGKILL)
            case Command.RETIRE if number in self._pids:
                self._retiring[number] = None
            case _:
                pass  # The process has ended. The node will soon read the report.
        return None

    def _fork(self, number: int, filenos: Sequence[int]) -> bool:
        """Returns True in the new process, which keeps the descriptors, and has none of the fork server's."""
        try:
            pid = os.fork()
        except OSError as problem:
            pid = -1
            self._report(Report.REFUSED, number, problem.errno or errno.EAGAIN)
        if pid == 0:
            signal.set_wakeup_fd(-1)
            _signal.signal(_signal.SIGCHLD, _signal.SIG_DFL)
            os.close(self._wake_reader)
            os.close(self._wake_writer)
            self._control.close()
            return True
        for fileno in filenos:
            os.close(fileno)
        if pid > 0:
            self._pids[number] = pid
            self._numbers[pid] = number
            self._report(Report.SPAWNED, number, pid)
        return False

    def _mark(self, number: int) -> str:
        return f"{self._me}.{number}"

    def _reap(self) -> None:
        """Reap the processes that have ended, and handle the orphans that they have left."""
        while (ended := self._next_dead()) is not None:
            dead = ended.si_pid
            if select.select([self._control], [], [], 0)[0]:
                # Earlier orders go first, because one of them may have retired the process.
                os.write(self._wake_writer, b"!")
                return
            # This comes before the process is reaped: another program that waits for its end may then let further
            # processes die.
            if ended.si_code != os.CLD_EXITED or ended.si_status != NO_CHILDREN:
                self._spare_orphans(dead)
            _, status, usage = os.wait4(dead, 0)
            number = self._numbers.pop(dead)
            del self._pids[number]
            if ended.si_code == os.CLD_KILLED and ended.si_status == signal.SIGKILL and self._oom_kills.take():
                self._ended.append((Report.OUT_OF_MEMORY, number, usage.ru_maxrss // 1024))
            else:
                self._ended.append((Report.EXITED, number, status))
        if died := [number for _, number, _ in self._ended if number not in self._retiring]:
            self._kill_orphans(died)
        for report, number, detail in self._ended:
            self._retiring.pop(number, None)
            self._report(report, number, detail)
        self._ended.clear()

    def _next_dead(self) -> os.waitid_result | None:
        """A task process that has ended but was not reaped yet. Orphans that have ended are reaped at the same time."""
        with suppress(ChildProcessError):
            while (dead := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)) is not None:
                if dead.si_pid in self._numbers:
                    return dead
                os.waitpid(dead.si_pid, 0)
                self._spared.pop(dead.si_pid, None)
        return None

    def _spare_orphans(self, dead: int) -> None:
        """Let orphans without a mark continue if `dead` was retired, and all other processes that have ended were
        retired, too. Otherwise their origin is unknown, and only orphans in the session of `dead` may continue."""
        if self._numbers[dead] not in self._retiring:
            return
        orphans = self._orphans(process_tree.children_by_parent())
        ended = [number for _, number, _ in self._ended]
        ended += [number for pid, number in self._numbers.items() if process_tree.has_ended(pid)]
        if any(number not in self._retiring for number in ended):
            orphans = [pid for pid in orphans if process_tree.session_of(pid) == dead]
        self._spared.update(dict.fromkeys(orphans))

    def _orphans(self, table: Mapping[int, list[int]]) -> list[int]:
        children = table.get(self._me, ())
        found = [pid for pid in children if pid not in self._numbers and pid not in self._spared]
        return [pid for pid in found if not process_tree.is_writer(pid)]

    def _kill_orphans(self, died: Sequence[int]) -> None:
        """Kill the orphans of the processes that have died, and orphans that may belong to them. Returns when these and
        all their child processes, which become orphans themselves, are dead, and when the programs that may outlive
        them have ended."""
        marks = ("", SPARED, *map(self._mark, died))
        give_up_at = time.monotonic() + _ORPHANS_S
        while orphans := self._orphans(table := process_tree.children_by_parent()):
            others = [pid for pid in orphans if process_tree.mark_of(pid) not in marks]
            if time.monotonic() > give_up_at:
                others = orphans
            self._spared.update(dict.fromkeys(others))
            for orphan in orphans:
                if orphan not in self._spared and process_tree.mark_of(orphan) != SPARED:
                    for pid in (orphan, *process_tree.descendants(orphan, table)):
                        process_tree.send_signal(pid, signal.SIGKILL)
            time.sleep(_KILLS_EVERY_S)
            for orphan in orphans:
                with suppress(ChildProcessError):
                    os.waitpid(orphan, os.WNOHANG)

    def _kill_all(self) -> None:
        """Kill all child processes. Each death may create further orphans, so this continues until there are none."""
        give_up_at = time.monotonic() + _LAST_KILLS_S
        while process_tree.has_children() and time.monotonic() < give_up_at:
            found = process_tree.descendants(self._me, process_tree.children_by_parent()) or list(self._numbers)
            targets = [pid for pid in found if process_tree.mark_of(pid) != SPARED]
            if not targets:
                return
            for pid in targets:
                process_tree.send_signal(pid, signal.SIGKILL)
            time.sleep(_KILLS_EVERY_S)

    def _report(self, report: Report, number: int, detail: int) -> None:
        self._control.sendall(REPORT.pack(report, number, detail))


def _receive(control: socket.socket) -> tuple[bytes, list[int]]:
    """One order and its descriptors; empty at the end of the stream.

    The kernel never joins bytes that came with descriptors to those of another order, and orders are of one size.
    """
    data, filenos, _, _ = socket.recv_fds(control, COMMAND.size, _ENDPOINT_COUNT)
    for fileno in filenos:
        os.set_inheritable(fileno, False)
    return data, filenos


def warm_up(node_name: str) -> tuple[TaskRunner, bytes]:
    """Run tasks that do nothing. Python adapts code and classes while it runs them. If this happens before the fork,
    the forked processes need not do it in copied pages. Returns the task runner, and the packet for
    `TaskRunner.warm_up`. A forked process without work uses the time to run this packet, and so copies the pages that
    it will need in any case."""
    digests, codes = bundles.pack_tasks([PythonTask("rehearsal", lambda *_: None)])
    job = TaskJob(
        attempt=Attempt(RunId("0/0"), 0, 1, 1), name="rehearsal", workflow="rehearsal", queue="task", payload=digests[0]
    )
    packet = pack(RunTask(0, job, codes, False))
    with ExitStack() as opened:
        for fileno in (1, 2):
            _swap(opened, fileno)
        jobs, channel = map(opened.enter_context, socket.socketpair())
        progress = Progress()
        progress.sent()
        runner = TaskRunner(node_name)
        runner.attach(NodeLink(jobs, channel, progress), progress)
        for _ in range(_WARM_UP_COUNT):
            runner.warm_up(packet)
        runner.detach()
    return runner, packet


def _swap(opened: ExitStack, fileno: int) -> None:
    """Replace a descriptor by a pipe, until `opened` is closed."""
    saved, (reader, writer) = os.dup(fileno), os.pipe()
    os.dup2(writer, fileno)
    os.close(writer)
    opened.callback(os.close, saved)
    opened.callback(os.dup2, saved, fileno)
    opened.callback(os.close, reader)
