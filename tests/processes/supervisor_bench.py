"""An executor with real task processes, and what a test wants to know of it.

Tasks are functions inside of tests: those are pickled by value, so that a task process need not import the test module.
"""

import asyncio
import itertools
import os
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import Any

from meshflow.ids import RunId
from meshflow.models.task import BaseTask
from meshflow.models.task_data import MultiTaskData, TaskData
from meshflow.packing import bundles, datasets
from meshflow.packing.datasets import load_data
from meshflow.processes.supervisor.pool import SupervisorSettings
from meshflow.processes.supervisor.supervisor import Supervisor
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.directives import NO_DIRECTIVES, Directives
from meshflow.protocol.jobs import ChainJob, Input, PackJob, TaskJob
from meshflow.protocol.messages import Completed, Finished, Output, Returned
from meshflow.protocol.profile import Profile
from meshflow.protocol.records import State, Value
from meshflow.protocol.requests import GetBlob, Request, WriteOutput
from meshflow.system import linux
from meshflow.system.memory_file import MemoryFile
from meshflow.tasks.python_task import PythonTask
from meshflow.values.pending_file import PendingFile
from tests.patience import PATIENCE_S

WORKFLOW = RunId("0123456789abcdef01234567")
RUN = RunId(f"{WORKFLOW}/main:1")
OTHER_RUN = RunId("76543210fedcba9876543210/main:1")
NODE_NAME = "bench"


class Signal:
    """A signal, or a request to the store, that waits to be answered."""

    def __init__(
        self, attempt: Attempt, call: int, action: str, arguments: dict[str, object], data: bytes | None
    ) -> None:
        self.attempt, self.call, self.action, self.arguments, self.data = attempt, call, action, arguments, data


class SupervisorBench:
    """An executor, the loop it lives in, and all that was heard from it."""

    def __init__(self, settings: SupervisorSettings | None = None) -> None:
        self.loop = asyncio.new_event_loop()
        self.supervisor = Supervisor(settings or SupervisorSettings(), NODE_NAME, self.loop, self)
        self.chunks: list[tuple[Attempt, WriteOutput]] = []
        self.signals: list[Signal] = []
        self.requests: list[tuple[Attempt, int, Request]] = []
        self.parts: list[tuple[Attempt, int]] = []
        """Batches that go on with so many of their calls."""
        self.ends: dict[Attempt, Finished] = {}
        self.files: dict[Attempt, MemoryFile] = {}
        """Large results, which are in `ends`, too."""
        self._numbers = itertools.count(1)
        self._news = asyncio.Event()

    # --- SupervisorEvents ---

    def reported(self, report: Completed | Output | Returned) -> None:
        """Heard from the executor."""
        match report:
            case Completed():
                self.completed(report)
            case Output():
                self.output(report.attempt, report.chunk)
            case Returned():
                self.split_off(report.attempt, report.started_count)

    def output(self, attempt: Attempt, chunk: WriteOutput) -> None:
        """Heard from the executor."""
        assert attempt not in self.ends, "output after the end"
        self.chunks.append((attempt, chunk))
        self._news.set()

    def signal(
        self, attempt: Attempt, call: int, action: str, arguments: dict[str, object], data: bytes | None
    ) -> None:
        """Heard from the executor."""
        self.signals.append(Signal(attempt, call, action, arguments, data))
        self._news.set()

    def store_request(self, attempt: Attempt, call: int, request: Request) -> None:
        """Heard from the executor."""
        if isinstance(request, GetBlob) and request.key == "workflow":  # The task has no run.
            self.supervisor.answer(attempt, call, None)
            return
        self.requests.append((attempt, call, request))
        self._news.set()

    def finished(self, finished: Finished, result: MemoryFile | None = None, *, persist: bool = False) -> None:
        """Heard from the executor."""
        if isinstance(result, PendingFile) and not result.is_complete:
            self.files[finished.attempt] = result
        elif result is not None:
            self.files[finished.attempt] = result
            finished = replace(finished, value=Value(result.flatten(), size_bytes=len(result)))
        assert finished.attempt not in self.ends, "finished twice"
        self.ends[finished.attempt] = finished
        self._news.set()

    def passed_on(self, finished: Finished, result: MemoryFile) -> None:
        """Heard from the executor."""
        self.finished(finished, result)

    def terminated(self, finished: Finished) -> None:
        """Heard from the executor."""
        self.finished(finished)

    def completed(self, completed: Completed) -> None:
        """Heard from the executor."""
        columns = completed.attempts, completed.values, completed.started_at, completed.ended_at
        for attempt, data, started_at, ended_at in zip(*columns, strict=True):
            value = Value(data, size_bytes=len(data))
            self.finished(Finished(attempt, State.COMPLETED, value, None, "", started_at, ended_at))

    def differs(self, job, fit) -> None:
        raise AssertionError(fit)

    def split_off(self, attempt: Attempt, started_count: int) -> None:
        """Heard from the executor."""
        assert attempt not in self.ends, "parted after the end"
        self.parts.append((attempt, started_count))
        self._news.set()

    # --- for tests ---

    def start(
        self,
        task: Callable[..., object] | BaseTask,
        *,
        inputs: Sequence[tuple[str, str | None, Mapping[str, object]]] = (),
        initial: MultiTaskData | None = None,
        timeout_s: float | None = None,
        files: Mapping[str, MemoryFile] | None = None,
        run: RunId = RUN,
        profile: Profile | None = None,
        directives: Directives = NO_DIRECTIVES,
    ) -> Attempt:
        """Start a task, or a function as the callback of one. `files` are what parents of these names hand on."""
        made = task if isinstance(task, BaseTask) else PythonTask("work", task)  # type: ignore[arg-type]
        digests, codes = bundles.pack_tasks([made])
        attempt = Attempt(run, 0, next(self._numbers), 1)
        job = TaskJob(
            attempt=attempt,
            name=made.name,
            workflow="flow",
            queue="task",
            payload=digests[0],
            inputs=(
                *(Input(name, slot, value_of(data)) for name, slot, data in inputs),
                *(Input(name, None, Value(b"", name, len(file))) for name, file in (files or {}).items()),
            ),
            initial=None if initial is None else Value(datasets.dump_inline(initial)),
            timeout_s=timeout_s,
            profile=b"" if profile is None else profile.encoded(),
            directives=directives,
        )
        self.supervisor.start(job, codes, files or {})
        return attempt

    def start_pack(self, tasks: Sequence[BaseTask]) -> list[Attempt]:
        """Start tasks of one dag as a pack. They differ in their names only."""
        digests, codes = bundles.pack_tasks(tasks)
        assert len(set(digests)) == 1
        number = next(self._numbers)
        names = [task.name for task in tasks]
        first, more = Attempt(RUN, 0, number, 1), tuple(range(1, len(tasks)))
        job = PackJob(
            attempt=first,
            name=names[0],
            workflow="flow",
            queue="task",
            payload=digests[0],
            more=more,
            more_names=tuple(names[1:]),
        )
        self.supervisor.start(job, codes)
        return list(job.attempts)

    def start_chain(self, tasks: Sequence[BaseTask], room_bytes: int = 0, **fields: Any) -> list[Attempt]:
        """Start tasks of which each gets what the one before it gives, in one job."""
        digests, codes = bundles.pack_tasks(tasks)
        number = next(self._numbers)
        names = [task.name for task in tasks]
        more = tuple(range(1, len(tasks)))
        job = ChainJob(
            attempt=Attempt(RUN, 0, number, 1),
            name=names[0],
            workflow="flow",
            queue="task",
            payload=digests[0],
            more=more,
            more_names=tuple(names[1:]),
            more_payloads=tuple(digests[1:]),
            **fields,
        )
        self.supervisor.start(job, codes, room_bytes=room_bytes)
        return list(job.attempts)

    def start_alike(self, tasks: Sequence[BaseTask]) -> list[Attempt]:
        """Start tasks of one dag."""
        digests, codes = bundles.pack_tasks(tasks)
        attempts = [Attempt(RUN, task, next(self._numbers), 1) for task in range(len(tasks))]
        for task, attempt, digest in zip(tasks, attempts, digests, strict=True):
            self.supervisor.start(
                TaskJob(attempt=attempt, name=task.name, workflow="flow", queue="task", payload=digest), codes
            )
        return attempts

    def run_alike(self, tasks: Sequence[BaseTask]) -> list[Finished]:
        """Run tasks of one dag."""
        return [self.end(attempt) for attempt in self.start_alike(tasks)]

    def end(self, attempt: Attempt) -> Finished:
        """Wait until an attempt has ended."""
        self.until(lambda: attempt in self.ends)
        return self.ends[attempt]

    def run(self, task: Callable[..., object] | BaseTask, **options: Any) -> Finished:
        """Start a task and wait for its end."""
        return self.end(self.start(task, **options))

    def large_result(self, attempt: Attempt) -> MultiTaskData:
        """The content of the file of an attempt, which is first written if necessary."""
        self.end(attempt)
        file = self.files[attempt]
        if isinstance(file, PendingFile):
            file.write(self._news.set)
            self.until(lambda: file.is_complete)
        return load_data(file)

    def still_works(self) -> bool:
        """Whether the next task runs."""
        return self.run(lambda *_: None).state is State.COMPLETED

    def until(self, condition: Callable[[], object]) -> None:
        """Let the loop run until something that was heard makes `condition` true."""

        async def wait() -> None:
            while not condition():
                self._news.clear()
                await self._news.wait()

        self.loop.run_until_complete(asyncio.wait_for(wait(), PATIENCE_S))

    def until_seen(self, condition: Callable[[], object]) -> None:
        """Let the loop run until something comes true of which nothing is heard."""

        def probe() -> None:
            self._news.set()
            if not is_over:
                self.loop.call_later(0.005, probe)

        is_over = False
        probe()
        try:
            self.until(condition)
        finally:
            is_over = True

    def printed(self, attempt: Attempt, stream: str = "stdout") -> str:
        """What an attempt has printed so far; fails if chunks do not follow each other."""
        text = b""
        for each, chunk in self.chunks:
            if each == attempt and chunk.stream == stream:
                assert chunk.offset == len(text), "a gap in the output"
                text += chunk.data
        return text.decode()

    def until_printed(self, attempt: Attempt, count: int = 1) -> list[str]:
        """Wait for so many lines of an attempt, and return them."""
        self.until(lambda: self.printed(attempt).count("\n") >= count)
        return self.printed(attempt).splitlines()

    def until_gone(self, *pids: int) -> None:
        """Wait for the end of the first of these processes."""
        gone = asyncio.Event()
        watches: list[int] = []
        try:
            for pid in pids:
                watches.append(linux.pidfd_open(pid))
                self.loop.add_reader(watches[-1], gone.set)
        except ProcessLookupError:
            gone.set()
        try:
            self.loop.run_until_complete(asyncio.wait_for(gone.wait(), PATIENCE_S))
        finally:
            for watch in watches:
                self.loop.remove_reader(watch)
                os.close(watch)

    def close(self, grace_s: float = 5.0) -> None:
        """End it all; a second time does nothing."""
        if self.loop.is_closed():
            return
        self.loop.run_until_complete(self.supervisor.close(grace_s))
        self.loop.close()


def value_of(data: Mapping[str, object]) -> Value:
    """What a task that returned `data` has handed on."""
    pickled = datasets.dump_inline(MultiTaskData(dataset=TaskData(dict(data))))
    return Value(pickled, size_bytes=len(pickled))


def data_of(finished: Finished) -> dict[str, Any]:
    """The data that a task has handed on."""
    assert finished.reason == "", finished.reason
    handed_on = load_data(finished.value.inline)
    found: dict[str, Any] = handed_on.default_dataset.data
    return found


def is_alive(pid: int) -> bool:
    """Whether a process exists and is more than a zombie."""
    try:
        with open(f"/proc/{pid}/stat") as file:
            return file.read().rpartition(")")[2].split()[0] != "Z"
    except (FileNotFoundError, ProcessLookupError):  # the second: it ended between opening and reading
        return False
