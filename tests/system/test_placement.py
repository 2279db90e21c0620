"""The folder in which tasks start, and the pool in which they run."""

import json
import logging
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from meshflow.client.client import Client
from tests.patience import PATIENCE_S
from tests.system.conftest import FIRST, MakeMesh
from tests.system.real_mesh import RealMesh, eventually, finish

pytestmark = pytest.mark.system

HEAD = """\
import contextlib, os, subprocess, tempfile
from pathlib import Path
from meshflow import task, workflow
from meshflow.tasks import ShellTask
"""
NOTE = "tasks used relative paths"


def of_function(body: str, options: str = "") -> str:
    return f"{HEAD}@task({options})\ndef one(x):\n    {body}\n@workflow\ndef flow():\n    return one.map([1, 2, 3])\n"


def of_command(text: str, options: str = "") -> str:
    return f"{HEAD}@workflow\ndef flow():\n    ShellTask('one', {text!r}, {options})()\n"


SCALED = of_function("return x * int(Path('gain.txt').read_text())")


@pytest.fixture
def project(calm: RealMesh, tmp_path: Path) -> Path:
    """The folder of the user. That of the node has another `gain.txt`."""
    calm.write("gain.txt", "7")
    (calm.work / "sub").mkdir(exist_ok=True)
    (tmp_path / "gain.txt").write_text("2")
    (tmp_path / "only.txt").write_text("3")
    return tmp_path


def submit(mesh: RealMesh, project: Path, script: str, *options: str) -> tuple[str, str]:
    """The id of the run, and all that the command has said."""
    (project / "flow.py").write_text(script.replace("NODE", str(mesh.work)))
    done = mesh.cli("submit", "flow.py", *options, cwd=project)
    return done.stdout.partition("\n")[0], done.stdout + done.stderr


def submit_for_node_folder(mesh: RealMesh, project: Path, script: str, *options: str) -> tuple[str, str]:
    return submit(mesh, project, script, "--node-folder", *options)


def result(mesh: RealMesh, run: str) -> object:
    with mesh.connect() as client:
        return client.run(run).result()


def test_equal_file_in_both_folders_is_not_noted(calm: RealMesh, project: Path) -> None:
    (project / "gain.txt").write_text("7")
    said = submit_for_node_folder(calm, project, SCALED, "--wait")[1]
    assert ("flow completed" in said, NOTE in said) == (True, False)


def test_every_view_says_once_that_tasks_have_read_in_another_folder(calm: RealMesh, project: Path) -> None:
    run, followed = submit_for_node_folder(calm, project, SCALED, "--follow")
    shown = [calm.cli(*words, run) for words in (["logs"], ["logs", "-f"], ["explain"])]
    for said in (
        followed,
        submit_for_node_folder(calm, project, SCALED, "--wait")[1],
        *(each.stdout + each.stderr for each in shown),
    ):
        (line,) = [line for line in said.splitlines() if NOTE in line]
        assert all(text in line for text in (str(calm.work), str(project), "inputs="))
    document = json.loads(calm.cli("status", run, "-o", "json").stdout)
    assert (document["reason"], len(document["notes"])) == (None, 1)
    assert result(calm, run) == [7, 14, 21]


@pytest.mark.parametrize(
    "script",
    [
        of_function("open(f'out{x}.txt', 'w').close()"),
        of_function("return Path('gain.txt').resolve().read_text()"),
        of_function("os.chdir('sub'); return os.listdir()"),
        of_function("subprocess.run(['cat', 'gain.txt'])"),
        of_command("cat gain.txt"),
        of_command("echo 1 > made.txt"),
    ],
    ids=["write", "resolve", "chdir", "program", "command", "output"],
)
def test_other_uses_of_the_folder_are_noted(calm: RealMesh, project: Path, script: str) -> None:
    assert submit_for_node_folder(calm, project, script, "--wait")[1].count(NOTE) == 1


@pytest.mark.parametrize(
    "script",
    [
        of_function("return os.getcwd(), Path(__file__).with_name('gain.txt').read_text()"),
        of_function("with tempfile.TemporaryDirectory() as own, contextlib.chdir(own): open('a', 'w').close()"),
        f"import os; os.chdir('NODE')\n{SCALED}",
        of_command("cat NODE/gain.txt; echo gain.txt"),
        of_command("cat gain.txt", "cwd='NODE'"),
        of_function("return os.path.exists('matplotlibrc'), open('NODE/gain.txt').read()"),
    ],
    ids=["absolute", "temporary", "script", "command", "cwd", "matplotlib"],
)
def test_tasks_that_do_not_depend_on_the_folder_say_nothing(calm: RealMesh, project: Path, script: str) -> None:
    said = submit_for_node_folder(calm, project, script, "--wait")[1]
    assert "flow completed" in said
    assert NOTE not in said


@pytest.mark.parametrize("has_settings", [False, True])
def test_the_files_of_a_client_are_not_those_of_its_task(mesh: RealMesh, tmp_path: Path, has_settings: bool) -> None:
    mesh.start("one")
    mesh.await_ready("one")
    if has_settings:
        mesh.write("meshflow.yml", "mesh: {timeout_s: 20}")
    (project := tmp_path / "project").mkdir()
    script = of_function("from meshflow.flows import save_result; save_result('a', inputs={}, outputs={'v': x})")
    said = submit(mesh, project, script, "--wait")[1]
    assert "flow completed" in said
    assert NOTE not in said


@pytest.mark.parametrize(
    "script",
    [of_function("open('only.txt')"), of_command("cat only.txt"), of_command("cat nowhere.txt")],
    ids=["open", "cat", "nowhere"],
)
def test_the_failure_for_a_missing_file_names_the_folder(calm: RealMesh, project: Path, script: str) -> None:
    said = submit_for_node_folder(calm, project, script, "--wait")[1]
    assert f"(relative paths start at {calm.work})" in said
    assert said.count(NOTE) == 1
    said = submit(calm, project, script, "--here", "--wait")[1]
    assert (str(calm.work) in said.replace(str(project), ""), NOTE in said) == (False, False)


@pytest.mark.parametrize(
    "script",
    [
        of_command("zcat only.txt", "inputs=['only.txt'], volume=Volume('data', 'PROJECT')"),
        of_command("cat nowhere.txt", "inputs=['only.txt'], volume=Volume('data', 'PROJECT')"),
        of_function("breakpoint()\n    return x"),
    ],
    ids=["damaged", "undeclared", "breakpoint"],
)
def test_other_failures_are_not_blamed_on_the_folder(calm: RealMesh, project: Path, script: str) -> None:
    said = submit_for_node_folder(
        calm, project, "from meshflow import Volume\n" + script.replace("PROJECT", str(project)), "--wait"
    )[1]
    assert "flow failed" in said
    assert "relative paths" not in said


def test_here_is_kept_by_a_retry_and_has_its_own_cached_results(calm: RealMesh, project: Path) -> None:
    script = of_function("return subprocess.getoutput('pwd')", "cache=True")
    assert result(calm, submit_for_node_folder(calm, project, script)[0]) == [str(calm.work)] * 3
    run, said = submit(calm, project, script, "--here", "--wait")
    assert (result(calm, run), NOTE in said) == ([str(project)] * 3, False)
    (project / "flow.py").write_text(SCALED)
    assert result(calm, calm.cli("retry", run).stdout.strip()) == [2, 4, 6]


def test_a_task_does_not_start_elsewhere_if_its_folder_is_missing(calm: RealMesh, project: Path) -> None:
    (gone := project / "gone").mkdir()
    run = submit(calm, gone, SCALED, "--here", "--wait")[0]
    gone.rename(project / "moved")
    said = calm.cli("retry", run, "--same-code", "--again", "one", "--wait").stderr
    assert f"has no folder {gone}" in said


def test_programs_are_warned_and_may_choose_their_folder(
    client: Client, project: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.chdir(project)
    (project / "flow.py").write_text(SCALED)
    with caplog.at_level(logging.WARNING):
        run = client.submit("flow.py", node_folder=True)
        assert (run.result(), run.result(), run.reason) == ([7, 14, 21], [7, 14, 21], "")
        assert client.map_durable(Path.read_text, [Path("gain.txt")], node_folder=True).results() == ["7"]
        assert client.submit("flow.py").result() == [2, 4, 6]
        assert client.map_durable(Path.read_text, [Path("gain.txt")]).results() == ["2"]
        assert client.submit("flow.py", here=True).result() == [2, 4, 6]
        assert client.map_durable(Path.read_text, [Path("gain.txt")], here=True).results() == ["2"]
    assert caplog.text.count(NOTE) == 2


def test_the_runs_of_a_watch_start_here(calm: RealMesh, client: Client, project: Path) -> None:
    (project / "watched.py").write_text(SCALED.replace("flow()", "watched(name: str)"))
    (project / "a.in").touch()
    options = ("--here", "--existing", "--quiet-for", "0.1")
    watch = calm.cli("schedule", "watch", "$name.in", "watched.py", *options, cwd=project).stdout.strip()
    (record,) = eventually(lambda: client.runs(workflow="watched"), "its run")
    client.schedules.remove(watch)
    assert client.run(record.run).result() == [2, 4, 6]


def test_the_flows_of_a_flow_of_flows_start_here(calm: RealMesh, client: Client, project: Path) -> None:
    (project / "scaled.py").write_text(SCALED)
    (project / "all.yaml").write_text("name: all\ncomposing_flows:\n  - name: scaled\n")
    done = calm.cli("submit", "all.yaml", "--here", cwd=project)
    assert done.returncode == 0, done.stderr
    finish(run := client.run(done.stdout.strip()))
    assert [flow.result() for _, flow in run.flows()] == [[2, 4, 6]]


CALLER = """\
import sys
from meshflow import Client

def read(name):
    with open(name) as file:
        return file.read()

with Client(connect=sys.argv[1]) as client:
    print(client.submit(read, sys.argv[2]).result(), "absolute", file=sys.stderr)
    print(client.submit(read, "gain.txt").result(), "in both folders", file=sys.stderr)
    print(client.options(here=True).submit(read, "gain.txt").result(), "here", file=sys.stderr)
    print(*set(client.gather(client.map(read, ["dark.txt"] * 200))), "relative", file=sys.stderr)
"""


def test_calls_on_another_host_say_once_that_they_read_in_another_folder(pair: tuple[RealMesh, RealMesh]) -> None:
    first, second = pair
    second.write("gain.txt", "7")
    second.write("dark.txt", "7")
    command = [*first.prefix, sys.executable, first.write("caller.py", CALLER), FIRST, first.write("gain.txt", "2")]
    done = subprocess.run(
        command, cwd=first.work, env=first.environment, capture_output=True, text=True, timeout=PATIENCE_S
    )
    before, _, after = done.stderr.partition("2 here\n")
    assert (before, "7 relative" in after) == ("2 absolute\n2 in both folders\n", True)
    assert after.count(f"calls used relative paths in {second.work} ") == 1


BATCH = """\
case $1 in
submit) cat > "$JOBS/$2.sh"; echo "$2 $2 RUNNING" > "$JOBS/$2.job"
    setsid bash -c 'echo $$ > "$0.pid"; bash "$0.sh"; rm -f "$0.job" "$0.pid"' "$JOBS/$2" &> /dev/null < /dev/null & ;;
list) cat "$JOBS"/*.job 2> /dev/null ;;
cancel) for id in "${@:2}"; do kill -- "-$(cat "$JOBS/$id.pid")"; rm -f "$JOBS/$id.job"; done ;;
esac
exit 0
"""


@pytest.fixture
def pools(make_mesh: MakeMesh, tmp_path: Path) -> Iterator[RealMesh]:
    """A mesh with the pools `a` and `b`, whose jobs are processes of this host with different tools."""
    (batch := tmp_path / "batch.sh").write_text(BATCH.replace("$JOBS", str(tmp_path)))
    settings = {
        "SUBMIT": f'bash {batch} submit "$name"',
        "LIST": f"bash {batch} list",
        "CANCEL": f"bash {batch} cancel",
    }
    settings |= {"WAIT_S": "1", "SUBMIT_S": "1", "POLL_S": "1"}
    variables = {f"MESHFLOW_BATCH__{name}": text for name, text in settings.items()}
    mesh = make_mesh(environment=variables | {"MESHFLOW_MESH__BIND": "127.0.0.1"})
    mesh.cli("key", "make")
    mesh.start("login", ("workflow", "dag"), 1)
    mesh.await_ready()
    try:
        for name in "ab":
            options = ("--time", "5m", "--idle", "20s", "--slots", "1", "--setup", f"export TOOL={name}")
            done = mesh.cli("up", "--batch", "1", "--name", name, *options)
            assert done.returncode == 0, done.stderr
        yield mesh
    finally:
        mesh.cli("down", "a", "b", "--now")


def test_a_pool_keeps_the_tasks_of_a_project(pools: RealMesh, tmp_path: Path) -> None:
    script = of_function("return os.environ['TOOL']")
    run, said = submit(pools, tmp_path, script, "--pool", "b", "--wait")
    assert (result(pools, run), "--pool" in said) == (["b"] * 3, False)
    (tmp_path / "flow.py").write_text(of_function("return 2 * os.environ['TOOL']"))
    with pools.connect() as client:
        retry = client.retry(run)
        assert (retry.result(), {task.queue for task in retry.view().tasks}) == (["bb"] * 3, {"task@b"})
    assert "any of the pools a, b, which have different setups" in submit(pools, tmp_path, script)[1]
    assert "there is no pool 'c'; the pools are a, b" in submit(pools, tmp_path, script, "--pool", "c")[1]
    assert "serves only task" in submit(pools, tmp_path, of_function("pass", "queue='gpu'"), "--pool", "a")[1]


def test_look_for_the_settings_of_matplotlib_causes_no_note(calm: RealMesh, project: Path) -> None:
    assert (
        NOTE
        not in submit_for_node_folder(calm, project, of_function("return os.path.exists('matplotlibrc')"), "--wait")[1]
    )
    assert NOTE in submit_for_node_folder(calm, project, of_function("return os.path.exists('settings')"), "--wait")[1]
