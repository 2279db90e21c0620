"""A submission finds the tasks that its tasks may call."""

from functools import partial

import pytest

from meshflow import ShellTask, task, workflow
from meshflow.models.workflow_function import without_parts
from meshflow.tasks.callees import find_callees

fit = task(lambda: None, name="fit", queue="gpu")
METHODS = {"fit": partial(fit)}


@workflow(retries=3)
def fitting():
    return fit()


class Model:
    def train(self):
        return fit()


def with_options():
    return fit.options(queue="big")()


def callees_of(function, *arguments):
    dag = workflow(lambda: task(function)(*arguments))()
    return [each for _, callees in find_callees(dag.tasks, "/project") for each in callees]


@pytest.mark.parametrize(
    ("function", "queues"),
    [
        (lambda: fit(), ["gpu"]),
        (lambda: METHODS["fit"](), ["gpu"]),
        (lambda: Model().train(), ["gpu"]),
        (with_options, ["gpu", "big"]),
        (lambda: (fit.function(), fit.name), []),
        (lambda model=None: model.fit(), []),
        (lambda: ShellTask("own", "true").run(), []),
    ],
)
def test_the_queues_of_callees_are_known(function, queues):
    assert [each.queue for each in callees_of(function)] == queues


def test_a_workflow_function_may_be_an_argument_and_gives_its_defaults():
    assert [each.retries for each in callees_of(lambda flow: flow(), fitting)] == [3]


def test_a_workflow_function_that_a_task_calls_does_not_start_by_itself():
    caller = task(lambda: fitting())
    main = workflow(lambda: caller())
    assert without_parts([fitting, main]) == [main]
