"""Mapped tasks that follow each other element by element, large rows that stay on nodes, and the order that frees
memory."""

from typing import Any

from meshflow.core.run.dagrun import Step
from meshflow.core.run.lineage import tasks_to_recompute, values_to_save
from meshflow.core.run.retries import finished_entry
from meshflow.protocol.jobs import Input
from meshflow.protocol.keys import Part, part_key, part_of
from meshflow.protocol.records import State, Stop, StopAsked, TaskEnded, Value, ValuesLost
from tests.core.builders import ANN, BOB, ME, attempt, dag, ended, finished, member, task
from tests.core.driven import DrivenDag
from tests.core.test_dagrun import fold
from tests.core.test_reuse import past

ROWS = (Value(b"row 0"), Value(b"row 1"))
PIPE = dag("a b sum", "a>b b>sum", task("a", splits=()), task("b", splits=("a",), follows=("a",)))
A, B, SUM, A0, A1, B0, B1 = range(7)

LISTED = dag("list fit", "list>fit", task("fit", splits=("list",), follows=("list",)))
LIST, FIT, FIRST, SECOND = range(4)


def split(index: int, rows: tuple[Value, ...] = ROWS, **fields: Any) -> TaskEnded:
    return ended(index, value=Value(b"[]"), rows=rows, **fields)


def large(index: int, number: int = 1) -> Value:
    return Value(b"", f"value/{index}/{number}", 200, ANN)


def parts(whole: Value) -> tuple[Value, ...]:
    return tuple(Value(b"", part_key(Part(whole.blob, 200, at, 100)), 100, ANN) for at in (0, 100))


def test_element_proceeds_to_next_map_while_other_elements_still_run() -> None:
    run = fold(PIPE, split(A))
    assert run.apply(ended(A1)) == Step(ready=(B,))
    assert run.inputs(B) == (Input("a", None, Value(b"[]"), count=2),)
    run.apply(split(B, follows=True))
    assert run.ready() == (A0, B1)
    assert run.inputs(B1) == (Input("b", None, ROWS[1]), Input("a[1]", "a", Value(b"4"), is_item=True))
    assert run.apply(ended(B1)) == Step()
    assert run.apply(ended(A0)) == Step(ready=(B0,))
    assert run.apply(ended(B0)) == Step(ready=(SUM,))


def test_a_map_that_no_instance_selects_is_skipped_and_one_that_any_selects_gets_all() -> None:
    run = fold(PIPE, split(A))
    assert run.apply(ended(A0, limit=())) == Step()
    assert [end.task for end in run.apply(ended(A1, limit=())).ended] == [B, SUM]
    assert fold(PIPE, split(A), ended(A0, limit=()), ended(A1), split(B, follows=True)).ready() == (B0, B1)


def test_element_is_dropped_after_its_successor_and_recomputed_from_lineage() -> None:
    run = fold(PIPE, split(A), ended(A0, value=large(A0)), split(B, follows=True))
    assert run.take_unneeded() == []
    run.apply(ended(B0, value=large(B0)))
    assert run.take_unneeded() == [large(A0)]
    run.apply(ended(A1))
    run.apply(ended(B1))
    assert tasks_to_recompute(run, SUM, [large(B0).blob]) == (A0, B0)
    assert run.apply(ValuesLost((A0, B0))) == Step(ready=(A0,), blocked=(B0, 2))
    assert run.apply(ended(A0, value=large(A0, 2))) == Step(ready=(B0,))
    assert run.apply(ended(B0)) == Step(ready=(SUM,))


def test_map_that_format_1_has_split_after_its_whole_parent_goes_on() -> None:
    run = fold(PIPE, split(A), ended(A1), ended(A0), split(B))
    assert run.ready() == (B0, B1)
    assert [run.apply(ended(each)) for each in (B0, B1)] == [Step(), Step(ready=(SUM,))]


def test_rows_that_contain_their_elements_need_nothing_of_the_parent() -> None:
    run = fold(PIPE, split(A), ended(A0, value=large(A0)), ended(A1), split(B))
    assert (run.take_unneeded(), run.inputs(B0)) == ([large(A0)], (Input("b", None, ROWS[0]),))


def test_streaming_instance_is_queued_only_after_split_is_logged() -> None:
    driven = DrivenDag(PIPE, split(A), ended(A1))
    driven.dispatcher.set_members([member(node) for node in (ME, ANN, BOB)])
    driven.begin()
    driven.hand_out(B, A0)
    driven.report(finished(attempt(B), rows=ROWS, follows=True), finished(attempt(A0)))
    assert driven.queued() == []
    driven.write()
    assert driven.queued() == [B0, B1]


# --- large rows ---


def test_part_key_round_trips_and_differs_from_other_keys_for_any_dag_name() -> None:
    part = Part("value/run/d#1:2+3/0/1.1", 9, 4, 5)
    assert (part_of(part_key(part)), part_of(part.key), part_of("")) == (part, None, None)


def test_result_containing_rows_is_kept_until_their_instances_end() -> None:
    run = fold(LISTED, ended(LIST, value=large(LIST)), split(FIT, parts(large(LIST))), ended(FIRST))
    assert large(LIST) not in run.take_unneeded()
    run.apply(ended(SECOND))
    assert large(LIST) in run.take_unneeded()


def test_a_file_of_rows_replaces_the_list_and_is_saved_for_a_retry() -> None:
    run = fold(LISTED, ended(LIST, value=large(LIST)), split(FIT, parts(large(FIT))))
    assert run.take_unneeded() == [large(LIST)]
    run.apply(StopAsked(Stop.STOP, State.STOPPED, "enough"))
    assert list(values_to_save(run)) == [large(FIT)]


def test_lost_rows_are_made_again_for_the_same_instances() -> None:
    old, new = parts(large(FIT)), parts(large(FIT, 2))
    run = fold(LISTED, ended(LIST, value=large(LIST)), split(FIT, old), ended(FIRST))
    assert tasks_to_recompute(run, SECOND, [old[1].blob]) == (LIST, FIT)
    assert run.apply(ValuesLost((LIST, FIT))) == Step(ready=(LIST,), blocked=(FIT, 2, 3))
    assert run.apply(ended(LIST, value=large(LIST, 2))) == Step(ready=(FIT,))
    shorter = finished_entry(finished(attempt(FIT, 2), rows=new[:1]), run, "ann")
    assert (shorter.state, "had 2 elements, and have 1 now" in shorter.reason) == (State.FAILED, True)
    assert run.apply(finished_entry(finished(attempt(FIT, 2), rows=new), run, "ann")) == Step(ready=(SECOND,))
    assert (run.total_count, run.inputs(SECOND)) == (4, (Input("fit", None, new[1]),))


# --- retries ---


def test_retry_needs_only_elements_of_rerun_instances() -> None:
    ends = [ended(each, value=large(each)) for each in (A0, A1)]
    found = past(PIPE, split(A), *ends, split(B, follows=True), ended(B0), ended(B1, State.FAILED))
    assert found.open() == {large(A1).blob: (A1, large(A1))}
    found.open([A1])
    assert sorted(found.kept) == [A, B, A0, B0]


def test_retry_that_resplits_a_map_also_resplits_downstream_maps() -> None:
    found = past(PIPE, split(A, parts(large(A))), ended(A0), split(B, follows=True), ended(B0))
    assert list(found.open().values()) == [(A, large(A))]
    found.open([A])
    assert not found.kept


def test_pools_are_told_the_length_of_a_list_that_a_task_has_returned() -> None:
    driven = DrivenDag(LISTED)
    driven.begin()
    driven.owner.make_jobs([LIST], ANN, 0.0)
    driven.report(finished(attempt(LIST), length=12))
    assert driven.owner.row_demand == [("task", "", 11)]


# --- order ---


def test_the_successor_of_a_large_value_goes_before_tasks_that_have_waited_longer() -> None:
    driven = DrivenDag(dag("a1 a2 a3 b1 b2", "a1>b1 a2>b2", task("b1", timeout_s=9.0), task("b2", timeout_s=9.0)))
    driven.begin()
    driven.dispatcher.demand(ANN, 2, 0, 0.0)
    assert [job.task for job in driven.dispatcher.assign(0.0)[0].jobs] == [0, 1]
    driven.owner.make_jobs([0, 1], ANN, 0.0)
    driven.report(finished(attempt(1)), finished(attempt(0), value=large(0)))
    driven.dispatcher.demand(ANN, 5, 2, 0.0)
    assert [job.task for job in driven.dispatcher.assign(0.0)[0].jobs] == [3, 4, 2]
