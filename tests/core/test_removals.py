"""When the owner lets a remover run whose reader is kept without its own outputs."""

from itertools import count

import pytest

from meshflow.core.owner.task_states import QUEUED
from meshflow.core.owner.validation import contradictions
from meshflow.core.run.dagrun import DagRun
from meshflow.protocol.graph import AFTER_SLOT
from meshflow.protocol.outcomes import Cause, Outcome
from meshflow.protocol.records import State, Stop, Temporary, Value
from tests.core.builders import dag, finished, task
from tests.core.driven import DrivenDag


class Pipeline:
    """Each step reads the outputs of its parents. The steps `removed` have removers."""

    def __init__(self, edges, removed, mapped=()):
        pairs = [edge.split(">") for edge in edges.split()]
        steps = sorted({name for pair in pairs for name in pair})
        tasks = [task(name, has_files=True, splits=() if name in mapped else None) for name in steps]
        for maker in removed:
            tasks.append(task(f"remove_{maker}", is_remover=True))
            edges += f" {maker}>remove_{maker}"
            edges += "".join(f" {child}>remove_{maker}:{AFTER_SLOT}" for parent, child in pairs if parent == maker)
        spec = dag(" ".join(each.name for each in tasks), edges, *tasks)
        self.driven = DrivenDag(spec, fold=DagRun(spec, keep_going=True))
        self.driven.begin()
        self.numbers = count(1)

    def end(self, name, **fields):
        """Returns the removers that are queued afterwards."""
        driven = self.driven
        names = driven.fold.tasks.names
        driven.report(finished(driven.job(names.index(name)).attempt, **fields), first=next(self.numbers))
        driven.write()
        scheduler = driven.owner.scheduler
        assert [*scheduler.states.illegal_transitions(), *contradictions(scheduler, driven.dispatcher)] == []
        return sorted(names[each] for each in scheduler.states.find(QUEUED) if names[each].startswith("remove_"))

    def keep(self, *names):
        for name in names:
            assert self.end(name, temporary=Temporary((name,), (name,))) == []


def test_removers_of_kept_steps_run_from_last_to_first():
    run = Pipeline("a>b b>c c>d d>e", removed="abc")
    run.keep("a", "b", "c")
    assert run.end("d") == ["remove_c"]
    assert run.end("remove_c") == ["remove_b"]
    assert run.end("remove_b") == ["remove_a"]


def test_failed_step_releases_the_remover_only_when_no_other_can_need_the_files():
    run = Pipeline("a>b b>c b>x c>d", removed="abc")
    run.keep("a", "b", "c")
    assert run.end("x", state=State.FAILED) == []
    assert run.end("d", state=State.FAILED) == ["remove_a"]


def test_any_later_step_may_need_a_reader_without_a_remover():
    run = Pipeline("a>b b>c c>d x>y", removed="a")
    run.keep("a", "b")
    assert run.end("c") == []
    assert run.end("d") == ["remove_a"]


def test_one_kept_row_of_a_reader_holds_a_shared_file_until_all_later_rows_have_ended():
    run = Pipeline("a>b b>c", removed="a", mapped="bc")
    run.keep("a")
    run.end("b", rows=(Value(), Value()))
    run.keep("b[0]")
    assert run.end("b[1]", temporary=Temporary(("b[1]",))) == []
    assert run.end("c", rows=(Value(), Value())) == []
    assert run.end("c[1]") == []
    assert run.end("c[0]") == ["remove_a"]


@pytest.mark.parametrize("stop", [Stop.STOP, Stop.CANCEL])
def test_stop_ends_a_held_remover(stop):
    run = Pipeline("a>b b>c", removed="ab")
    run.keep("a", "b")
    run.driven.owner.ask_stop(stop, Outcome(Cause.STOP_REQUESTED, "enough"))
    assert (run.driven.fold.is_done, run.driven.queued()) == (True, [])
