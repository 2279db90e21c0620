"""The calls of a client that packs a workflow, and of the process that runs its tasks.

This process plays the node and sends one job at a time, because a real node groups jobs by their durations.
"""

import json
import os
import shutil
import socket
import subprocess
import sys
import time
from collections import Counter
from contextlib import ExitStack
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from meshflow.core.upkeep.code import save_requests
from meshflow.ids import RunId
from meshflow.models import Workflow
from meshflow.packing.submission import Submission, pack
from meshflow.processes.ipc import frames
from meshflow.processes.ipc.fork_requests import COMMAND, Command, Endpoints
from meshflow.protocol import wire
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.client_messages import StoreAnswers
from meshflow.protocol.jobs import Input, InstanceJob, TaskJob
from meshflow.protocol.records import State, Value
from meshflow.protocol.requests import Request
from meshflow.session.runs.creation import creation_requests
from meshflow.store.memory import MemoryStore
from meshflow.system import packet_queue
from meshflow.system.shared_progress import Progress
from tests.costs.counting import Counts, calls_of, fix_clocks, hide_checkout

_RUN = RunId("0123456789abcdef01234567")


def count() -> dict[str, Counts]:
    """By case. The current folder must be empty, and its parent is written to."""
    with ExitStack() as opened:
        server, flows = _ForkServer(opened), _become_program("workflows")
        os.mkdir("../data")
        for number in flows.ROWS:
            Path(f"../data/{number}.txt").write_text(f"b\na\n{number}\n")
        _packed(flows.two_tasks)  # The first time, a client looks at all that is installed.
        return {
            "client: packing two tasks": calls_of(lambda: _packed(flows.two_tasks)),
            "task process: two tasks": _two_tasks(_TaskProcess(server, flows.two_tasks, opened)),
            "task process: 10 rows": _last_rows(_TaskProcess(server, flows.rows, opened)),
            "task process: 10 rows with 100 imports": _last_rows(_TaskProcess(server, flows.importing_rows, opened)),
            "task process: 10 shell steps": _last_rows(_TaskProcess(server, flows.shell_steps, opened)),
        }


def count_pandas() -> dict[str, Counts]:
    """The case has the version in its name, because MeshFlow is called for each `import` that pandas executes."""
    if find_spec("pandas") is None:
        return {}
    with ExitStack() as opened:
        server, flows = _ForkServer(opened), _become_program("pandas_workflow")
        counts = _last_rows(_TaskProcess(server, flows.rows, opened))
    return {f"task process: 10 rows with pandas {flows.pd.__version__}": counts}


def _become_program(module: str) -> Any:
    fix_clocks()
    hide_checkout()
    shutil.copy(Path(__file__).with_name(f"{module}.py"), ".")
    sys.path.insert(0, os.getcwd())
    return import_module(module)


def _packed(flow: Any) -> tuple[Submission, list[Request]]:
    submission = pack(Workflow.from_function(flow), {})
    return submission, creation_requests(submission, _RUN, time.time())[1]


class _ForkServer:
    def __init__(self, opened: ExitStack) -> None:
        self._control, theirs = socket.socketpair()
        self._count = 0
        reader, writer = os.pipe()
        passed = [theirs.detach(), writer]
        command = [sys.executable, "-P", "-m", "tests.costs.fork_server", *map(str, passed)]
        opened.enter_context(subprocess.Popen(command, pass_fds=passed))
        opened.enter_context(self._control)
        self.reports = opened.enter_context(os.fdopen(reader))
        for fileno in passed:
            os.close(fileno)

    def fork(self, endpoints: Endpoints) -> None:
        self._count += 1
        socket.send_fds(self._control, [COMMAND.pack(Command.SPAWN, self._count)], endpoints)
        for fileno in endpoints:
            os.close(fileno)


class _TaskProcess:
    """A new process for the tasks of one workflow."""

    def __init__(self, server: _ForkServer, flow: Any, opened: ExitStack) -> None:
        submission, requests = _packed(flow)
        self._server, self._store = server, MemoryStore()
        if snapshot := submission.snapshot:
            requests += save_requests(snapshot.name, *snapshot.pack(), time.time())
        self._store.perform(requests)
        (dag,) = submission.dags.values()
        self.spec, self._unsent = dag.spec, dict(dag.payloads)
        self.calls: list[Counter[str]] = []
        """Those of each job."""
        self._jobs, jobs = map(opened.enter_context, socket.socketpair(type=socket.SOCK_SEQPACKET))
        self._channel, channel = map(opened.enter_context, socket.socketpair())
        self._frames = frames.FrameReader(2**20)
        self._endpoints = Endpoints(jobs.detach(), channel.detach(), os.pipe()[1], os.pipe()[1], Progress().detach())

    def run(self, kind: type[TaskJob | InstanceJob], **fields: Any) -> frames.TaskEnded:
        number, spec = len(self.calls) + 1, self.spec
        attempt = Attempt(RunId(f"{_RUN}/{spec.name}:1"), number, 1, 1)
        job = kind(attempt=attempt, workflow=spec.name, queue="task", profile=spec.profile, **fields)
        codes, self._unsent = self._unsent, {}
        packet_queue.send(self._jobs, number, frames.pack(frames.RunTask(number, job, codes, False)))
        if number == 1:  # A process that finds no job would rehearse until one comes.
            self._server.fork(self._endpoints)
        ended = self._serve()
        assert (ended.state, ended.is_last) == (State.COMPLETED, False), ended
        self.calls.append(Counter(json.loads(self._server.reports.readline())))
        return ended

    def _serve(self) -> frames.TaskEnded:
        while data := self._channel.recv(frames.READ_BYTES):
            for frame in self._frames.feed(data):
                match frame:
                    case frames.TaskEnded():
                        return frame
                    case frames.StoreCall():
                        self._answer(frame.call, *self._store.perform([wire.decode(Request, frame.request)]))
                    case frames.SignalRequest():
                        self._answer(frame.call, None)
        raise AssertionError("the task process has died")

    def _answer(self, call: int, answer: Any) -> None:
        self._channel.sendall(frames.pack(frames.Reply(call, wire.encode(StoreAnswers(call, (answer,))))))


def _two_tasks(process: _TaskProcess) -> Counts:
    (first, second), (edge,) = process.spec.tasks, process.spec.edges
    value = Value(process.run(TaskJob, name=first.name, payload=first.payload).value)
    process.run(TaskJob, name=second.name, payload=second.payload, inputs=(Input(first.name, edge.slot, value),))
    return sum(process.calls, Counter())


def _last_rows(process: _TaskProcess) -> Counts:
    """Those of the last ten. The first ones import libraries, and look at the host."""
    (task,) = process.spec.tasks
    for index, row in enumerate(process.run(TaskJob, name=task.name, payload=task.payload).rows):
        inputs = (Input(task.name, None, row),)
        process.run(InstanceJob, name=f"{task.name}[{index}]", mapped=task.name, payload=task.payload, inputs=inputs)
    return sum(process.calls[-10:], Counter())
