"""Reads the attempts of tasks from the logs of many runs with few requests, and selects the output of tasks."""

from collections.abc import Callable, Iterable, Iterator
from typing import TYPE_CHECKING

from meshflow.core.run.task_table import AttemptRow, attempt_rows, detailed_rows
from meshflow.ids import RunId
from meshflow.protocol.outcomes import Cause, Outcome
from meshflow.protocol.records import Claimed, RunEnded
from meshflow.protocol.requests import ReadLog
from meshflow.protocol.structs import replace
from meshflow.views.output import Line

if TYPE_CHECKING:
    from meshflow.session.runs.handle import RunHandle
    from meshflow.session.runs.session import Session


_BATCH_COUNT = 64
_BATCH_BYTES = 8 * 1024 * 1024


def read_attempts(
    client: "Session",
    dag_runs: Iterable[RunId],
    *,
    with_values: bool = True,
    with_packs: bool = False,
    marks_reused: bool = False,
    is_enough: Callable[[RunId], bool] = lambda _: False,
) -> Iterator[tuple[RunId, AttemptRow]]:
    """The ended attempts in these dag runs. Those of one dag run are in their order. `with_values` is that of
    `ReadLog`. Without `with_packs`, these are only the `detailed_rows`. A log is read no further once
    `is_enough` says so. With `marks_reused`, the attempts that a retry has copied have the cause `REUSED`.

    Raises:
        NoMesh, StoreUnavailable: the mesh or its store did not answer.
    """
    unread = [(run, 0) for run in dag_runs]
    unclaimed = {run for run, _ in unread} if marks_reused else set()
    read_rows = attempt_rows if with_packs else detailed_rows
    while unread:
        batch_of_runs, unread[-_BATCH_COUNT:] = unread[-_BATCH_COUNT:], []
        answers = client.mesh.perform(
            [ReadLog(run, since, _BATCH_BYTES // len(batch_of_runs), with_values) for run, since in batch_of_runs]
        )
        for (run, _), batches in zip(batch_of_runs, answers, strict=True):
            assert isinstance(batches, tuple)
            entries = [entry for batch in batches for entry in batch.entries]
            copied = 0
            if run in unclaimed:  # A retry copies its entries before the first claim.
                copied = next((at for at, entry in enumerate(entries) if isinstance(entry, Claimed)), len(entries))
                yield from ((run, replace(row, outcome=Outcome(Cause.REUSED))) for row in read_rows(entries[:copied]))
                if copied < len(entries):
                    unclaimed.remove(run)
            yield from ((run, row) for row in read_rows(entries[copied:]))
            if batches and not (entries and isinstance(entries[-1], RunEnded)) and not is_enough(run):
                unread.append((run, batches[-1].seq + 1))


def is_part_of(name: str | None, dag: str, task: str) -> bool:
    """Whether `name` is the dag run of a task, or the mapped task of which it is an instance."""
    return name == dag or (task.endswith("]") and name in (mapped := task.rpartition("[")[0], f"{dag}/{mapped}"))


def is_selected(line: Line, task: str | None, attempt: int | None) -> bool:
    """Whether a line is of this task, mapped task or dag run, and of this attempt. None stands for all."""
    return line.is_of(None if is_part_of(task, line.dag, line.task) else task, attempt)


def stored_lines(run: "RunHandle", task: str | None, attempt: int | None) -> Iterator[Line]:
    """The output so far. All output of the run is read only if `task` stands for several tasks."""
    has_lines = False
    for line in run.logs(task=task, attempt=attempt):
        has_lines = True
        yield line
    if task is None or has_lines:
        return
    if any(is_part_of(task, dag.name, each.name) for dag in run.view().dags.values() for each in dag.tasks):
        yield from (line for line in run.logs(attempt=attempt) if is_selected(line, task, attempt))
