"""Chains: tasks that a process is given at once, of which each gets what the one before it gave."""

import os
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from meshflow.models.action import Action
from meshflow.processes.supervisor import split
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.directives import Directives
from meshflow.protocol.keys import value_key
from meshflow.protocol.outcomes import Cause, Outcome
from meshflow.protocol.records import State
from meshflow.tasks.python_task import PythonTask
from tests.processes.supervisor_bench import PATIENCE_S, SupervisorBench, data_of

# Tasks are called with data, store, signal and context.
Given = Any


def start(bench: SupervisorBench, *callbacks: Callable[..., object], **options: Any) -> list[Attempt]:
    """Start a chain of these."""
    return bench.start_chain([PythonTask(f"t{number}", each) for number, each in enumerate(callbacks)], **options)  # type: ignore[arg-type]


def add(data: Given, _store: Given, _signal: Given, context: Given) -> None:
    """Note who was here."""
    data["seen"] = [*data.default_dataset.data.get("seen", []), context.task_name]
    data["pid"] = os.getpid()


@pytest.fixture
def in_peace(monkeypatch: pytest.MonkeyPatch, single: SupervisorBench) -> None:
    """No task takes long enough for a chain to be parted, however busy the machine is. The process has imported this
    module before, because that may take longer than the second after which it ends a chain by itself."""
    monkeypatch.setattr(split, "_LONG_S", PATIENCE_S)
    assert single.run(add).state is State.COMPLETED
    single.ends.clear()


@pytest.mark.usefixtures("in_peace")
def test_chained_tasks_pass_results_along_in_one_process(single: SupervisorBench) -> None:
    def other(data: Given, *rest: Given) -> None:
        """Other code than that of the rest."""
        print("other")
        add(data, *rest)

    attempts = start(single, add, other, add)

    found = [data_of(single.end(attempt)) for attempt in attempts]
    assert [each["seen"] for each in found] == [["t0"], ["t0", "t1"], ["t0", "t1", "t2"]]
    assert len({each["pid"] for each in found}) == 1
    assert [single.printed(attempt) for attempt in attempts] == ["", "other\n", ""]
    assert list(single.ends) == attempts
    assert single.parts == []


@pytest.mark.usefixtures("in_peace")
def test_later_tasks_are_reported_with_their_own_attempt_number(single: SupervisorBench) -> None:
    attempts = start(single, add, add, add, more_number=77)
    single.until(lambda: len(single.ends) == 3)
    assert [each.attempt for each in single.ends] == [attempts[0].attempt, 77, 77]


def choose(data: Given, *_: Given) -> Action:
    """Choose a successor."""
    return Action(data, limit=["t2"])


def fail(*_: Given) -> None:
    """Fail."""
    raise ValueError("no")


def grow(data: Given, *_: Given) -> None:
    """Give more than the node has room for."""
    data["large"] = os.urandom(100_000)


def leave(*_: Given) -> None:
    """Leave something running."""
    import subprocess

    subprocess.Popen(["sleep", "1000"])


@pytest.mark.usefixtures("in_peace")
@pytest.mark.parametrize(
    ("second", "state"),
    [(choose, State.COMPLETED), (fail, State.FAILED), (grow, State.COMPLETED), (leave, State.COMPLETED)],
)
def test_rest_of_chain_is_returned_unless_task_completes_plainly_with_small_value(
    single: SupervisorBench, second: Callable[..., object], state: State
) -> None:
    attempts = start(single, add, second, add, add)
    single.end(attempts[1])
    assert [single.ends[each].state for each in attempts[:2]] == [State.COMPLETED, state]
    # Told before the end of the second (the bench sees to that), so that their owner never takes them for begun.
    assert single.parts == [(attempts[2], 0), (attempts[3], 0)]
    assert list(single.ends) == attempts[:2]
    assert single.still_works()


@pytest.mark.usefixtures("in_peace")
def test_rest_of_chain_is_returned_after_task_sends_signal(single: SupervisorBench) -> None:
    def stop(_data: Given, _store: Given, signal: Given, _context: Given) -> None:
        signal.stop_workflow()

    attempts = start(single, stop, add)
    single.until(lambda: single.signals)
    single.supervisor.answer(attempts[0], single.signals[0].call, {})
    assert single.end(attempts[0]).state is State.COMPLETED
    assert single.parts == [(attempts[1], 0)]


def test_rest_of_chain_is_returned_while_long_task_runs(single: SupervisorBench, tmp_path: Path) -> None:
    def wait(_data: Given, *_: Given) -> None:
        while not os.path.exists(gate):
            pass

    gate = str(tmp_path / "gate")
    attempts = start(single, wait, add, add)
    single.until(lambda: single.parts)
    assert single.parts == [(attempts[1], 0), (attempts[2], 0)]
    assert attempts[0] not in single.ends
    Path(gate).touch()
    assert single.end(attempts[0]).state is State.COMPLETED
    assert single.still_works()


@pytest.mark.usefixtures("in_peace")
def test_rest_of_chain_is_returned_after_task_stalls_over_a_second(single: SupervisorBench) -> None:
    """Its node may have been taken for dead, and others run these tasks by now."""
    attempts = start(single, lambda *_: time.sleep(1.01), add)
    assert single.end(attempts[0]).state is State.COMPLETED
    assert single.parts == [(attempts[1], 0)]


def test_a_chain_that_has_not_begun_can_be_recalled_as_a_whole(single: SupervisorBench, tmp_path: Path) -> None:
    def wait(*_: Given) -> None:
        while not os.path.exists(gate):
            pass

    gate = str(tmp_path / "gate")
    running = single.start(wait)
    attempts = start(single, add, add)
    assert single.supervisor.recall(attempts) == attempts
    Path(gate).touch()
    single.end(running)
    assert single.still_works()
    assert not single.ends.keys() & set(attempts)


def test_process_death_fails_running_task_and_returns_rest_of_chain(single: SupervisorBench) -> None:
    attempts = start(single, lambda *_: os._exit(3), add)
    assert single.end(attempts[0]).state is State.FAILED
    assert single.parts == [(attempts[1], 0)]


def test_killing_chained_task_returns_rest_of_chain(single: SupervisorBench, tmp_path: Path) -> None:
    def wait(*_: Given) -> None:
        print("here", flush=True)
        while True:
            pass

    attempts = start(single, wait, add)
    single.until_printed(attempts[0])
    single.supervisor.kill(attempts[0], Outcome(Cause.KILLED, "enough"), 5.0)
    assert single.end(attempts[0]).reason == "enough"
    assert single.parts == [(attempts[1], 0)]
    assert single.still_works()


# --- large values ---

COUNT = 12_000_000
"""The elements of an array that is so large that its backup is a forked writer."""

ROOM_BYTES = 250_000_000


@pytest.fixture
def with_numpy(in_peace: None, single: SupervisorBench) -> None:
    """The process has imported NumPy."""
    pytest.importorskip("numpy")
    assert single.run(lambda *_: __import__("numpy") and None).state is State.COMPLETED


def make(data: Given, *_: Given, count: int = COUNT) -> None:
    """Give an array whose pages cost no time, and its address."""
    import numpy as np

    data["array"] = np.zeros(count)
    data["addresses"] = [data["array"].ctypes.data]


def change(data: Given, *_: Given) -> None:
    """Change the array in place."""
    data["array"][0] += 1
    data["addresses"].append(data["array"].ctypes.data)


def read(data: Given, *_: Given) -> None:
    """Change it, and give only its first element."""
    change(data)
    data["array"] = float(data["array"][0])


@pytest.mark.usefixtures("with_numpy")
@pytest.mark.parametrize("count", [COUNT, COUNT // 100], ids=["forked", "copied"])
def test_array_is_passed_on_in_place_and_the_node_gets_each_state(single: SupervisorBench, count: int) -> None:
    attempts = start(single, lambda data, *_: make(data, count=count), change, read, room_bytes=ROOM_BYTES)
    found = data_of(single.end(attempts[2]))
    assert (found["array"], len(set(found["addresses"]))) == (2.0, 1)
    assert [single.large_result(each)["array"][0] for each in attempts[:2]] == [0.0, 1.0]


@pytest.mark.usefixtures("with_numpy")
@pytest.mark.parametrize("end", [fail, lambda: os._exit(3)], ids=["raises", "dies"])
def test_node_has_unchanged_input_after_reader_changes_it_and_fails(single: SupervisorBench, end: Given) -> None:
    """An owner of version 0.4.0 may still call the input recomputable."""
    attempts = start(single, make, lambda data, *_: (change(data), end()), room_bytes=ROOM_BYTES, recomputable=(0,))
    assert single.end(attempts[1]).state is State.FAILED
    assert single.large_result(attempts[0])["array"][0] == 0.0


@pytest.mark.usefixtures("with_numpy")
@pytest.mark.parametrize("options", [{"room_bytes": COUNT}, {"room_bytes": ROOM_BYTES, "persist": True}])
def test_chain_ends_with_saved_result_if_node_cannot_keep_it_at_once(single: SupervisorBench, options: Given) -> None:
    attempts = start(single, make, read, **options)
    assert len(single.large_result(attempts[0])["array"]) == COUNT
    assert single.parts == [(attempts[1], 0)]


@pytest.mark.usefixtures("in_peace")
def test_saved_results_of_a_chain_share_its_room(single: SupervisorBench) -> None:
    attempts = start(single, grow, grow, grow, grow, room_bytes=250_000)
    single.end(attempts[2])
    assert single.parts == [(attempts[3], 0)]


@pytest.mark.usefixtures("with_numpy")
def test_unpicklable_result_fails_in_a_chain_as_it_does_alone(single: SupervisorBench) -> None:
    def unpicklable(data: Given, *_: Given) -> None:
        make(data)
        data["generator"] = (each for each in ())

    first, _ = start(single, unpicklable, read, room_bytes=ROOM_BYTES)
    assert single.end(first).state is State.FAILED
    assert single.end(first).reason == single.run(unpicklable).reason


@pytest.mark.usefixtures("with_numpy")
@pytest.mark.parametrize("between", ["nothing", "another job", "a request for the file", "the loss of the writer"])
def test_original_waits_for_a_reader_in_the_next_job(single: SupervisorBench, between: str) -> None:
    made = single.run(make).attempt
    key = value_key(made, persist=False)
    file: Any = single.files[made]
    if between == "another job":
        single.start(add)
    elif between == "a request for the file":
        file.write()
    elif between == "the loss of the writer":
        file.end_writer()
        assert single.still_works()

    reader = single.start(read, files={key: file}, directives=Directives(sole_input=key))
    if between == "the loss of the writer":
        single.until(lambda: single.parts == [(reader, 0)])
        return
    found = data_of(single.end(reader))
    assert found["array"] == 1.0
    if between == "nothing":
        assert len(set(found["addresses"])) == 1
    assert single.large_result(made)["array"][0] == 0.0
