"""Runs that a node drives from their first moment, as a client hands them to it."""

from dataclasses import replace
from typing import Any

import pytest

from meshflow.core.owner.admission import admit
from meshflow.ids import NodeId, RunId
from meshflow.protocol.client_messages import StoreAnswers, StoreAsk, StoreFailure
from meshflow.protocol.messages import RunOpen
from meshflow.protocol.records import Batch, Claimed, DagStarted, RunEnded, State, Stop
from meshflow.protocol.requests import Append, CreateRun, LoadRun, ReadLog, Request, SetFields
from meshflow.store.base import perform_with_follow_ups
from tests.core.builders import ANN, ME, RUN, WF, dag, finished, member, workflow_record
from tests.core.noding import Noding
from tests.core.owning import Blueprints

CLIENT = NodeId("client")


def created(noding: Noding, **fields: Any) -> CreateRun:
    """What a client asks for."""
    return CreateRun(workflow_record(**fields), noding.blueprints.blobs, {"meta": {}, "data": {}})


def handed_over(*others: Request, **me: Any) -> Noding:
    """A client has asked a node to make a run, after the store had performed `others`."""
    noding = Noding(member(ANN), **me)
    noding.store.perform(others)
    noding.settle()
    noding.handle(CLIENT, StoreAsk(7, (created(noding),)))
    return noding


def test_submitted_run_is_created_claimed_and_started_in_one_store_request() -> None:
    noding = handed_over()
    (ask,) = noding.asks
    assert [type(request) for request in ask.requests] == [CreateRun, Append, Append]

    noding.answer()
    noding.do(noding.node.flush(0.0))

    assert noding.pop_sent(CLIENT) == [StoreAnswers(7, (True,))]
    assert [start.job.name for start in noding.starts] == ["a"], "its first task starts before anything else is stored"
    noding.settle()
    workflow, dag = noding.store.perform([LoadRun(WF), LoadRun(RUN)])
    assert [(each.state, each.owner, each.epoch) for each in (workflow, dag)] == [(State.RUNNING, ME, 1)] * 2
    (first, *_), (other, *_) = noding.store.perform([ReadLog(WF), ReadLog(RUN)])
    assert first.entries == (Claimed(ME, 1), DagStarted("d:1", "d", "autostart/d"))
    assert other.entries == (Claimed(ME, 1),)


def test_submitted_run_owned_by_another_node_is_not_claimed() -> None:
    record = workflow_record(owner=ANN, epoch=1, state=State.RUNNING)
    claim = Batch(WF, 0, "ann's", (Claimed(ANN, 1),))

    noding = handed_over(CreateRun(record, {}), Append(claim))
    noding.settle()

    assert noding.pop_sent(CLIENT) == [StoreAnswers(7, (False,))]
    assert noding.node.status.owned == ()
    assert noding.starts == []


def test_duplicate_submit_creates_one_run() -> None:
    noding = handed_over()
    noding.handle(CLIENT, StoreAsk(8, (created(noding),)))
    noding.settle()
    noding.handle(CLIENT, StoreAsk(9, (created(noding),)))
    noding.settle()

    assert noding.pop_sent(CLIENT) == [StoreAnswers(7, (True,)), StoreAnswers(8, (False,)), StoreAnswers(9, (False,))]
    assert [start.job.name for start in noding.starts] == ["a"]


def test_store_error_on_submit_is_returned_to_client_and_run_does_not_start() -> None:
    noding = handed_over()
    (ask,) = noding.asks
    assert noding.node.is_for_client(ask.token)

    noding.do(noding.node.refused(ask.token, "not primary", 0.0, StoreFailure.NO_PRIMARY))
    noding.asks.clear()

    assert noding.pop_sent(CLIENT) == [StoreAnswers(7, (), "not primary", StoreFailure.NO_PRIMARY)]
    assert noding.node.status.owned == ()
    noding.handle(CLIENT, StoreAsk(8, (created(noding),)))
    noding.settle()
    assert noding.pop_sent(CLIENT) == [StoreAnswers(8, (True,))]
    assert sorted(noding.node.status.owned) == [WF, RUN]


@pytest.mark.parametrize(
    "record",
    [
        workflow_record(retry_of=RunId("6f" * 12)),
        workflow_record(start_at=5000.0),
        workflow_record(stop=Stop.STOP),
        workflow_record(state=State.COMPLETED),
        workflow_record(parent=WF),
        workflow_record(queue="elsewhere"),
    ],
)
def test_run_unfit_for_immediate_start_is_only_stored(record: Any) -> None:
    noding = Noding(member(ANN))
    noding.settle()
    noding.handle(CLIENT, StoreAsk(7, (CreateRun(record, noding.blueprints.blobs),)))
    assert [request for ask in noding.asks for request in ask.requests] == [CreateRun(record, noding.blueprints.blobs)]


def test_run_without_dag_definition_is_not_started_on_submit() -> None:
    blueprints = Blueprints(dag("a"))
    whole = CreateRun(workflow_record(), blueprints.blobs)
    assert admit(whole, ME, blueprints, lambda *_: True, 0.0) is not None
    assert admit(replace(whole, blobs={"workflow": b""}), ME, blueprints, lambda *_: True, 0.0) is None


@pytest.mark.parametrize(("state", "has_timings"), [(State.COMPLETED, False), (State.FAILED, True)])
def test_timings_are_not_written_into_a_document_that_is_about_to_be_removed(state: State, has_timings: bool) -> None:
    noding = handed_over(blueprints=Blueprints(dag("a")))
    noding.settle()
    noding.node.reported(finished(noding.starts[0].job.attempt, state), 0.0)
    noding.do(noding.node.flush(0.0))

    requests = [request for ask in noding.asks for request in ask.requests]
    assert any(isinstance(request, SetFields) and "log.d:1" in request.items for request in requests) == has_timings
    noding.settle()
    assert noding.store.perform([LoadRun(WF)])[0].state is state


def commit(noding: Noding) -> None:
    """A store with transactions performs the only Ask, with the requests that follow it."""
    (ask,) = noding.asks
    noding.asks.clear()
    answers = perform_with_follow_ups(lambda request: noding.store.perform([request])[0], ask.requests, ask.then)
    noding.do(noding.node.answered(ask.token, answers, 0.0))
    noding.do(noding.node.flush(0.0))


def about_to_end() -> Noding:
    noding = handed_over(blueprints=Blueprints(dag("a")))
    commit(noding)
    noding.handle(CLIENT, RunOpen(WF))
    assert noding.asks == []
    noding.node.reported(finished(noding.starts[0].job.attempt, State.COMPLETED), 0.0)
    noding.do(noding.node.flush(0.0))
    return noding


def test_a_run_of_one_dag_begins_and_ends_with_one_commit_each() -> None:
    noding = about_to_end()
    commit(noding)

    assert (noding.asks, noding.node.status.owned) == ([], ())
    records = noding.store.perform([LoadRun(WF), LoadRun(RUN)])
    assert [(each.state, each.done) for each in records] == [(State.COMPLETED, 1)] * 2
    logs = noding.store.perform([ReadLog(WF), ReadLog(RUN)])
    assert [log[-1].entries[-1] for log in logs] == [RunEnded(State.COMPLETED, "")] * 2


@pytest.mark.parametrize("answer", [commit, Noding.answer])
def test_workflow_run_end_is_not_committed_if_its_dag_run_was_taken_over(answer: Any) -> None:
    noding = about_to_end()
    assert noding.store.perform([Append(Batch(RUN, 1, "ann's", (Claimed(ANN, 2),)))]) == [True]
    answer(noding)

    assert noding.store.perform([LoadRun(WF)])[0].state is State.RUNNING
    assert len(noding.store.perform([ReadLog(WF)])[0]) == 1
    noding.settle()
    (record,) = noding.store.perform([LoadRun(WF)])
    assert (record.state, record.epoch) == (State.COMPLETED, 2), "it is claimed again, with the state of its log"
