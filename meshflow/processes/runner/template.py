"""The template: a small process that has imported all modules that task processes need, and forks one on request.

A forked process is ready in milliseconds and shares the memory of the template, page by page, until one of them writes
to a page. Python does this even when it only reads an object, and this is the main cost of a task process. So as much
work as possible is done here, before the fork. The node itself must not be forked, because it has threads, sockets and
keys. The template has one thread, and only a socket to its node.

A template can also fork another template, which imports more modules (`processes/supervisor/templates.py`). To its
parent, this is a process like any other.

Invariants:
1. Processes of tasks never outlive the node. The template sees the end of its node as the end of this socket, kills all
   processes below it, and ends. If the template is killed, the node kills the task processes and everything below them
   (except processes that ended tasks have left running, which can no longer be found). If both are killed, the kernel
   sends SIGTERM to the task processes. Only processes with the mark `SPARED` outlive the node; they clean up when no
   other process can (`system/reaper.py`).
2. No process of a task gets lost. Task processes adopt the orphans below them, and the template adopts those of ended
   task processes ("strays"). If a process ended normally, its strays continue, because its tasks have left them running
   on purpose. If it has died or was killed, its strays are killed before its end is reported. A mark in the
   environment, which child processes inherit, shows to which process a program belongs. Without this mark, the session
   or the order of events must decide, and in case of doubt it is killed. A process with the mark `SPARED` is waited
   for.
3. Only the template sends signals to task processes, because only it knows which of them still exist. Until it has read
   the exit status of a process, no other process can have the same id.
"""

import _signal  # type: ignore[import-not-found]
import array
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

from meshflow.ids import RunId
from meshflow.interpreter import process_environment
from meshflow.packing import bundles
from meshflow.processes.ipc.fork_requests import ORDER, REPORT, Birth, Endpoints, Imports, Order, Report
from meshflow.processes.ipc.frames import RunTask, pack
from meshflow.processes.runner import code_folder, entry_points, preload, shared_memory, taint
from meshflow.processes.runner.exit import ALONE
from meshflow.processes.runner.node_link import NodeLink
from meshflow.processes.runner.runner import TaskRunner, run_tasks
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.jobs import TaskJob
from meshflow.protocol.structs import msgspec
from meshflow.system import out_of_memory, process_tree
from meshflow.system.hot_pages import HotPages
from meshflow.system.reaper import SPARED
from meshflow.system.shared_progress import Progress
from meshflow.tasks.python_task import PythonTask

_ENDPOINT_COUNT = len(Endpoints._fields)
_PROGRAM = "meshflow-task"
"""The program name in `sys.argv` of tasks."""
_STRAYS_S = 1.0
"""The time, in seconds, that the template waits for strays that do not die, because they are stuck in the kernel or
belong to another user."""
_LAST_KILLS_S = 5.0
"""The same time for all processes when the node is gone."""
_KILLS_EVERY_S = 0.002
_REHEARSALS = 20
"""Python adapts code that has run about ten times."""


class NewTemplate(NamedTuple):
    """The data that a forked template gets from its parent."""

    control: int
    imports: int
    """A file with its `Imports`."""


def main(control_fileno: int) -> None:
    """Serve the node at the other end of the control socket, until the node is gone. In a forked process, run its
    tasks."""
    sys.argv = [_PROGRAM]
    gc.enable()  # All imports are done. After `watch`, this would count as a change by a task.
    faulthandler.enable()
    # Log messages of a task are part of its output. A task may change this, for example with `basicConfig(force=True)`.
    logging.basicConfig(level=logging.INFO, format="%(levelname)s %(name)s: %(message)s")
    taint.watch()
    shared_memory.watch()
    process_environment.watch_packages()
    node_name = _hear_of_node()
    if node_name is None:
        os._exit(0)
    code_folder.remember()
    gc.collect()
    control, victims = socket.socket(fileno=control_fileno), out_of_memory.Victims()
    pages = None
    while True:
        runner, packet = rehearse(node_name)
        # The existing objects are never garbage. Collecting them in each fork would only copy their memory.
        gc.freeze()
        match Template(control, victims).serve():
            case None:
                os._exit(0)  # Everything is cleaned up. Python would remove every module first, while the node waits.
            case NewTemplate() as new:
                control = socket.socket(fileno=new.control)
                _import(new.imports, control)
                pages = HotPages()
            case Birth() as birth:
                return run_tasks(birth, runner, packet, pages)


def _import(fileno: int, control: socket.socket) -> None:
    """Make the imports in this file, and tell the node of each. If one is refused, this process ends."""

    def say(*words: object) -> None:
        control.sendall(json.dumps(words).encode() + b"\n")

    with open(fileno, "rb") as file:
        file.seek(0)
        imports = msgspec.msgpack.decode(file.read(), type=Imports)
    gc.disable()
    try:
        with preload.as_in_run(imports.variables, imports.folder):
            if any(name.partition(".")[0] not in sys.stdlib_module_names for name in imports.modules):
                entry_points.remember()
            preloading = preload.Preloading()
            for name in imports.modules:
                say("importing", name)
                if reason := preloading.add(name):
                    say("left out", reason)
            stamps = preloading.finish()
        say("ready", *stamps)
    except (preload.Refused, OSError, ValueError) as problem:
        with suppress(OSError):  # The node is gone.
            say("left out", str(problem))
        preload.give_up()
    gc.enable()


def _hear_of_node() -> str | None:
    """Read the data of the node from standard input (`StartedTemplate.tell`), and apply it. Returns the name of the
    node; None: the node is gone."""
    with open(0, "rb", buffering=0, closefd=False) as told:
        data = told.readall()
    with open(os.devnull, "rb") as nothing:
        os.dup2(nothing.fileno(), 0)
    if not data:
        return None
    node_name, sys.path[:], environment, modules = json.loads(data)
    for name, text in environment.items():
        if text is None:
            os.environ.pop(name, None)
        else:
            os.environ[name] = text
    time.tzset()
    preload.import_all(modules)
    return str(node_name)


class Template:
    """The state of the template process."""

    def __init__(self, control: socket.socket, victims: out_of_memory.Victims | None = None) -> None:
        self._control = control
        self._me = os.getpid()
        self._pids: dict[int, int] = {}
        """`{number: process id}` of the task processes."""
        self._numbers: dict[int, int] = {}
        """`{process id: number}` for the same processes."""
        self._retiring: dict[int, None] = {}
        self._ended: list[tuple[Report, int, int]] = []
        """The reports of reaped processes that were not sent yet."""
        self._victims = victims or out_of_memory.Victims()
        self._left_alone: dict[int, None] = {}
        """The process ids of strays that may continue."""
        self._wake_reader, self._wake_writer = os.pipe()

    def serve(self) -> Birth | NewTemplate | None:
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
                    birth = self._obey()
                    if birth is not None:
                        return birth
                elif self._wake_reader in ready:
                    with suppress(BlockingIOError):
                        os.read(self._wake_reader, 4096)
                    self._reap()
        except (EOFError, ConnectionError):
            self._end_all()
        return None

    def _obey(self) -> Birth | NewTemplate | None:
        """Carry out one order. Returns a value only in a forked process.

        Raises:
            EOFError: the node is gone.
        """
        data, filenos = _receive(self._control)
        if not data:
            raise EOFError
        order, number = ORDER.unpack(data)
        match Order(order):
            case Order.SPAWN:
                if self._fork(number, filenos):
                    preload.renew()
                    return Birth(Endpoints(*filenos), self._me, self._mark(number))
            case Order.FORK_TEMPLATE:
                if self._fork(number, filenos):
                    process_tree.hear_of_parents_end(self._me)
                    return NewTemplate(*filenos)
            case Order.LEAVE:
                os._exit(0)
            case Order.TERMINATE if number in self._pids:
                root = self._pids[number]
                for pid in (root, *process_tree.descendants(root, process_tree.children_by_parent())):
                    process_tree.send_signal(pid, signal.SIGTERM)
            case Order.KILL if number in self._pids:
                process_tree.send_signal(self._pids[number], signal.SIGKILL)
            case Order.RETIRE if number in self._pids:
                self._retiring[number] = None
            case _:
                pass  # The process has ended. The node will soon read the report.
        return None

    def _fork(self, number: int, filenos: Sequence[int]) -> bool:
        """Returns True in the new process, which keeps the descriptors, and has none of the template's."""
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
        """Reap the processes that have ended, and handle the strays that they have left."""
        while (ended := self._next_dead()) is not None:
            dead = ended.si_pid
            if select.select([self._control], [], [], 0)[0]:
                # Earlier orders go first, because one of them may have retired the process.
                os.write(self._wake_writer, b"!")
                return
            # This comes before the process is reaped: another program that waits for its end may then let further
            # processes die.
            if ended.si_code != os.CLD_EXITED or ended.si_status != ALONE:
                self._spare_strays(dead)
            _, status, usage = os.wait4(dead, 0)
            number = self._numbers.pop(dead)
            del self._pids[number]
            if ended.si_code == os.CLD_KILLED and ended.si_status == signal.SIGKILL and self._victims.take():
                self._ended.append((Report.OUT_OF_MEMORY, number, usage.ru_maxrss // 1024))
            else:
                self._ended.append((Report.EXITED, number, status))
        if died := [number for _, number, _ in self._ended if number not in self._retiring]:
            self._kill_strays(died)
        for report, number, detail in self._ended:
            self._retiring.pop(number, None)
            self._report(report, number, detail)
        self._ended.clear()

    def _next_dead(self) -> os.waitid_result | None:
        """A task process that has ended but was not reaped yet. Strays that have ended are reaped at the same time."""
        with suppress(ChildProcessError):
            while (dead := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)) is not None:
                if dead.si_pid in self._numbers:
                    return dead
                os.waitpid(dead.si_pid, 0)
                self._left_alone.pop(dead.si_pid, None)
        return None

    def _spare_strays(self, dead: int) -> None:
        """Let strays without a mark continue if `dead` was retired, and all other processes that have ended were
        retired, too. Otherwise their origin is unknown, and only strays in the session of `dead` may continue."""
        if self._numbers[dead] not in self._retiring:
            return
        strays = self._strays(process_tree.children_by_parent())
        ended = [number for _, number, _ in self._ended]
        ended += [number for pid, number in self._numbers.items() if process_tree.has_ended(pid)]
        if any(number not in self._retiring for number in ended):
            strays = [pid for pid in strays if process_tree.session_of(pid) == dead]
        self._left_alone.update(dict.fromkeys(strays))

    def _strays(self, table: Mapping[int, list[int]]) -> list[int]:
        children = table.get(self._me, ())
        return [pid for pid in children if pid not in self._numbers and pid not in self._left_alone]

    def _kill_strays(self, died: Sequence[int]) -> None:
        """Kill the strays of the processes that have died, and strays that may belong to them. Returns when these and
        all their child processes, which become strays themselves, are dead, and when the programs that may outlive them
        have ended."""
        marks = ("", SPARED, *map(self._mark, died))
        give_up_at = time.monotonic() + _STRAYS_S
        while strays := self._strays(table := process_tree.children_by_parent()):
            others = [pid for pid in strays if process_tree.mark_of(pid) not in marks]
            if time.monotonic() > give_up_at:
                others = strays
            self._left_alone.update(dict.fromkeys(others))
            for stray in strays:
                if stray not in self._left_alone and process_tree.mark_of(stray) != SPARED:
                    for pid in (stray, *process_tree.descendants(stray, table)):
                        process_tree.send_signal(pid, signal.SIGKILL)
            time.sleep(_KILLS_EVERY_S)
            for stray in strays:
                with suppress(ChildProcessError):
                    os.waitpid(stray, os.WNOHANG)

    def _end_all(self) -> None:
        """Kill all child processes. Each death may create further orphans, so this continues until there are none."""
        give_up_at = time.monotonic() + _LAST_KILLS_S
        while process_tree.has_children() and time.monotonic() < give_up_at:
            found = process_tree.descendants(self._me, process_tree.children_by_parent()) or list(self._numbers)
            doomed = [pid for pid in found if process_tree.mark_of(pid) != SPARED]
            if not doomed:
                return
            for pid in doomed:
                process_tree.send_signal(pid, signal.SIGKILL)
            time.sleep(_KILLS_EVERY_S)

    def _report(self, report: Report, number: int, detail: int) -> None:
        self._control.sendall(REPORT.pack(report, number, detail))


def _receive(control: socket.socket) -> tuple[bytes, list[int]]:
    """One order and its descriptors; empty at the end of the stream.

    The kernel never joins bytes that came with descriptors to those of another order, and orders are of one size.
    """
    filenos = array.array("i")
    data, ancillary, _, _ = control.recvmsg(ORDER.size, socket.CMSG_SPACE(_ENDPOINT_COUNT * filenos.itemsize))
    for level, kind, content in ancillary:
        if (level, kind) == (socket.SOL_SOCKET, socket.SCM_RIGHTS):
            filenos.frombytes(content[: len(content) - len(content) % filenos.itemsize])
    for fileno in filenos:
        os.set_inheritable(fileno, False)
    return data, list(filenos)


def rehearse(node_name: str) -> tuple[TaskRunner, bytes]:
    """Run tasks that do nothing. Python adapts code and classes while it runs them. If this happens before the fork,
    the forked processes need not do it in copied pages. Returns the task runner, and the packet for
    `TaskRunner.rehearse`. A forked process without work uses the time to run this packet, and so copies the pages that
    it will need in any case."""
    digests, codes = bundles.pack_tasks([PythonTask("rehearsal", lambda *_: None)])
    job = TaskJob(
        attempt=Attempt(RunId("0/0"), 0, 1, 1), name="rehearsal", workflow="rehearsal", queue="task", payload=digests[0]
    )
    packet = pack(RunTask(0, job, codes, False))
    with ExitStack() as opened:
        for fileno in (1, 2):
            _swap(opened, fileno)
        jobs, talk = map(opened.enter_context, socket.socketpair())
        progress = Progress()
        progress.sent()
        runner = TaskRunner(node_name)
        runner.join(NodeLink(jobs, talk, progress), progress)
        for _ in range(_REHEARSALS):
            runner.rehearse(packet)
    return runner, packet


def _swap(opened: ExitStack, fileno: int) -> None:
    """Replace a descriptor by a pipe, until `opened` is closed."""
    kept, (reader, writer) = os.dup(fileno), os.pipe()
    os.dup2(writer, fileno)
    os.close(writer)
    opened.callback(os.close, kept)
    opened.callback(os.dup2, kept, fileno)
    opened.callback(os.close, reader)
