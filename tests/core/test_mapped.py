"""Mapped tasks: what the entry with the rows adds to a dag run, and when its owner hands out what was added."""

from typing import Any

import pytest

from meshflow.core.run.dagrun import DagRun, Step
from meshflow.errors import InvalidGraph
from meshflow.protocol.effects import Send
from meshflow.protocol.graph import DagSpec, check
from meshflow.protocol.jobs import Input, Job
from meshflow.protocol.messages import Finished, Work
from meshflow.protocol.outcomes import Cause, Outcome
from meshflow.protocol.records import Entry, State, Stop, StopAsked, TaskEnded, TasksQueued, Value
from tests.core.builders import ANN, attempt, dag, ended, ending, finished, started, task
from tests.core.driven import DrivenDag, asked
from tests.core.test_dagrun import fold

ROWS = (Value(b"row 0"), Value(b"row 1"))


def mapped(edges: str = "list>fit fit>sum", **fields: Any) -> DagSpec:
    """A task `fit` that is mapped over what `list` gives, `model` beside it, and `sum` behind."""
    fields.setdefault("splits", ("list",))
    return dag("list model fit sum", edges, task("fit", **fields))


LIST, MODEL, FIT, SUM, FIRST, SECOND = range(6)


def split(rows: tuple[Value, ...] = ROWS, **fields: Any) -> TaskEnded:
    return ended(FIT, value=Value(b"[]"), rows=rows, **fields)


# --- the fold ---


def test_split_entry_appends_one_instance_per_row() -> None:
    run = fold(mapped(queue="gpu", retries=3), ended(LIST), split())
    assert [each.name for each in run.tasks[FIRST:]] == ["fit[0]", "fit[1]"]
    assert {(each.queue, each.payload, each.retries, each.splits) for each in run.tasks[FIRST:]} == {
        ("gpu", "code of fit", 3, None)
    }
    assert run.total_count == 6
    assert run.ready() == (MODEL, FIRST, SECOND)
    assert (run.mapped_name(FIRST), run.mapped_name(FIT), list(run.instances(FIT))) == ("fit", "", [FIRST, SECOND])


def test_at_most_once_and_retries_apply_to_instances_not_to_split() -> None:
    run = fold(mapped(at_most_once=True, retries=2), ended(LIST), split())
    assert [(each.at_most_once, each.retries) for each in (run.tasks[FIT], run.tasks[FIRST])] == [(False, 0), (True, 2)]


def test_successor_waits_for_all_instances_and_gets_results_in_order() -> None:
    run = fold(mapped(), ended(LIST), split())
    assert run.apply(ended(SECOND)) == Step()
    assert run.apply(ended(FIRST)) == Step(ready=(SUM,))
    assert run.inputs(SUM) == (
        Input("fit", None, Value(b"[]")),
        Input("fit[0]", None, Value(b"4"), is_item=True),
        Input("fit[1]", None, Value(b"5"), is_item=True),
    )


def test_map_over_empty_list_completes_immediately() -> None:
    run = fold(mapped(), ended(LIST))
    assert run.apply(split(())) == Step(ready=(SUM,))
    assert run.inputs(SUM) == (Input("fit", None, Value(b"[]")),)


def test_instance_gets_its_row_and_shared_inputs_but_not_the_list() -> None:
    run = fold(mapped("list>fit model>fit fit>sum"), ended(LIST), ended(MODEL), split())
    assert run.inputs(SECOND) == (Input("fit", None, Value(b"row 1")), Input("model", None, Value(b"1")))
    assert run.has_parents(FIRST)


def test_values_are_kept_as_long_as_an_instance_may_need_them() -> None:
    run = fold(mapped("list>fit model>fit fit>sum"), ended(LIST), ended(MODEL), split())
    assert [run.ends[each].value.inline for each in (LIST, MODEL)] == [b"", b"1"]
    run.apply(ended(FIRST))
    run.apply(ended(SECOND, State.FAILED, retry=True))
    assert run.inputs(SECOND)[0].value == ROWS[1]
    run.apply(ended(SECOND, attempt=2))
    assert run.ends[MODEL].value == Value()
    assert run.ends[FIRST].value == Value(b"4")
    run.apply(ended(SUM))
    assert {run.ends[each].value for each in (FIT, FIRST, SECOND)} == {Value()}


def test_large_run_releases_unneeded_results() -> None:
    run = DagRun(mapped(), keeps_ends=False)
    for entry in (ended(LIST), split(), ended(FIRST), ended(SECOND), ended(SUM), ended(MODEL)):
        run.apply(entry)
    assert run.is_done
    assert not run.ends


@pytest.mark.parametrize(("chosen", "state"), [(("sum",), State.WAITING), ((), State.SKIPPED)])
def test_successor_of_map_runs_if_any_instance_selects_it(chosen: tuple[str, ...], state: State) -> None:
    run = fold(mapped(), ended(LIST), split(), ended(FIRST, limit=()), ended(SECOND, limit=chosen))
    assert run.states[SUM] is state


def test_instance_limit_refers_to_successors_of_mapped_task() -> None:
    run = fold(mapped(), ended(LIST), split())
    assert run.apply(ended(FIRST, limit=("sum", "plot"))).unknown_limits == ("plot",)


def test_a_mapped_task_that_is_skipped_has_no_instances_and_no_value() -> None:
    run = fold(mapped("list>fit fit>sum model>sum"), ended(MODEL), ended(LIST, limit=()))
    assert [run.states[each] for each in (FIT, SUM)] == [State.SKIPPED, State.WAITING]
    assert [each.task for each in run.inputs(SUM)] == ["model"]


def test_failed_instance_fails_run_and_stops_unstarted_tasks() -> None:
    run = fold(mapped(), ended(MODEL), ended(LIST), split(), started(FIRST))
    step = run.apply(ended(FIRST, State.FAILED, reason="broken"))
    assert [(each.task, each.state) for each in step.ended] == [(SUM, State.STOPPED), (SECOND, State.STOPPED)]
    assert ending(run) == (State.FAILED, "task 'fit[0]' failed: broken")
    assert run.is_done


def test_a_mapped_task_can_be_mapped_over_another() -> None:
    spec = dag("fit twice", "fit>twice", task("fit", splits=()), task("twice", splits=("fit",)))
    run = fold(spec, ended(0, rows=ROWS[:1]), ended(2), ended(1, rows=ROWS), ended(3), ended(4))
    assert [each.name for each in run.tasks] == ["fit", "twice", "fit[0]", "twice[0]", "twice[1]"]
    assert run.is_done


def test_no_task_may_be_named_like_an_instance() -> None:
    with pytest.raises(InvalidGraph, match=r"task 'fit\[1\]' is named like an instance of the mapped task 'fit'"):
        check(dag("fit fit[1]", "", task("fit", splits=())))


# --- the owner ---


def driven(**fields: Any) -> DrivenDag:
    given = DrivenDag(mapped(**fields), ended(MODEL), ended(LIST))
    given.begin()
    return given


def reported(**fields: Any) -> Finished:
    return finished(attempt(FIT), value=Value(b"[]"), rows=ROWS, **fields)


def test_instances_are_not_handed_out_before_the_log_has_them() -> None:
    given = driven()
    given.hand_out(FIT)
    given.report(reported())
    given.owner.flush(0.0, 0.0)
    assert given.queued() == []
    batch, effects = given.log.answered([True, True])
    given.owner.logged(effects, 0.0)
    assert given.queued() == [FIRST, SECOND]
    assert batch.entries[-1] == TasksQueued((FIRST, SECOND))


def test_instance_job_refers_to_code_of_its_mapped_task() -> None:
    given = driven()
    given.hand_out(FIT)
    given.report(reported())
    given.write()
    job = given.job(FIRST)
    assert isinstance(job, Job)
    assert (job.name, job.mapped, job.payload) == ("fit[0]", "fit", "code of fit")
    assert job.inputs == (Input("fit", None, ROWS[0]),)


def test_at_most_once_instance_is_logged_before_dispatch() -> None:
    given = driven(at_most_once=True)
    assert given.hand_out(FIT) == [attempt(FIT)], "to split may be done twice"
    given.report(reported())
    given.write()
    assert given.job(FIRST) is None
    (work,) = given.write().released
    assert isinstance(work, Send)
    assert isinstance(work.message, Work)


def test_stopping_run_creates_no_instances() -> None:
    given = driven()
    given.hand_out(FIT)
    given.owner.ask_stop(Stop.STOP, Outcome(Cause.STOP_REQUESTED, "enough"))
    given.report(reported())
    (end,) = [each for each in given.write().entries if isinstance(each, TaskEnded) and each.task == FIT]
    assert (end.state, end.rows) == (State.COMPLETED, None)
    assert given.fold.is_done


def test_rows_of_a_task_that_is_not_mapped_are_dropped() -> None:
    given = DrivenDag(dag("a"))
    given.begin()
    given.hand_out(0)
    given.report(finished(attempt(0), rows=ROWS))
    given.write()
    assert given.fold.total_count == 1


def test_takeover_after_split_continues_with_same_instances() -> None:
    log: list[Entry] = [ended(MODEL), ended(LIST), split(), ended(FIRST), started(SECOND)]
    given = DrivenDag(mapped(), *log, epoch=2)
    given.begin(is_takeover=True)
    given.owner.liveness.on_holding(ANN, [attempt(SECOND)], 0.0)
    given.report(finished(attempt(SECOND)))
    given.write()
    assert [given.fold.states[each] for each in (FIRST, SECOND)] == [State.COMPLETED] * 2
    given.owner.wake(1.0)
    assert given.queued() == [SUM]


def test_takeover_before_logged_split_does_not_adopt_unknown_instances() -> None:
    given = DrivenDag(mapped(), ended(MODEL), ended(LIST), epoch=2)
    given.begin(is_takeover=True)
    given.owner.liveness.on_holding(ANN, [attempt(FIRST)], 0.0)
    given.write()
    assert FIRST not in given.owner.active


def test_a_run_that_is_stopped_after_the_split_ends_its_instances() -> None:
    run = fold(mapped(), ended(MODEL), ended(LIST), split(), StopAsked(Stop.CANCEL, State.CANCELLED, "at once"))
    assert {run.states[each] for each in (FIRST, SECOND, SUM)} == {State.CANCELLED}
    assert run.is_done


def test_rows_count_towards_append_size_limit() -> None:
    given = driven()
    given.hand_out(FIT)
    big = tuple(Value(b"x" * 1024 * 1024) for _ in range(5))
    given.report(finished(attempt(FIT), rows=big))
    given.log.add(TasksQueued(()))
    effects = given.owner.flush(0.0, 0.0)
    (append,) = [request for request in asked(effects) if hasattr(request, "batch")]
    assert TasksQueued(()) not in append.batch.entries
