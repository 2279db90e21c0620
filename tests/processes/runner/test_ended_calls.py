"""A repeated caller sees its calls end in the same order."""

import pytest

from meshflow.errors import UsageError
from meshflow.processes.runner.ended_calls import EndedCalls
from meshflow.protocol import wire
from meshflow.protocol.earlier_calls import EarlierCall, EarlierCalls
from meshflow.protocol.inbox import ValueWait
from meshflow.protocol.task_calls import CallEnd, CallEnds


def ended_calls(log, *before_retry):
    """The owner answers each request with one end of the log."""
    earlier = wire.encode(EarlierCalls(before_retry))
    return EndedCalls(lambda _, request: CallEnds((log[request.start],), earlier="order"), lambda _: earlier)


def test_a_superseded_call_keeps_its_place_and_gets_its_new_end():
    calls = ended_calls([CallEnd("a", "failed", is_superseded=True), CallEnd("b", "other"), CallEnd("a", "again")])
    assert calls.first(["b", "a"]).name == "again"


@pytest.mark.parametrize(("earlier_key", "first"), [("a", "a"), ("edited since", "b")])
def test_an_unchanged_call_from_before_a_retry_comes_first(earlier_key, first):
    earlier = EarlierCall("", "site", "fit", earlier_key, has_ended=True)
    calls = ended_calls([CallEnd("b", "fit_2"), CallEnd("a", "fit")], earlier)
    calls.expect("fit", "a", "site")
    assert calls.first(["a", "b"]).key == first


def test_new_arguments_are_refused_until_the_call_with_at_most_once_was_made_again():
    calls = ended_calls([CallEnd("a", "pay")], EarlierCall("", "site", "pay", "a", is_unrepeatable=True))
    with pytest.raises(UsageError, match="at_most_once"):
        calls.expect("pay", "b", "other site")
    calls.expect("pay", "a", "site")
    calls.expect("pay", "b", "other site")


def test_an_answer_is_kept_only_after_the_calls_before_it_were_made_again():
    wait = ValueWait("ok", 0.0, None, "")
    draft = EarlierCall("", "draft", "draft", "a", has_ended=True, turn=1)
    approval = EarlierCall("", "approval", "ok", "b", has_ended=True, turn=2, wait=wait)
    calls = ended_calls([CallEnd("a", "draft")], draft, approval)
    assert calls.kept_wait("approval", []) is None
    calls.expect("draft", "a", "draft")
    assert calls.kept_wait("approval", []) == wait
