"""A running mesh of the previous release is upgraded as the manual says: install, keep working, and restart later."""

import shutil

import pytest

from meshflow.ids import RunId
from meshflow.protocol.records import State
from meshflow.version import BUILD, OLDEST_BUILD
from tests.stored_workflows import write_workflows
from tests.system.real_mesh import PACKAGE, eventually, finish
from tests.system.releases import RELEASE_BEFORE, source_of
from tests.system.test_restart import members, mesh, restart_while_held, submit_gated, up  # noqa: F401
from tests.system.test_run_history import ok
from tests.system.test_stored_work import RELEASES, check_sums, runs_of

pytestmark = [pytest.mark.system, pytest.mark.unforked]

FORMAT = RELEASES[RELEASE_BEFORE]


def add_paused_schedule(host, scan):
    schedule = ok(host, "schedule", "add", "* * * * * *", "sums.py", f"scan={scan}", "--no-overlap").strip()
    host.client().schedules.pause(schedule)
    return RunId(schedule)


def next_run(client, schedule):
    earlier = runs_of(client, schedule)
    for run in earlier:
        assert finish(run) is State.COMPLETED, run.reason
    client.schedules.resume(schedule)
    eventually(lambda: len(runs_of(client, schedule)) > len(earlier), "there is a new run")
    client.schedules.pause(schedule)
    return runs_of(client, schedule)[0]


def test_all_work_goes_on_after_the_installation_and_after_the_restart(mesh, tmp_path):  # noqa: F811
    site = source_of(RELEASE_BEFORE, tmp_path / "site")
    mesh.environment |= {"PYTHONPATH": str(site), "PYTHONDONTWRITEBYTECODE": ""}
    write_workflows(mesh.work, FORMAT)
    mesh.write("lamp", "on")
    (mesh.work / "scans").mkdir()
    up(mesh, "--slots", "3")
    client = mesh.client()
    ok(mesh, "limits", "set", "archive", "9")
    schedule = add_paused_schedule(mesh, 1)
    watch = RunId(ok(mesh, "schedule", "watch", "scans/$scan", "sums.py", "--quiet-for", "0").strip())
    client.schedules.pause(watch)
    open_run = submit_gated(mesh, mesh.work)

    shutil.rmtree(site / "meshflow")
    shutil.copytree(PACKAGE / "meshflow", site / "meshflow")
    assert members(mesh, 1)["a"].build == OLDEST_BUILD
    check_sums(next_run(client, schedule), 1, FORMAT)
    mesh.write("scans/2", "")
    check_sums(next_run(client, watch), 2, FORMAT)
    check_sums(client.run(ok(mesh, "submit", "sums.py", "scan=3").strip()), 3, FORMAT)
    check_sums(next_run(client, add_paused_schedule(mesh, 4)), 4, FORMAT)

    with restart_while_held(mesh) as restart:
        mesh.write("gate", "")
        restart.communicate()
    assert restart.returncode == 0
    assert members(mesh, 1)["a"].build == BUILD
    assert finish(open_run) is State.COMPLETED
    check_sums(next_run(client, schedule), 1, FORMAT)
    mesh.write("scans/5", "")
    check_sums(next_run(client, watch), 5, FORMAT)
    assert {finish(client.handle(each)) for each in client.runs()} == {State.COMPLETED}
    ok(mesh, "down")
