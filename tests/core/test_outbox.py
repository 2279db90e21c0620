"""Reports are delivered in order, again and again, until they are acknowledged."""

import math

from meshflow.core.worker.outbox import Outbox
from meshflow.protocol.messages import Output, Report, Returned
from meshflow.protocol.records import Value
from meshflow.protocol.requests import WriteOutput
from tests.core.builders import ANN, BOB, RUN, attempt, finished


def returned(count: int, first: int = 0) -> tuple[Report, ...]:
    return tuple(Returned(attempt(number)) for number in range(first, first + count))


def outbox(count: int, first: int = 1) -> Outbox:
    made = Outbox(RUN, ANN, 1, first, resend_s=1.0)
    for report in returned(count):
        made.add(report)
    return made


def test_an_empty_outbox_has_nothing_to_send_and_nothing_to_wait_for() -> None:
    made = outbox(0, first=7)
    assert (made.is_empty, made.next, made.due(0.0), made.stalled_s(9.0), made.deadline()) == (
        True,
        7,
        [],
        0.0,
        math.inf,
    )


def test_new_reports_are_due_at_once_and_together() -> None:
    made = outbox(2, first=7)
    assert made.deadline() == -math.inf
    assert made.due(0.0) == [(7, returned(2))]
    assert (made.due(0.1), made.next, made.ended) == ([], 9, [each.attempt for each in returned(2)])


def test_only_new_reports_are_sent_until_resend_timeout() -> None:
    made = outbox(1)
    made.due(0.0)
    made.add(returned(1, first=1)[0])
    assert made.due(0.5) == [(2, returned(1, first=1))]
    assert made.deadline() == 1.0
    assert made.due(1.0) == [(1, returned(2))]


def test_new_reports_do_not_postpone_resend_of_first() -> None:
    made = outbox(1)
    sent = made.due(0.0)
    for tenth in range(1, 11):
        made.add(returned(1, first=tenth)[0])
        sent = made.due(tenth / 10)
    assert sent == [(1, returned(11))]


def test_reports_are_resent_with_backoff_until_acknowledged() -> None:
    made = outbox(2)
    assert [second for second in range(40) if made.due(float(second))] == [0, 1, 3, 7, 15, 23, 31, 39]
    made.acknowledge(2)
    assert [made.due(39.5), made.due(40.0), made.due(40.5)] == [[], [], [(2, returned(1, first=1))]]


def test_many_reports_go_in_several_messages() -> None:
    messages = outbox(1100).due(0.0)
    assert [(first, len(reports)) for first, reports in messages] == [(1, 512), (513, 512), (1025, 76)]


def large_outbox() -> Outbox:
    """Five reports of 3 MiB each."""
    made = Outbox(RUN, ANN, 1, 1)
    data = bytes(3 * 1024 * 1024)
    for number in range(2):
        made.add(Output(attempt(0), WriteOutput(RUN, "a", 1, "stdout", number, data)))
    for number in range(3):
        made.add(finished(attempt(number), value=Value(data)))
    return made


def test_unacknowledged_bytes_in_flight_are_limited() -> None:
    made = large_outbox()
    assert [(first, len(reports)) for first, reports in made.due(0.0)] == [(1, 2)]
    assert (made.due(0.1), made.deadline()) == ([], 1.0)
    made.acknowledge(2)
    assert made.deadline() == -math.inf
    assert [(first, len(reports)) for first, reports in made.due(0.2)] == [(3, 1)]
    assert [(first, len(reports)) for first, reports in made.due(1.2)] == [(2, 2)], "the same again, not more"


def test_in_flight_window_restarts_for_new_owner() -> None:
    made = large_outbox()
    made.due(0.0)
    made.redirect(BOB, 2)
    assert [(first, len(reports)) for first, reports in made.due(0.1)] == [(1, 2)]


def test_report_larger_than_window_is_sent_alone() -> None:
    made = Outbox(RUN, ANN, 1, 1)
    for number in range(2):
        made.add(finished(attempt(number), value=Value(bytes(9 * 1024 * 1024))))
    assert [(first, len(reports)) for first, reports in made.due(0.0)] == [(1, 1)]
    made.acknowledge(2)
    assert [(first, len(reports)) for first, reports in made.due(0.1)] == [(2, 1)]


def test_acknowledged_reports_are_dropped_and_numbers_are_not_reused() -> None:
    made = outbox(3)
    made.due(0.0)
    made.acknowledge(3)
    assert (made.ended, made.first, made.next) == ([attempt(2)], 3, 4)
    assert made.due(0.5) == []
    assert made.due(1.5) == [(3, returned(1, first=2))]


def test_out_of_range_acknowledgement_is_harmless() -> None:
    made = outbox(2, first=5)
    made.acknowledge(3)
    assert made.first == 5
    made.acknowledge(99)
    assert (made.is_empty, made.first, made.next) == (True, 7, 7)


def test_acknowledgement_before_next_send_leaves_only_new_report_due() -> None:
    made = outbox(1)
    made.due(0.0)
    made.add(returned(1, first=1)[0])
    made.acknowledge(2)
    assert made.due(0.1) == [(2, returned(1, first=1))]


def test_new_owner_gets_all_unacknowledged_reports() -> None:
    made = outbox(2)
    made.due(0.0)
    made.redirect(BOB, 2)
    assert (made.owner, made.epoch) == (BOB, 2)
    assert made.due(0.1) == [(1, returned(2))]


def test_stall_time_runs_from_first_send_until_acknowledgement() -> None:
    made = outbox(2)
    assert made.stalled_s(5.0) == 0.0
    made.due(0.0)
    made.due(1.0)
    assert made.stalled_s(4.0) == 4.0
    made.acknowledge(2)
    assert made.stalled_s(4.0) == 0.0
    made.due(5.0)
    assert made.stalled_s(5.5) == 0.5


def test_new_report_does_not_reset_stall_time() -> None:
    made = outbox(1)
    made.due(0.0)
    made.add(returned(1, first=1)[0])
    made.due(0.9)
    assert made.stalled_s(4.0) == 4.0
    assert made.deadline() == 1.0
