"""The task processes of one simulated node: each runs a program (`programs.py`) instead of pickled code.

Processes continue while their node is paused, as real ones do. Their messages wait for the node.
"""

from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from typing import cast

from meshflow.core.node import Node
from meshflow.core.worker.worker import STUCK_S
from meshflow.ids import workflow_of
from meshflow.protocol import wire
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.effects import AnswerTask
from meshflow.protocol.jobs import ChainJob, InstanceJob, Job, PackJob, SingleJob, TaskJob
from meshflow.protocol.keys import Part, part_key, value_key
from meshflow.protocol.member import NO_DISK
from meshflow.protocol.messages import Completed, Finished, Output, Returned
from meshflow.protocol.outcome_adapter import with_outcome
from meshflow.protocol.outcomes import Cause, Outcome
from meshflow.protocol.records import State, Usage, Value
from meshflow.protocol.requests import ExtendField, PutBlob, Request, SetFields, WriteOutput
from meshflow.protocol.resources import CPUS, DURATION, GPUS, lacking, total_of
from meshflow.protocol.suspension import SUSPEND
from meshflow.testing.sim.caller import Requests, RunStopping, ScriptedCaller
from meshflow.testing.sim.commits import Commits
from meshflow.testing.sim.programs import Program, result_of, result_of_job
from meshflow.testing.sim.shelves import LARGE_BYTES, Shelf
from meshflow.testing.sim.violation import require
from meshflow.testing.sim.world import Execution, Lifecycle, World

_KILL_S = 0.001
"""The seconds from the order to kill a process to the report of its end."""

_PEAK_SHARE = 0.5
"""The part of its memory that a task has got when it is killed for lack of more."""

_ANSWER_S = 0.0001
"""The seconds for an answer on its way to the process."""


_LONG_S, _LONG_LARGE_S = 0.04, 0.48
"""After this running time of a task, the other tasks of its chain no longer wait for it. The second time is
for a chain that expects large values."""


@dataclass(slots=True)
class _Chain:
    """Tasks that run one after another in the same process."""

    job: ChainJob
    remaining: list[tuple[Attempt, bytes]]
    """The attempts that have not started, with their code."""
    ended: list[Finished] = field(default_factory=list)
    """The ended tasks that were not reported to the node yet."""
    blobs: dict[str, bytes] = field(default_factory=dict)
    """The large inputs of all its tasks."""


@dataclass(slots=True)
class _Process:
    job: SingleJob
    program: Program
    execution: Execution
    is_suspending: bool = False
    step: int = 0
    """The number of signals that it has sent."""
    started: list[str] = field(default_factory=list)
    """The dag runs that it has started."""
    calls: Requests[None] | None = None
    """The rest of its script, once it has begun to call tasks."""

    def read_arguments(self) -> None:
        """Let the result depend on the argument of a call, and on the value of a wait. A timeout fails the task."""
        execution = self.execution
        if self.program.argument:
            execution.result = result_of(self.program.argument, [execution.result])
        if not self.program.is_wait:
            return
        execution.wait = self.job.directives.wait
        require(execution.wait is not None and execution.wait.is_over, f"{execution} has started during its wait")
        if execution.wait is None or execution.wait.value is None:
            self.program = replace(self.program, state=State.FAILED)
        else:
            execution.result = result_of(execution.wait.value.text, [execution.result])

    @property
    def action(self) -> str:
        """The action of its last request."""
        return self.program.signals[self.step - 1][0]

    def arguments(self) -> dict[str, object]:
        """The arguments of its last signal, in the form of `meshflow.models.signal`."""
        action, argument = self.program.signals[self.step - 1]
        match action:
            case "join_dags":
                return {"names": {"": None, "mine": list(self.started)}.get(argument, [argument])}
            case "stop_workflow":
                return {}
            case _:
                return {"name": argument}

    def write(self) -> Request | None:
        """The request of its last step to the store; None: there is none."""
        action, key = self.program.signals[self.step - 1]
        attempt, name = self.job.attempt, self.job.name
        run = workflow_of(attempt.run)
        match action:
            case "push":
                token = f"{attempt}/{self.step}"
                return ExtendField(run, "data", key, (name,), token)
            case "set":
                return SetFields(run, "data", {f"{key}.{name}": attempt.attempt})
            case "keep":
                return PutBlob(run, f"kept/{key}/{name}", name.encode())
            case _:
                return None


class Tasks:
    """The tasks on one node. `flush` is called after each report to the core."""

    def __init__(
        self, world: World, life: Lifecycle, core: Node, commits: Commits, shelf: Shelf, flush: Callable[[], None]
    ) -> None:
        self._world = world
        self._commits = commits
        self._shelf = shelf
        self._life = life
        self._core = core
        self._flush = flush
        self._slots = core.membership.me.slots
        self._processes: dict[Attempt, _Process] = {}
        self._waiting: dict[Attempt, tuple[SingleJob, bytes, dict[str, bytes]]] = {}
        """Jobs with their code and their large inputs."""
        self._fetching: dict[Attempt, None] = {}
        """Jobs whose large inputs are on their way."""
        self._saving: dict[Attempt, None] = {}
        """Attempts whose large results are on their way to the store."""
        self._stuck: dict[Attempt, str] = {}
        self._chains: dict[Attempt, _Chain] = {}
        """The chains by their running attempt, or by the first one that will run."""

    def __len__(self) -> int:
        return len(self._processes) + len(self._waiting) + len(self._fetching)

    @property
    def transferring(self) -> list[Attempt]:
        """The attempts that wait for the transfer of a large value."""
        return [*self._fetching, *self._saving]

    def resize(self, slots: int) -> None:
        """Run at most this number of tasks at the same time from now on."""
        self._slots = slots
        self._fill()

    def start(self, job: Job, codes: dict[str, bytes]) -> None:
        """Run a job when there is a free slot. Each job of a pack runs separately."""
        match job:
            case PackJob():
                for place in range(job.width):
                    self._start(job.single(place), codes)
            case ChainJob():
                remaining = [(attempt, codes[code]) for attempt, code in zip(job.attempts, job.payloads, strict=True)]
                self._chains[job.attempt] = _Chain(job, remaining[1:])
                self._start(job.single(0), codes)
            case TaskJob() | InstanceJob():
                self._start(job, codes)
            case _:
                raise AssertionError(f"the simulator has no clients that make calls: {job}")

    def _start(self, job: SingleJob, codes: dict[str, bytes]) -> None:
        code = codes[job.payload]
        assert job.attempt not in self._processes, f"{job.attempt} is running here already"
        assert job.attempt not in self._waiting, f"{job.attempt} is waiting here already"
        assert job.attempt not in self._fetching, f"{job.attempt} is waiting here already"
        chain = self._chains.get(job.attempt)
        values = job.blobs if chain is None else chain.job.blobs
        if not values:
            self._waiting[job.attempt] = (job, code, {})
            self._fill()
            return

        def fetched(blobs: dict[str, bytes]) -> None:
            if any(value.holder and value.blob in blobs for value in values):
                self._core.inventory.note_fetched(job.attempt.run, self._world.clock.now)
            if job.attempt not in self._fetching:
                return
            del self._fetching[job.attempt]
            missing = tuple(value.blob for value in values if value.blob not in blobs)
            if chain is not None:
                chain.blobs = blobs
            if missing and chain is not None:
                self._break_chain(job.attempt)
                self._start(job, codes)
            elif missing:
                self._core.reported(Returned(job.attempt, lacks=missing), self._world.clock.now)
            else:
                self._waiting[job.attempt] = (job, code, blobs)
                self._fill()
            self._flush()

        self._fetching[job.attempt] = None
        self._shelf.fetch(values, fetched)

    def recall(self, attempts: Sequence[Attempt]) -> None:
        """Take back the tasks that have not started."""
        for attempt in attempts:
            if attempt in self._fetching or attempt in self._waiting:
                self._withdraw(attempt)
                self._core.reported(Returned(attempt), self._world.clock.now)

    def _withdraw(self, attempt: Attempt) -> None:
        self._fetching.pop(attempt, None)
        self._waiting.pop(attempt, None)
        self._break_chain(attempt)

    def _break_chain(self, attempt: Attempt) -> None:
        """End the chain at this attempt: report its ended tasks, and return those that have not started."""
        if (chain := self._chains.pop(attempt, None)) is None:
            return
        self._report_ended(chain)
        for remaining, _ in chain.remaining:
            self._core.reported(Returned(remaining), self._world.clock.now)

    def _report_ended(self, chain: _Chain) -> None:
        ended, chain.ended = chain.ended, []
        for finished in ended[:1]:
            columns = [(each.attempt.task, each.value.inline, each.started_at, each.ended_at) for each in ended]
            self._core.reported(Completed(finished.attempt, *zip(*columns, strict=True)), self._world.clock.now)

    def _continue_chain(self, finished: Finished, process: _Process) -> bool:
        """Start the next task of a chain, if there is one and the task before has only returned a value."""
        chain, program = self._chains.get(finished.attempt), process.program
        is_plain = finished.state is State.COMPLETED and finished.limit is None and finished.rows is None
        must_wait = program.signals or program.call_depth or (program.is_large and process.job.persist)
        if chain is None or not chain.remaining or not is_plain or must_wait:
            return False
        del self._chains[finished.attempt]
        result = self._pass_on(chain, finished) if program.is_large else finished.value
        if not program.is_large:
            chain.ended.append(finished)
        if chain.job.more_number:  # The attempts of one report have one number.
            self._report_ended(chain)
        attempt, code = chain.remaining.pop(0)
        self._chains[attempt] = chain
        self._begin(chain.job.single(len(chain.job.more) - len(chain.remaining), result), code, chain.blobs)
        if program.is_large or chain.job.more_number:
            self._flush()
        return True

    def _pass_on(self, chain: _Chain, finished: Finished) -> Value:
        """Report a large result with which a chain continues."""
        key = value_key(finished.attempt, persist=False)
        self._world.contents[key] = chain.blobs[key] = finished.value.inline
        self._shelf.blobs[key] = finished.value.inline
        value = Value(b"", key, LARGE_BYTES, self._core.id)
        self._report_ended(chain)
        self._core.reported(replace(finished, value=value), self._world.clock.now)
        return value

    def _fill(self) -> None:
        while self._waiting and len(self._processes) < self._slots:
            attempt = next(iter(self._waiting))
            self._begin(*self._waiting.pop(attempt))

    def _begin(self, job: SingleJob, code: bytes, blobs: dict[str, bytes]) -> None:
        program = Program.decode(code).of(is_split=isinstance(job, TaskJob))
        inputs = tuple(item.task for item in job.inputs)
        now = self._world.clock.now
        wait_s = self._core.bookings.use_permit(job.attempt, 0.0, now) if job.needs.period_s else 0.0
        execution = Execution(job.attempt, job.name, self._core.id, now + wait_s, inputs, result_of_job(job, blobs))
        self._world.executions.append(execution)
        self._world.trace("start", self._core.id, repr(job.attempt))
        self._processes[job.attempt] = process = _Process(job, program, execution)
        process.read_arguments()
        self._check_room(job)
        if job.needs.devices:
            wait_s += self._load_model(job)
        is_doomed = self._life.error or self._life.is_hanging
        self._later(
            _KILL_S if is_doomed else wait_s + program.duration_s * self._life.slowness, process, self._continue
        )
        if chain := self._chains.get(job.attempt):
            self._later(_LONG_LARGE_S if chain.job.expects_large else _LONG_S, process, self._on_slow_task)
        if job.timeout_s is not None:
            self._later(job.timeout_s, process, lambda process: self._end(process, Outcome(Cause.TIMEOUT, "timed out")))

    def _load_model(self, job: SingleJob) -> float:
        """The seconds that a job needs for this; 0: its process has the model."""
        process = workflow_of(job.attempt.run), job.needs.cpus, job.needs.devices
        devices = [(self._core.id, device) for device in job.needs.devices]
        if all(self._world.device_processes.get(device) == process for device in devices):
            return 0.0
        self._world.device_processes.update(dict.fromkeys(devices, process))
        self._world.load_count += 1
        return self._world.load_s

    def _check_room(self, job: SingleJob) -> None:
        """The processes, with that of this job, have no more than the node. Those that send requests may have lent
        their cpus."""
        me, processes = self._core.membership.me, self._processes.values()
        groups = Counter((each.job.needs, each.step > 0) for each in processes)  # Most have the same needs.
        used: Counter[str] = Counter()
        for (needs, has_sent), count in groups.items():
            amounts = {**needs.amounts, CPUS: 0 if has_sent else needs.slots, DURATION: 0}
            used.update({name: count * amount for name, amount in amounts.items()})
        over = lacking(used, {**total_of(me), CPUS: me.slots})
        require(not over, f"with {job.attempt}, node {me.name} is overbooked: {dict(used)}")
        devices = [device for each in processes for device in each.job.needs.devices]
        require(len(set(devices)) == len(devices) == used[GPUS], f"node {me.name} has given out the devices {devices}")

    def _on_slow_task(self, process: _Process) -> None:
        self._break_chain(process.job.attempt)
        self._flush()

    def kill(self, attempt: Attempt, reason: str) -> None:
        """End the attempt's process."""
        if attempt in self._processes:
            self._later(
                _KILL_S, self._processes[attempt], lambda process: self._end(process, Outcome(Cause.KILLED, reason))
            )
        elif attempt in self._waiting or attempt in self._fetching:
            self._withdraw(attempt)
            now = self._world.clock.now
            failed = Finished(attempt, State.FAILED, Value(), None, "", now, now)
            self._core.reported(with_outcome(failed, Outcome(Cause.KILLED, reason)), now)
        else:
            for first, chain in list(self._chains.items()):
                if any(remaining == attempt for remaining, _ in chain.remaining):
                    self._break_chain(first)

    def answer(self, answer: AnswerTask) -> None:
        """Pass the answer to the process that waits for this signal."""
        process = self._processes.get(answer.attempt)
        if process is None:
            return
        assert answer.call == process.step, f"{answer} came to a process that has asked {process.step} times"
        if process.calls is not None:
            self._later(_ANSWER_S, process, lambda process: self._continue_calls(process, answer))
            return
        if process.action == "start_dag" and isinstance(answer.result, dict) and answer.result["dag_name"]:
            process.started.append(answer.result["dag_name"])
        if process.action == "join_dags" and not answer.error:
            process.execution.joined.append((self._world.clock.now, tuple(process.started)))
        self._later(_ANSWER_S, process, self._continue)

    def end_all(self) -> None:
        """End all processes, because the node is killed."""
        self._processes.clear()
        self._waiting.clear()
        self._fetching.clear()
        self._chains.clear()

    def _later(self, seconds: float, process: _Process, action: Callable[[_Process], None]) -> None:
        def act() -> None:
            if self._processes.get(process.job.attempt) is process:
                action(process)

        self._world.clock.after(seconds, lambda: self._life.do(act))

    def _continue(self, process: _Process) -> None:
        """Send the next signal, or end."""
        if self._life.is_hanging:
            self._later(STUCK_S, process, self._on_hang)
            return
        if process.program.call_depth and not self._life.error:
            process.execution.is_caller = True
            caller = ScriptedCaller(process.execution, self._world.content)
            process.calls = caller.run(process.program, lambda: self._must_fail(process))
            self._continue_calls(process, None)
            return
        if process.step == len(process.program.signals):
            process.execution.is_on_broken_host = self._life.error is not None
            self._end(process, self._life.error)
            return
        process.step += 1
        attempt, now = process.job.attempt, self._world.clock.now
        if process.action == "print":
            self._print(process)
            return
        if (write := process.write()) is not None:
            self._write(write, process)
            return
        self._core.task_signal(attempt, process.step, process.action, process.arguments(), None, now)
        self._flush()

    def _continue_calls(self, process: _Process, answer: AnswerTask | None) -> None:
        """Send the next request of a caller, or end. `answer` None: this is its first request."""
        assert process.calls is not None
        if answer is not None and not isinstance(answer.result, bytes) and not process.is_suspending:
            self._end(process, Outcome(Cause.RAISED, answer.error))
            return
        try:
            action, request = next(process.calls) if answer is None else process.calls.send(cast(bytes, answer.result))
        except StopIteration:
            self._end(process, None)
        except RunStopping:
            process.program = replace(process.program, state=State.STOPPED, failures=0)
            self._end(process, None)
        else:
            process.step += 1
            process.is_suspending = action == SUSPEND
            arguments: dict[str, object] = {"request": wire.encode(request)}
            self._core.task_signal(process.job.attempt, process.step, action, arguments, None, self._world.clock.now)
            self._flush()

    def _must_fail(self, process: _Process) -> bool:
        attempt = process.job.attempt
        return self._world.failures[attempt.run, attempt.task] < process.program.failures

    def _on_hang(self, process: _Process) -> None:
        self._stuck[process.job.attempt] = NO_DISK
        self._core.set_stuck(self._stuck, NO_DISK)
        self._flush()

    def _write(self, request: Request, process: _Process) -> None:
        def reply(answers: Sequence[object]) -> None:
            assert answers == [True], f"{request} was answered {answers}"
            self._later(_ANSWER_S, process, self._continue)

        self._commits.ask_for_task([request], reply)

    def _print(self, process: _Process) -> None:
        job, now = process.job, self._world.clock.now
        text = process.program.signals[process.step - 1][1].encode()
        offset = len(text) * (process.step - 1)
        chunk = WriteOutput(job.attempt.run, job.name, job.attempt.attempt, "stdout", offset, text, now)
        self._core.reported(Output(job.attempt, chunk), now)
        self._flush()
        self._later(_ANSWER_S, process, self._continue)

    def _end(self, process: _Process, killed: Outcome | None) -> None:
        attempt, program, now = process.job.attempt, process.program, self._world.clock.now
        del self._processes[attempt]
        task = (attempt.run, attempt.task)
        memory_bytes = process.job.needs.memory_bytes
        is_short = not killed and program.peak_bytes > memory_bytes
        killed = Outcome(Cause.OUT_OF_MEMORY, "it ran out of memory") if is_short else killed
        must_fail = not killed and self._must_fail(process)
        self._world.failures[task] += must_fail
        state = State.FAILED if killed or must_fail else program.state
        execution = process.execution
        execution.ended_at, execution.state = now, state
        execution.has_planned_failure = state is State.FAILED and not killed
        value = Value(execution.result) if state is State.COMPLETED else Value()
        rows = program.split(execution.result) if state is State.COMPLETED else None
        values = None if rows is None else tuple(map(Value, rows))
        times = (execution.started_at, now)
        finished = Finished(attempt, state, value, program.limit, "", *times, values, links=program.links(process.job))
        if state is not State.COMPLETED:
            cause = Cause.RUN_STOPPED if execution.is_caller and state is State.STOPPED else Cause.RAISED
            finished = with_outcome(finished, killed or Outcome(cause, f"it was told to end as {state.value}"))
        if is_short:
            finished = replace(finished, usage=Usage(0.0, int(_PEAK_SHARE * program.peak_bytes)))
        if self._continue_chain(finished, process):
            return
        has_large_input = attempt in self._chains and bool(process.job.blobs)
        self._break_chain(attempt)
        if program.is_large and state is State.COMPLETED:
            self._store_large(finished, process.job)
        elif program.has_large_rows and rows and not process.job.persist:
            self._report(replace(finished, rows=self._shelve(attempt, rows)), now)
        elif has_large_input:
            self._core.reported(finished, now)
        else:
            self._report(finished, now)
        if killed and execution.is_caller:
            self._flush()  # It may have lent its slot, which the node takes back before it starts another process.
        self._fill()
        self._flush()

    def _report(self, finished: Finished, now: float) -> None:
        """Report the end of a task in the same way as a real node: in a column, if it has no special fields."""
        attempt, data = finished.attempt, finished.value.inline
        if finished.state is State.COMPLETED and finished.limit is None and finished.rows is None:
            times = (finished.started_at,), (finished.ended_at,)
            self._core.reported(Completed(attempt, (attempt.task,), (data,), *times), now)
        else:
            self._core.reported(finished, now)

    def _shelve(self, attempt: Attempt, rows: Sequence[bytes]) -> tuple[Value, ...]:
        """Keep rows of one size as the parts of a blob."""
        key, size_bytes = value_key(attempt, persist=False), len(rows[0])
        self._shelf.blobs[key] = whole = b"".join(rows)
        keys = [part_key(Part(key, len(whole), at, size_bytes)) for at in range(0, len(whole), size_bytes)]
        self._world.contents.update(zip(keys, rows, strict=True))
        return tuple(Value(b"", each, LARGE_BYTES, self._core.id) for each in keys)

    def _store_large(self, finished: Finished, job: SingleJob) -> None:
        """Store a large result: it stays here, or is copied to the store before the end is reported."""
        attempt, data = finished.attempt, finished.value.inline
        key = value_key(attempt, persist=job.persist)
        self._world.contents[key] = data
        if not job.persist and not self._core.must_store(finished):
            self._shelf.blobs[key] = data
            value = Value(b"", key, LARGE_BYTES, self._core.id)
            self._core.reported(replace(finished, value=value), self._world.clock.now)
            return

        def reply(answers: Sequence[object]) -> None:
            self._saving.pop(attempt, None)
            value = Value(b"", key, LARGE_BYTES)
            self._core.reported(replace(finished, value=value), self._world.clock.now)
            self._flush()

        self._saving[attempt] = None
        self._commits.ask_for_task([PutBlob(workflow_of(attempt.run), key, data)], reply)
