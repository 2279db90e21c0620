"""`meshflow run` keeps its run and its cache in the store of this host, and still runs only its own work."""

import json
import os
import shutil
import signal
import subprocess
from contextlib import contextmanager

import pytest

from meshflow.config.config import Config
from meshflow.errors import UsageError
from meshflow.machines import local_node
from meshflow.network.folder import state_path
from meshflow.protocol.records import State
from meshflow.session.history.locks import CommandLocks
from meshflow.system.file_locks import lock_folder
from tests.patience import PATIENCE_S
from tests.store.mongod_standin import MongodStandIn
from tests.system.network_disk import network_disk
from tests.system.real_mesh import eventually, finish, is_running, printed
from tests.system.releases import RELEASE_BEFORE, source_of, using

pytestmark = pytest.mark.system

SCRIPT = """
import os, time
from pathlib import Path
from meshflow import Client, task, workflow

@task(cache=True)
def load(size):
    print("loading")
    return os.urandom(size)

@task
def divide(gate, data, by):
    print("dividing in", os.getcwd())
    if gate:
        with Client() as client:
            Path(gate + ".node").write_text(str(client.nodes()[0].member.pid))
        Path(gate + ".waits").touch()
        while not Path(gate).exists():
            time.sleep(0.02)
    return len(data) / by

@task
def gates(gate):
    return [gate, ""]

@task
def total(parts):
    return sum(parts)

@workflow
def scan(size: int = 6, by: int = 2, gate: str = ""):
    return total(divide.map(gates(gate), data=load(size), by=by))
"""


@pytest.fixture
def host(mesh):
    mesh.write("scan.py", SCRIPT)
    return mesh


def ok(host, *arguments, **options):
    ended = host.cli(*arguments, **options)
    assert ended.returncode == 0, ended.stderr
    return ended.stdout


def runs(host):
    return json.loads(ok(host, "runs", "-o", "json"))["items"]


def states(host):
    return [each["state"] for each in runs(host)]


@contextmanager
def waiting_run(host, gate="gate"):
    """A command whose task waits for the file `gate`, and the process id of its node."""
    command = [*host.command, "run", "scan", f"gate={host.work / gate}"]
    with subprocess.Popen(command, env=host.environment, cwd=host.work) as process:
        try:
            eventually((host.work / f"{gate}.waits").exists, "the task waits")
            eventually(lambda: "dividing" in ok(host, "logs"), "the store has the output")
            yield process, int((host.work / f"{gate}.node").read_text())
        finally:
            process.kill()


def test_failure_is_explained_and_retried_without_a_node(host):
    failed = host.cli("run", "scan", "by=0", "--slots", "1")
    ((run, queue),) = [(each["id"], each["queue"]) for each in runs(host)]
    assert (failed.returncode, failed.stderr.count("Traceback"), queue) == (3, 1, "workflow")
    assert failed.stderr.splitlines()[-2].endswith(f"meshflow retry {run}")
    explained = host.cli("explain")
    assert "ZeroDivisionError" in explained.stdout
    assert explained.stderr == ""
    assert "len(data) / by" in host.cli("debug").stderr

    host.write(
        "scan.py", SCRIPT.replace("/ by", "/ (by or 1)").replace("@task\ndef total", "@task(queue='new')\ndef total")
    )
    again = ok(host, "retry", cwd=host.folder)
    assert f"dividing in {host.work}\n" in again
    assert "loading" not in again
    assert ok(host, "result") == "12.0\n"
    assert "divide" in host.cli("diff", run, "@last").stdout
    assert "loading" not in ok(host, "run", "scan")
    assert "loading" in ok(host, "run", "scan", "--temporary")
    assert states(host) == ["completed", "completed", "failed"]

    host.start("lab1", ["workflow", "dag", "task", "new"])
    host.await_ready()
    assert states(host) == ["completed", "completed", "failed"]
    submitted = host.submit(host.work / "scan.py")
    assert finish(submitted) is State.COMPLETED
    assert "loading" not in printed(submitted)
    assert finish(host.client().run(run).retry()) is State.COMPLETED


@pytest.mark.parametrize("how", ["Ctrl-C", "kill the command", "kill both"])
def test_interrupted_run_is_cancelled_and_can_be_retried(host, how):
    with waiting_run(host) as (command, node):
        if how == "kill both":
            os.kill(node, signal.SIGKILL)
        command.send_signal(signal.SIGINT if how == "Ctrl-C" else signal.SIGKILL)
        command.wait(PATIENCE_S)
    explained = ok(host, "explain")
    assert "interrupted" in explained
    assert "meshflow retry" in explained
    assert not {"running", "waiting", "queued"} & {*ok(host, "status", "@last").split()}
    eventually(lambda: not is_running(node), "the node has ended")
    (host.work / "gate").touch()
    assert ok(host, "retry").endswith("6.0\n")
    assert states(host) == ["completed", "cancelled"]


def test_new_node_cancels_the_run_of_a_crashed_command(host):
    with waiting_run(host) as (_, node):
        os.kill(node, signal.SIGKILL)
    eventually(lambda: not is_running(node), "the node has ended")
    host.start("lab1")
    host.await_ready()
    assert [each.state for each in host.client().runs()] == [State.CANCELLED]


@pytest.mark.parametrize("release", ["", RELEASE_BEFORE])
def test_node_and_commands_leave_each_others_work_alone(host, release, tmp_path):
    with using(host, source_of(release, tmp_path) if release else host.environment["PYTHONPATH"]):
        host.start("lab1")
    host.await_ready()
    with waiting_run(host) as (command, _):
        assert ok(host, "run", "scan").endswith("6.0\n")
        # The node finds this run by a scan, which also lists the run of the command.
        ok(host, "submit", "scan", "--in", "4s", "--wait")
        assert len(host.client().nodes()) == 1
        (host.work / "gate").touch()
        assert command.wait(PATIENCE_S) == 0
    assert [each["owner"]["node"] for each in runs(host)] == ["lab1", "local", "local"]


def test_command_starts_neither_waiting_runs_nor_schedules(host):
    host.start("lab1", ["other"])
    host.await_ready()
    ok(host, "submit", "scan", "--queue", "night")
    ok(host, "schedule", "add", "* * * * * *", "scan", "--queue", "night")
    host.stop("lab1")
    before = states(host)
    host.write("slow.py", SCRIPT.replace("    return sum", "    time.sleep(3)\n    return sum"))
    ok(host, "run", "slow", "--queue", "night")
    assert states(host) == ["completed", *before]
    assert set(before) == {"queued"}


def test_command_names_a_schedule_that_would_undo_its_results(host):
    host.start("lab1")
    host.await_ready()
    schedule = ok(host, "schedule", "add", "0 6 1 1 *", "scan").strip()
    host.write("scan.py", SCRIPT.replace("sum(parts)", "2 * sum(parts)"))
    assert f"meshflow schedule update {schedule}" in host.cli("run", "scan").stderr


@pytest.mark.parametrize("has_node", [False, True])
def test_run_is_seen_and_cancelled_from_another_terminal(host, has_node):
    if has_node:
        host.start("lab1")
        host.await_ready()
    with waiting_run(host) as (command, _):
        assert "meshflow run" in ok(host, "explain")
        assert "wait for its end" in host.cli("retry").stderr
        ok(host, "cancel", "scan")
        assert command.wait(PATIENCE_S) != 0
    assert [(each["state"], each["owner"]["node"]) for each in runs(host)] == [("cancelled", "local")]


def test_retry_writes_the_file_that_the_failed_run_owes(host):
    assert host.cli("run", "scan", "by=0", "-O", "sum.json").returncode == 3
    ok(host, "retry", "by=3", "--slots", "1", cwd=host.folder)
    assert ok(host, "retry", "by=1").endswith("12.0\n")
    assert json.loads((host.work / "sum.json").read_text()) == 4.0


def test_cached_result_beyond_the_bound_stays_while_it_is_used(host):
    host.environment["MESHFLOW_HISTORY__SIZE"] = "1MB"
    first, *later = [host.cli("run", "scan", "size=2000000") for _ in range(3)]
    assert "raise the setting history.size" in first.stderr
    assert ["loading" in each.stdout for each in (first, *later)] == [True, False, False]


def test_bounds_remove_the_oldest_runs_and_cache_but_nothing_submitted(host):
    host.start("lab1")
    host.await_ready()
    ok(host, "submit", "scan", "size=900000", "--wait")
    host.stop("lab1")
    host.environment |= {"MESHFLOW_HISTORY__RUNS": "2", "MESHFLOW_HISTORY__SIZE": "25MB"}
    for size in (10_000_001, 10_000_002, 10_000_003):
        ok(host, "run", "scan", f"size={size}")
    assert [each["arguments"]["size"] for each in runs(host)] == [10_000_003, 10_000_002, 900_000]
    assert sum(each.stat().st_size for each in (host.folder / "state").rglob("*")) < 25_000_000
    loads = ["loading" in ok(host, "run", "scan", f"size={size}") for size in (900_000, 10_000_003, 10_000_001)]
    assert loads == [False, False, True]


@pytest.mark.parametrize("obstacle", ["no folder", "damaged store", "no server", "mesh elsewhere"])
def test_run_is_temporary_where_nothing_can_be_kept(host, obstacle):
    host.environment |= {
        "no folder": {"MESHFLOW_STATE_DIR": "/proc/state"},
        "damaged store": {"MESHFLOW_STORE__URL": str(host.write("runs.sqlite", "no database " * 100))},
        "no server": {"MESHFLOW_STORE__URL": "mongodb://127.0.0.1:1/lightflow?serverSelectionTimeoutMS=30000"},
        "mesh elsewhere": {"MESHFLOW_MESH__CONNECT": "127.0.0.1:1"},
    }[obstacle]
    ended = host.cli("run", "scan", "by=0")
    assert (ended.returncode, "this run is temporary" in ended.stderr) == (3, True), ended.stderr
    assert "meshflow retry" not in ended.stderr


def test_retry_does_not_take_a_run_of_the_mesh_for_a_temporary_run(host):
    host.start("lab", ("workflow", "dag", "task"), 1)
    host.await_ready()
    host.environment |= {"MESHFLOW_CONNECT": json.loads(ok(host, "nodes", "-o", "json"))["items"][0]["address"]}
    assert host.cli("submit", "scan", "by=0", "--wait").returncode == 3
    assert "this run is temporary" in host.cli("run", "scan", "by=0").stderr
    assert "was temporary" in host.cli("retry", "--dry-run").stderr


def test_batch_job_leaves_a_network_disk_alone(host, tmp_path):
    with network_disk(tmp_path) as (mount, _):
        host.environment |= {"MESHFLOW_STATE_DIR": str(mount / "state"), "SLURM_JOB_ID": "7"}
        ended = host.cli("run", "scan")
        assert (ended.returncode, "batch job" in ended.stderr) == (0, True), ended.stderr
        assert not [*mount.iterdir()]


@pytest.mark.parametrize("named_by", ["settings", "node"])
def test_history_is_in_the_mongodb_of_the_mesh(host, named_by, request):
    server = MongodStandIn()
    server.start()
    request.addfinalizer(server.stop)
    host.environment["MESHFLOW_STORE__URL"] = f"mongodb://{server.address}/lab"
    if named_by == "node":
        host.start("lab1")
        host.await_ready()
        del host.environment["MESHFLOW_STORE__URL"]
    assert host.cli("run", "scan", "by=0").returncode == 3
    assert ok(host, "retry", "by=3").endswith("4.0\n")
    assert [(each["state"], each["owner"]["node"]) for each in runs(host)] == [
        ("completed", "local"),
        ("failed", "local"),
    ]
    assert not [*host.folder.glob("state/**/*.sqlite")]


@pytest.mark.parametrize("lost", ["server", "node"])
def test_run_completes_although_its_remote_history_is_lost(host, lost, request, capfd):
    server = MongodStandIn()
    server.start()
    request.addfinalizer(server.stop)
    host.environment["MESHFLOW_STORE__URL"] = f"mongodb://{server.address}/lab"
    if lost == "node":
        host.start("lab1")
        host.await_ready()
        del host.environment["MESHFLOW_STORE__URL"]
    with waiting_run(host) as (process, _):
        if lost == "node":
            host.kill("lab1")
        else:
            server.stop()
        host.write("gate", "")
        assert process.wait(PATIENCE_S) == 0
    output = capfd.readouterr()
    assert output.out.endswith("6.0\n")
    assert "this run is not kept" in output.err


def test_run_completes_although_its_history_is_removed(host, capfd):
    with waiting_run(host) as (process, _):
        shutil.rmtree(host.environment["MESHFLOW_STATE_DIR"])
        (host.work / "gate").touch()
        assert process.wait(PATIENCE_S) == 0
    output, errors = capfd.readouterr()
    assert "6.0" in output
    assert "is not kept" in errors


def test_run_that_has_gone_on_elsewhere_is_not_offered_for_a_retry(host):
    ok(host, "run", "scan")
    with waiting_run(host) as (_, node):
        (locks,) = CommandLocks.all_in(lock_folder(state_path("default", host.environment)))
        locks.note_moved()
        os.kill(node, signal.SIGKILL)
    assert states(host) == ["completed"]


def test_connect_runs_on_that_mesh(host):
    host.start("lab1")
    host.await_ready()
    address = host.client().nodes()[0].member.address
    assert ok(host, "--connect", address, "run", "scan").endswith("6.0\n")
    assert runs(host)[0]["owner"]["node"] == "lab1"
    assert "--slots" in host.cli("run", "scan", "--connect", address, "--slots", "2").stderr


def test_retry_overrides_one_value_of_a_long_parameter_file(host):
    host.write("config.json", json.dumps({f"threshold_{number}": number for number in range(600)}))
    host.write(
        "sums.py",
        SCRIPT.partition("@workflow")[0] + "@workflow\ndef sums(config: dict):\n    return total([*config.values()])",
    )
    assert ok(host, "run", "sums", "--params", "config=config.json") == "179700\n"
    assert ok(host, "retry", "config.threshold_0=5") == "179705\n"


def test_only_a_node_binds_the_mesh_of_a_shared_home_to_its_host(host, monkeypatch):
    mark = host.folder / "state/default/store.sqlite.host"
    monkeypatch.setenv("MESHFLOW_STATE_DIR", host.environment["MESHFLOW_STATE_DIR"])

    def up_on_another_host():
        mark.unlink()
        mark.symlink_to("login1")
        local_node._check_store_is_here(Config(), [])
        mark.unlink()

    ok(host, "run", "scan")
    up_on_another_host()
    host.start("lab1")
    host.await_ready()
    host.stop("lab1")
    with pytest.raises(UsageError, match="are on login1"):
        up_on_another_host()
