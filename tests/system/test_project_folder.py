"""A run leaves the results and files that the same code gives in the user's shell, on whichever hosts it runs."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path
from textwrap import dedent, indent

import pytest

from meshflow.testing.lab.hosts import Lab
from meshflow.testing.lab.nodes import LabMesh
from tests.patience import PATIENCE_S
from tests.skips import need_lab
from tests.system.folder_idioms import FILES, HEAD, USING_FILES, WITHOUT_FILES
from tests.system.real_mesh import eventually

pytestmark = pytest.mark.system

IDIOMS = USING_FILES | WITHOUT_FILES
MOVED = "tasks were moved to hosts that see the project folder"
HAS_COPY = "hosts have another folder at the project's path"
IN_NODE_FOLDER = "tasks used relative paths"

PRELUDE = """
from meshflow import ShellTask, task, workflow

def note(name):
    with open({marks!r} + "/" + name, "a") as file:
        file.write(os.uname().nodename + " ")
"""

BLOCKER = """
import os, time
from meshflow import task, workflow

@task(queue="near")
def block():
    open({marks!r} + "/blocked", "w").close()
    while os.path.exists({marks!r} + "/blocked"):
        time.sleep(0.02)

@workflow
def main():
    block()
"""


@pytest.fixture(scope="module")
def mesh(tmp_path_factory):
    need_lab()
    with Lab(tmp_path_factory.mktemp("lab")) as lab, LabMesh(lab) as mesh:
        mesh.add_node(lab.add_host("home"), "--slots", "1", "--queues", "workflow,dag,task,near")
        mesh.add_node(lab.add_host("other"), "--slots", "2", "--queues", "task,far")
        mesh.admit(lab.add_host("laptop"))
        mesh.start()
        mesh.await_members()
        yield mesh


class Project:
    """A folder that only `home` has, unless it is copied. Tasks `note` their hosts in a folder that all hosts see."""

    def __init__(self, mesh):
        self.hosts = mesh.lab.hosts
        self.name = f"work {os.urandom(3).hex()}".replace(" ", "-")
        self.path = f"/tmp/{self.name}/project"
        self.marks = mesh.lab.folder / self.name
        self.marks.mkdir()

    def on(self, host):
        return self.hosts[host].tmp / self.name / "project"

    def create(self, source, files=FILES, host="home"):
        shutil.rmtree(self.on(host).parent, ignore_errors=True)
        script = HEAD + PRELUDE.format(marks=str(self.marks)) + dedent(source)
        for name, text in {**files, "flow.py": script}.items():
            path = Path(os.path.normpath(self.on(host) / name))
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)

    def files(self, host="home"):
        top = self.on(host).parent
        found = (path for path in top.rglob("*") if path.is_file() and "__pycache__" not in path.parts)
        return {str(path.relative_to(top)): path.read_bytes() for path in found}

    def start(self, *words, host="home"):
        command = ["env", "-C", self.path, f"PWD={self.path}", sys.executable, *words]
        return self.hosts[host].start(*command, text=True, stdout=subprocess.PIPE, stderr=subprocess.PIPE)

    def python(self, *words, host="home"):
        return self.finish(self.start(*words, host=host))

    def finish(self, process):
        output, self.said = process.communicate(timeout=2 * PATIENCE_S)
        self.code = process.returncode
        print(self.said)
        return output

    def submit(self, *options, first_on_other=(), host="home"):
        """Returns the result. `home` is busy until `other` has tried the tasks `first_on_other`."""
        blocked = self.marks / "blocked"
        if first_on_other:
            (self.marks / "blocker.py").write_text(BLOCKER.format(marks=str(self.marks)))
            self.python("-m", "meshflow", "submit", str(self.marks / "blocker.py"))
            eventually(blocked.exists, "the blocker")
        process = self.start("-m", "meshflow", "submit", "flow.py", "--wait", *options, host=host)
        try:
            for name in first_on_other:
                eventually(lambda name=name: self.hosts_of(name) or process.poll() is not None, name)
        finally:
            blocked.unlink(missing_ok=True)
            run = self.finish(process).split()[0]
        script = f"import json, meshflow; print(json.dumps(meshflow.Client().run({run!r}).result()))"
        return None if self.code else json.loads(self.hosts["home"].run(sys.executable, "-c", script))

    def hosts_of(self, name):
        return (self.marks / name).read_text().split() if (self.marks / name).exists() else []


@pytest.fixture
def project(mesh):
    return Project(mesh)


# --- the reference ---

ALL_IDIOMS = "".join(
    f"\n@task\ndef {name}_task(way):\n    note({name!r})\n{indent(body, '    ')}\n" for name, body in IDIOMS.items()
)
ALL_IDIOMS += f"""
TASKS = {{name: globals()[name + "_task"] for name in {[*IDIOMS]}}}

@workflow
def main(way: str = ""):
    return {{name: each(way) for name, each in TASKS.items()}}

if __name__ == "__main__":
    import meshflow
    match sys.argv[1]:
        case "plain":
            print(json.dumps({{name: each.function('') for name, each in TASKS.items()}}))
        case "client":
            print(json.dumps(meshflow.Client().submit(main).result()))
        case "schedule":
            client = meshflow.Client()
            schedule = client.schedules.watch(f"{{HERE}}/*.ini", "flow.py", existing=True, quiet_for=0.1)
            while (last := client.schedules.all()[0].last) is None:
                __import__("time").sleep(0.1)
            print(json.dumps(client.run(last.run).result()))
            client.schedules.remove(schedule.id)
"""


@pytest.fixture(scope="module")
def reference(mesh):
    """The project, and the results and files of plain Python."""
    project = Project(mesh)
    project.create(ALL_IDIOMS)
    return project, json.loads(project.python("flow.py", "plain")), project.files()


@pytest.mark.older_python  # For h5py.
@pytest.mark.parametrize("way", ["run", "client", "schedule", "no folder", "outdated copy"])
def test_idioms_give_what_they_give_in_the_shell(reference, way):
    project, results, files = reference
    project.create(ALL_IDIOMS)
    for mark in project.marks.iterdir():
        mark.unlink()
    shutil.rmtree(project.on("other").parent, ignore_errors=True)
    if way == "outdated copy":
        outdated = {name: text.replace("3", "0").replace("2", "0") for name, text in FILES.items() if "exc" not in name}
        project.create(ALL_IDIOMS, outdated | {"data/removed.csv": "y\n9\n"}, host="other")
    copy = project.files("other")

    if way == "run":
        project.python("-m", "meshflow", "run", "flow.py", "-O", str(project.marks / "result.json"))
        found = json.loads((project.marks / "result.json").read_text())
    elif way in ("client", "schedule"):
        found = json.loads(project.python("flow.py", way))
    else:
        found = project.submit(f"way={way}", first_on_other=IDIOMS)  # Equal tasks would be remembered.
        assert project.said.count(MOVED) == 1
    if way == "no folder":  # The use of a copy also discards the attempts that run beside it.
        assert {name: project.hosts_of(name) for name in WITHOUT_FILES} == {name: ["other"] for name in WITHOUT_FILES}
        assert HAS_COPY not in project.said

    assert found == results
    assert project.files() == files
    assert project.files("other") == copy
    assert not [each for each in project.hosts["other"].home.iterdir() if not each.name.startswith(".")]


# --- moving ---

FIGURES = """
    @task
    def draw(number):
        note("draw")
        Path(f"figs/{number}.svg").write_text("<svg/>")

    @workflow
    def main():
        draw.map(range(12))
"""


def test_the_other_rows_and_the_next_run_do_not_try_the_stand_in_again(project):
    project.create(FIGURES)
    project.submit(first_on_other=["draw"])
    assert len([*project.on("home").glob("figs/*.svg")]) == 12
    assert 1 <= project.hosts_of("draw").count("other") <= 4
    assert "'draw' (figs/" in project.said

    (project.marks / "draw").unlink()
    project.submit()
    assert project.hosts_of("draw") == ["home"] * 12


@pytest.mark.parametrize(
    "body",
    [
        "os.path.exists('made/a')",
        "shell('test -e made/a && echo yes') == 'yes\\n'",
        "bool(sqlite3.connect('file:made/a?mode=ro', uri=True))",
    ],
)
def test_a_task_sees_what_an_earlier_task_has_created(project, body):
    project.create(f"""
    @task(queue="near")
    def make():
        os.mkdir("made")
        Path("made/a").touch()

    @task(queue="near")
    def hold():
        while not os.path.exists({str(project.marks / "look")!r}):
            __import__("time").sleep(0.02)

    @task
    def look():
        note("look")
        return {body}

    @task(queue="far")
    def pause():
        __import__("time").sleep(0.5)

    @workflow
    def main():
        made = make()
        hold(after=made)
        return look(after=pause(after=made))
    """)
    assert project.submit() is True
    assert project.hosts_of("look") == ["other", "home"]


def test_a_module_that_reads_a_file_on_import_does_not_keep_what_it_has_missed(project):
    files = FILES | {"calibration.py": "import os\nGAIN = open('gain.txt').read() if os.path.exists('gain.txt') else 0"}
    source = """
    @task
    def gain(number):
        note("gain")
        import calibration
        return calibration.GAIN

    @workflow
    def main():
        return gain.map(range(6))
    """
    project.create(source, files)
    assert project.submit(first_on_other=["gain"]) == ["2"] * 6


def test_a_caller_makes_no_call_after_it_has_missed_a_file(project):
    project.create("""
    @task(queue="far")
    def act(name):
        note(name)

    @task
    def order():
        act("charge").result()
        try:
            note("order")
            act("ship" if shell("cat gain.txt") else "wrong").result()
        finally:
            act("close").result()

    @workflow
    def main():
        order()
    """)
    project.submit(first_on_other=["order"])
    assert [len(project.hosts_of(name)) for name in ("charge", "wrong", "ship", "close")] == [1, 0, 1, 1]


IN_ENVIRONMENT = """
    @workflow
    def main():
        command = ".venv/bin/python -c 'import os; print(os.uname().nodename)' | tee -a {marks}/step > host.txt"
        step = ShellTask("step", command, outputs=["host.txt"], queue={queue!r}, priority=1)()
        return task(lambda: 0, name="last")(after=[step, task(lambda: note("later"), name="later")()])
"""


@pytest.mark.parametrize("has_copy", [False, True])
def test_a_step_uses_the_environment_of_the_project_only_where_it_is(project, has_copy):
    for queue in ("task", "far"):
        for host in ["home", "other"] if has_copy else ["home"]:
            project.create(IN_ENVIRONMENT.format(marks=project.marks, queue=queue), host=host)
            subprocess.run([sys.executable, "-m", "venv", "--without-pip", project.on(host) / ".venv"], check=True)
        if queue == "far":
            project.submit()
            assert project.code
            assert "does not see the project" in project.said
        else:
            project.submit(first_on_other=["later"])
            assert (project.on("home") / "host.txt").read_text() == "home\n"
            assert "'step' (.venv)" in project.said
            assert "environment=" in project.said
    assert project.hosts_of("step") == ["home"]


def test_a_task_that_may_run_only_once_starts_in_the_project(project):
    project.create("""
    @task(at_most_once=True)
    def measure(number):
        note("measure")
        Path(f"{number}.dat").write_text("frame")

    @workflow
    def main():
        measure.map(range(6))
    """)
    project.submit()
    assert project.hosts_of("measure") == ["home"] * 6
    assert len([*project.on("home").glob("*.dat")]) == 6


def test_a_cached_result_does_not_hold_for_an_outdated_copy(project):
    source = """
    @task(cache=True)
    def gain():
        return (HERE / "gain.txt").read_text()

    @task
    def first():
        note("first")

    @workflow
    def main():
        found = gain()
        first()
        return found
    """
    project.create(source)
    project.create(source, host="other")
    assert project.submit() == "2"
    (project.on("home") / "gain.txt").write_text("3")
    (project.marks / "first").unlink()
    assert project.submit(first_on_other=["first"]) == "3"


def test_an_edit_of_a_file_that_a_package_reads_on_import_repeats_every_row(mesh, project):
    source = """
    @task(cache=True, queue="near")
    def width(number):
        import matplotlib
        return matplotlib.rcParams["lines.linewidth"]

    @workflow
    def main():
        return width.map(range(3))
    """
    project.create(source, {"matplotlibrc": "lines.linewidth: 7"})
    assert project.submit() == [7] * 3
    (project.on("home") / "matplotlibrc").write_text("lines.linewidth: 5")
    assert project.submit() == [5] * 3

    other = Project(mesh)
    other.marks = project.marks  # So it has the same code.
    other.create(source, {})
    assert other.submit() == [1.5] * 3
    (other.on("home") / "matplotlibrc").write_text("lines.linewidth: 3")
    assert other.submit() == [3] * 3


MISSING = """
    HIDDEN = {"file": "cat `echo niag | rev`", "folder": "cat `echo sksam | rev`/*"}

    @task(outputs=["out/width"], queue="far")
    def width():
        note("width")
        import matplotlib
        Path("out/width").write_text(f"{matplotlib.rcParams['lines.linewidth']} {os.path.exists('wen'[::-1])}")

    @workflow(cache=True)
    def main():
        for name, text in HIDDEN.items():
            ShellTask(name, f"({text} || true) > out/{name}", outputs=[f"out/{name}"], queue="far")()
        return width()
"""


@pytest.mark.usefixtures("watched_lookups")
@pytest.mark.parametrize("has_copy", [False, True])
def test_steps_on_another_host_get_the_files_that_they_miss(project, has_copy):
    files = {"gain": "3", "masks/a": "mask", "matplotlibrc": "lines.linewidth: 7"}
    project.create(MISSING, files)
    if has_copy:
        project.create(MISSING, dict.fromkeys([*files, "masks/old"], ""), host="other")

    def outputs():
        project.python("-m", "meshflow", "submit", "flow.py", "--wait")
        assert not project.code
        return {path.name: path.read_text() for path in project.on("home").glob("out/*")}

    assert outputs() == {"file": "3", "folder": "mask", "width": "7.0 False"}
    assert "own " not in project.said
    (project.on("home") / "gain").write_text("5")
    (project.on("home") / "masks/b").write_text("!")
    assert outputs() == {"file": "5", "folder": "mask!", "width": "7.0 False"}
    assert project.hosts_of("width") == ["other"]
    outputs()
    assert "steps ran again" not in project.said


@pytest.mark.usefixtures("watched_lookups")
def test_a_step_on_another_host_is_told_of_a_missed_file_above_the_project(project):
    source = """
    @task(outputs=["out"])
    def above():
        note("above")
        Path("out").write_text(str(os.access("x/.."[::-1], os.F_OK)))

    @workflow
    def main():
        ShellTask("gain", "cat `echo niag | rev` > copy; uname -n >> MARKS/gain", outputs=["copy"])()
        return above()
    """
    project.create(source.replace("MARKS", str(project.marks)), {"../x": "", "gain": "3"})
    project.submit(first_on_other=["above", "gain"])
    assert project.hosts_of("above") == ["other"]
    assert "changed during discarded" not in project.said
    assert (project.on("home") / "copy").read_text() == "3"
    assert "above (../x)" in project.said


def test_no_command_has_the_cached_result_of_another_project(mesh, project):
    source = """
    @task(cache=True)
    def look():
        note("look")
        return os.popen("cat local.cfg || echo default; git describe --tags").read().split()

    @workflow
    def main():
        return look()
    """
    project.create(source, {})
    assert project.submit(first_on_other=["look"]) == ["default"]
    assert project.submit() == ["default"]
    assert project.hosts_of("look") == ["other"]
    assert MOVED not in project.said

    other = Project(mesh)
    other.marks = project.marks  # So it has the same code.
    other.create(source, {"local.cfg": "3\n"})
    git = ["git", "-C", str(other.on("home")), "-c", "user.name=test", "-c", "user.email=test@example.org"]
    subprocess.run([*git, "init", "-q"], check=True)
    for tag in ("v1", "v2"):
        subprocess.run([*git, "commit", "-q", "--allow-empty", "-m", tag], check=True)
        subprocess.run([*git, "tag", tag], check=True)
        assert other.submit() == ["3", tag]


# --- the folder of a node ---


@pytest.mark.parametrize(
    "code", ["subprocess.getoutput('cat k.txt')", "__import__('matplotlib').rcParams['font.size']"]
)
def test_a_task_that_cannot_move_is_told_of_what_its_program_or_package_has_missed(project, code):
    source = f"""
    import subprocess

    @task(queue="far")
    def read():
        return {code}

    @workflow
    def main():
        return read()
    """
    project.create(source, {"k.txt": "1", "matplotlibrc": "font.size: 7"})
    project.submit()
    assert IN_NODE_FOLDER in project.said


READING = """
    @task(queue={queue!r})
    def read():
        note("read")
        return Path({name!r}).read_text()

    @workflow
    def main():
        return read()
"""


@pytest.fixture
def node_file(project):
    """Writes a file into the folder of a node."""
    written = []

    def write(host, name):
        written.append(project.hosts[host].home / name)
        written[-1].write_text(host)

    yield write
    for path in written:
        path.unlink()


@pytest.mark.parametrize("host", ["home", "other"])
def test_a_file_that_only_the_folder_of_a_node_has_is_found(project, node_file, host):
    node_file(host, "dark.txt")
    project.create(READING.format(queue="task", name="dark.txt"))
    assert project.submit() == host
    assert IN_NODE_FOLDER in project.said


def test_the_project_comes_before_the_folder_of_a_node(project, node_file):
    node_file("other", "gain.txt")
    project.create(READING.format(queue="task", name="gain.txt"))
    assert project.submit(first_on_other=["read"]) == "2"


def test_a_missing_file_is_reported_by_the_project(project):
    project.create(READING.format(queue="task", name="typo.txt"))
    assert project.submit(first_on_other=["read"]) is None
    assert f"relative paths start at {project.path}" in project.said


def test_a_task_that_only_another_host_may_run_starts_in_the_folder_of_its_node(project, node_file):
    node_file("other", "gain.txt")
    project.create(READING.format(queue="far", name="gain.txt"))
    assert project.submit() == "other"
    assert IN_NODE_FOLDER in project.said


def test_the_tasks_of_a_client_without_a_node_start_in_the_folders_of_nodes(project, node_file):
    node_file("home", "gain.txt")
    project.create(READING.format(queue="near", name="gain.txt"), host="laptop")
    assert project.submit(host="laptop") == "home"
    assert IN_NODE_FOLDER in project.said


def test_an_option_asks_for_the_folder_of_the_node(project, node_file):
    node_file("home", "gain.txt")
    project.create(READING.format(queue="near", name="gain.txt"))
    assert project.submit("--node-folder") == "home"


# --- links ---


@pytest.mark.parametrize("path", ["os.environ['PWD']", "os.path.realpath('raw')"], ids=["logical", "target"])
def test_paths_through_links_are_paths_of_the_project(project, path):
    source = f"""
    FOLDER = {path}

    @task
    def read():
        note("read")
        return Path(FOLDER, "gain.txt").read_text()

    @workflow
    def main():
        return read()
    """
    for host, gain in (("home", "2"), ("other", "0")):
        project.create(source, {"gain.txt": gain, "../store/gain.txt": gain}, host)
        (project.on(host) / "raw").symlink_to("../store")
        (project.on(host).parent / "link").symlink_to("project")
    project.path = f"/tmp/{project.name}/link"
    assert project.submit(first_on_other=["read"]) == "2"
    assert project.hosts_of("read") == ["other", "home"]


def test_a_task_that_only_a_host_with_a_copy_may_run_names_its_inputs_and_outputs(project):
    source = """
    @task(queue="far")
    def train():
        (HERE / "model.bin").write_text("x")
        return (HERE / "gain.txt").read_text()

    @workflow
    def main():
        return train()
    """
    project.create(source)
    project.create(source, {"gain.txt": "0"}, host="other")
    assert project.submit() == "0"
    used = f"inputs on other ({project.path}/gain.txt) and outputs on other ({project.path}/model.bin)"
    assert f"own copy of the project, which may be outdated, instead of your files: {used};" in project.said


@pytest.mark.parametrize(
    "body", ["len(glob.glob('../../far-{name}/*'))", "int(shell('test -e ../../far-{name}/a; echo $?')) + 1"]
)
def test_data_two_folders_up_moves_a_task(project, body):
    source = f"""
    @task
    def look():
        note("look")
        return {body.format(name=project.name)}

    @workflow
    def main():
        return look()
    """
    project.create(source, FILES | {f"../../far-{project.name}/a": ""})
    assert project.submit(first_on_other=["look"]) == 1
    assert project.hosts_of("look") == ["other", "home"]
