"""Where the script of a schedule runs if the host of its project does not serve the queue `task`."""

import re

import pytest

from meshflow.testing.lab.hosts import Lab
from meshflow.testing.lab.nodes import LabMesh
from tests.skips import need_lab
from tests.system.real_mesh import eventually
from tests.system.test_served_folders import Project

pytestmark = pytest.mark.system

FLOW = """
@task(queue="instrument")
def read(file):
    return file.read_text()
@task
def count(files):
    return len(files)
@workflow
def flow(name: str = "", folder: Path = Path("in")):
    return count({})
"""
LISTING = "sorted(folder.glob('*.csv'))"
FILES = {"in/a.csv": "", "in/b.csv": ""}
CRON = ("add", "* * * * * *", "./flow.py", "--no-overlap")
WATCH = ("watch", "in/$name.csv", "./flow.py", "--existing", "--quiet-for", "0.1s")


@pytest.fixture(scope="module")
def mesh(tmp_path_factory):
    need_lab()
    with Lab(tmp_path_factory.mktemp("lab")) as lab, LabMesh(lab) as mesh:
        for name, queues in {"other": "task", "home": "instrument", "manager": "dag"}.items():
            mesh.add_node(lab.add_host(name), "--slots", "2", "--queues", f"workflow,{queues}")
        mesh.admit(lab.add_host("laptop"))
        mesh.start()
        mesh.await_members()
        yield mesh


def scheduled_result(project, words, host="home", code=0):
    """What `meshflow result` says about a run of a new schedule."""

    def runs():
        return set(re.findall(r'"id": "(\w{24})"', project.meshflow("runs", "-o", "json", host=host)))

    earlier = runs()
    project.meshflow("schedule", *words, host=host)
    try:
        run = min(eventually(lambda: runs() - earlier, "the schedule has a run"))
    finally:
        project.meshflow("schedule", "remove", "flow", host=host)
    project.meshflow("logs", run, "--follow", host=host, code=None)
    return project.meshflow("result", run, host=host, code=code).strip()


@pytest.mark.parametrize(
    ("host", "words", "files"),
    [("home", CRON, f"read.map({LISTING})"), ("home", WATCH, LISTING), ("manager", CRON, LISTING)],
    ids=["instrument", "watch", "manager"],
)
def test_the_script_runs_on_the_host_of_its_folder(mesh, host, words, files):
    (project := Project(mesh)).write({"flow.py": FLOW.format(files), **FILES}, host)
    assert scheduled_result(project, words, host) == "2"


@pytest.mark.parametrize("files", [LISTING, "[*Path(__file__).parent.glob('in/*')]"], ids=["relative", "absolute"])
def test_a_script_fails_if_it_uses_a_folder_that_no_node_has(mesh, files):
    (project := Project(mesh)).write({"flow.py": FLOW.format(files), **FILES}, "laptop")
    assert f"uses the folder {project.path}" in scheduled_result(project, CRON, "laptop", code=None)


def test_a_script_needs_no_folder_that_it_does_not_use(mesh):
    (project := Project(mesh)).write({"flow.py": FLOW.format("[Path('.env').exists()]")}, "laptop")
    assert scheduled_result(project, CRON, "laptop") == "1"
