"""Dask's collections, and xarray on top of them, on a mesh of real processes."""

import os
import threading
import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import pytest

from meshflow.client.client import Client
from meshflow.packing.calls import RemoteTraceback
from tests.system.real_mesh import local_mesh

dask = pytest.importorskip("dask", minversion="2025.1")
from dask.callbacks import Callback  # noqa: E402

from meshflow.dask_get import get  # noqa: E402

pytestmark = pytest.mark.system

LONG_S = 300.0
"""Longer than any of these tests may take."""
TOO_LARGE_BYTES = 65 * 1024 * 1024

Get = Callable[..., Any]


@pytest.fixture(scope="module")
def client() -> Iterator[Client]:
    with local_mesh(2) as client:
        yield client


@pytest.fixture
def on_mesh(client: Client) -> Get:
    return partial(get, client=client)


def fail_at_three(number: int) -> int:
    if number == 3:
        raise ValueError("three")
    time.sleep(LONG_S)
    return number


def compute_inside(count: int) -> int:
    from meshflow.dask_get import get

    total: int = dask.delayed(sum)([dask.delayed(abs)(-number) for number in range(count)]).compute(scheduler=get)
    return total


def test_delayed_calls_are_made_in_other_processes(on_mesh: Get) -> None:
    processes = dask.compute(*[dask.delayed(os.getpid, pure=False)() for _ in range(6)], scheduler=on_mesh)
    assert os.getpid() not in processes


def test_bag_results_match_local_computation(on_mesh: Get) -> None:
    bags = pytest.importorskip("dask.bag")
    bag = bags.from_sequence("abca" * 50, npartitions=5)
    assert sorted(bag.frequencies().compute(scheduler=on_mesh)) == [("a", 100), ("b", 50), ("c", 50)]
    groups = bag.groupby(str.upper, shuffle="tasks").compute(scheduler=on_mesh)
    assert sorted((key, len(values)) for key, values in groups) == [("A", 100), ("B", 50), ("C", 50)]


def test_array_and_persisted_results_match_local_computation(on_mesh: Get) -> None:
    pytest.importorskip("numpy")
    array = pytest.importorskip("dask.array")
    numbers = array.arange(10_000, chunks=2000).reshape(100, 100)
    with dask.config.set(scheduler=on_mesh):
        assert int((numbers + numbers.T).sum().compute()) == 2 * sum(range(10_000))
        assert numbers[:, 3].persist().compute().tolist() == list(range(3, 10_000, 100))


def test_array_store_writes_into_client_array(on_mesh: Get) -> None:
    numpy = pytest.importorskip("numpy")
    array = pytest.importorskip("dask.array")
    numbers, target = array.arange(100, chunks=10), numpy.zeros(100)
    (numbers + 1).store(target, scheduler=on_mesh)
    assert target.tolist() == list(range(1, 101))


def test_xarray_results_match_local_computation(on_mesh: Get) -> None:
    xarray = pytest.importorskip("xarray")
    pytest.importorskip("dask.array")
    values = xarray.DataArray([[1.0, 2.0], [3.0, 4.0]], dims=("x", "y"))
    with dask.config.set(scheduler=on_mesh):
        assert values.chunk({"x": 1}).mean("x").values.tolist() == [2.0, 3.0]


def test_error_has_remote_traceback_and_cancels_other_tasks(on_mesh: Get) -> None:
    begun_at = time.monotonic()
    for _ in range(2):  # What was left running would have taken both slots.
        with pytest.raises(ValueError, match=r"^three$") as caught:
            dask.compute([dask.delayed(fail_at_three)(number) for number in (3, 4)], scheduler=on_mesh)
        assert isinstance(caught.value.__cause__, RemoteTraceback)
        assert "fail_at_three" in str(caught.value.__cause__)
    assert dask.delayed(abs)(-1).compute(scheduler=on_mesh) == 1
    assert time.monotonic() - begun_at < LONG_S / 2


def test_nested_compute_does_not_deadlock(on_mesh: Get) -> None:
    tasks = [dask.delayed(compute_inside)(4) for _ in range(6)]
    assert dask.delayed(sum)(tasks).compute(scheduler=on_mesh) == 36


def test_unpicklable_task_is_computed_in_client(on_mesh: Get) -> None:
    """As xarray needs it, which writes to a file under a lock of the program."""

    def write(value: int, lock: Any) -> int:
        with lock:
            written.append((value, os.getpid()))
        return value

    written: list[tuple[int, int]] = []
    writing = [dask.delayed(write)(dask.delayed(abs)(number), threading.Lock()) for number in range(-3, 0)]
    assert dask.compute(*writing, scheduler=on_mesh) == (3, 2, 1)
    assert sorted(written) == [(value, os.getpid()) for value in (1, 2, 3)]


def test_result_over_message_limit_is_returned_on_same_host(on_mesh: Get) -> None:
    assert dask.delayed(bytes)(TOO_LARGE_BYTES).compute(scheduler=on_mesh) == bytes(TOO_LARGE_BYTES)


class Watching(Callback):  # type: ignore[misc]
    """Counts the tasks that go out, and how many were out at a time."""

    def __init__(self) -> None:
        super().__init__(pretask=self.goes, posttask=self.returns)
        self.count = self.out = self.most = 0
        self.places: set[str] = set()

    def goes(self, *_: object) -> None:
        self.count += 1
        self.out += 1
        self.most = max(self.most, self.out)

    def returns(self, *outcome: Any) -> None:
        self.out -= 1
        self.places.add(outcome[-1])


def test_linear_chain_is_fused_into_one_call(on_mesh: Get) -> None:
    task = dask.delayed(abs)(-4)
    for _ in range(5):
        task = dask.delayed(abs)(task)
    with Watching() as watching:
        assert task.compute(scheduler=on_mesh) == 4
    assert watching.count == 1


def test_graph_with_keys_differing_from_task_names_is_computed(on_mesh: Get) -> None:
    """As `dask.dataframe.from_delayed` makes them, whose tasks can't be fused."""
    task_spec = pytest.importorskip("dask._task_spec")
    alias, task = task_spec.Alias, task_spec.Task
    graph = {"last": alias("middle"), "middle": alias("middle", "first"), "first": task("first", abs, -4)}
    assert on_mesh(graph, ["last"]) == (4,)
    graph = {"last": task("last", abs, alias("middle")), "middle": task("other", abs, alias("first")), "first": -4}
    assert on_mesh(graph, ["last"]) == (4,)


def test_num_workers_limits_tasks_in_flight(on_mesh: Get) -> None:
    tasks = [dask.delayed(time.sleep)(number / 1000) for number in range(30)]
    with Watching() as watching:
        dask.compute(tasks, scheduler=on_mesh, num_workers=3)
    assert watching.most == 3


def test_dask_callbacks_receive_worker_of_each_task(on_mesh: Get) -> None:
    with Watching() as watching:
        process = dask.delayed(os.getpid)().compute(scheduler=on_mesh)
    assert [place.rpartition("/")[2] for place in watching.places] == [str(process)]


def test_bag_is_grouped_without_a_folder_by_default() -> None:
    bags = pytest.importorskip("dask.bag")
    graph = bags.from_sequence("abca", npartitions=2).groupby(str.upper).__dask_graph__()
    assert not [key for key in graph if "partd" in str(key)]


def test_shuffle_through_a_folder_stays_in_the_program(on_mesh: Get) -> None:
    """Each host would have its own folder, with a part of the rows."""
    bags = pytest.importorskip("dask.bag")
    bag = bags.from_sequence("abca" * 5, npartitions=4)
    groups = bag.groupby(lambda _: os.getpid(), shuffle="disk").compute(scheduler=on_mesh)
    assert [(process, len(values)) for process, values in groups] == [(os.getpid(), 20)]


def test_tasks_of_the_program_share_one_thread(on_mesh: Get) -> None:
    """Values from different processes bring different locks for one library, such as HDF5."""
    thread_of = dask.delayed(lambda _: time.sleep(0.02) or threading.get_ident())
    assert len(set(dask.compute(*[thread_of(threading.Lock()) for _ in range(6)], scheduler=on_mesh))) == 1
