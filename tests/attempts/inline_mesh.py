"""A real client and the real core of one node, on a store in memory. There is no socket, server or waiting.

Each attempt runs with a `MemoryHost` in a fork, because the hooks that observe it cannot be removed.
"""

import multiprocessing
import os
import random
import tempfile
import time
import traceback
import warnings
from multiprocessing.connection import wait
from pathlib import Path
from typing import NamedTuple

import meshflow.attempts.earlier_calls  # Otherwise each fork would import these.
import meshflow.attempts.earlier_rows
import meshflow.attempts.kept_rows  # noqa: F401
from meshflow.attempts.attempt import AttemptEnd
from meshflow.core.membership.membership_settings import MembershipSettings
from meshflow.core.node import Node
from meshflow.core.node_settings import NodeSettings
from meshflow.core.upkeep.code import FILES
from meshflow.core.worker.worker_settings import WorkerSettings
from meshflow.dependencies.observer import observer
from meshflow.errors import RequestFailed
from meshflow.models import task_notes
from meshflow.pickling import run_data
from meshflow.pickling.error_copies import pickle_for_caller
from meshflow.processes.runner.call_errors import failed_call
from meshflow.processes.runner.failures import failure_outcome
from meshflow.protocol import wire
from meshflow.protocol.effects import AnswerTask, Ask, Start
from meshflow.protocol.jobs import ChainJob, PackJob
from meshflow.protocol.messages import Finished, Returned
from meshflow.protocol.outcome_adapter import with_outcome
from meshflow.protocol.records import State, Value
from meshflow.protocol.requests import GetBlob, LoadRun
from meshflow.protocol.structs import replace
from meshflow.sources import importer
from meshflow.store.memory import MemoryStore
from meshflow.testing.memory_host import MemoryClient, MemoryHost
from tests.client.store_mesh import StoreMesh
from tests.core.builders import ME, member

PATIENCE_S = 120
REPORTED = ("rows", "dependencies", "labels", "needs", "kept", "length", "links", "temporary", "inputs", "error")


class Ended(NamedTuple):
    name: str
    report: Finished
    has_executed: bool
    misses: list


class Signal(NamedTuple):
    action: str
    arguments: dict


class InlineMesh(StoreMesh):
    def __init__(self, folder):
        self.memory = MemoryStore()
        super().__init__(self.memory)
        self.ended = []
        """The attempts of the last run."""
        self._folder = folder
        self._now = 0.0
        self._pipes = {}
        self._busy = {}
        """The attempts that wait for no answer, by their pipes."""
        self._signal_count = 0
        settings = NodeSettings(MembershipSettings(), WorkerSettings(slots=2))
        self._node = Node(member(ME), settings, wire.StoredDefinitions(), random.Random(7), 0.0, version="test")
        self._node.wall.offset_s = time.time()
        self._do(self._node.start((), 0.0))

    def finish(self, run):
        """Work until the run has ended. Time passes only while no attempt is busy."""
        self.ended = []
        until = self._now + PATIENCE_S
        while not self.perform([LoadRun(run.id)])[0].state.is_final:
            assert self._now < until, "the run is stuck"
            self._do(self._node.flush(self._now))
            if self._busy:
                ready = wait([*self._busy], PATIENCE_S)
                assert ready, "an attempt is stuck"
                self._receive(ready[0])
            else:
                self._now = max(self._now, self._node.deadline())
        return run

    def _do(self, effects):
        for effect in self._node.perform(effects):
            match effect:
                case Ask(token=token, requests=requests):
                    self._do(self._node.answered(token, self.memory.perform(requests), self._now))
                case Start(job=PackJob() as pack, codes=codes):
                    for place in range(pack.width):
                        self._start(pack.single(place), codes)
                case Start(job=ChainJob() as chain, codes=codes):
                    for attempt in chain.attempts[1:]:
                        self._node.reported(Returned(attempt), self._now)
                    self._start(chain.single(0), codes)
                case Start(job=job, codes=codes):
                    self._start(job, codes)
                case AnswerTask(attempt=attempt):
                    _, pipe = self._pipes[attempt]
                    self._busy[pipe] = attempt
                    pipe.send(effect)

    def _start(self, job, codes):
        ours, theirs = multiprocessing.Pipe()
        with warnings.catch_warnings(action="ignore", category=DeprecationWarning):  # pytest has threads.
            pid = os.fork()
        if not pid:
            try:
                ours.close()
                theirs.send(run_attempt(job, codes[job.payload], _Parent(theirs), self._folder))
            except BaseException:
                traceback.print_exc()
            finally:
                os._exit(0)
        theirs.close()
        self._pipes[job.attempt] = pid, ours
        self._busy[ours] = job.attempt

    def _receive(self, pipe):
        match pipe.recv():
            case Ended() as ended:
                pid, _ = self._pipes.pop(self._busy.pop(pipe))
                os.waitpid(pid, 0)
                pipe.close()
                self.ended.append(ended)
                self._node.reported(ended.report, self._now)
            case Signal(action, arguments):
                self._signal_count += 1
                self._node.task_signal(self._busy.pop(pipe), self._signal_count, action, arguments, None, self._now)
            case requests:
                pipe.send(self.memory.perform(requests))


class _Parent:
    """The store and the owner, as a fork reaches them."""

    def __init__(self, pipe):
        self._pipe = pipe

    def perform(self, requests):
        with observer.paused():
            self._pipe.send(requests)
            return self._pipe.recv()

    def signal(self, action, arguments):
        answer = self.perform(Signal(action, arguments))
        if answer.error:
            raise RequestFailed(answer.error)
        return answer.result


def run_attempt(job, code, parent, folder):
    client = MemoryClient(parent, parent.signal)
    code_folder = Path(tempfile.mkdtemp(dir=folder))
    importer.provider = importer.SnapshotProvider(
        lambda snapshot: client.ask(GetBlob(snapshot, FILES)), lambda: code_folder, observer.paused
    )
    run_data.fetch_for_task = lambda key, size_bytes: None  # All values are inline.
    task_notes.take()  # Other tests may have left some before the fork.
    observer.listen()
    host = MemoryHost.for_job(job, code, client)
    try:
        end = host.attempt(job)
    except BaseException as error:
        if host.caller is not None:
            host.caller.note_error(error)
        outcome = replace(failure_outcome(error, None), task=failed_call(error))
        end = AttemptEnd(State.FAILED, outcome, b"", None, error=pickle_for_caller(error))
    if host.caller is not None:
        end = host.caller.conclude(end)
    value = Value(end.value, size_bytes=len(end.value))
    more = {name: getattr(end, name) for name in REPORTED}
    report = Finished(job.attempt, end.state, value, end.limit, "", 1.0, 2.0, **more)
    return Ended(
        job.name, with_outcome(report, end.outcome.with_notes(task_notes.take())), host.has_executed, host.misses
    )
