"""What tasks ask, until it is answered."""

import math

from meshflow.core.worker.signals import PendingSignals
from meshflow.ids import RunId
from meshflow.protocol.effects import AnswerTask
from meshflow.protocol.keys import call_key, parse_start_key, start_key
from meshflow.protocol.messages import Signal, SignalAnswer
from meshflow.protocol.records import Value
from tests.core.builders import RUN, attempt

OTHER = RunId("other/d:1")


def calls(*actions: str) -> PendingSignals:
    """The first attempt at task 0 makes these calls, numbered from 1."""
    made = PendingSignals()
    for number, action in enumerate(actions, 1):
        made.add(attempt(0), number, action, {}, None)
    return made


def test_a_call_is_sent_as_a_signal_to_the_run_of_the_task() -> None:
    made = PendingSignals()
    made.add(attempt(0), 4, "stop_dag", {"name": "d:1"}, Value(b"data"))
    (call,) = made.due(0.0)
    assert call.signal == Signal(RUN, call_key(attempt(0), 4), "stop_dag", {"name": "d:1"}, Value(b"data"))
    assert (call.attempt, made.is_empty) == (attempt(0), False)


def test_unanswered_signal_is_resent_with_exponential_backoff() -> None:
    made = calls("stop_dag")
    assert made.deadline() == -math.inf
    assert [second for second in range(30) if made.due(float(second))] == [0, 1, 3, 7, 15, 23]
    assert made.deadline() == 31.0


def test_an_answer_goes_to_the_task_once() -> None:
    made = calls("stop_dag", "flush")
    answer = SignalAnswer(call_key(attempt(0), 1), {"ok": 1}, "no")
    assert made.answered(answer) == [AnswerTask(attempt(0), 1, {"ok": 1}, "no")]
    assert made.answered(answer) == []
    assert [call.signal.action for call in made.due(0.0)] == ["flush"]


def test_no_deadline_without_pending_signals() -> None:
    assert (PendingSignals().is_empty, PendingSignals().due(0.0), PendingSignals().deadline()) == (True, [], math.inf)


def test_start_dag_keys_are_numbered_independently_of_attempt() -> None:
    made = calls("start_dag", "flush", "start_dag")
    made.add(attempt(1, 2), 1, "start_dag", {}, None)
    starts = [call.signal.key for call in made.due(0.0) if call.signal.action == "start_dag"]
    content = parse_start_key(starts[0]).content
    assert starts == [start_key(attempt(task), content, number) for task, number in ((0, 1), (0, 2), (1, 1))]


def test_a_task_lends_one_slot_until_its_last_wait_is_over() -> None:
    made = calls("join_dags", "stop_dag", "join_dags")
    free_slots = [made.lent_count]
    for number in (1, 3):
        made.answered(SignalAnswer(call_key(attempt(0), number), {}))
        free_slots.append(made.lent_count)
    assert free_slots == [1, 1, 0]


def test_nothing_is_kept_of_an_attempt_that_has_ended() -> None:
    made = calls("join_dags", "start_dag")
    made.add(attempt(1), 1, "stop_dag", {}, None)
    made.ended(attempt(0))
    assert (made.lent_count, made._starts) == (0, {})
    assert [call.attempt for call in made.due(0.0)] == [attempt(1)]


def test_only_the_calls_of_a_run_that_has_ended_are_forgotten() -> None:
    made = calls("stop_dag")
    made.add(attempt(0, run=OTHER), 1, "stop_dag", {}, None)
    made.run_ended(RUN)
    assert [call.attempt.run for call in made.due(0.0)] == [OTHER]


def test_only_signals_of_run_with_new_owner_are_resent_immediately() -> None:
    made = calls("stop_dag")
    made.add(attempt(0, run=OTHER), 1, "stop_dag", {}, None)
    made.due(0.0)
    made.resend(RUN)
    assert [call.attempt.run for call in made.due(0.1)] == [RUN]
