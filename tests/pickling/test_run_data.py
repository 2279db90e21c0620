"""Large data is left out of the tasks and arguments of a workflow, once for all of them."""

from collections.abc import Callable
from typing import Any

import numpy as np
import pytest

from meshflow import task, workflow
from meshflow.errors import PickleFailed, WorkflowImportError
from meshflow.models.datastore import decode
from meshflow.models.workflow import Workflow
from meshflow.packing.bundles import Bundle
from meshflow.packing.submission import Submission, pack
from meshflow.pickling.pickler import MAX_PAYLOAD_BYTES
from meshflow.pickling.run_data import MIN_BYTES, fetched_by
from tests.skips import STRESS

COUNT = MIN_BYTES // 4


@task
def use(number: int, value: Any) -> None:
    pass


def packed(body: Callable[[], object], **options: Any) -> Submission:
    @workflow
    def flow() -> None:
        body()

    return pack(Workflow.from_function(flow), **options)


def loaded(submission: Submission) -> list[Any]:
    """The second argument of each task."""
    (dag,) = submission.dags.values()
    with fetched_by(lambda key, _: submission.data.get(key)):
        return [Bundle(dag.payloads[each.payload]).task(each.name)._arguments[1] for each in dag.spec.tasks]


@pytest.mark.parametrize(
    "make",
    [
        lambda: np.arange(COUNT),
        lambda: np.arange(2 * COUNT)[::2],
        lambda: np.asfortranarray(np.arange(COUNT).reshape(-1, 4)),
        lambda: bytes(range(256)) * (MIN_BYTES // 128),
        lambda: "text" * COUNT,
        lambda: [f"{each:1000}" for each in range(2000)],
        lambda: [np.full(MIN_BYTES // 32, each) for each in range(8)],
    ],
    ids=["array", "strided", "columns", "bytes", "text", "list", "smaller arrays"],
)
def test_a_value_that_tasks_share_is_left_out_once(make: Callable[[], Any]) -> None:
    value = make()
    submission = packed(lambda: [use(number, value) for number in range(3)], max_bytes=20_000)
    assert len(submission.data) == 1
    assert [np.array_equal(each, value) and type(each) for each in loaded(submission)] == [type(value)] * 3


def test_each_task_gets_an_array_as_it_was_at_its_call() -> None:
    def body() -> None:
        values = np.zeros(COUNT)
        for number in (0, 1, 1, 2):
            values[-1] = number
            use(number, values)
        values[-1] = 9

    submission = packed(body)
    assert ([each[-1] for each in loaded(submission)], len(submission.data)) == ([0, 1, 1, 2], 3)


@STRESS
def test_an_argument_may_be_larger_than_any_pickle() -> None:
    values = np.zeros(MAX_PAYLOAD_BYTES + 1, dtype=np.uint8)
    assert [len(each) for each in packed(lambda: use(0, values)).data.values()] == [len(values)]


def test_fingerprints_follow_the_content_of_huge_data() -> None:
    def fingerprint(last: int) -> str:
        values = np.zeros(4_200_000)
        values[-1] = last
        (dag,) = packed(lambda: use(0, values)).dags.values()
        return dag.spec.tasks[0].fingerprint

    assert fingerprint(1) == fingerprint(1) != fingerprint(2)


def test_a_list_that_is_too_large_for_a_document_is_left_out_of_it() -> None:
    @workflow
    def flow(names: Any) -> None:
        use(0, 0)

    names = [f"{each:1000}" for each in range(9000)]
    submission = pack(Workflow.from_function(flow), {"names": names})
    with fetched_by(lambda key, _: submission.data.get(key)):
        assert (len(submission.data), decode(submission.arguments["names"], "names")) == (1, names)


def test_for_schedules_the_data_stays_in_the_pickles_within_their_limit() -> None:
    values = np.arange(COUNT)
    plain = packed(lambda: use(0, values)).without_data()
    assert (plain.data, loaded(plain)[0][-1]) == ({}, COUNT - 1)
    with pytest.raises(PickleFailed, match="more than the limit"):
        packed(lambda: use(0, values), max_bytes=MIN_BYTES).without_data()


def test_a_task_whose_data_is_gone_says_so() -> None:
    submission = packed(lambda: use(0, np.arange(COUNT)))
    assert isinstance(submission.data, dict)
    submission.data.clear()
    with pytest.raises(WorkflowImportError, match="is not in the store"):
        loaded(submission)
