"""Large arguments, kept values and globals of workflows, on real meshes."""

import zlib
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from meshflow import task, workflow
from meshflow.client.client import Client
from meshflow.protocol.records import State
from meshflow.testing.lab.nodes import running_mesh
from tests.skips import STRESS, need_lab
from tests.system.real_mesh import RealMesh, finish

pytestmark = pytest.mark.system

COUNT = 5_000_000
"""So many numbers are more than the pickle of a task may have."""

FLOW = """
import zlib
from pathlib import Path
import numpy as np
from meshflow import task, workflow

FOLDER = Path({folder!r})
TABLE = np.arange({count}) + {offset}

@task(cache=True)
def first(values):
    with (FOLDER / "ran").open("a") as ran:
        ran.write("first ")
    return zlib.crc32(values) + zlib.crc32(TABLE)

@task
def second(earlier, values):
    assert not (FOLDER / "broken").exists()
    return earlier, int(values[-1]), int(TABLE[-1])

@workflow
def flow(values):
    return second(first(values), values)
"""

SHARED = """
import time
import numpy as np
import meshflow

TABLE = np.ones({count})

@meshflow.task
def use(number, values, names):
    time.sleep(0.1)
    return int(TABLE[number] + values[number]) + len(names)

@meshflow.workflow
def flow(values):
    names = [str(each) for each in range(200_000)]
    return [use(number, values, names) for number in range(12)]

with meshflow.Client() as client:
    print(sum(client.submit(flow, {{"values": np.full({count}, 2.0)}}).result()))
"""


def script(mesh: RealMesh, offset: int = 0) -> Path:
    return mesh.write("data_flow.py", FLOW.format(folder=str(mesh.work), count=COUNT, offset=offset))


def expected(values: Any, offset: int = 0) -> tuple[int, int, int]:
    return zlib.crc32(values) + zlib.crc32(np.arange(COUNT) + offset), int(values[-1]), COUNT - 1 + offset


def first_count(mesh: RealMesh) -> int:
    return len((mesh.work / "ran").read_text().split())


@pytest.mark.parametrize(
    "make", [lambda client: np.arange(COUNT), lambda client: client.keep(np.arange(COUNT))], ids=["array", "kept"]
)
def test_each_task_gets_a_copy_of_its_own(client: Client, make: Callable[[Client], Any]) -> None:
    given, enclosed = make(client), np.ones(COUNT, dtype=int)

    @task
    def change(values: Any, earlier: int) -> int:
        values += 1
        enclosed[0] += 1
        return int(earlier + values[-1] + enclosed[0])

    @workflow
    def flow() -> Any:
        return change(given, change(given, 0))

    assert client.submit(flow).result() == 2 * (COUNT + 2)


def test_a_retry_has_the_data_of_a_run_that_is_removed_later(calm: RealMesh) -> None:
    values, broken = np.arange(COUNT) * 3, calm.write("broken", "")
    calm.write("ran", "")
    failed = calm.submit(script(calm), {"values": values})
    assert finish(failed) is State.FAILED
    same = failed.retry(same_code=True)
    assert finish(same) is State.FAILED
    assert calm.cli("gc", "--keep", "1", "--workflow", "data_flow").returncode == 0
    assert failed.id not in [each.run for each in calm.client().runs()]
    assert np.array_equal(same.store.get("values"), values)
    broken.unlink()
    assert (same.retry().result(), first_count(calm)) == (expected(values), 1)


@STRESS
def test_the_cache_notices_each_change_of_large_data(calm: RealMesh) -> None:
    values = np.arange(COUNT) * 5
    calm.write("ran", "")
    for offset, last, run_count in (0, 1, 1), (0, 1, 1), (1, 1, 2), (1, 2, 3):
        values[-1] = last
        assert calm.submit(script(calm, offset), {"values": values}).result() == expected(values, offset)
        assert first_count(calm) == run_count


@STRESS
def test_shared_data_reaches_each_host_once(tmp_path: Path) -> None:
    need_lab()
    (path := tmp_path / "shared.py").write_text(SHARED.format(count=COUNT))
    with running_mesh(tmp_path, [1, 1, 1]) as mesh:
        program, hosts = mesh.lab.hosts["program"], mesh.lab.hosts.values()
        before = [host.traffic() for host in hosts]
        assert program.run(program.python, str(path)).split() == [str(12 * 200_003)]
        traffic = {host.name: host.traffic() - earlier for host, earlier in zip(hosts, before, strict=True)}
    once_bytes = 2 * 8 * COUNT
    assert once_bytes < traffic["program"].sent_bytes < 1.15 * once_bytes
    assert max(each.received_bytes for each in traffic.values()) < 1.15 * once_bytes
