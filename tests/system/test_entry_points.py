"""One script gives the same run, however it is started."""

import os
import subprocess
import sys
from pathlib import Path
from subprocess import PIPE, STDOUT

import pytest

import meshflow
from meshflow import Client, RunHandle
from meshflow.errors import NotRetryable, UsageError
from meshflow.flows import Flow, FlowOfFlows
from meshflow.protocol.records import State
from tests.patience import PATIENCE_S
from tests.system.real_mesh import RealMesh, eventually, finish

pytestmark = pytest.mark.system

SCRIPT = """
import os, random, uuid
from pathlib import Path

import entry_tools
from meshflow import task, workflow

random.seed(7)
own = random.Random(3)
os.environ["ENTRY_GAIN"] = "2"
entry_tools.offset = 10
SITE, TITLE = os.environ.get("ENTRY_SITE"), Path(__file__).with_name("title.txt").read_text()

@task
def observe(drawn):
    state = [os.environ["ENTRY_GAIN"], entry_tools.offset, SITE, TITLE]
    return {"state": state, "drawn": [*drawn, random.random(), own.random()]}

@task(cache=True)
def expensive():
    return uuid.uuid4().hex

@task
def divide(*earlier):
    return entry_tools.divide(6)

@workflow(warm=True)
def entry(scan: str = "1"):
    return divide(observe([random.random(), own.random()]), expensive())

if __name__ == "__main__":
    from meshflow import Client
    print(Client().submit(entry).id)
"""
TOOLS = """
import threading

lock, offset = threading.Lock(), 0

def divide(number):
    with lock:
        return number // {divisor}
"""
SSH = '#!/bin/sh\n[ "$1" = -G ] || exec sh\n'
"""Leads to this host, so that the mesh can be shared. `test_other_systems.py` has a real sshd."""


class Project:
    """A folder with the script, and the ways to start the script."""

    def __init__(self, mesh: RealMesh, folder: Path) -> None:
        self.mesh, self.client, self.folder = mesh, mesh.client(), folder
        (folder / "entry.py").write_text(SCRIPT)
        (folder / "title.txt").write_text("quartz")
        (folder / "whole.yaml").write_text("name: whole\ncomposing_flows:\n  - name: entry\n")
        (folder / "ssh").write_text(SSH)
        (folder / "ssh").chmod(0o700)
        self.set_divisor(0)

    def set_divisor(self, divisor: int) -> None:
        (self.folder / "entry_tools.py").write_text(TOOLS.format(divisor=divisor) + "\n" * divisor)

    def command(self, *words: str, code: int = 0) -> str:
        done = self.mesh.cli(*words, cwd=self.folder)
        assert done.returncode == code, done.stderr
        return done.stdout.strip()

    def program(self, text: str) -> RunHandle:
        (self.folder / "program.py").write_text(f"import meshflow\n{text}\n")
        return self.python("program.py")

    def python(self, file: str) -> RunHandle:
        printed = subprocess.check_output([sys.executable, file], text=True, timeout=PATIENCE_S)
        return self.client.run(printed.strip())

    def first_run(self, schedule: str) -> RunHandle:
        def last() -> object:
            return next(each.last for each in self.client.schedules.all() if each.id == schedule)

        try:
            return self.client.handle(eventually(last, "the schedule starts a run"))
        finally:
            self.client.schedules.remove(schedule)

    def by_run(self) -> RunHandle:
        self.command("run", "entry.py", code=3)
        return self.client.run("entry")

    def by_run_of_flows(self) -> RunHandle:
        self.command("run", "whole.yaml", code=3)
        return self.client.run("whole")

    def by_submit(self) -> RunHandle:
        return self.client.run(self.command("submit", "entry.py"))

    def by_client(self) -> RunHandle:
        return self.client.submit("entry.py")

    def by_main(self) -> RunHandle:
        return self.python("entry.py")

    def by_function(self) -> RunHandle:
        return self.program("from entry import entry\nprint(meshflow.Client().submit(entry).id)")

    def by_register(self) -> RunHandle:
        name = self.command("register", "entry.py")
        hidden = self.folder.rename(self.folder.with_name("hidden"))
        try:
            return self.client.run(self.mesh.cli("submit", name).stdout.strip())
        finally:
            hidden.rename(self.folder)

    def by_schedule(self) -> RunHandle:
        return self.first_run(self.client.schedules.add("* * * * * *", "entry.py", overlaps=False).id)

    def by_registered_schedule(self) -> RunHandle:
        name = str(Flow("entry").register(client=self.client))
        return self.first_run(self.client.schedules.add("* * * * * *", name, overlaps=False).id)

    def by_watch(self) -> RunHandle:
        (self.folder / "1.scan").touch()
        return self.first_run(self.client.schedules.watch("$scan.scan", "entry.py", existing=True, quiet_for=0.1).id)

    def by_flows(self) -> RunHandle:
        return self.client.submit("whole.yaml")

    def by_registered_flows(self) -> RunHandle:
        return self.client.submit(str(FlowOfFlows("whole", [Flow("entry")]).register(client=self.client)))

    def by_http(self) -> RunHandle:
        with subprocess.Popen(
            [*self.mesh.command, "web", "--port", "0"], stdout=PIPE, stderr=STDOUT, text=True
        ) as server:
            try:
                page = Client(
                    next(word for line in server.stdout for word in line.split() if word.startswith("http://"))
                )
                first, second = (page.submit("entry", id="entry", priority=3).id for _ in range(2))
                with pytest.raises(UsageError, match="whole number"):
                    page.submit("entry", priority="high")
            finally:
                server.terminate()
        assert first == second
        run = self.client.run(first)
        finish(run)
        assert [dag.spec.priority for dag in run.view().dags.values()] == [3]
        return run

    def by_ssh(self) -> RunHandle:
        return self.client.run(self.command("--connect", "ssh://localhost", "submit", "entry.py"))


@pytest.fixture(scope="module")
def project(calm: RealMesh, tmp_path_factory: pytest.TempPathFactory) -> Project:
    return Project(calm, tmp_path_factory.mktemp("entry"))


@pytest.fixture(autouse=True)
def in_project(project: Project, monkeypatch: pytest.MonkeyPatch) -> None:
    path = os.pathsep.join([str(project.folder), os.path.dirname(sys.executable), os.environ["PATH"]])
    monkeypatch.setattr(project.mesh, "environment", {**project.mesh.environment, "ENTRY_SITE": "north", "PATH": path})
    for name, text in project.mesh.environment.items():
        monkeypatch.setenv(name, text)
    monkeypatch.chdir(project.folder)
    project.set_divisor(0)


def of_script(run: RunHandle) -> RunHandle:
    return dict(run.flows()).get("entry", run)


def check_same(project: Project, run: RunHandle, way: str) -> None:
    shares_cache, is_of_run_command = way != "local", way.startswith("by_run")
    assert finish(run) is State.FAILED
    explained = "\n".join(run.explain().lines())
    assert "return number // 0" in explained, explained
    finish(reference := project.by_client())
    seen = of_script(run).result("observe")
    assert seen["state"] == ["2", 10, "north", "quartz"]
    assert seen == reference.result("observe")
    assert (of_script(run).result("expensive") == reference.result("expensive")) == shares_cache

    # If a program has imported the script, a task depends on the whole helper, which is about to change.
    kept = {"expensive"} if way == "by_function" else {"expensive", "observe"}
    project.set_divisor(2)
    assert run.debug() == 3
    plan = run.plan_retry()
    if is_of_run_command:  # Such a retry runs in the foreground.
        project.command("retry", run.id)
    retried = project.client.run(run.name) if is_of_run_command else plan.start()
    assert finish(retried) is State.COMPLETED, retried.explain()
    assert of_script(retried).result("divide") == 3
    assert kept <= {task.name for task in of_script(retried).view().tasks if task.is_reused}, str(plan)


@pytest.mark.parametrize("way", [name for name in vars(Project) if name.startswith("by_")])
def test_results_cache_explain_debug_and_retry_are_the_same(project: Project, way: str) -> None:
    if way == "by_function":  # If it made the cached result itself, that would depend on the whole helper too.
        finish(project.by_client())
    check_same(project, getattr(project, way)(), way)


def test_a_local_mesh_differs_only_in_its_store(project: Project) -> None:
    with meshflow.local(1) as client:
        check_same(project, client.submit("entry.py"), "local")


def test_retry_without_the_file_takes_a_newer_registration(project: Project) -> None:
    def register(value: str) -> str:
        path = project.folder / "moved.py"
        path.write_text(
            f"from meshflow import *\n@task\ndef one(): return {value}\n@workflow\ndef moved(): return one()"
        )
        name = str(Flow("moved").register(client=project.client))
        path.unlink()
        return name

    finish(run := project.client.submit(register("1 / 0")))
    assert "register 'moved' again" in run.plan_retry().note
    register("1")
    with pytest.warns(UserWarning, match="moved@2"):
        assert run.retry().result() == 1


def test_failed_durable_calls_are_explained_and_retried(project: Project) -> None:
    module = project.folder / "entry_calls.py"
    module.write_text("def invert(number):\n    return 6 // number\n")
    run = project.program(
        "from entry_calls import *\nprint(meshflow.Client().map_durable(invert, [1, 0, 2], cache=True).id)"
    )
    finish(run)
    for task in (None, "1-1"):
        explained = "\n".join(run.explain(task).lines())
        assert "call 1 failed: ZeroDivisionError" in explained
        assert "return 6 // number" in explained
    for same_code in (False, True):
        assert [each.task for each in run.plan_retry(same_code=same_code).again] == ["1-1"]
    finish(run := run.retry())
    assert [task.is_reused for task in run.view().tasks] == [True, False, True]

    module.write_text("def invert(number):\n    return 6 // (number + 1)\n")
    with pytest.warns(UserWarning, match="functions of the program itself"):
        run = run.retry()
    assert run.results() == [3, 6, 2]
    with pytest.raises(NotRetryable, match="nothing to retry"):
        run.retry()
