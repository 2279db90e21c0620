"""The options for what a task needs: their forms, bad input, and that they are no part of a fingerprint."""

from datetime import timedelta
from typing import Any

import pytest

from meshflow.containers import ContainerTask
from meshflow.errors import UsageError
from meshflow.fingerprints.fingerprint import Fingerprints
from meshflow.models import Dag
from meshflow.models.job_needs import RowNeeds
from meshflow.models.task import BaseTask
from meshflow.protocol.needs import Needs
from meshflow.session.calls.calls import CallOptions
from meshflow.tasks import BashTask, PythonTask, ShellTask


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"cpus": None, "gpus": 0, "needs": {}}, ""),
        ({"cpus": 1.2, "gpus": 2}, "cpus=2 gpus=2"),
        ({"memory": "1.5GiB"}, f"memory={3 << 29}"),
        ({"memory": "512m"}, f"memory={512 << 20}"),
        ({"memory": 3e9}, "memory=3000000000"),
        ({"duration": "1h 30m"}, "duration=5400"),
        ({"duration": timedelta(minutes=1), "timeout": 60}, "duration=60"),
        ({"needs": {"licence": 2, "detector": 1}}, "detector=1 licence=2"),
    ],
)
def test_options_become_one_text(options: dict[str, Any], text: str) -> None:
    assert BaseTask("t", **options).job_needs == text


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"cpus": 0}, "cpus is 0, .* such as cpus=4"),
        ({"cpus": True}, "cpus is True"),
        ({"cpus": "4"}, "cpus is '4'"),
        ({"cpus": float("nan")}, "cpus is nan"),
        ({"gpus": 1.5}, "gpus is 1.5, .* such as gpus=1"),
        ({"memory": "lots"}, "memory is 'lots', .* such as \"30 GB\""),
        ({"memory": 30}, '30 bytes; did you mean "30 GB"'),
        ({"duration": "soon"}, 'such as "2h"'),
        ({"needs": {"cpus": 2}}, "option of its own, as in cpus=2"),
        ({"needs": "detector"}, 'such as {"detector": 1}'),
        ({"needs": {"two words": 1}}, "a name has"),
    ],
)
def test_bad_input_is_refused_with_an_example(options: dict[str, Any], message: str) -> None:
    with pytest.raises(UsageError, match=f"task 't': .*{message}"):
        BaseTask("t", **options)
    with pytest.raises(UsageError, match=message):
        CallOptions().changed(options)


def test_a_duration_above_the_timeout_is_refused() -> None:
    with pytest.raises(UsageError, match="duration is '2h', but timeout=60"):
        BaseTask("t", duration="2h", timeout=60)
    with pytest.raises(UsageError, match="duration is '2h'"):
        CallOptions().changed({"duration": "2h"}).changed({"timeout_s": 60})


def test_options_of_calls_add_up_and_can_be_taken_back() -> None:
    options = CallOptions().changed({"gpus": 1, "needs": {"a": 1}}).changed({"cpus": 2}).changed({"gpus": None})
    assert options.needs("f") == (Needs(cpus=2, named=(("a", 1),)), None)


def test_a_function_is_refused_for_a_task_that_is_not_mapped() -> None:
    dag = Dag("d")
    dag.define({PythonTask("t", memory=len): None})
    with pytest.raises(UsageError, match="memory is a function, but the task is not mapped"):
        dag.spec()


def test_many_different_sizes_of_rows_are_rounded_up_a_little() -> None:
    rows, sizes = RowNeeds("t", None, {"memory": int}), range(1 << 30, 2 << 30, 200_003)
    given = [rows.of(size).memory_bytes for size in sizes]
    assert all(size <= each < 1.01 * size for size, each in zip(sizes, given, strict=True))
    assert len(set(given)) < 400


@pytest.mark.parametrize(
    ("kind", "arguments"),
    [(PythonTask, ()), (BashTask, ("true",)), (ShellTask, ("echo $cpus",)), (ContainerTask, ("box", "true"))],
)
def test_needs_are_no_part_of_a_fingerprint(kind: Any, arguments: tuple[str, ...]) -> None:
    wide = kind("t", *arguments, cpus=4, memory="1 GB", gpus=1, duration=5, needs={"a": 1})
    assert wide.job_needs == f"cpus=4 memory={1 << 30} gpus=1 duration=5 a=1"
    assert Fingerprints().of(wide)[0] == Fingerprints().of(kind("t", *arguments))[0] != ""


def test_a_class_of_lightflow_may_use_the_names() -> None:
    class Solver(BaseTask):
        memory = "plenty"

        def __init__(self, name: str, cpus: str) -> None:
            super().__init__(name)
            self.cpus, self.needs = cpus, ["coffee"]

    task = Solver("t", "all")
    assert (task.cpus, task.memory, task.needs, task.job_needs) == ("all", "plenty", ["coffee"], "")
