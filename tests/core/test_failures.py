"""Dag runs that go on after a failure: `keep_going`, maps with `skip_failed`, and tasks with `always`."""

import random

import pytest

from meshflow.core.retry.history import History
from meshflow.core.run.dagrun import DagRun
from meshflow.core.run.failures import Failures
from meshflow.core.run.lineage import values_to_save
from meshflow.protocol.graph import DagSpec, Edge
from meshflow.protocol.records import State, TaskEnded, Value
from tests.core.builders import dag, ended, ending, started, task, typed
from tests.core.test_dagrun import CANCEL, STOP
from tests.core.test_map_streaming import A0, A1, B0, B1, PIPE, SUM, A, B, large, split

SKIPPING = dag("a b sum", "a>b b>sum", task("a", splits=(), skip_failed=True), PIPE.tasks[B])
CLEANED = dag("work other clean", "work>clean", task("clean", always=True))
WORK, OTHER, CLEAN = range(3)


def failed(index):
    return ended(index, State.FAILED, reason="damaged\nTraceback", value=Value())


def fold(spec, *entries, keep_going=False):
    run = DagRun(spec, keep_going=keep_going)
    for entry in entries:
        run.apply(entry)
    return run


def test_failure_blocks_only_the_tasks_behind_it():
    run = fold(dag("a b c other last", "a>b b>c other>last"), keep_going=True)
    blocked = run.apply(failed(0)).ended
    assert blocked == tuple(
        typed(TaskEnded(n, 0, State.STOPPED, reason="not started: task 'a' failed")) for n in (1, 2)
    )
    assert run.apply(ended(3)).ready == (4,)
    run.apply(ended(4))
    assert run.is_done
    assert ending(run) == (State.FAILED, "task 'a' failed: damaged (tasks that did not run: 2)\nTraceback")


def test_abort_stops_a_run_that_keeps_going():
    run = fold(dag("a b"), ended(0, State.ABORTED), keep_going=True)
    assert run.states == [State.ABORTED, State.STOPPED]


def test_row_that_failed_before_the_next_map_was_split_is_blocked_there():
    run = fold(PIPE, split(A), failed(A0), ended(A1), keep_going=True)
    assert [end.task for end in run.apply(split(B, follows=True)).ended] == [B0]
    assert [end.task for end in run.apply(ended(B1)).ended] == [SUM]


def test_merge_gets_the_rows_that_succeeded_and_the_run_names_the_others():
    run = fold(SKIPPING, split(A, labels="sample=x\nsample=y"), ended(A1), split(B, follows=True), failed(A0))
    assert run.apply(ended(B1)).ready == (SUM,)
    assert [each.task for each in run.inputs(SUM)] == ["b", "b[1]"]
    run.apply(ended(SUM))
    note = "(sample=x) (tasks that did not run: 1; went on without them: sum)"
    assert ending(run) == (State.FAILED, f"task 'a[0]' failed: damaged {note}\nTraceback")


def test_task_whose_failure_does_not_end_the_run_is_not_counted_as_not_run():
    missing = Failures()
    for number, cause in enumerate((0, 1, 0)):
        missing.add(number, number, cause)
    missing.tolerated[0] = None
    shapes = dag("failed caught blocked").tasks
    assert missing.summary(str, bool, shapes, attempts=[1, 1, 0]) == "tasks that did not run: 1"


def test_merge_of_no_rows_is_blocked():
    run = fold(SKIPPING, split(A), failed(A0), failed(A1))
    assert run.states[:3] == [State.COMPLETED, State.STOPPED, State.STOPPED]
    assert "also failed: a[1]" in ending(run)[1]


def test_inputs_of_a_partial_merge_are_saved_for_the_retry():
    result = large(B1)
    run = fold(SKIPPING, split(A), ended(A1), split(B, follows=True), failed(A0), ended(B1, value=result), ended(SUM))
    assert (run.take_unneeded(), [*values_to_save(run)]) == ([], [result])


def test_retry_repeats_the_merge_but_not_the_split_of_a_following_map():
    history = History("d:1", SKIPPING)
    blocked = TaskEnded(B0, 0, State.STOPPED)
    for entry in (split(A), failed(A0), ended(A1), split(B, follows=True), blocked, ended(B1), ended(SUM)):
        history.read([entry])
    assert [*history.incomplete()] == [SUM]


@pytest.mark.parametrize("cause", [failed(WORK), STOP])
def test_cleanup_of_a_stopping_run_starts_when_the_other_tasks_have_ended(cause):
    run = fold(CLEANED, started(OTHER), cause)
    assert run.ready() == ()
    assert run.apply(ended(OTHER)).ready == (CLEAN,)
    assert run.inputs(CLEAN) == ()


def test_cancellation_ends_a_waiting_cleanup():
    run = fold(CLEANED, started(OTHER), failed(WORK), CANCEL)
    assert run.states[CLEAN] is State.CANCELLED


def random_dag(rng):
    tasks, edges = [], []
    for index in range(rng.randint(1, 7)):
        parents = rng.sample(range(index), rng.randint(0, min(2, index)))
        edges += [Edge(parent, index) for parent in parents]
        lists = tuple(f"t{parent}" for parent in parents if rng.random() < 0.7)
        if rng.random() < 0.6:
            tasks.append(task(f"t{index}", splits=lists, follows=lists, skip_failed=rng.random() < 0.4))
        else:
            tasks.append(task(f"t{index}", always=rng.random() < 0.3))
    return DagSpec("d", True, "dag", tuple(tasks), tuple(edges))


@pytest.mark.parametrize("keep_going", [True, False])
def test_any_run_ends_and_no_task_gets_less_than_it_allows(keep_going):
    for seed in range(1500):
        rng = random.Random(seed)
        spec = random_dag(rng)
        run, log = DagRun(spec, keep_going=keep_going), []
        waiting = [*run.ready()]
        while waiting := run.open_of(waiting):
            index = waiting.pop(rng.randrange(len(waiting)))
            shape, mapped = run.tasks.shapes[index], run.mapped_of(index)
            for parent in [edge.parent for edge in spec.edges if edge.child == mapped and not shape.always]:
                own = [parent, *run.instances(parent)]
                if parent in run.followed(mapped):
                    own = [parent] if mapped == index else [own[1 + run.instances(mapped).index(index)]]
                is_whole = all(run.states[each] is State.COMPLETED for each in own)
                assert is_whole or (len(own) > 1 and any(each.skip_failed for each in spec.tasks)), seed
            entry = ended(index) if shape.splits is None else split(index, follows=bool(run.followed(index)))
            entry = STOP if rng.random() < 0.02 else failed(index) if rng.random() < 0.15 else entry
            step = run.apply(entry)
            log += [entry, *step.ended]
            waiting = [*dict.fromkeys([*waiting, *step.ready, *run.instances(index)])]
        assert run.is_done, seed
        assert all(run.attempts[index] for index, each in enumerate(spec.tasks) if each.always), seed
        assert (ending(run)[0] is State.FAILED) == (State.FAILED in run.states), seed
        again = fold(spec, *log, keep_going=keep_going)
        assert (again.states, ending(again)) == (run.states, ending(run)), seed
