"""The task processes of a node: their number, which of them are idle, and their ends.

A task process is forked from a fork server that suits its first job (`fork_servers.py`), and runs one task at a time.
Some unused processes are kept ready. A used process is reused only for the same *tenant*. It ends after it was idle for
some time, or earlier if others need its slot.

Invariants:
1. A process serves only one tenant: a workflow run, a client, or the warm runs of the same code.
2. A process that ended normally may have left other processes running, which continue until the node ends. If a process
   was killed or has died, everything that it has started is dead when its end is reported.
3. Every process that must end does: it is killed with SIGKILL after its time limit, and if the kernel cannot end it, it
   is abandoned.
4. A process ends before its devices go to another one, because it may still have their memory. The same
   holds for units of named resources, to which it may be connected, unless its task lends them.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import Protocol

from meshflow.ids import RunId, is_calls
from meshflow.processes.ipc.fork_requests import Command
from meshflow.processes.supervisor.assignment import WARM
from meshflow.processes.supervisor.capture import Capture
from meshflow.processes.supervisor.fork_servers import ChildServer, ForkServers
from meshflow.processes.supervisor.launcher import Launcher, ProcessExit, ServerLink
from meshflow.processes.supervisor.task_process import TaskProcess, TaskProcessEvents
from meshflow.protocol.needs import NO_NEEDS, Needs, Unit
from meshflow.protocol.outcomes import Topic
from meshflow.protocol.profile import NO_PROFILE, Profile
from meshflow.protocol.structs import Struct
from meshflow.system import host_resources, out_of_memory
from meshflow.system.file_stamps import are_current
from meshflow.values.pending_file import PendingFile

_RETIRE_S = 5.0
"""The time, in seconds, for the exit handlers of modules that tasks have imported."""
_ABANDON_S = 5.0
"""The time after SIGKILL, in seconds. A process that is stuck in the kernel, for example because of a dead network
disk, only ends when the kernel call returns."""
_THREADS_S = 60.0
"""The time, in seconds, for threads that a task has left running. Python waits for them at the end of a program."""
_EVICT_S = 0.25
"""The time, in seconds, that a process may wait for the next task of its run while others use all slots."""
_MOST_IDLE = 8
"""The maximum number of such waiting processes. If there are more slots, the number of slots is the limit. Each process
needs descriptors and memory."""
_READY_PAUSE_S = 0.01
"""The pause, in seconds, between the start or end of a task and the fork of a process for the next run. The current
work goes first."""
_READY_OF_OTHERS = 2
"""The number of ready processes that a fork server keeps while runs of another kind arrive."""
_CHECK_S = 1.0
"""The pause, in seconds, between two looks at the age of fork servers and at the free memory."""


class SupervisorSettings(Struct):
    """The settings for the task processes of a node."""

    idle_s: float = 5.0
    """A process ends when its run has had no task for it for this time; more than 0. Not all nodes know whether a run
    has ended. With a longer time, the next tasks of the run save their imports, but files, devices and memory that
    earlier tasks did not release stay in use."""
    idle_client_s: float = 60.0
    """The same time for a process that runs calls, because people think between two calls. So for one with a GPU,
    whose model would be loaded again for each batch of a slower stage."""
    max_tasks_per_process: int | None = None
    """After this number of tasks, at least 1, a process is replaced, because code may leak memory; None: never for this
    reason. A new process needs some milliseconds, and must import the modules of its tasks again."""
    max_output_bytes: int = 10 * 1024 * 1024
    """The maximum output of one attempt in the store, both streams together. Further output is dropped."""
    max_value_bytes: int = 0
    """The largest result of a task, pickled. An attempt with a larger one fails. It is also the limit of `payload` and
    of the stores."""
    max_code_bytes: int = 64 * 1024 * 1024
    """The size of the pickled code that each process keeps for further tasks. Dropped code is sent again."""
    kill_grace_s: float = 3.0
    """The time between SIGTERM and SIGKILL for a task that exceeds its time limit; 0: it has no time to clean up."""
    umask: int = -1
    """The file mode mask at the start of tasks; -1: that of the node."""
    preload: tuple[str, ...] = ()
    """Installed modules that all task processes have."""
    templates: int = 6
    """The number of kinds of runs for which a fork server with their packages is kept; 0: each process imports them."""
    expected: Profile = NO_PROFILE
    """The profile of the first run, if it is known. Its fork server is made at the start."""
    keep_s: float = 600.0
    """A fork server, and a process of warm runs, ends when nothing has needed it for this time."""
    environments: str = ""
    """The folder in which declared environments are made; empty: the default one."""


class PoolEvents(TaskProcessEvents, Protocol):
    """Called for events of task processes, and for their messages."""

    def died(self, process: TaskProcess, end: ProcessExit) -> None:
        """The process and all its child processes are dead, or it could not be started. Its earlier messages and
        output may still arrive."""


class Pool:
    """The task processes. The supervisor decides which tasks they run."""

    def __init__(
        self, settings: SupervisorSettings, node_name: str, loop: asyncio.AbstractEventLoop, events: PoolEvents
    ) -> None:
        self._settings = settings
        self._loop = loop
        self._events = events
        self._launcher = Launcher(node_name, loop, self, settings.umask)
        self._servers = ForkServers(
            self._launcher, settings.preload, settings.templates, loop, self, self._invalidate_warm
        )
        self._links: dict[int, ServerLink] = {}
        """The fork server of each process."""
        self._expected = settings.expected
        """The profile of the last run. The next one will probably be similar."""
        self._outdated_number = 0
        """Processes up to this number may have imported a package that has changed since."""
        self._warm_count = 0
        self._last_number = 0
        self._processes: dict[int, TaskProcess] = {}
        self._ready: list[TaskProcess] = []
        """The processes that have not run any task."""
        self._idle: list[TaskProcess] = []
        """The processes that wait for the next task of their run. The one that ran last is at the end and is used
        first, because its memory is in the cache."""
        self._orphan_output: list[Capture] = []
        """The output of processes that have ended, but whose tasks have left programs running."""
        self._shrink_timer: asyncio.TimerHandle | None = None
        self._ready_timer: asyncio.TimerHandle | None = None
        self._check_timer: asyncio.TimerHandle | None = None
        self._is_memory_short = False
        self._all_exited = asyncio.Event()

    @property
    def process_ids(self) -> tuple[int, ...]:
        """The task processes that exist now."""
        return tuple(pid for link in (self._launcher, *self._servers) for pid in link.process_ids)

    def process_id(self, process: TaskProcess) -> int:
        """The process id of the system; 0: the process is not known to exist."""
        return self._link_of(process).process_id(process.number)

    @property
    def processes(self) -> list[TaskProcess]:
        """All processes that are not known to have ended."""
        return list(self._processes.values())

    def has_idle(self, run: RunId) -> bool:
        """Whether there is an idle process that may run a task of `run`."""
        return bool(self._ready) or any(process.run == run for process in self._idle)

    def warm(self, count: int) -> None:
        """Keep this number of processes ready for further runs, at most as many as there are slots. They are forked in
        the background."""
        self._warm_count = count
        self._launcher.thread_count = max(1, host_resources.cpu_count() // max(1, count))
        self._make_ready()

    def is_costly(self, process: TaskProcess) -> bool:
        """Whether this is the only process of a run, and another one would have large packages and serve no other."""
        server = self._link_of(process)
        if not isinstance(server, ChildServer) or not server.has_packages or self.is_expired(process):
            return False
        return not (
            process.run.startswith(WARM) or is_calls(process.run) or any(each.run == process.run for each in self._idle)
        )

    def learn(self, profile: Profile, modules: Sequence[str], is_tainted: bool) -> None:
        """A job with this profile has imported further modules; see `ForkServers.learn`."""
        self._servers.learn(profile.kind, modules, is_tainted)

    def check(self, run: RunId, profile: Profile) -> None:
        """Give up the fork servers and warm processes of a tenant if a file has changed from which they have
        imported."""
        self._servers.check(profile)
        if profile.warm:
            own = [each for each in self._processes.values() if each.run == run and not self.is_expired(each)]
            if not all(each.is_ending or are_current(each.stamps.items()) for each in own):
                self._invalidate_warm()

    @property
    def hardware(self) -> set[str | Unit]:
        """The devices and units that the living processes have had."""
        return {each for process in self._processes.values() for each in process.hardware}

    def disconnect(self, unit: Unit) -> None:
        """End the idle processes that have had a unit."""
        self.free_devices(RunId(""), Needs(units=(unit,)))

    def free_devices(self, run: RunId, needs: Needs) -> bool:
        """End the other processes that have had the devices or units of a tenant. Returns whether there is none."""
        wanted = {*needs.devices, *needs.units}
        users = [each for each in self._processes.values() if not wanted.isdisjoint(each.hardware)]
        chosen = next((each for each in reversed(self._idle) if each.run == run), None)  # as in `acquire`
        others = [each for each in users if each is not chosen and not (each.head and each.head.is_calling)]
        for process in others:
            if not process.assignments and not process.is_evicted:
                process.is_evicted = True
                if process.is_ending:
                    self._kill_later(process, _RETIRE_S)
                else:
                    self._retire(process, _RETIRE_S)
        return not others

    def acquire(
        self, run: RunId, profile: Profile = NO_PROFILE, needs: Needs = NO_NEEDS, original: PendingFile | None = None
    ) -> TaskProcess:
        """A process for a job of the tenant `run`. The caller must return it with `release`. Among idle ones, that
        with this `original` is preferred.

        Raises:
            OSError: there is no process, and a new one cannot be created.
        """
        try:
            chosen = None
            for process in self._idle:
                if process.run == run and (chosen is None or process.original is original):
                    chosen = process
            if chosen is not None:
                self._idle.remove(chosen)
                return chosen
            server, self._expected = self._servers.server_for(profile), profile
            ready = self._ready_of(server)
            process = ready[0] if ready else self._spawn(server)
        except OSError:
            for process in list(self._idle):  # These processes use the missing descriptors or memory.
                self._retire(process, _RETIRE_S)
            raise
        if ready:
            self._ready.remove(process)
        process.run = run
        process.hardware = (*needs.devices, *needs.units)
        self._evict_idle()
        self._make_ready_soon()
        return process

    def release(self, process: TaskProcess) -> None:
        """The process has no tasks now. It is kept for its run, or replaced if it has reached its maximum number of
        tasks."""
        is_warm = process.run.startswith(WARM)
        if self.is_expired(process):
            self.replace(process)
            return
        if not process.task_count and len(self._ready) < self._warm_count:  # All its jobs were taken back.
            process.run = RunId("")
            process.hardware = ()
            self._ready.append(process)
            return
        has_only_devices = bool(process.hardware) and all(isinstance(each, str) for each in process.hardware)
        idle_s = self._settings.idle_client_s if is_calls(process.run) or has_only_devices else self._settings.idle_s
        process.idle_since = self._loop.time()
        process.idle_until = process.idle_since + (self._settings.keep_s if is_warm else idle_s)
        self._idle.append(process)
        if self._shrink_timer is None or process.idle_until < self._shrink_timer.when():
            self._shrink_at(process.idle_until)
        self._make_ready_soon()

    def is_expired(self, process: TaskProcess) -> bool:
        """Whether a process has reached its maximum number of tasks, or is warm and must not be used again."""
        is_outdated = process.number <= self._outdated_number and process.run.startswith(WARM)
        return is_outdated or process.task_count == self._settings.max_tasks_per_process

    def replace(self, process: TaskProcess, *, may_have_threads: bool = False) -> None:
        """End a process that has no tasks. Programs that its tasks left running continue. `may_have_threads`: these may
        include threads."""
        self._retire(process, _THREADS_S if may_have_threads else _RETIRE_S)
        self._make_ready_soon()

    def withdraw(self, process: TaskProcess) -> None:
        """Give a process no more tasks."""
        process.is_ending = True
        for stock in (self._ready, self._idle):
            if process in stock:
                stock.remove(process)

    def suspect_hang(self, process: TaskProcess) -> None:
        """The task of this process must end. If its fork server is still importing, later tasks get another one."""
        if isinstance(server := self._link_of(process), ChildServer):
            server.suspect_hang()

    def terminate(self, process: TaskProcess, grace_s: float) -> None:
        """Send SIGTERM to the process and all its child processes, and SIGKILL after `grace_s`."""
        self.withdraw(process)
        self._link_of(process).command(Command.TERMINATE, process.number)
        process.timers.append(self._loop.call_later(grace_s / 4, self._wake, process))
        process.timers.append(self._loop.call_later(grace_s, self._end_grace, process, grace_s))

    def _wake(self, process: TaskProcess) -> None:
        if process.caller_grace.may_have_missed_signal:
            self._link_of(process).command(Command.WAKE, process.number)

    def _end_grace(self, process: TaskProcess, grace_s: float) -> None:
        if process.caller_grace.extend(self._loop.time()):
            process.timers.append(self._loop.call_later(grace_s, self._end_grace, process, grace_s))
        else:
            process.cleanup_problem = process.cleanup_problem or Topic.KILLED_CLEANUP
            self._kill_later(process, 0.0)

    def kill(self, process: TaskProcess) -> None:
        """Send SIGKILL to the process. Its child processes are killed after its death."""
        self.withdraw(process)
        self._kill_later(process, 0.0)

    async def close(self, grace_s: float) -> None:
        """End all processes, and with them everything that tasks have left running. Processes with running tasks must
        have been terminated before."""
        self._warm_count = 0
        self._all_exited.clear()
        for process in self.processes:
            if process.is_ending:
                self._kill_later(process, grace_s)
            else:
                self._retire(process, grace_s)
        if self._processes:
            with suppress(TimeoutError):
                await asyncio.wait_for(self._all_exited.wait(), grace_s + _ABANDON_S)
        for timer in (self._shrink_timer, self._ready_timer, self._check_timer):
            if timer is not None:
                timer.cancel()
        self._servers.close()
        for number in list(self._processes):
            self.exited(number, ProcessExit("was killed with its node"))
        for capture in self._orphan_output:
            capture.close()

    # --- inside ---

    def _link_of(self, process: TaskProcess) -> ServerLink:
        return self._links.get(process.number, self._launcher)

    def _ready_of(self, server: ServerLink) -> list[TaskProcess]:
        return [process for process in self._ready if self._links[process.number] is server]

    def _spawn(self, server: ServerLink) -> TaskProcess:
        self._last_number += 1
        process = TaskProcess(
            self._last_number,
            self._loop,
            self._events,
            kill_grace_s=self._settings.kill_grace_s,
            max_output_bytes=self._settings.max_output_bytes,
            max_code_bytes=self._settings.max_code_bytes,
        )
        self._processes[process.number] = process
        self._links[process.number] = server
        server.spawn(process.number, process.endpoints)
        return process

    def _make_ready_soon(self) -> None:
        if self._ready_timer is None and self._warm_count:
            self._ready_timer = self._loop.call_later(_READY_PAUSE_S, self._make_ready)
        if self._check_timer is None:
            self._check_timer = self._loop.call_later(min(_CHECK_S, self._settings.keep_s), self._check_servers)

    def _make_ready(self) -> None:
        """Fork the missing processes for further runs. While tasks use all slots, no other runs can start, and forks
        would only take time from the tasks."""
        self._ready_timer = None
        if self._used_count - len(self._idle) >= self._warm_count:
            return
        # A client keeps its processes. Imports for the next one would take the time of its calls.
        is_calling = any(is_calls(each.run) and self._loop.time() < each.idle_since + _CHECK_S for each in self._idle)
        if is_calling and self._servers.must_import(self._expected):
            self._ready_timer = self._loop.call_later(_CHECK_S / 4, self._make_ready)
            return
        self._fork_missing()

    def _fork_missing(self) -> None:
        with suppress(OSError):  # No descriptors are left. If this lasts, `acquire` will report it.
            server = self._servers.server_for(NO_PROFILE if self._is_memory_short else self._expected)
            self._ready += (self._spawn(server) for _ in range(self._warm_count - len(self._ready_of(server))))
            for other in {self._links[process.number] for process in self._ready} - {server}:
                for process in self._ready_of(other)[_READY_OF_OTHERS:]:
                    self._retire(process, _RETIRE_S)

    def _check_servers(self) -> None:
        """Give up what is only kept for later runs, if it is old or memory is short, and make what they lack."""
        self._check_timer = None
        is_busy = self._used_count > len(self._idle)
        if is_busy and not self._is_memory_short and not self._servers.must_import(self._expected):
            self._fork_missing()  # A long task does not notice this, but its successor would.
        if not any(self._servers) and not any(each.run.startswith(WARM) for each in self._processes.values()):
            self._is_memory_short = False
            return
        self._is_memory_short = out_of_memory.is_short()
        if self._is_memory_short:
            self._invalidate_warm()
        self._shrink_servers(0.0 if self._is_memory_short else self._settings.keep_s)
        self._check_timer = self._loop.call_later(min(_CHECK_S, self._settings.keep_s), self._check_servers)

    def _shrink_servers(self, keep_s: float) -> None:
        """Give up the fork servers that nothing has needed for this time, or that are too many."""
        busy = [self._links[each.number] for each in self._processes.values() if each.assignments]
        self._servers.shrink(busy, self._loop.time() - keep_s)
        ending = [server for server in self._servers if server.is_ending]
        for process in (*self._ready, *(each for each in self._idle if each.run.startswith(WARM))):
            if self._links[process.number] in ending:
                self._retire(process, _RETIRE_S)
        if ending:
            self._expected = NO_PROFILE
        self._servers.close_unused()

    def _invalidate_warm(self) -> None:
        """Let no later run use the processes that warm runs have now."""
        self._outdated_number = max([0, *(each.number for each in self._processes.values() if each.run)])
        for process in [each for each in self._idle if each.run.startswith(WARM)]:
            self._retire(process, _RETIRE_S)

    @property
    def _used_count(self) -> int:
        """The number of processes that belong to a run."""
        return sum(bool(process.run) and not process.is_ending for process in self._processes.values())

    def _evict_idle(self) -> None:
        """Another run now has a process. If there are more processes than slots, end those that have waited for tasks
        of their runs for the longest time."""
        while len(self._idle) > max(self._warm_count, _MOST_IDLE):
            self._retire(min(self._idle, key=lambda each: each.run.startswith(WARM)), _RETIRE_S)
        if len(self._servers) > self._settings.templates:
            self._shrink_servers(self._settings.keep_s)
        cold = [process for process in self._idle if not process.run.startswith(WARM)]
        surplus = self._used_count - len(self._idle) + len(cold) - max(self._warm_count, 1)
        if surplus <= 0 or not cold:
            return
        for process in cold[:surplus]:
            process.idle_until = min(process.idle_until, process.idle_since + _EVICT_S)
        self._shrink()

    def _shrink(self) -> None:
        """End the processes that have been idle for long enough, and schedule the next check."""
        self._shrink_at(None)
        now = self._loop.time()
        for process in [process for process in self._idle if process.idle_until <= now]:
            self._retire(process, _RETIRE_S)
        if self._idle:
            self._shrink_at(min(process.idle_until for process in self._idle))

    def _shrink_at(self, at: float | None) -> None:
        if self._shrink_timer is not None:
            self._shrink_timer.cancel()
        self._shrink_timer = None if at is None else self._loop.call_at(at, self._shrink)

    def _retire(self, process: TaskProcess, grace_s: float) -> None:
        self.withdraw(process)
        self._link_of(process).command(Command.RETIRE, process.number)
        process.disconnect()
        self._kill_later(process, grace_s)

    def _kill_later(self, process: TaskProcess, grace_s: float) -> None:
        process.timers += [
            self._loop.call_later(grace_s, self._link_of(process).command, Command.KILL, process.number),
            self._loop.call_later(grace_s + _ABANDON_S, self.exited, process.number, ProcessExit("cannot be killed")),
        ]

    def exited(self, number: int, end: ProcessExit) -> None:
        """The launcher has reported the end of a process. See `LauncherEvents`."""
        process = self._processes.pop(number, None)
        if process is None:
            return
        del self._links[number]
        if end.oom_bytes and not process.kill_outcome:
            process.oom_bytes = end.oom_bytes
        for timer in process.timers:
            timer.cancel()
        was_retired = process.is_ending and process.head is None
        self.withdraw(process)
        self._events.died(process, end)
        process.disconnect()
        if was_retired:
            self._orphan_output = [capture for capture in (*self._orphan_output, process.capture) if capture.is_open]
        else:
            process.capture.close()
        # This needs a process that has run a task. Otherwise processes that end at once would be replaced forever.
        if process.has_ended_any:
            self._make_ready_soon()
        if not self._processes:
            self._all_exited.set()
