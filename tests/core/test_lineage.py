"""What runs again when large values are lost, and what outlives a run that did not complete."""

import random

from hypothesis import given
from hypothesis import strategies as st

from meshflow.core.run.dagrun import DagRun, Step
from meshflow.core.run.lineage import tasks_to_recompute, values_to_save
from meshflow.ids import NodeId
from meshflow.protocol.graph import DagSpec
from meshflow.protocol.jobs import Input
from meshflow.protocol.records import Entry, State, TaskEnded, Value, ValuesLost
from tests.core.builders import ANN, BOB, dag, ended, started, task
from tests.core.test_dagrun_any import dags


def large(index: int, number: int = 1, holder: NodeId = ANN) -> Value:
    """What a task hands on when it is large."""
    return Value(b"", f"value/{index}/{number}", 100_000, holder)


def made(index: int, number: int = 1, holder: NodeId = ANN) -> TaskEnded:
    """The entry for a task that ended with such a value."""
    return ended(index, attempt=number, value=large(index, number, holder))


def fold(spec: DagSpec, *entries: Entry) -> DagRun:
    run = DagRun(spec, keeps_ends=False)
    for entry in entries:
        run.apply(entry)
    return run


def test_lost_value_is_recomputed_while_its_consumers_wait() -> None:
    run = fold(dag("a b c", "a>b a>c"), made(0), ended(1))
    assert tasks_to_recompute(run, 2, [large(0).blob]) == (0,)
    assert run.apply(ValuesLost((0,))) == Step(ready=(0,), blocked=(1, 2))
    assert [run.is_open(each) for each in range(3)] == [True, False, False]
    assert run.states[1] is State.COMPLETED
    assert run.apply(made(0, 2, BOB)) == Step(ready=(2,))
    assert run.inputs(2) == (Input("a", None, large(0, 2, BOB)),)
    run.apply(ended(2))
    assert run.is_done
    assert run.take_unneeded() == [large(0), large(0, 2, BOB)]


def test_lost_inputs_of_lost_value_are_recomputed_too() -> None:
    run = fold(dag("small a b c", "small>a a>b b>c"), ended(0), made(1), made(2))
    assert run.take_unneeded() == [large(1)]
    assert tasks_to_recompute(run, 3, [large(2).blob]) == (1, 2)
    assert run.apply(ValuesLost((1, 2))) == Step(ready=(1,), blocked=(2, 3))
    assert run.inputs(1) == (Input("small", None, Value(b"0")),)
    assert run.apply(made(1, 2)) == Step(ready=(2,))
    assert run.apply(made(2, 2)) == Step(ready=(3,))


def test_stored_value_is_not_recomputed() -> None:
    stored = Value(b"", "result/0", 100_000)
    run = fold(dag("a b c", "a>b b>c"), ended(0, value=stored), made(1))
    assert tasks_to_recompute(run, 2, [large(1).blob]) == (1,)
    run.apply(ValuesLost((1,)))
    assert tasks_to_recompute(run, 1, [stored.blob]) == ()


def test_running_task_is_not_restarted_when_its_input_is_recomputed() -> None:
    run = fold(dag("a b c", "a>b a>c"), made(0), started(1), ValuesLost((0,)))
    assert run.apply(made(0, 2)) == Step(ready=(2,))


def test_instance_is_recomputed_from_its_row() -> None:
    rows = (Value(b"x"), Value(b"y"))
    run = fold(dag("m c", "m>c", task("m", splits=())), ended(0, rows=rows), made(2), made(3))
    assert tasks_to_recompute(run, 1, [large(3).blob]) == (3,)
    assert run.apply(ValuesLost((3,))) == Step(ready=(3,), blocked=(1,))
    assert run.inputs(3) == (Input("m", None, Value(b"y")),)
    assert run.apply(ended(3)) == Step(ready=(1,))


def test_instances_wait_for_a_parent_that_runs_again_while_they_are_split() -> None:
    run = fold(dag("p m", "p>m", task("m", splits=())), made(0), started(1), ValuesLost((0,)))
    run.apply(ended(1, rows=(Value(b"x"),)))
    assert not run.is_open(2)
    assert run.apply(made(0, 2)) == Step(ready=(2,))


def test_lineage_is_released_with_last_value_that_needs_it() -> None:
    count = 5000
    names = " ".join(f"t{each}" for each in range(count))
    chain = " ".join(f"t{each}>t{each + 1}" for each in range(count - 1))
    run = fold(dag(names, chain), *(made(each) for each in range(count - 1)))
    assert len(run.ends) == count - 1
    run.apply(ended(count - 1))
    assert run.ends == {}
    assert run.held == {}
    assert len(run.take_unneeded()) == count - 1


def test_failed_run_keeps_results_and_values_needed_for_retry() -> None:
    spec = dag("a b result used c d", "a>b a>c used>d")
    run = fold(spec, made(0), made(3), ended(5), ended(1), made(2), ended(4, State.FAILED))
    assert list(values_to_save(run)) == [large(0), large(2)]


class Losing:
    """Runs a dag whose values are large, some of which get lost at any time."""

    def __init__(self, spec: DagSpec, rng: random.Random) -> None:
        self.run = DagRun(spec, keeps_ends=False)
        self.log: list[Entry] = []
        self.there: dict[str, None] = {}
        """The blobs that have not been lost or dropped."""
        self._rng = rng

    def record(self, entry: Entry) -> None:
        self.log.append(entry)
        self.log += self.run.apply(entry).ended
        for value in self.run.take_unneeded():
            self.there.pop(value.blob, None)

    def play(self) -> None:
        losses = 0
        while not self.run.is_done:
            if self.there and losses < 50 and self._rng.random() < 0.2:
                losses += 1
                self.there.pop(self._rng.choice(list(self.there)))
            ready, running = self.run.ready(), list(self.run.started_on)
            if ready and (not running or self._rng.random() < 0.5):
                self._start(self._rng.choice(ready))
            else:
                self._end(self._rng.choice(running))

    def _start(self, each: int) -> None:
        number = self.run.attempts[each] + 1
        values = [item.value for item in self.run.inputs(each)]
        self.record(started(each, number))
        lacks = [value.blob for value in values if value.holder and value.blob not in self.there]
        if lacks:
            self.record(ended(each, State.QUEUED, attempt=number, retry=True))
            again = tasks_to_recompute(self.run, each, lacks)
            assert again, "what is lost can be made again"
            self.record(ValuesLost(again))
            assert not self.run.is_open(each)

    def _end(self, each: int) -> None:
        number = self.run.attempts[each]
        if self.run.tasks[each].splits is not None:
            self.record(ended(each, attempt=number, rows=(Value(b"row"),) * self._rng.randrange(3)))
        elif self._rng.random() < 0.7:
            self.there[large(each, number).blob] = None
            self.record(made(each, number))
        else:
            self.record(ended(each, attempt=number))


@given(dags(), st.randoms(use_true_random=False))
def test_any_dag_ends_however_many_values_are_lost_and_leaves_only_results(spec: DagSpec, rng: random.Random) -> None:
    losing = Losing(spec, rng)
    losing.play()
    run = losing.run
    assert all(not run.consumers(each) for each in run.held)
    assert not run.ends
    again = fold(spec, *losing.log)
    assert (again.states, again.attempts, again.held) == (run.states, run.attempts, run.held)
