"""When attempts ran, as the events of a run tell it."""

from datetime import UTC, datetime, timedelta

from meshflow.protocol.records import Claimed, State, TaskEnded, TaskStarted, ValuesLost
from meshflow.queue.const import JobType
from meshflow.queue.models import JobEvent, JobFailedEvent, JobStartedEvent, JobSucceededEvent
from meshflow.views.run import RunView
from meshflow.views.timeline import Span, lanes, spans_in, spans_of
from tests.client.run_stories import DAG, DEFINITION, OWNER, RUN, WORKER, batch, node_name, workflow_log

START = datetime(2026, 1, 1, tzinfo=UTC)


def event(kind: type[JobEvent], name: str, at: float, took: float | None = None, attempt: int = 1) -> JobEvent:
    """Of a task on lab1."""
    return kind(
        uuid="u",
        type=JobType.Task,
        queue="task",
        hostname="lab1",
        pid=None,
        name=name,
        workflow_id="w",
        event_time=START + timedelta(seconds=at),
        duration=took,
        dag="d:1",
        attempt=attempt,
    )


def test_each_attempt_has_span_and_running_ones_extend_to_now() -> None:
    began = START.timestamp()
    events = [
        event(JobStartedEvent, "a", 0),
        event(JobStartedEvent, "b", 1),
        event(JobFailedEvent, "a", 2, 2.0),
        event(JobStartedEvent, "a", 3, attempt=2),
        event(JobSucceededEvent, "a", 4, 1.0, attempt=2),
    ]
    found = [
        (span.task, span.attempt, span.state, span.start - began, span.end - began)
        for span in spans_of(events, began + 10)
    ]
    assert found == [
        ("a", 1, "failed", 0.0, 2.0),
        ("b", 1, "running", 1.0, 10.0),
        ("a", 2, "succeeded", 3.0, 4.0),
    ]


def test_spans_are_packed_into_fewest_lanes_without_overlap() -> None:
    times = [("lab1", 0, 4), ("lab1", 1, 2), ("lab2", 1, 3), ("lab1", 2, 3), ("lab1", 4, 5), ("lab1", 4, 6)]
    spans = [
        Span("d:1", str(place), 1, node, "succeeded", start, end) for place, (node, start, end) in enumerate(times)
    ]
    found = {node: [[span.task for span in lane] for lane in own] for node, own in lanes(spans).items()}
    assert found == {"lab1": [["0", "5"], ["1", "3", "4"]], "lab2": [["2"]]}


def test_the_view_of_a_run_has_the_same_attempts_as_its_events() -> None:
    def ended(task: int, attempt: int, state: State, at: float, retry: bool = False) -> TaskEnded:
        return TaskEnded(task, attempt, state, started_at=at, ended_at=at + 1, node="bob", retry=retry)

    logs = [
        batch(DAG, 0, Claimed(OWNER, 1), TaskStarted(0, 1, 1, WORKER), ended(0, 1, State.FAILED, 101.0, retry=True)),
        batch(DAG, 1, TaskStarted(0, 2, 1, WORKER), ended(0, 2, State.COMPLETED, 103.0), ValuesLost((0,))),
        batch(DAG, 2, TaskStarted(0, 3, 1, WORKER), ended(0, 3, State.COMPLETED, 105.0)),
        batch(DAG, 3, TaskStarted(1, 1, 1, WORKER), at=107.0),
    ]
    applied, skimmed = RunView(RUN, node_name), RunView(RUN, node_name)
    for view in (applied, skimmed):
        view.apply(workflow_log()[0])
        view.dags["main_dag:1"].define(DEFINITION.spec)
    events = [event for each in logs for event in applied.apply(each)]
    for each in logs:
        skimmed.apply_silently(each)
    assert [span.state for span in spans_in(skimmed, 110.0)] == ["failed", "succeeded", "succeeded", "running"]
    assert spans_in(skimmed, 110.0) == spans_of(events, 110.0)
