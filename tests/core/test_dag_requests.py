"""Which dag run a repeated task gets for each `start_dag`: from its node to the answer of the owner."""

import random

import pytest

from meshflow.core.run.notes import sentences
from meshflow.core.worker.signals import PendingSignals
from meshflow.ids import dag_run_id
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.messages import SignalAnswer
from meshflow.protocol.outcome_adapter import read_outcome
from meshflow.protocol.records import DagEnded, DagStarted, State, Value
from meshflow.protocol.requests import GetBlob
from tests.core.builders import ANN, RUN, WF
from tests.core.driven import WALL, asked
from tests.core.driven_workflow import MAIN, Driven

REFUSED = None


class Run:
    """A workflow run that has a new owner for each attempt, so that only its log counts."""

    def __init__(self, *log, at_most_once=()):
        self.log, self.at_most_once = [MAIN, *log], at_most_once

    def attempt(self, data, *, dag="sub", parent="d:1", task=0):
        """The names of the dag runs that an attempt gets, for one request with each letter of `data`."""
        driven, signals, names = Driven(*self.log), PendingSignals(), []
        attempt = Attempt(dag_run_id(WF, parent), task, len(self.log), 1)
        for call, letter in enumerate(data):
            signals.add(attempt, call, "start_dag", {"name": dag, "digest": letter}, Value(letter.encode()))
            (pending,) = signals.due(0.0)
            if effects := driven.owner.signal(ANN, pending.signal, WALL):
                assert asked(effects) == [GetBlob(WF, f"dag/{dag}")]
                driven.owner.dag_looked_up(dag, self.at_most_once, WALL)
            entries, _, released = driven.flush()
            self.log += entries
            self.answer: SignalAnswer = released[-1].message
            names.append(self.answer.result["dag_name"])
        self.notes = [*sentences(read_outcome(driven.fold.final_entry()).notes)]
        return names


@pytest.mark.parametrize(
    ("second", "numbers", "has_note"),
    [("aab", "123", False), ("baa", "312", False), ("aabc", "1234", False), ("b", "3", False), ("cab", "413", True)],
)
def test_a_repeated_task_finds_its_dag_runs_by_their_data(second, numbers, has_note):
    run = Run()
    assert (run.attempt("aab"), run.notes) == (["sub:1", "sub:2", "sub:3"], [])
    assert run.attempt(second) == [f"sub:{number}" for number in numbers]
    assert bool(run.notes) == has_note


def test_another_dag_or_task_with_equal_data_gets_its_own_dag_run():
    run = Run()
    assert run.attempt("a") + run.attempt("a", dag="d") + run.attempt("a", task=1) == ["sub:1", "d:2", "sub:2"]
    assert run.notes == []


@pytest.mark.parametrize("seed", range(20))
def test_no_attempt_gets_a_dag_run_with_other_data_or_one_dag_run_twice(seed):
    rng = random.Random(seed)
    attempts = [rng.choices("abcd", k=rng.randrange(8)) for _ in range(4)]
    run = Run(*by_position(*(Value(letter.encode()) for letter in attempts[0])))
    for data in attempts[1:]:
        names = run.attempt(data)
        given = {entry.name: entry.data.inline.decode() for entry in run.log[1:]}
        assert ([given[name] for name in names], len(set(names))) == (data, len(data))
    assert len(given) == sum(max(data.count(letter) for data in attempts) for letter in "abcd")


def test_other_data_is_refused_for_a_dag_with_at_most_once_but_further_data_is_not():
    run = Run(at_most_once=["expose"])
    run.attempt("a")
    assert run.attempt("ab") == ["sub:1", "sub:2"]
    assert run.attempt("c") == [REFUSED]
    assert "its task 'expose' has at_most_once" in run.answer.error


def test_at_most_once_also_holds_below_a_dag_run_that_may_repeat_work():
    run = Run()
    assert run.attempt("a") + run.attempt("b") == ["sub:1", "sub:2"]
    run.at_most_once = ["expose"]
    assert run.attempt("x", dag="d", parent="sub:1") == ["d:2"]
    assert run.attempt("x", dag="d", parent="sub:2") == [REFUSED]


def by_position(*data):
    """The entries that version 0.3.0 has logged for these requests."""
    return [DagStarted(f"sub:{number}", "sub", f"{RUN}/0/start/{number}", each) for number, each in enumerate(data, 1)]


def test_an_ended_dag_run_of_an_earlier_release_is_found_by_its_pickle():
    run = Run(*by_position(Value(b"a"), Value(b"b")), DagEnded("sub:1", State.COMPLETED))
    assert (run.attempt("ba"), run.notes) == (["sub:2", "sub:1"], [])


def test_large_data_of_an_earlier_release_starts_its_dag_again_with_a_note():
    run = Run(*by_position(Value(b"", "blob", 1 << 20)))
    assert run.attempt("a") == ["sub:2"]
    assert "the sub-dags of both attempts ran: 'sub'" in run.notes[0]
