"""What came of the calls of a durable map, found in the log of its run."""

import math
from collections.abc import Sequence

import pytest

from meshflow.errors import PickleFailed
from meshflow.ids import RunId, dag_run_id
from meshflow.models.task_data import RETURNED, MultiTaskData, TaskData
from meshflow.packing.calls import dump_arguments, flat_results, pack_flat
from meshflow.packing.datasets import dump_inline
from meshflow.protocol.outcome_adapter import (
    read_outcome,
)
from meshflow.protocol.records import Batch, Entry, RunEnded, State, TaskEnded, Value
from meshflow.protocol.requests import Answer, ReadLog, Request
from meshflow.session.runs.durable import pack_calls, results_of
from meshflow.session.runs.results import RunFailed
from meshflow.views.references import NotFound
from meshflow.views.run import DagView, RunView, TaskView

RUN = RunId("5f" * 12)
DAG = dag_run_id(RUN, "calls:1")


def value(*numbers: float) -> Value:
    """What a task hands on that has taken the roots of these."""
    results, _ = flat_results(math.sqrt, pack_flat([dump_arguments((number,)) for number in numbers]))
    return Value(dump_inline(MultiTaskData(dataset=TaskData({RETURNED: (results,)}))))


def view(state: State = State.COMPLETED, reason: str = "", **tasks: State) -> RunView:
    run = RunView(RUN)
    run.state, run.outcome = state, read_outcome(RunEnded(state, reason))
    views = [TaskView(name.strip("_").replace("_", "-"), state=each, attempt=1) for name, each in tasks.items()]
    run.dags["calls:1"] = DagView(DAG, "calls:1", "calls", tasks=views)
    return run


class Log:
    def __init__(self, *entries: Entry) -> None:
        self._entries = entries

    def ask(self, request: Request) -> Answer:
        assert isinstance(request, ReadLog)
        parts: Sequence[Batch] = [Batch(DAG, seq, "", (entry,)) for seq, entry in enumerate(self._entries)]
        return tuple(parts[request.since :])


def ended(task: int, numbers: Sequence[float]) -> TaskEnded:
    return TaskEnded(task, 1, State.COMPLETED, value(*numbers))


def test_results_are_in_call_order_not_completion_order() -> None:
    log = Log(ended(1, [9.0]), ended(0, [1.0, 4.0]))
    assert results_of(log.ask, view(_0_1=State.COMPLETED, _2_2=State.COMPLETED)) == [1.0, 2.0, 3.0]


def test_first_error_is_raised_or_returned_in_place() -> None:
    log = Log(ended(0, [1.0, -1.0, 4.0]))
    with pytest.raises(ValueError, match=r"math domain error|expected a nonnegative input"):
        results_of(log.ask, view(_0_2=State.COMPLETED))
    one, error, two = results_of(log.ask, view(_0_2=State.COMPLETED), return_exceptions=True)
    assert (one, type(error), two) == (1.0, ValueError, 2.0)


def test_calls_that_were_not_made_fail_with_the_reason_of_the_run() -> None:
    log = Log(ended(0, [1.0]))
    run = view(State.FAILED, "task '1-2' failed: killed\nTraceback", _0_0=State.COMPLETED, _1_2=State.FAILED)
    with pytest.raises(RunFailed, match=f"run {RUN} ended failed: task '1-2' failed: killed$"):
        results_of(log.ask, run)
    assert [type(each) for each in results_of(log.ask, run, return_exceptions=True)] == [float, RunFailed, RunFailed]


def test_a_run_without_calls_has_no_results() -> None:
    assert results_of(Log().ask, view()) == []


def test_results_of_workflow_run_raise_not_found() -> None:
    with pytest.raises(NotFound, match="only runs that map_durable has started"):
        results_of(Log().ask, view(fit=State.COMPLETED))
    with pytest.raises(NotFound, match="only runs that map_durable has started"):
        results_of(Log().ask, RunView(RUN))


def test_run_name_defaults_to_function_name_and_data_is_kept() -> None:
    packed = pack_calls(math.sqrt, [(1.0,)])
    assert (packed.spec.name, packed.spec.clear_data_store) == ("sqrt", False)
    assert pack_calls(math.sqrt, [(1.0,)], "roots").spec.name == "roots"


def test_unpicklable_argument_raises_before_sending() -> None:
    import threading

    with pytest.raises(PickleFailed):
        pack_calls(math.sqrt, [(threading.Lock(),)])


def test_an_option_that_the_function_would_take_too_is_named() -> None:
    with pytest.warns(UserWarning, match="duration=5 is an option of map_durable"):
        pack_calls(lambda x, duration=None: x, [(1,)], duration=5)
