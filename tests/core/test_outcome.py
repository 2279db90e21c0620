"""Which of several reasons to end early names the outcome."""

import pytest

from meshflow.core.run.outcome import is_more_severe, is_outcome
from meshflow.protocol.records import State

RISING = [State.COMPLETED, State.STOPPED, State.CANCELLED, State.ABORTED, State.FAILED]


def test_outcomes_are_strictly_ordered_by_severity() -> None:
    for index, state in enumerate(RISING):
        assert [is_more_severe(state, known) for known in RISING] == [known in RISING[:index] for known in RISING]


@pytest.mark.parametrize("state", State)
def test_non_final_lost_and_skipped_states_are_not_outcomes(state: State) -> None:
    assert is_outcome(state) == (state in RISING)
