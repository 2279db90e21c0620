"""Large values stay in memory as far as it goes, and all can be had until they are dropped."""

import asyncio
import gc
import os
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from meshflow.errors import MeshflowError
from meshflow.ids import RunId
from meshflow.system.memory_file import MemoryFile, write_memory_file
from meshflow.values import shelf as module
from meshflow.values.shelf import Shelf
from tests.descriptors import baseline_descriptor_count, descriptor_count

RUN, OTHER = RunId("run/a"), RunId("run/b")
SIZE = 100_000


def value(number: int) -> MemoryFile:
    """A value that is known by its number."""
    return write_memory_file([bytes([number]) * SIZE])


class Bench:
    """A shelf that has room for two values in memory."""

    def __init__(self, folder: Callable[[], Path]) -> None:
        self.loop = asyncio.new_event_loop()
        self.shelf = Shelf(2 * SIZE, folder, self.loop)

    def settle(self) -> None:
        """Wait until nothing is being moved."""
        self.loop.run_until_complete(self.loop.run_in_executor(self.shelf._spiller, int))
        self.loop.run_until_complete(asyncio.sleep(0))

    def close(self) -> None:
        """Let go of it."""
        self.shelf.close()
        self.loop.close()

    def numbers(self, *keys: str) -> list[int | None]:
        """What is found under the keys."""
        found = [self.shelf.find(key) for key in keys]
        return [None if each is None else each.flatten()[-1] for each in found]


@pytest.fixture
def bench(tmp_path: Path) -> Iterator[Bench]:
    """A shelf with a disk."""
    made = Bench(lambda: tmp_path)
    yield made
    made.close()


def test_values_over_memory_limit_spill_to_disk_and_stay_readable(bench: Bench) -> None:
    for number in range(5):
        bench.shelf.put(RUN, f"{number}", value(number))
    bench.settle()
    assert bench.shelf.memory_bytes == 2 * SIZE
    assert bench.numbers("0", "1", "2", "3", "4", "5") == [0, 1, 2, 3, 4, None]


def test_values_move_to_disk_while_tasks_need_their_room(bench: Bench) -> None:
    for number in range(2):
        bench.shelf.put(RUN, f"{number}", value(number))
    bench.shelf.limit(SIZE)
    bench.settle()
    assert (bench.shelf.memory_bytes, bench.numbers("0", "1")) == (SIZE, [0, 1])
    bench.shelf.limit(10 * SIZE)
    assert (bench.shelf.has_room_for(SIZE), bench.shelf.has_room_for(2 * SIZE)) == (True, False)


def test_recently_used_values_stay_in_memory(bench: Bench) -> None:
    bench.shelf.put(RUN, "a", value(1))
    bench.shelf.put(RUN, "b", value(2))
    bench.numbers("a")
    bench.shelf.put(RUN, "c", value(3))
    bench.settle()
    found = {key: bench.shelf.find(key) for key in "abc"}
    places = {key: os.readlink(f"/proc/self/fd/{each.fileno}") for key, each in found.items() if each}
    assert ["memfd" in places[key] for key in "abc"] == [True, False, True]


def test_idle_copy_is_dropped_instead_of_spilled_but_used_copy_is_kept(bench: Bench) -> None:
    bench.shelf.put(RUN, "used", value(1), is_copy=True)
    used = bench.shelf.find("used")
    bench.shelf.put(RUN, "idle", value(2), is_copy=True)
    bench.shelf.put(RUN, "made", value(3))
    assert bench.numbers("used", "idle", "made") == [1, None, 3]
    assert used is not None


def test_dropped_values_free_memory_and_disk_space(bench: Bench, tmp_path: Path) -> None:
    gc.collect()
    before = baseline_descriptor_count()
    for number in range(4):
        bench.shelf.put(RUN, f"{number}", value(number))
    bench.shelf.put(OTHER, "other", value(9))
    bench.shelf.drop(RUN, ("0",))  # While it is moved.
    bench.settle()
    assert bench.numbers("0", "1") == [None, 1]
    bench.shelf.drop(RUN, ())
    assert bench.numbers("1", "2", "3", "other") == [None, None, None, 9]
    assert bench.shelf.memory_bytes == SIZE
    assert descriptor_count() == before + 2  # That value, and the file on disk that takes the next.
    assert not os.listdir(tmp_path)


def test_producer_waits_until_shelf_has_room(bench: Bench) -> None:
    reported: list[str] = []
    bench.shelf.put(RUN, "a", value(1))
    bench.shelf.call_after_spill(lambda: reported.append("at once"))
    bench.shelf.put(RUN, "b", value(2))
    bench.shelf.put(RUN, "c", value(3))
    bench.shelf.call_after_spill(lambda: reported.append("later"))
    assert reported == ["at once"]
    bench.settle()
    assert reported == ["at once", "later"]


def test_failed_spill_keeps_values_in_memory_and_unblocks_producers() -> None:
    def refuse() -> Path:
        raise MeshflowError("no folder")

    bench = Bench(refuse)
    for number in range(4):
        bench.shelf.put(RUN, f"{number}", value(number))
    reported: list[bool] = []
    bench.shelf.call_after_spill(lambda: reported.append(bench.shelf.is_full))
    bench.settle()
    assert reported == [True]
    assert bench.numbers("0", "3") == [0, 3]
    bench.close()


def test_a_node_that_ends_does_not_wait_until_a_value_is_on_disk(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    read: list[int] = []

    def read_into(memory_file: MemoryFile, room: memoryview, start: int = 0) -> None:
        read.append(start)
        bench.shelf.close()

    monkeypatch.setattr(MemoryFile, "read_into", read_into)
    monkeypatch.setattr(module, "_PIECE_BYTES", SIZE // 10)
    for number in range(3):
        bench.shelf.put(RUN, f"{number}", value(number))
    bench.shelf._spiller.shutdown()
    assert read == [0]
