"""The waits of a run that need a value, as people and programs see them."""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from meshflow.core.run.unanswered import unanswered
from meshflow.protocol.inbox import FoundWait, SentValue, ValueWait, wait_id
from meshflow.protocol.noted_adapter import with_values
from meshflow.protocol.records import Batch
from meshflow.protocol.structs import replace
from meshflow.views.run import DagView, RunView


class OpenWait(NamedTuple):
    """A `wait_for` that needs a value. Answer it with `run.send(wait.name, value, id=wait.id)`."""

    id: str | None
    """None while a node of version 0.4.0 manages the run."""
    name: str
    about: str
    task: str
    label: str
    """The input of the task that has called it, such as the row of a map."""
    dag: str
    type: str
    """The name of the type that the value must have; empty: any."""
    since: float
    until: float | None
    """The time of its timeout, as from `time.time()`; None: it has none."""
    command: str


def begun_waits(dag: DagView) -> Iterator[tuple[int, ValueWait]]:
    """The waits for values that have begun, with the numbers of their tasks."""
    for number, task in enumerate(dag.tasks):
        if task.wait and dag.spec_of(number).takes_value:
            yield number, task.wait if task.wait.id else _completed(task.wait, dag, number)


def _completed(wait: ValueWait, dag: DagView, task: int) -> ValueWait:
    """A node of version 0.4.0 has written the entry, or has passed it on without its new fields."""
    own_id = wait_id(dag.run, task)
    return replace(wait, id=own_id if own_id in wait.command else "", about=dag.spec_of(task).wait_about)


def open_waits(view: RunView, inbox: Sequence[Batch], now: float) -> list[OpenWait]:
    """The waits for which the inbox has no value. Those of a dag run are in the order in which they get values."""
    found = []
    for dag in () if view.state.is_final else view.dags.values():
        waits = dict(begun_waits(dag))
        tasks = _open_tasks(dag, waits, inbox, now)
        found += [as_open(dag.name, _describe(view, dag, task, waits[task], 1)) for task in tasks]
    return found


def find_waits(
    view: RunView, inbox: Sequence[Batch], sent: SentValue, key_seq: int | None, now: float
) -> dict[str, FoundWait]:
    """What the owner of each dag run would find for a value (`WaitAnswer`)."""
    found = {}
    for dag in view.dags.values():
        waits = dict(begun_waits(dag))
        open_tasks = [] if view.state.is_final else _open_tasks(dag, waits, inbox, now)
        if sent.context:
            tasks = [task for task, wait in waits.items() if wait.id == sent.context]
        elif key_seq is not None:
            tasks = [task for task, wait in waits.items() if wait.seq == key_seq]
        else:
            tasks = [task for task in open_tasks if waits[task].name == sent.name]
        if tasks:
            found[dag.name] = _describe(view, dag, tasks[0], waits[tasks[0]], len({*tasks} & {*open_tasks}))
    return found


def as_open(dag: str, found: FoundWait) -> OpenWait:
    """The public form of a wait in the dag run with this name."""
    wait = found.wait
    return OpenWait(
        id=wait.id or None,
        name=wait.name,
        about=wait.about,
        task=found.task,
        label=found.label,
        dag=dag,
        type=found.type,
        since=wait.since,
        until=wait.until,
        command=wait.command,
    )


def _describe(view: RunView, dag: DagView, number: int, wait: ValueWait, open_count: int) -> FoundWait:
    task = dag.tasks[number]
    has_ended = task.state.is_final or view.state.is_final
    return FoundWait(wait, task.name, task.label, dag.spec_of(number).wait_type, has_ended, open_count)


def _open_tasks(dag: DagView, waits: dict[int, ValueWait], inbox: Sequence[Batch], now: float) -> list[int]:
    used = {wait.seq for wait in waits.values()}
    addressed = set()
    sent_at: dict[str, list[float]] = {}
    for batch, value in with_values(each for each in inbox if each.seq not in used):
        if value.context:
            addressed.add(value.context)
        else:
            sent_at.setdefault(value.name, []).append(batch.at)
    unfinished = {task: wait for task, wait in waits.items() if not (wait.is_over or dag.tasks[task].state.is_final)}
    return [*unanswered(unfinished, addressed, sent_at, now)]
