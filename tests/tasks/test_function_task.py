"""`@task`: what calls of decorated functions record, and what their tasks do."""

import inspect
import threading
from collections import Counter
from collections.abc import Callable
from typing import Any, cast

import pytest

from meshflow import task
from meshflow.errors import PickleFailed, StopTask, TaskReturnActionInvalid, UsageError
from meshflow.models.action import Action
from meshflow.models.dag import Dag
from meshflow.models.signal import TaskSignal
from meshflow.models.task import BaseTask
from meshflow.models.task_context import TaskContext
from meshflow.models.task_data import MultiTaskData, compose, value_of
from meshflow.models.wiring import Handle, record_wiring
from meshflow.packing.bundles import load_task, pack_tasks
from meshflow.packing.datasets import dump_inline, load_data
from meshflow.tasks.function_task import DecoratedTask, TaskFunction
from tests.tasks.task_fakes import FakeDocument

Perform = Callable[[Dag], dict[str, Any]]


@task
def one() -> int:
    return 1


@task
def add(left: int, right: int = 10) -> int:
    return left + right


@task
def listed(*values: Any, **named: Any) -> tuple[Any, ...]:
    return values, named


@pytest.fixture
def perform(store: FakeDocument, signal: TaskSignal, context: TaskContext) -> Perform:
    """Run all tasks of a dag, pickled as on their way to a node, and tell the value of each; `Action` is ignored."""

    def performed(dag: Dag) -> dict[str, Any]:
        spec = dag.spec()
        results: dict[int, bytes] = {}
        waiting = dict(enumerate(dag.tasks))
        digests, bundles = pack_tasks(dag.tasks)
        while waiting:
            for index, described in list(waiting.items()):
                above = [edge for edge in spec.edges if edge.child == index]
                if all(edge.parent in results for edge in above):
                    del waiting[index]
                    made = load_task(bundles[digests[index]], described.name)
                    inputs = [
                        (spec.tasks[edge.parent].name, edge.slot, load_data(results[edge.parent])) for edge in above
                    ]
                    data = compose(inputs, task_name=described.name)
                    results[index] = dump_inline(made._run(data, store, signal, context).data)
        return {spec.tasks[index].name: value_of(load_data(result)) for index, result in results.items()}

    return performed


# --- what is recorded ---


def test_recorded_dag_equals_manually_defined_dag() -> None:
    with record_wiring("main") as wiring:
        add(one(), one())
    by_hand = Dag("main")
    first, second = (DecoratedTask(name, one.function, (), {}, ()) for name in ("one", "one_2"))
    last = DecoratedTask("add", add.function, (), {}, ("one", "one_2"))
    by_hand.define({first: last, second: last})
    assert wiring.dag("dag").spec() == by_hand.spec()


def test_decorator_accepts_all_task_options() -> None:
    options: dict[str, Any] = {
        "queue": "gpu",
        "force_run": True,
        "propagate_skip": False,
        "retries": 2,
        "retry_delay": 0.5,
        "backoff": 2.0,
        "timeout": 10.0,
        "priority": 7,
        "cache": True,
        "persist": True,
        "always": True,
        "resumes": 3,
        "suspend": True,
        "retry_on": OSError,
        "callback_init": print,
        "callback_finally": print,
    }
    with record_wiring("main") as wiring:
        decorated = task(name="fit", **options)(one.function)
        assert decorated().name == "fit"
    [made] = wiring.dag("dag").tasks
    assert vars(made) == vars(DecoratedTask("fit", one.function, (), {}, (), **options))
    others = {"name", "at_most_once", "skip_failed", "resources", "concurrency", "rate"}
    assert set(options) == set(inspect.signature(BaseTask).parameters) - others
    assert task(at_most_once=True)(one.function)


def test_options_can_be_changed_for_a_call() -> None:
    with record_wiring("main") as wiring:
        changed = task(retries=2, queue="a")(one.function).options(name="uno", queue="b")
        handle: Handle[int] = changed()
    [made] = wiring.dag("dag").tasks
    assert (handle.name, made.name, made.queue, made.retries) == ("uno", "uno", "b", 2)


def test_a_value_that_is_used_twice_is_one_edge() -> None:
    with record_wiring("main") as wiring:
        number = one()
        add(number, number)
    assert len(wiring.dag("dag").spec().edges) == 1


def test_constant_arguments_are_copied_at_call_time(perform: Perform) -> None:
    numbers = [1]
    with record_wiring("main") as wiring:
        listed(numbers)
        numbers.append(2)
    assert perform(wiring.dag("dag")) == {"listed": (([1],), {})}


# --- what is refused ---


def test_call_outside_workflow_raises_with_hint() -> None:
    with pytest.raises(
        UsageError, match=r"task 'one' is called outside of a workflow; .* itself, which is one\.function"
    ):
        one()
    assert one.function() == 1


@pytest.mark.parametrize(
    ("arguments", "keywords", "says"),
    [
        ((), {}, r"task 'add' cannot be called like this: missing a required argument: 'left'; it is add\(left"),
        ((1, 2, 3), {}, "too many positional arguments"),
        ((1,), {"more": 3}, "got an unexpected keyword argument 'more'"),
    ],
)
def test_arguments_not_matching_signature_are_rejected(arguments: tuple[Any, ...], keywords: Any, says: str) -> None:
    with record_wiring("main"), pytest.raises(UsageError, match=says):
        add(*arguments, **keywords)


def test_unpicklable_argument_error_names_argument() -> None:
    with (
        record_wiring("main"),
        pytest.raises(PickleFailed, match=r"^argument 'right' of task 'add' cannot be .*lock.*; make"),
    ):
        add(1, [threading.Lock()])


def test_a_handle_in_another_object_is_refused() -> None:
    with record_wiring("main"), pytest.raises(UsageError, match=r"^the handle of task 'one' is inside an object"):
        add({one()})


def test_an_argument_that_contains_itself_is_refused() -> None:
    endless: list[Any] = []
    endless.append(endless)
    with (
        record_wiring("main"),
        pytest.raises(UsageError, match="'left' of task 'add' is nested too deep, or contains itself"),
    ):
        add(endless)


def test_a_handle_of_another_workflow_is_refused() -> None:
    with record_wiring("there"):
        handle = one()
    with record_wiring("here") as wiring:
        with pytest.raises(UsageError, match=r"task 'add' of dag 'here' is given .* of dag 'there'"):
            add([handle])
        assert wiring.dag("dag").tasks == ()


def several() -> Any:
    yield 1


async def several_later() -> Any:
    yield 1


@pytest.mark.parametrize("function", [several, several_later, 5])
def test_generators_and_values_are_no_tasks(function: Any) -> None:
    with pytest.raises(UsageError, match=r"has `yield`; return a list|@task is for functions, not for 5"):
        task(function)


def test_options_are_checked_where_the_function_is_decorated() -> None:
    with pytest.raises(UsageError, match="retries is -1"):
        task(retries=-1)(one.function)
    with pytest.raises(TypeError, match="retrys"):
        task(retrys=1)(one.function)  # type: ignore[call-overload]


# --- what tasks do ---


def test_values_pass_between_tasks(perform: Perform) -> None:
    with record_wiring("main") as wiring:
        add(add(one(), 2), right=one())
    assert perform(wiring.dag("dag")) == {"one": 1, "one_2": 1, "add": 3, "add_2": 4}


def test_handles_are_resolved_inside_lists_tuples_and_dicts(perform: Perform) -> None:
    with record_wiring("main") as wiring:
        first, second = one(), add(1)
        listed([first, "x", (second,)], {"a": {"b": second}}, key=first)
    assert perform(wiring.dag("dag"))["listed"] == (([1, "x", (11,)], {"a": {"b": 11}}), {"key": 1})


@pytest.mark.parametrize("value", [None, {"a": {"b": 1}}, Counter("aab"), (1, 2), [], {1: {2: 3}}])
def test_value_keeps_its_type_between_tasks(perform: Perform, value: Any) -> None:
    @task
    def give() -> Any:
        return value

    with record_wiring("main") as wiring:
        listed(give())
    found = perform(wiring.dag("dag"))
    assert found == {"give": value, "listed": ((value,), {})}
    assert type(found["listed"][0][0]) is type(value)


def test_keyword_only_context_signal_and_store_are_injected(perform: Perform, context: TaskContext) -> None:
    @task
    def where(number: int, *, context: TaskContext, signal: Any, store: Any) -> tuple[Any, ...]:
        store.set("number", number)
        return number, context.task_name, type(signal), store.get("number")

    with record_wiring("main") as wiring:
        where(one())
        with pytest.raises(UsageError, match="task 'where' is given 'context' where it runs; leave it out"):
            where(1, context=context)
    assert perform(wiring.dag("dag"))["where"] == (1, context.task_name, TaskSignal, 1)


def test_positional_store_and_context_parameters_are_not_injected(perform: Perform) -> None:
    @task
    def plain(store: str, context: str = "c") -> str:
        return store + context

    with record_wiring("main") as wiring:
        plain("s")
    assert perform(wiring.dag("dag")) == {"plain": "sc"}


def test_stopped_task_passes_none_instead_of_its_input(perform: Perform) -> None:
    @task
    def stop(number: int) -> int:
        raise StopTask(skip_successors=False)

    with record_wiring("main") as wiring:
        listed(stop(one()))
    assert perform(wiring.dag("dag"))["listed"] == ((None,), {})


def test_skipped_parent_yields_none(store: Any, signal: Any, context: Any) -> None:
    with record_wiring("main") as wiring:
        listed(one(), one())
    made = cast(DecoratedTask, next(each for each in wiring.dag("dag").tasks if each.name == "listed"))
    data = compose([("one_2", None, Action.of(2).data)], task_name="listed")
    assert value_of(made.run(data, store, signal, context).data) == ((None, 2), {})


def test_an_action_chooses_successors_by_name_or_by_function(run: Callable[[BaseTask], Action]) -> None:
    @task
    def choose() -> Action:
        return Action.of(5, limit=["fit_2", one])

    action = run(DecoratedTask("choose", choose.function, (), {}, ()))
    assert (value_of(action.data), action.limit_names) == (5, ("fit_2", "one"))


def test_an_action_without_a_value_is_refused(run: Callable[[BaseTask], Action]) -> None:
    @task
    def choose() -> Action:
        return Action(compose([], task_name="choose"))

    with pytest.raises(
        TaskReturnActionInvalid, match=r"'choose' returned an Action without a value .*; return Action\.of"
    ):
        run(DecoratedTask("choose", choose.function, (), {}, ()))


def test_unpicklable_return_value_raises_pickle_failed() -> None:
    data: MultiTaskData = Action.of(threading.Lock()).data
    with pytest.raises(PickleFailed, match=r"^the result of the task \(lock\) cannot be pickled: "):
        dump_inline(data)


def test_decorated_function_keeps_its_signature() -> None:
    assert inspect.signature(add) == inspect.signature(add.function)
    assert (repr(add), isinstance(add, TaskFunction)) == ("TaskFunction('add')", True)


def test_results_of_leaf_tasks_are_persisted() -> None:
    with record_wiring("dag") as wiring:
        add(one(), 1)
    assert [task.persist for task in wiring.dag("dag").spec().tasks] == [False, True]
