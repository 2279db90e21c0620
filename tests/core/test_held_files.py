"""Which node an owner takes for the one that has the files of a task."""

import pytest

from meshflow.core.owner.blob_tracker import HeldFiles
from meshflow.ids import NO_NODE
from tests.core.builders import ANN, BOB, attempt, dag, finished, task
from tests.core.driven import DrivenDag


def test_file_is_attributed_to_last_holder_and_directory_names_match_trees() -> None:
    held = HeldFiles()
    held.note(ANN, {"a/1": 5, "a/2": 7, "b/": 1, "c": 2})
    held.note(BOB, {"a/2": 8})
    assert held.sizes(["a/"]) == {ANN: 5, BOB: 8}
    assert held.sizes(["b/deep/x", "c", "a", "a/22", "gone"]) == {ANN: 3}
    held.note(BOB, {str(number): 1 for number in range(1000)})
    assert held.sizes(["c"]) == {}


def test_task_prefers_node_with_most_bytes_of_its_files() -> None:
    run = DrivenDag(dag("big small use", "big>use small>use", task("use", files=("big", "small"))))
    run.begin()
    run.hand_out(0, to=ANN)
    run.hand_out(1, to=BOB)
    assert run.owner.blobs.home(2, 3)[0] == NO_NODE
    run.report(finished(attempt(1), files={"small": 1}), by=BOB)
    assert run.owner.blobs.home(2, 3)[0] == BOB
    run.report(finished(attempt(0), files={"big": 100}), by=ANN)
    assert run.owner.blobs.home(2, 3)[0] == ANN


@pytest.mark.usefixtures("without_chains")
def test_small_run_prefers_one_node_except_for_task_already_attempted() -> None:
    run = DrivenDag(dag("first next", "first>next", task("next", retries=1)))
    run.begin()
    assert run.owner.blobs.home(0, 3)[0] == NO_NODE
    run.hand_out(0, to=BOB)
    assert run.owner.blobs.home(1, 3)[0] == BOB
    run.report(finished(attempt(0)), by=BOB)
    run.hand_out(1, to=BOB)
    assert run.owner.blobs.home(1, 3)[0] == NO_NODE


def test_large_run_has_no_preferred_node() -> None:
    run = DrivenDag(dag(" ".join(f"task{number}" for number in range(100))))
    run.begin()
    run.hand_out(0, to=BOB)
    assert run.owner.blobs.home(1, 3)[0] == NO_NODE
