"""Outcomes survive the wire, older texts are understood, and no wording changes a decision."""

import msgpack
import pytest

from meshflow.core.run.dagrun import DagRun
from meshflow.core.run.notes import WORDINGS
from meshflow.ids import RunId
from meshflow.protocol import wire
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.outcome_adapter import (
    encode_reason,
    read_outcome,
    read_signal_outcome,
    read_stop,
    signal_arguments,
    stop_request,
    with_end,
    with_outcome,
)
from meshflow.protocol.outcomes import PLAIN, Cause, ErrorInfo, ErrorKind, Note, Outcome, Topic
from meshflow.protocol.records import RunEnded, RunRecord, State, Stop, StopAsked, TaskEnded
from meshflow.protocol.structs import replace
from tests.core.builders import dag, ended, finished

ATTEMPT = Attempt(RunId("run"), 0, 1, 1)
DAG_RECORD = RunRecord(RunId("run/d:1"), "d:1", "w", "q", RunId("run"))
FAKE_NOTE = "note: --only has left out tasks of a"
MISLEADING = [
    "cached",
    "not started: left out by --only",
    "ran longer than its timeout of 1 s",
    "task 'b' failed: No such file or directory",
    f"no\n{FAKE_NOTE}\n {FAKE_NOTE}",
    "",
]


@pytest.mark.parametrize("text", MISLEADING)
def test_an_outcome_is_read_as_it_was_written_whatever_its_text(text: str) -> None:
    for cause in Cause:
        outcome = Outcome(
            cause, text, error=ErrorInfo(errno=5), notes=(Note(Topic.DROPPED, "a (x\ny)", "a"),), task="t"
        )
        for carrier in (ended(0), finished(ATTEMPT, State.FAILED), RunEnded(State.FAILED)):
            assert read_outcome(wire.decode(type(carrier), wire.encode(with_outcome(carrier, outcome)))) == outcome
        arguments = signal_arguments(with_outcome(RunEnded(State.FAILED), outcome))
        assert read_signal_outcome(State.FAILED, arguments) == outcome
        assert read_outcome(with_end(DAG_RECORD, with_outcome(RunEnded(State.FAILED), outcome))) == outcome
        request = stop_request(DAG_RECORD.run, Stop.STOP, outcome)
        assert read_stop(replace(DAG_RECORD, stop_reason=request.reason, _stop_facts=request.facts)) == outcome


@pytest.mark.parametrize("text", MISLEADING)
def test_the_reason_that_a_user_gives_for_a_stop_is_only_text(text: str) -> None:
    assert read_stop(replace(DAG_RECORD, parent=None, stop_reason=text)) == Outcome(Cause.STOP_REQUESTED, text)
    without_facts = replace(DAG_RECORD, parent=None, state=State.STOPPED, reason=text)
    assert read_outcome(without_facts).cause is Cause.STOP_REQUESTED


def test_facts_do_not_count_after_an_older_version_has_replaced_their_text() -> None:
    request = stop_request(DAG_RECORD.run, Stop.STOP, Outcome(Cause.TASK_FAILED, "it failed", task="a"))
    record = replace(DAG_RECORD, stop=Stop.CANCEL, stop_reason="enough", _stop_facts=request.facts)
    assert read_stop(record) == Outcome(Cause.STOP_REQUESTED, "enough")


@pytest.mark.parametrize("text", MISLEADING)
def test_the_text_of_an_exception_has_no_effect_on_its_run(text: str) -> None:
    run = DagRun(dag("a b", "a>b"))
    (blocked,) = run.apply(with_outcome(ended(0, State.FAILED), Outcome(Cause.RAISED, text))).ended
    assert (read_outcome(blocked).cause, read_outcome(blocked).task) == (Cause.RUN_STOPPED, "a")
    end = run.final_entry()
    record = RunRecord(RunId("run"), "w", "w", "q", state=end.state, reason=end.reason)
    assert read_outcome(end) == read_outcome(record) == Outcome(Cause.TASK_FAILED, f"task 'a' failed: {text}", task="a")


def test_the_reason_of_a_stop_leaves_nothing_out() -> None:
    (stopped,) = DagRun(dag("a")).apply(StopAsked(Stop.STOP, State.STOPPED, "left out by --only")).ended
    assert (stopped.reason, read_outcome(stopped).cause) == ("not started: left out by --only", Cause.RUN_STOPPED)


@pytest.mark.parametrize("text", ["in other words", *MISLEADING])
def test_rewording_changes_no_decision_of_the_scheduler(text: str) -> None:
    run = DagRun(dag("a b c", "a>b"))
    (behind,) = run.apply(with_outcome(TaskEnded(0, 0, State.STOPPED), Outcome(Cause.LEFT_OUT, text))).ended
    assert read_outcome(behind).cause is Cause.LEFT_OUT
    run.apply(with_outcome(TaskEnded(2, 1, State.LOST, retry=True), Outcome(Cause.INTERRUPTED, text)))
    assert (run.history.resumes[2], run.history.losses[2]) == (1, 0)


def test_values_of_a_later_release_are_decodable() -> None:
    facts = ["new cause", ["new kind"], [["new topic", "detail"]], "", "", "new field"]
    outcome = read_outcome(wire.decode(RunEnded, msgpack.packb([66, ["failed", "why", facts]])))
    assert outcome == Outcome(Cause.UNKNOWN, "why", error=ErrorInfo(), notes=(Note(Topic.UNKNOWN, "detail"),))


def test_a_traceback_is_stored_once_and_a_plain_outcome_not_at_all() -> None:
    assert wire.encode(with_outcome(ended(0), Outcome(Cause.RAISED, "E", "Traceback"))).count(b"Traceback") == 1
    assert with_outcome(ended(0), PLAIN) == ended(0)


def test_logs_without_facts_keep_their_flag_and_every_note() -> None:
    assert read_outcome(ended(0, State.LOST, retry=True, is_interrupted=True)).cause is Cause.INTERRUPTED
    reason = encode_reason(PLAIN.with_notes(Note(topic, "x") for topic in WORDINGS))
    assert [note.topic for note in read_outcome(ended(0, reason=reason)).notes] == [*WORDINGS]


@pytest.mark.parametrize(
    ("state", "reason", "cause", "kind"),
    [
        (State.COMPLETED, "cached: from run 1", Cause.CACHED, ErrorKind.OTHER),
        (State.COMPLETED, "kept: from run 1", Cause.REUSED, ErrorKind.OTHER),
        (State.STOPPED, "cached", Cause.RAISED, ErrorKind.OTHER),
        (State.FAILED, "ValueError: sample S41: not found", Cause.RAISED, ErrorKind.OTHER),
        (State.FAILED, "E: x\nOSError: [Errno 116] Stale file handle", Cause.RAISED, ErrorKind.HOST),
        (State.FAILED, "StepFailed: task 't' ended with code 1", Cause.COMMAND_FAILED, ErrorKind.PROGRAM),
        (State.FAILED, "StepFailed: task 't' ended with code 127", Cause.COMMAND_FAILED, ErrorKind.HOST),
        (State.FAILED, "the task process was killed by SIGSEGV", Cause.CRASHED, ErrorKind.PROGRAM),
        (State.FAILED, "the task process was killed by SIGILL", Cause.CRASHED, ErrorKind.HOST),
        (State.FAILED, "ran longer than its timeout of 2 s", Cause.TIMEOUT, ErrorKind.OTHER),
        (State.FAILED, "NotThere: the client belongs to another user", Cause.CLIENT_UNREACHABLE, ErrorKind.OTHER),
    ],
)
def test_reports_of_older_nodes_are_classified(state: State, reason: str, cause: Cause, kind: ErrorKind) -> None:
    outcome = read_outcome(finished(ATTEMPT, state, reason=reason))
    assert (outcome.cause, outcome.error_kind, outcome.text) == (cause, kind, reason)
