"""A real client and the real cores of several nodes, with a store in memory, simulated time and no sockets.

Attempts run with a `MemoryHost` in forks, which get real signals. A *step* is a request or the end of an attempt.
"""

import math
import multiprocessing
import os
import queue
import random
import signal
import threading
import time
import traceback
import warnings
from collections import deque
from contextlib import suppress
from itertools import count
from multiprocessing.connection import wait

import meshflow.attempts.lookup  # Otherwise each fork would import these.
import meshflow.processes.runner.awaited_calls
import meshflow.processes.runner.library_deadlines
import meshflow.processes.runner.loop_clock
import meshflow.processes.runner.own_cleanup
import meshflow.processes.runner.replay
import meshflow.processes.runner.suspending  # noqa: F401
from meshflow.core.membership.membership_settings import MembershipSettings
from meshflow.core.node import Node
from meshflow.core.node_settings import NodeSettings
from meshflow.core.worker.worker_settings import WorkerSettings
from meshflow.errors import RequestFailed
from meshflow.processes.runner import termination
from meshflow.processes.supervisor.caller_grace import end_request
from meshflow.protocol import wire
from meshflow.protocol.effects import AnswerTask, Ask, Kill, Send, SendTo, Start
from meshflow.protocol.messages import Finished
from meshflow.protocol.outcome_adapter import with_outcome
from meshflow.protocol.outcomes import Cause, Outcome
from meshflow.protocol.records import State, Value
from meshflow.protocol.requests import Append, LoadRun
from meshflow.protocol.structs import replace
from meshflow.protocol.suspension import START_TIMEOUT
from meshflow.protocol.task_calls import AWAIT_CALLS, END_CALLS
from meshflow.store.memory import MemoryStore
from meshflow.version import BUILD
from tests.attempts.inline_mesh import Ended, run_attempt
from tests.client.store_mesh import StoreMesh
from tests.core.builders import member

PATIENCE_S = 60
GRACE_S = 1
"""Until SIGKILL, as for a caller that is cleaning up already, and so ignores a further SIGTERM."""
CLEANUP_S = 5
"""Until SIGKILL for a terminated task that goes on working, as `node.cleanup_s`."""
NODE_STOPPED = Outcome(Cause.KILLED, "the node has stopped")


class Process:
    """Runs one attempt after the other."""

    def __init__(self, folder):
        self.pipe, theirs = multiprocessing.Pipe()
        self.node = self.job = self.kill_outcome = None
        self.kill_at = math.inf
        self.signal_count = 0
        """Those without an answer."""
        with warnings.catch_warnings(action="ignore", category=DeprecationWarning):  # pytest has threads.
            self.pid = os.fork()
        if not self.pid:
            try:
                self.pipe.close()
                Link(theirs).serve(folder)
            except Exception:
                traceback.print_exc()
            finally:
                os._exit(0)
        theirs.close()

    def send(self, message):
        with suppress(OSError):  # Its end is read later.
            self.pipe.send(message)

    def close(self):
        os.kill(self.pid, signal.SIGKILL)
        os.waitpid(self.pid, 0)
        self.pipe.close()


class Link:
    """The store and the owner, as the threads of a fork reach them. Requests are built-in containers: to pickle a class
    of this suite counts as an import by the task, after which each fork would examine all modules of pytest."""

    def __init__(self, pipe):
        self._pipe = pipe
        self._lock = threading.Lock()
        self._numbers = count(1)
        self._answers = {0: queue.SimpleQueue()}

    def serve(self, folder):
        termination.install()
        threading.Thread(target=self._read, name="meshflow-answers").start()
        while True:
            job, code = self._answers[0].get()
            if job.timeout_s:
                self.signal(START_TIMEOUT, {})
            ended = run_attempt(job, code, self, folder)
            with self._lock:
                self._pipe.send(ended)

    def _read(self):
        signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
        with suppress(EOFError, OSError):
            while True:
                number, answer = self._pipe.recv()
                self._answers[number].put(answer)
        os._exit(0)

    def perform(self, content):
        with self._lock:
            number = next(self._numbers)
            self._answers[number] = queue.SimpleQueue()
            self._pipe.send((number, content))
        return self._answers[number].get()

    def signal(self, action, arguments):
        answer = self.perform({"action": action, "arguments": arguments})
        if answer.error:
            raise RequestFailed(answer.error)
        return answer.result


class MemoryMesh(StoreMesh):
    def __init__(self, folder):
        self.memory = MemoryStore()
        super().__init__(self.memory)
        self.cores = {}
        self.step_count = 0
        self.interrupted = set()
        """The names of the tasks whose nodes have died before the log had their ends."""
        self._folder = folder
        self._now = 0.0
        self._wall_offset_s = time.time()
        self._numbers = count()
        self._messages = deque()
        self._idle = []
        self._busy = []
        self._is_timeout_due = False
        self._suspended_timeout_s = None
        """The timeout of a caller that has no process."""

    def close(self):
        while self._idle or self._busy:
            (self._idle or self._busy).pop().close()

    def close_idle(self):
        while self._idle:
            self._idle.pop().close()

    def reset(self):
        """Begin without nodes. Idle processes stay."""
        while self._busy:
            self._busy.pop().close()
        self.cores.clear()
        self.interrupted.clear()
        self._messages.clear()

    def perform(self, requests):
        return self.memory.perform([*map(self._stamped, requests)])

    def _stamped(self, request):
        if isinstance(request, Append):
            return replace(request, batch=replace(request.batch, at=self._wall_offset_s + self._now))
        return request

    def hint(self, message):
        self._messages += [("client", node, message) for node in self.cores]

    # --- nodes ---

    def start(self, *queues):
        """Returns the id of the new node."""
        number = next(self._numbers)
        me = member(f"node{number}", queues=queues or ("workflow", "dag", "task"), build=BUILD)
        settings = NodeSettings(MembershipSettings(), WorkerSettings(slots=2))
        seeds = [f"sim://{node}" for node in self.cores]
        core = Node(me, settings, wire.StoredDefinitions(), random.Random(number), self._now, version="test")
        core.wall.offset_s = self._wall_offset_s
        self.cores[me.id] = core
        self._do(core, core.start(seeds, self._now))
        return me.id

    def equip(self, node, capacity, instruments):
        core = self.cores[node]
        core.bookings.instruments = instruments
        self._do(core, core.set_capacity(capacity, self._now))

    def kill(self, node):
        del self.cores[node]
        for process in self._processes_of(node):
            self.interrupted.add(process.job.name)
            self._busy.remove(process)
            process.close()
        for core in self.cores.values():
            self._do(core, core.disconnected(node, self._now))

    def terminate(self, node):
        """SIGTERM reaches the tasks first, as under systemd or Slurm. Their node still passes their requests on."""
        for process in self._processes_of(node):
            self.interrupted.add(process.job.name)
            process.kill_outcome = NODE_STOPPED
            os.kill(process.pid, signal.SIGTERM)
        kill_at = time.monotonic() + GRACE_S
        self.work_until(
            lambda: time.monotonic() > kill_at or all(each.kill_outcome is not NODE_STOPPED for each in self._busy)
        )
        self._leave(node)

    def drain(self, node):
        core = self.cores[node]
        self._do(core, core.drain(self._now))
        self.work_until(lambda: core.is_drained)
        self._leave(node)

    def _leave(self, node):
        self._do(self.cores[node], self.cores[node].leave(self._now))
        self.kill(node)

    def time_out(self):
        """Let the timeout of a task pass as soon as that task waits."""
        self._is_timeout_due = True

    def _processes_of(self, node):
        return [each for each in self._busy if each.node == node]

    # --- work ---

    @property
    def has_attempts(self):
        return bool(self._busy)

    @property
    def all_wait(self):
        return all(process.is_waiting for process in self._busy)

    def has_ended(self, run):
        return self.perform([LoadRun(run.id)])[0].state.is_final

    def work_until(self, is_done):
        """Time passes only while all attempts wait for answers."""
        give_up_at = time.monotonic() + PATIENCE_S
        self._settle()
        while not is_done():
            assert time.monotonic() < give_up_at, f"stuck with {[each.job.name for each in self._busy]}"
            # The grace of a stopping node passes in real time, in which simulated minutes would go by.
            is_working = any(not each.signal_count or each.kill_outcome is NODE_STOPPED for each in self._busy)
            ready = wait([each.pipe for each in self._busy], 0.1 if is_working else 0)
            if ready:
                self._receive(next(each for each in self._busy if each.pipe in ready))
            elif not is_working:
                self._pass_time()
            else:
                self._kill_overdue()
            self._settle()

    def _kill_overdue(self):
        for process in self._busy:
            if time.monotonic() >= process.kill_at:
                os.kill(process.pid, signal.SIGKILL)

    def _pass_time(self):
        self._now = max(self._now, min(core.deadline() for core in self.cores.values()))
        for process in self._busy:
            if process.kill_outcome:
                os.kill(process.pid, signal.SIGURG)  # As the pool of a node does.
            if self._is_timeout_due and process.job.timeout_s and process.is_waiting and not process.kill_outcome:
                self._end(process, Outcome(Cause.TIMEOUT, "ran longer than its timeout"))
        if self._is_timeout_due and self._suspended_timeout_s:
            self._is_timeout_due = False
            self._wall_offset_s += self._suspended_timeout_s
            for core in self.cores.values():
                core.wall.offset_s = self._wall_offset_s

    def _settle(self):
        """Deliver all messages."""
        while self._messages or any(core.deadline() <= self._now for core in self.cores.values()):
            while self._messages:
                sender, node, message = self._messages.popleft()
                if core := self.cores.get(node):
                    self._do(core, core.handle(sender, message, self._now))
            for core in self.cores.values():
                self._do(core, core.flush(self._now))
            self._now += 1e-4

    def _do(self, core, effects):
        for effect in core.perform(effects):
            match effect:
                case Send(to=node, message=message):
                    self._messages.append((core.id, node, message))
                case SendTo(address=address, message=message):
                    self._messages.append((core.id, address.removeprefix("sim://"), message))
                case Ask(token=token, requests=requests):
                    self._do(core, core.answered(token, self.perform(requests), self._now))
                case Start(job=job, codes=codes):
                    self._start(core.id, job, codes[job.payload])
                case AnswerTask(attempt=attempt, call=number):
                    for process in self._with_attempt(attempt):
                        process.signal_count -= 1
                        process.send((number, effect))
                case Kill(attempt=attempt, reason=reason, is_abrupt=True):
                    for process in self._with_attempt(attempt):
                        process.kill_outcome = Outcome(Cause.KILLED, reason)
                        self._suspended_timeout_s = process.job.timeout_s or self._suspended_timeout_s
                        os.kill(process.pid, signal.SIGKILL)
                case Kill(attempt=attempt, reason=reason):
                    for process in self._with_attempt(attempt):
                        self._end(process, Outcome(Cause.KILLED, reason))

    def _with_attempt(self, attempt):
        return [each for each in self._busy if each.job.attempt == attempt]

    def _start(self, node, job, code):
        process = self._idle.pop() if self._idle else Process(self._folder)
        process.node = node
        process.job = job
        if job.timeout_s:
            self._suspended_timeout_s = None
        process.is_waiting = False
        process.send((0, (job, code)))
        self._busy.append(process)

    def _end(self, process, outcome):
        if process.kill_outcome is None:
            process.kill_outcome = outcome
            process.kill_at = time.monotonic() + CLEANUP_S
            os.kill(process.pid, signal.SIGTERM)

    def _receive(self, process):
        try:
            message = process.pipe.recv()
        except (EOFError, OSError):
            message = None
        match message:
            case Ended() | None:
                self._finish(process, message)
            case (number, {"action": action, "arguments": arguments}):
                self._signal(process, number, action, arguments)
            case (number, requests):
                process.send((number, self.perform(requests)))

    def _signal(self, process, number, action, arguments):
        self.step_count += 1
        process.signal_count += 1
        process.is_waiting = action == AWAIT_CALLS
        process.kill_at = math.inf
        if action == END_CALLS:
            self._is_timeout_due &= process.kill_outcome.cause is not Cause.TIMEOUT
            arguments = end_request(None if process.kill_outcome is NODE_STOPPED else process.kill_outcome)
        self.cores[process.node].task_signal(process.job.attempt, number, action, arguments, None, self._now)

    def _finish(self, process, ended):
        self.step_count += 1
        self._busy.remove(process)
        if ended is None or process.kill_outcome:
            failed = Finished(process.job.attempt, State.FAILED, Value(), None, "", 1.0, 2.0)
            report = with_outcome(failed, process.kill_outcome or Outcome(Cause.CRASHED, "its process has died"))
        else:
            report = ended.report
        if ended is None or process.kill_outcome or process.signal_count:
            process.close()
        else:
            self._idle.append(process)
        if process.kill_outcome is not NODE_STOPPED:
            self.cores[process.node].reported(report, self._now)
