"""The waits of a run that need a value, as people and programs see them."""

from collections import deque
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from meshflow.protocol.inbox import ValueWait, wait_id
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
    return [] if view.state.is_final else [wait for dag in view.dags.values() for wait in _of_dag(dag, inbox, now)]


def _of_dag(dag: DagView, inbox: Sequence[Batch], now: float) -> Iterator[OpenWait]:
    waits = sorted(begun_waits(dag), key=lambda each: each[1].since)
    used = {wait.seq for _, wait in waits}
    addressed = set()
    sent_at: dict[str, deque[float]] = {}
    for batch, value in with_values(each for each in inbox if each.seq not in used):
        if value.context:
            addressed.add(value.context)
        else:
            sent_at.setdefault(value.name, deque()).append(batch.at)
    for number, wait in waits:
        task = dag.tasks[number]
        if wait.is_over or task.state.is_final or wait.id in addressed or wait.context in addressed:
            continue
        times = sent_at.get(wait.name)
        if times and (wait.until is None or times[0] <= wait.until):
            times.popleft()
        elif wait.until is None or now <= wait.until:
            yield OpenWait(
                id=wait.id or None,
                name=wait.name,
                about=wait.about,
                task=task.name,
                label=task.label,
                dag=dag.name,
                type=dag.spec_of(number).wait_type,
                since=wait.since,
                until=wait.until,
                command=wait.command,
            )
