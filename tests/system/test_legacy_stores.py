"""What a released MeshFlow has stored is there for today's."""

import gzip
import platform
import sys
from pathlib import Path

import pytest

from meshflow.machines.pools import read_pools
from meshflow.protocol.records import State
from meshflow.session.runs.handle import RunHandle
from tests.archives import unpack
from tests.system.conftest import MakeMesh
from tests.system.real_mesh import RealMesh, finish, printed

pytestmark = [pytest.mark.system, pytest.mark.older_python]

SUMS, SCAN, CLASSIC, LATER, SCHEDULE = (
    *("623227d25d02249ffe6acb22", "b01269f0ba33a47c0f9b9114", "e9a2d41325451de1ae5221f1"),
    *("670c93388a841c5d936a4d42", "bf26b0ad9f98031676f24853"),
)
"""A decorated workflow; one that failed for want of a file `lamp`; one of Lightflow's kind, whose data was kept; one
that starts in 2029; and a schedule."""


def mesh_with(make_mesh: MakeMesh, store: str) -> RealMesh:
    """A node on what was stored by that commit."""
    mesh = make_mesh()
    place = mesh.folder / "state" / "default" / "store.sqlite"
    place.parent.mkdir(mode=0o700)
    (sample,) = Path(__file__).parent.glob(f"store-{store}.*.gz")
    if sample.name.endswith(".tar.gz"):
        unpack(sample, place.parent)
    else:
        place.write_bytes(gzip.decompress(sample.read_bytes()))
    mesh.start("a")
    mesh.await_ready()
    return mesh


def check_retry(again: RunHandle, result: tuple[int, ...] = (-1, 1, 3)) -> None:
    """The stores contain byte code of Python 3.11."""
    if sys.version_info[:2] == (3, 11):
        assert (finish(again), again.result()) == (State.COMPLETED, list(result))
    else:
        assert finish(again) is State.FAILED
        assert "it was submitted from Python 3.11" in again.reason
    assert printed(again) == []  # What had completed did not run again.


def test_store_of_format_1_is_fully_readable(make_mesh: MakeMesh) -> None:
    mesh = mesh_with(make_mesh, "0cdfa20")
    client = mesh.client()

    states = {record.run: record.state for record in client.runs()}
    assert (states[SUMS], states[SCAN], states[CLASSIC]) == (State.COMPLETED, State.FAILED, State.COMPLETED)
    assert LATER in states
    sums, scan, classic = map(client.run, (SUMS, SCAN, CLASSIC))
    assert (sums.result(), printed(sums)) == (6, ["sum 6"])
    assert printed(classic) == ["value 5 silver"]
    assert [schedule.id for schedule in client.schedules.all()] == [SCHEDULE]

    mesh.write("lamp", "on")
    check_retry(scan.retry())


def test_store_from_before_msgspec_is_fully_readable(make_mesh: MakeMesh) -> None:
    mesh = mesh_with(make_mesh, "2e8227f")
    sums, scan = map(mesh.client().run, ("9d0eb28fa936c3c94d817d72", "472e76ebea688548b32d1913"))
    assert (sums.result(), printed(sums)) == (6, ["sum 3", "sum 6"])

    mesh.write("lamp", "on")
    check_retry(scan.retry())


@pytest.mark.parametrize(
    ("format", "commit"), [(2, "13a7ab9"), (3, "b5a78e1"), (4, "3fb4115"), (5, "7b5a9cf"), (6, "df80a6e")]
)
def test_store_of_a_later_format_is_fully_readable(make_mesh: MakeMesh, format: int, commit: str) -> None:
    """Each has two runs of a map over a map, one of which lacked the file `lamp`, and a schedule. From format 5, it is
    a watch, and the tasks have `memory`, `skip_failed`, `always` and `after`. From format 6, there is a pool of a host
    that is gone."""
    mesh = mesh_with(make_mesh, commit)
    client = mesh.client()
    failed, completed = (client.run(record.run) for record in client.runs())
    assert (completed.result(), sorted(printed(completed))) == ([-1, 1], ["counting", "doubling", "doubling"])
    assert "task 'less[2]' failed: FileNotFoundError" in failed.reason
    assert bool(next(each.label for each in failed.view().tasks if each.name == "less[2]")) == (format >= 4)
    assert bool(failed.rows("less")[2].input) == (format >= 4)
    (plan,) = client.schedules.all()
    assert (plan.schedule.watch is not None, client.load(failed.id).keep_going) == (format >= 5,) * 2
    pools = [(each.name, each.template.time_s, each.template.words, len(each.jobs)) for each in read_pools(client.mesh)]
    assert pools == [("night", 8 * 3600, ("-p", "short"), 1)] * (format >= 6)

    mesh.write("lamp", "on")
    check_retry(failed.retry(same_code=True))


def test_store_of_format_7_is_fully_readable(make_mesh: MakeMesh) -> None:
    """Both runs repeat an argument of 3 MB three times. One returns this; the other lacked the file `lamp` to give both
    lengths."""
    mesh = mesh_with(make_mesh, "8e60916")
    client = mesh.client()
    failed, completed = (client.run(record.run) for record in client.runs())
    assert completed.result() == bytes(range(250)) * 36_000
    assert printed(completed) == ["repeating"]

    mesh.write("lamp", "on")
    check_retry(failed.retry(same_code=True), (1, 3))


def test_store_of_format_8_is_fully_readable(make_mesh: MakeMesh) -> None:
    """Its last task has an environment without packages, and lacked the file `lamp` in the folder of its node."""
    mesh = mesh_with(make_mesh, "b45024b")
    failed = mesh.client().run()
    assert "dark" in printed(failed)
    assert "relative paths" in failed.notes[0]

    mesh.write("lamp", "on")
    if (sys.version_info[:2], platform.machine()) == ((3, 11), "x86_64"):  # Those of its lock.
        again = failed.retry(same_code=True)
        assert (finish(again), again.result(), "dark" in printed(again)) == (State.COMPLETED, [-1, 1, 3], False)


def test_store_of_format_9_is_fully_readable(make_mesh: MakeMesh) -> None:
    """Its map has a known length and `resumes`, and the task after it lacked the file `lamp`."""
    mesh = mesh_with(make_mesh, "ff30289")
    failed = mesh.client().run()
    assert printed(failed) == ["doubling"] * 3

    mesh.write("lamp", "on")
    check_retry(failed.retry(same_code=True))


def test_store_of_format_10_is_fully_readable(make_mesh: MakeMesh) -> None:
    """The run was traced. After a command, a task with `env` lacked the file `lamp`."""
    mesh = mesh_with(make_mesh, "045792b")
    failed = mesh.client().run()
    assert printed(failed) == ["counting"]
    with pytest.raises(FileNotFoundError):
        failed.result()

    mesh.write("lamp", "on")
    check_retry(failed.retry(same_code=True))


def test_store_of_format_11_is_fully_readable(make_mesh: MakeMesh) -> None:
    """One run has pooled the temporary files of lanes, beside an optional output. In the other one, a group of the rows
    of a map with limits lacked the file `lamp`."""
    mesh = mesh_with(make_mesh, "a7dc726")
    client = mesh.client()
    failed, completed = (client.run(record.run) for record in client.runs())
    rows = [(row["part"], row["rest"], row["pooled"]) for row in completed.result()]
    assert rows == [(["parts/1", "parts/3"], [], "pools/a"), (["parts/2"], [], "pools/b")]
    assert sorted(printed(completed)) == ["1", "2", "3"]
    assert {each.state for each in completed.view().tasks} == {State.COMPLETED}
    assert printed(failed) == ["doubling"] * 4

    mesh.write("lamp", "on")
    check_retry(failed.retry(same_code=True))


def test_store_of_format_12_is_fully_readable(make_mesh: MakeMesh) -> None:
    """It has a run of `map_durable`, and a map over a map of records, which lacked the file `lamp`."""
    mesh = mesh_with(make_mesh, "9fceaa8")
    client = mesh.client()
    calls, failed = (client.run(record.run) for record in client.runs())
    assert [(row.input, row.value) for row in calls.rows()] == [({"x": -1}, 1), ({"x": 2}, 2)]

    mesh.write("lamp", "on")
    check_retry(again := failed.retry(same_code=True))
    for run in (failed, again):
        assert run.rows("less")[2].input.items() >= {"n": 2, "operator": "Ann"}.items()
