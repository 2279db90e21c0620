"""The work of simulated tasks: short programs instead of pickled code, so that the core runs as with real tasks.

The result of a program depends only on its name and its inputs, so a checker can compute the required result.
"""

import hashlib
import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, fields, replace
from typing import TypedDict

from meshflow.protocol.graph import DagDefinition, DagSpec, Edge, TaskSpec, WorkflowSpec
from meshflow.protocol.jobs import SingleJob
from meshflow.protocol.records import Links, State

_ALWAYS_ENCODED_COUNT = 8
"""The fields of a program before `peak_bytes`."""


class Options(TypedDict, total=False):
    """Fields of a TaskSpec that users set."""

    queue: str
    force_run: bool
    propagate_skip: bool
    retries: int
    retry_delay_s: float
    backoff: float
    timeout_s: float
    priority: int
    at_most_once: bool
    splits: tuple[str, ...]
    follows: tuple[str, ...]
    persist: bool
    needs: str
    limit: str
    row_count: int
    resumes: int
    wait_name: str
    wait_s: float


@dataclass(frozen=True, slots=True)
class Program:
    """A task: work for `duration_s`, then send the signals in order, then end.

    `signals` are (action, argument) pairs: `("start_dag", "sub")`, `("join_dags", "sub:1")`, `("join_dags", "")` for
    all other dag runs, `("join_dags", "mine")` for those that this task has started, `("stop_workflow", "")`. In
    addition, `("push", key)` and `("set", key)` write to the document, `("keep", key)` keeps a blob, and `("print",
    text)` prints. The first `failures` complete executions of a task fail. After them, it ends in `state`. A mapped
    task is split into this number of `rows`, and its instances do the rest. With `is_large`, the result is a blob;
    with `has_large_rows`, the rows are parts of one. It runs out of memory unless it has `peak_bytes`.
    """

    duration_s: float = 0.01
    signals: tuple[tuple[str, str], ...] = ()
    state: State = State.COMPLETED
    limit: tuple[str, ...] | None = None
    failures: int = 0
    rows: int | None = None
    is_large: bool = False
    has_large_rows: bool = False
    peak_bytes: int = 0
    call_depth: int = 0
    """How deep its calls may be nested; 0: it calls no tasks."""
    script_seed: int = 0
    """Determines its calls (`call_scripts.py`)."""
    calls_at_most_once: bool = False
    """Whether some calls below it have `at_most_once`."""
    argument: str = ""
    """What its caller has passed. The result depends on it."""
    is_wait: bool = False
    """Whether it is a `wait_for`, whose result depends on the sent value."""
    group_size: int = 0
    """How many instances of each followed map belong to one of its rows; 0: the one with the same number."""

    def encode(self) -> bytes:
        """The program in place of pickled code."""
        values = [getattr(self, each.name) for each in fields(self)]
        while len(values) > _ALWAYS_ENCODED_COUNT and not values[-1]:
            values.pop()  # So the digests of seeds do not depend on fields that they do not use.
        return json.dumps(values, default=lambda state: state.value).encode()

    @staticmethod
    def decode(code: bytes) -> "Program":
        """The program in `code`."""
        duration_s, signals, state, limit, *rest = json.loads(code)
        pairs = tuple((action, argument) for action, argument in signals)
        return Program(duration_s, pairs, State(state), None if limit is None else tuple(limit), *rest)

    def of(self, *, is_split: bool) -> "Program":
        """The program of the part that splits a list (`is_split`), or of an instance. Splitting takes as long as an
        instance, and never fails."""
        if self.rows is None:
            return self
        if is_split:
            split = Program(self.duration_s, rows=self.rows, has_large_rows=self.has_large_rows, argument=self.argument)
            return replace(split, group_size=self.group_size)
        return replace(self, rows=None)

    def split(self, result: bytes) -> tuple[bytes, ...] | None:
        """The rows of a task with this result; None: the task is not mapped."""
        return None if self.rows is None else tuple(result_of(f"row {index}", [result]) for index in range(self.rows))

    def links(self, job: SingleJob) -> Links | None:
        """Those of the split that this job makes. The members of a group are as far apart as possible."""
        if self.rows is None or not self.group_size:
            return None
        groups = tuple(tuple(range(row, self.rows * self.group_size, self.rows)) for row in range(self.rows))
        return {each.task: groups for each in job.inputs if each.count}


def result_of(name: str, inputs: list[bytes]) -> bytes:
    """The result of a task with this name for these inputs."""
    return hashlib.blake2b(b"\x00".join([name.encode(), *inputs]), digest_size=8).digest()


def result_of_job(job: SingleJob, blobs: Mapping[str, bytes]) -> bytes:
    """The required result of the job's task. `blobs` are the large values among its inputs."""
    values = [item.value for item in job.inputs if not item.count]
    name = job.name if job.called is None else job.called.name
    return result_of(name, [blobs[value.blob] if value.blob else value.inline for value in values])


def define(
    name: str,
    tasks: dict[str, Program],
    edges: Sequence[tuple[str, str]] = (),
    options: Mapping[str, Options] | None = None,
    *,
    autostart: bool = True,
    queue: str = "dag",
) -> DagDefinition:
    """A dag of programs. `edges` connect the names of parents and children; `options` is `{task name: fields of
    TaskSpec}`."""
    names = list(tasks)
    payloads: dict[str, bytes] = {}
    specs = []
    for task, program in tasks.items():
        code = program.encode()
        digest = _digest(code)
        payloads[digest] = code
        given: Options = {"queue": "task", **(options or {}).get(task, {})}
        specs.append(TaskSpec(name=task, payload=digest, **given))
    joined = tuple(Edge(names.index(parent), names.index(child)) for parent, child in edges)
    return DagDefinition(DagSpec(name, autostart, queue, tuple(specs), joined), payloads)


def workflow(name: str, dags: list[DagDefinition], *, clear_data_store: bool = True) -> WorkflowSpec:
    """A workflow of these dags."""
    return WorkflowSpec(
        name,
        "workflow",
        tuple(dag.spec.name for dag in dags),
        tuple(dag.spec.name for dag in dags if dag.spec.autostart),
        tuple(dag.spec.queue for dag in dags),
        clear_data_store,
    )


def without_failures(definition: DagDefinition) -> DagDefinition:
    """The dag with programs that neither fail nor abort the workflow, and with waits that do not time out."""
    codes = {digest: _without_failures(Program.decode(code)).encode() for digest, code in definition.payloads.items()}
    tasks = tuple(
        _without_timeout(task)._replace(payload=_digest(codes[task.payload])) for task in definition.spec.tasks
    )
    payloads = {_digest(code): code for code in codes.values()}
    return DagDefinition(replace(definition.spec, tasks=tasks), payloads)


def _without_timeout(task: TaskSpec) -> TaskSpec:
    """The wait gets another name, so that no wait with a timeout takes its value."""
    return task if task.wait_s is None else task._replace(wait_name=f"awaited {task.wait_name}", wait_s=None)


def _without_failures(program: Program) -> Program:
    is_bad = program.state in (State.FAILED, State.ABORTED)
    return replace(program, failures=0, state=State.COMPLETED if is_bad else program.state)


def _digest(code: bytes) -> str:
    return hashlib.blake2b(code, digest_size=8).hexdigest()
