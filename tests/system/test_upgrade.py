"""What an earlier release has finished is not done again by this one, on the same store and volume."""

import json
import sys
from collections import Counter
from pathlib import Path
from subprocess import run

import pytest

from tests.patience import PATIENCE_S
from tests.system.real_mesh import RealMesh
from tests.system.releases import RELEASE_BEFORE, RELEASES, source_of, using

pytestmark = pytest.mark.system

HELPERS = """
FACTORS = {}
FACTORS.update(gain=2)

def count(name):
    with open("RAN", "a") as file:
        file.write(name + "\\n")

def scale(number):
    count("scale")
    return number * FACTORS["gain"]
"""

FLOW = """
import os
import warnings
from pathlib import Path

import helpers
from meshflow import task, workflow
from meshflow.tasks import ShellTask
from meshflow.volumes import Volume

warnings.filterwarnings("ignore", message="old")
os.environ["MPLBACKEND"] = "agg"
os.environ["REFERENCE"] = "hg19"
HERE = Path(__file__).parent

align = ShellTask(
    "align",
    "echo align >> RAN; sh scripts/align.sh raw/$sample.txt $level > out/$sample.txt",
    inputs=["raw/$sample.txt", "scripts/"],
    outputs=["out/$sample.txt"],
    inherit=["PATH", "REFERENCE"],
)
merge = ShellTask("merge", "echo merge >> RAN; cat out/*.txt > all.txt", inputs=["out/*.txt"], outputs=["all.txt"])
size = ShellTask("size", "echo size >> RAN; head -c $n raw/a.txt", inputs=["raw/a.txt"], arg="start")
plain = ShellTask("plain", "echo plain >> RAN; echo 7", arg="seven")
fresh = ShellTask("fresh", "echo fresh >> RAN; ls scripts", inputs=["scripts/"], cache=False)
gate = ShellTask("gate", "echo gate >> RAN; test -e OPEN", cache=False)

@task
def double(number):
    return helpers.scale(number)

@task(inputs=["all.txt"], outputs=["report.txt"])
def report():
    helpers.count("report")
    Path("report.txt").write_text(Path("all.txt").read_text().upper())

@workflow(volume=Volume("lab", str(HERE)), cache=True)
def flow(level: int = 1):
    merged = merge(align.map([{"sample": "a"}, {"sample": "b"}], level=level))
    gate(after=[report(after=merged), size(n=1), size(n=2), plain(), double.map([1, 2]), fresh()])
"""

CALLS = """
import os
import warnings

import helpers
from meshflow import Client

warnings.filterwarnings("ignore", message="old")
os.environ["REFERENCE"] = "hg19"

if __name__ == "__main__":
    with Client() as client:
        print(*[each.result() for each in client.options(cache=True).map(helpers.scale, [5, 6])])
"""


class Project:
    def __init__(self, mesh: RealMesh) -> None:
        self.mesh, self.log, self.gate = mesh, mesh.folder / "ran", mesh.folder / "open"
        for folder in ("raw", "scripts/__pycache__"):
            (mesh.work / folder).mkdir(parents=True)
        files = {"raw/a.txt": "aaa\n", "raw/b.txt": "bbb\n", "scripts/__pycache__/x.pyc": "x"}
        files |= {"scripts/align.sh": "cat $1; echo $2 $REFERENCE", "helpers.py": HELPERS, "calls.py": CALLS}
        for name, text in (files | {"flow.py": FLOW}).items():
            mesh.write(name, text.replace("RAN", str(self.log)).replace("OPEN", str(self.gate)))

    def ran(self, *command: str, code: int = 0) -> dict[str, int]:
        """How often each task runs for this command."""
        self.log.write_text("")
        done = self.mesh.cli(*command)
        assert done.returncode == code, done.stdout + done.stderr
        return Counter(self.log.read_text().split())

    def submit(self, *arguments: str, code: int = 0) -> dict[str, int]:
        return self.ran("submit", "--wait", "flow.py", *arguments, code=code)

    def calls(self) -> tuple[str, int]:
        """What the program with cached calls prints, and how many of these it makes."""
        self.log.write_text("")
        options = {"env": self.mesh.environment, "cwd": self.mesh.work, "timeout": PATIENCE_S}
        done = run([sys.executable, "calls.py"], capture_output=True, text=True, check=False, **options)  # type: ignore[call-overload]
        assert done.returncode == 0, done.stderr
        return done.stdout.strip(), len(self.log.read_text().split())

    def edit(self, name: str, old: str, new: str) -> None:
        text = (self.mesh.work / name).read_text()
        assert old in text
        self.mesh.write(name, text.replace(old, new))

    def kept(self) -> dict[str, int]:
        """How many tasks of each step the dry run would keep."""
        done = self.mesh.cli("run", "flow.py", "level=2", "--dry-run", "--output", "json")
        return {each["step"]: each["kept"] for each in json.loads(done.stdout)["items"] if each["kept"]}


ALL = {"align": 2, "merge": 1, "size": 2, "plain": 1, "fresh": 1, "gate": 1, "scale": 2, "report": 1}
UNCACHED = {"fresh": 1, "gate": 1}


def _start(mesh: RealMesh, name: str) -> None:
    mesh.start(name)
    mesh.await_ready(name)


@pytest.fixture(scope="module", params=[commit for version, commit in RELEASES.items() if version != "0.1.0"])
def before(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Path:
    return source_of(request.param, tmp_path_factory.mktemp("before"))


def test_nothing_runs_again_for_an_upgrade_and_changes_are_still_noticed(mesh: RealMesh, before: Path) -> None:
    project = Project(mesh)
    with using(mesh, before):
        _start(mesh, "old")
        assert project.submit(code=3) == ALL
        assert project.submit("level=2", code=3) == {"align": 2, "merge": 1, "report": 1, **UNCACHED}
        assert project.calls() == ("10 12", 2)
    mesh.stop("old")

    _start(mesh, "new")
    project.gate.touch()
    failed = mesh.client().runs()[0]
    assert project.ran("retry", str(failed.run), "--wait") == {"gate": 1}
    assert project.kept() == {"align": 2, "merge": 1, "size": 2, "report": 1}
    assert project.submit() == UNCACHED  # With the receipts that level=2 has replaced.
    assert project.calls() == ("10 12", 0)

    project.edit("flow.py", 'message="old"', 'message="new"')
    project.edit("flow.py", '"agg"', '"svg"')
    project.edit("helpers.py", "gain=2", "gain=3")
    mesh.write("scripts/__pycache__/y.pyc", "y")
    assert project.submit() == {"scale": 2, "report": 1, **UNCACHED}
    assert project.calls() == ("15 18", 2)

    project.edit("flow.py", "hg19", "hg38")
    assert project.submit() == {"align": 2, "merge": 1, "scale": 2, "report": 1, **UNCACHED}
    assert (mesh.work / "report.txt").read_text() == "AAA\n1 HG38\nBBB\n1 HG38\n"


@pytest.mark.parametrize("before", [RELEASE_BEFORE], indirect=True)
def test_old_nodes_use_their_results_for_a_new_program_and_share_receipts(mesh: RealMesh, before: Path) -> None:
    project = Project(mesh)
    project.gate.touch()
    (mesh.work / "scripts/__pycache__/x.pyc").unlink()
    with using(mesh, before):
        _start(mesh, "old")
        assert project.submit() == ALL
    assert project.submit() == UNCACHED
    mesh.stop("old")

    _start(mesh, "new")
    project.edit("flow.py", 'message="old"', 'message="new"')  # Together with the upgrade.
    mesh.write("raw/b.txt", "changed\n")
    ran = project.submit()
    assert (ran["align"], ran["merge"]) == (1, 1)
    mesh.stop("new")

    with using(mesh, before):
        _start(mesh, "old")
    assert project.submit() == UNCACHED
