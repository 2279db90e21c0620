"""joblib, and scikit-learn on top of it, on a mesh of real processes."""

import math
import multiprocessing
import os
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

import meshflow
from meshflow.client.client import Client
from meshflow.errors import PickleFailed
from meshflow.packing.calls import RemoteTraceback
from tests.system.real_mesh import local_mesh

joblib = pytest.importorskip("joblib", minversion="1.5")
from joblib import Parallel, delayed, parallel_config  # noqa: E402

import meshflow.joblib_backend  # noqa: E402

pytestmark = pytest.mark.system

LONG_S = 300.0
"""Longer than any of these tests may take."""

PROGRAM_WITH_POOL = """
import multiprocessing

def twice(number):
    return 2 * number

def in_pool(count):
    with multiprocessing.get_context("fork").Pool(1) as pool:
        return sum(pool.map(twice, range(count)))
"""


@pytest.fixture(scope="module")
def client() -> Iterator[Client]:
    with local_mesh(2) as client:
        yield client


@pytest.fixture(autouse=True)
def on_the_mesh(client: Client) -> Iterator[None]:
    with parallel_config("meshflow", client=client):
        yield


def fail_at_three(number: int) -> int:
    if number == 3:
        raise ValueError("three")
    time.sleep(0 if number < 3 else LONG_S)
    return number


def wait_if_first(number: int, gate: str) -> int:
    while number == 0 and not os.path.exists(gate):
        time.sleep(0.01)
    return number


def roots(count: int) -> list[float]:
    found: list[float] = Parallel(n_jobs=2)(delayed(math.sqrt)(number) for number in range(count))
    return found


def roots_on_the_mesh(count: int) -> list[float]:
    with parallel_config("meshflow"):
        return roots(count)


def test_results_keep_input_order() -> None:
    assert Parallel()(delayed(math.sqrt)(number) for number in range(2000)) == list(map(math.sqrt, range(2000)))


def test_calls_are_made_in_other_processes_unless_one_job_is_asked_for() -> None:
    assert os.getpid() not in Parallel()(delayed(os.getpid)() for _ in range(4))
    assert Parallel(n_jobs=1)([delayed(os.getpid)()]) == [os.getpid()]


def test_error_has_remote_traceback_and_cancels_other_calls() -> None:
    begun_at = time.monotonic()
    with pytest.raises(ValueError, match=r"^three$") as caught:
        Parallel()(delayed(fail_at_three)(number) for number in range(20))
    assert isinstance(caught.value.__cause__, RemoteTraceback)
    assert "fail_at_three" in str(caught.value.__cause__)
    assert Parallel()(delayed(abs)(number) for number in (-1, -2)) == [1, 2]
    assert time.monotonic() - begun_at < LONG_S / 2


def test_batches_unsubmitted_at_error_do_not_leak_into_next_call() -> None:
    with Parallel(2, batch_size=1, pre_dispatch=1) as parallel:  # After the first batch, joblib makes two at once.
        with pytest.raises(TypeError):
            parallel(delayed(abs)(value) for value in (-1, "a", -3))
        assert parallel(delayed(abs)(number) for number in (-4, -5)) == [4, 5]


def test_parallel_is_reusable_after_error() -> None:
    with Parallel() as parallel:
        for _ in range(20):  # What is heard late of the first work must not pass for a part of the second.
            with pytest.raises(TypeError):
                parallel(delayed(abs)(value) for value in "abcdef")
            assert parallel(delayed(abs)(number) for number in (-1, -2)) == [1, 2]


@pytest.mark.parametrize("count", [1, 60])
def test_unpicklable_argument_raises_at_any_position(count: int) -> None:
    with pytest.raises(PickleFailed, match="lock"):
        Parallel()(delayed(str)(value) for value in [*range(count), threading.Lock()])


def test_an_error_of_the_generator_of_calls_is_raised() -> None:
    with pytest.raises(ZeroDivisionError):
        Parallel()(delayed(abs)(1 // (30 - number)) for number in range(60))


@pytest.mark.parametrize("inner", [roots, roots_on_the_mesh])
def test_nested_parallel_does_not_deadlock(inner: Any) -> None:
    assert Parallel()(delayed(inner)(5) for _ in range(8)) == [[math.sqrt(number) for number in range(5)]] * 8


def test_generator_return_modes_stream_results(tmp_path: Path) -> None:
    gate = tmp_path / "gate"
    as_they_end = Parallel(return_as="generator_unordered")(delayed(wait_if_first)(n, str(gate)) for n in range(3))
    assert sorted((next(as_they_end), next(as_they_end))) == [1, 2]
    gate.touch()
    assert list(as_they_end) == [0]
    in_order = Parallel(return_as="generator")(delayed(wait_if_first)(n, str(gate)) for n in range(3))
    assert list(in_order) == [0, 1, 2]


@pytest.mark.parametrize("pre_dispatch", ["all", "2 * n_jobs"])
def test_parallel_can_consume_generator_of_another(pre_dispatch: str) -> None:
    negated = Parallel(return_as="generator")(delayed(int.__neg__)(number) for number in range(30))
    assert Parallel(pre_dispatch=pre_dispatch)(delayed(abs)(number) for number in negated) == list(range(30))


def test_calls_exceeding_timeout_are_cancelled() -> None:
    begun_at = time.monotonic()
    with pytest.raises(multiprocessing.TimeoutError):
        Parallel(timeout=0.2)(delayed(time.sleep)(LONG_S) for _ in range(3))
    assert Parallel()(delayed(abs)(number) for number in (-1, -2)) == [1, 2]
    assert time.monotonic() - begun_at < LONG_S / 2


def test_jobs_are_counted_from_the_slots_of_the_mesh() -> None:
    assert [joblib.effective_n_jobs(count) for count in (None, -1, 7, 1)] == [2, 2, 7, 1]
    assert joblib.effective_n_jobs(-2) == 2, "one job would be one in this process"
    with pytest.raises(ValueError, match="n_jobs"):
        Parallel(n_jobs=0)([delayed(abs)(1)])


def test_calls_go_to_the_queue_that_was_asked_for_even_if_one_slot_serves_it() -> None:
    with meshflow.local(1, queues=["gpu"]) as client, parallel_config("meshflow", client=client, queue="gpu"):
        processes = Parallel()(delayed(os.getpid)() for _ in range(3))
    assert len(set(processes)) == 1
    assert os.getpid() not in processes


def get_ready(state: str) -> None:
    os.environ["STATE_OF_TEST"] = state


def state_of_test() -> str | None:
    return os.environ.get("STATE_OF_TEST")


def threads_of(_: object) -> str | None:
    return os.environ.get("OMP_NUM_THREADS")


def test_call_can_use_process_pool_with_functions_from_main(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "__main__", ModuleType("__main__"))  # That of pytest is an installed program.
    program = vars(sys.modules["__main__"])
    exec(PROGRAM_WITH_POOL, program)
    assert Parallel()(delayed(program["in_pool"])(count) for count in range(4)) == [0, 0, 2, 6]


def test_initializer_and_inner_max_num_threads_work_as_in_loky(client: Client) -> None:
    with parallel_config("meshflow", client=client, initializer=get_ready, initargs=("ready",)):
        assert Parallel(batch_size=1)(delayed(state_of_test)() for _ in range(12)) == ["ready"] * 12
    with parallel_config("meshflow", client=client, inner_max_num_threads=7):
        assert Parallel()(delayed(threads_of)(number) for number in range(3)) == ["7"] * 3
    assert set(Parallel()(delayed(state_of_test)() for _ in range(6))) == {None}


def test_an_unknown_option_is_refused() -> None:
    with pytest.raises(TypeError, match="colour"):
        parallel_config("meshflow", colour="red")


def test_scikit_learn_results_match_local_computation() -> None:
    pytest.importorskip("sklearn")
    from sklearn.datasets import load_iris
    from sklearn.ensemble import RandomForestClassifier
    from sklearn.model_selection import GridSearchCV, cross_val_score
    from sklearn.svm import SVC

    data, target = load_iris(return_X_y=True)

    def outcome(n_jobs: int | None) -> list[Any]:
        search = GridSearchCV(SVC(), {"C": [0.1, 1, 10]}, n_jobs=n_jobs).fit(data, target)
        forest = RandomForestClassifier(10, random_state=1, n_jobs=n_jobs).fit(data, target)
        scores = cross_val_score(SVC(), data, target, n_jobs=n_jobs)
        return [search.best_params_, forest.predict(data).tolist(), scores.tolist()]

    assert outcome(None) == outcome(1)


def test_calls_on_the_host_of_the_program_fill_its_memory_map(tmp_path: Path) -> None:
    numpy = pytest.importorskip("numpy")
    mapped = numpy.memmap(tmp_path / "out.raw", float, "w+", offset=16, shape=(3, 4))

    def fill(number, *, column):
        column[:] = number
        column.flush()

    Parallel()(delayed(fill)(number, column=mapped[:0:-1, number]) for number in range(4))
    assert mapped.tolist() == [[0, 0, 0, 0], [0, 1, 2, 3], [0, 1, 2, 3]]
