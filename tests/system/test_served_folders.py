"""A project on one of three hosts that share no disk. The store is on another host than the project."""

import os
import re
import shlex
import shutil
import subprocess

import pytest

from meshflow.testing.lab.hosts import Lab
from meshflow.testing.lab.nodes import LabMesh
from tests.patience import PATIENCE_S
from tests.skips import need_lab
from tests.system.real_mesh import eventually

pytestmark = pytest.mark.system

HEAD = "from pathlib import Path\nfrom meshflow import *\nfrom meshflow.volumes import load_file, save_file\n"

PIPELINE = """
clean = ShellTask("clean", "cat $raw $ref > $out", queue="far", log="logs/$sample",
                  inputs={"raw": "raw/$sample.txt", "ref": "../reference"}, outputs={"out": temp("clean/$sample")})
split = ShellTask("split", "mkdir bins/$sample && split -l 1 $out bins/$sample/", inputs=["$out"], queue="far",
                  outputs=[directory("bins/$sample")])
table = ShellTask("table", "cat bins/*/* > table.txt", inputs=["bins/"], outputs=["table.txt"], queue="far")

@workflow(volume=Volume("lab", Path.cwd()), cache=True)
def flow():
    return table(after=split.map(clean.map(find_files("raw/$sample.txt"))))
"""


@pytest.fixture(scope="module")
def mesh(tmp_path_factory):
    need_lab()
    with Lab(tmp_path_factory.mktemp("lab")) as lab, LabMesh(lab) as mesh:
        for name, queues in {"store": "far", "home": "near", "other": "far,other"}.items():
            mesh.add_node(lab.add_host(name), "--slots", "2", "--queues", f"task,{queues}")
        mesh.admit(lab.add_host("laptop"))
        mesh.start()
        mesh.await_members()
        yield mesh


class Project:
    """A folder with the same path on all hosts, which only `home` has at first."""

    def __init__(self, mesh):
        self.hosts, self.name = mesh.lab.hosts, f"project {os.urandom(3).hex()}"
        self.path, self.folder = f"/tmp/{self.name}", self.on("home")

    def on(self, host):
        return self.hosts[host].tmp / self.name

    def write(self, files, host="home"):
        for name, text in files.items():
            (self.on(host) / name).parent.mkdir(parents=True, exist_ok=True)
            (self.on(host) / name).write_text(HEAD + text if name == "flow.py" else text)

    def meshflow(self, *words, **options):
        return self.python("-m", "meshflow", *words, **options)

    def python(self, *words, host="home", code=0):
        machine = self.hosts[host]
        command = ["env", "-C", self.path, machine.python, *words]
        with machine.start(*command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
            try:
                said, _ = process.communicate(timeout=PATIENCE_S)
            finally:
                process.kill()
        assert code in (None, process.returncode), said
        return said

    def submit(self, *words, **options):
        return self.meshflow("submit", "./flow.py", "--follow", *words, **options)

    def files(self, host="home"):
        found = {str(path.relative_to(self.on(host))): path for path in self.on(host).rglob("*") if path.is_file()}
        return {name: path.read_text() for name, path in found.items() if not name.startswith((".", "__"))}


@pytest.fixture
def project(mesh):
    return Project(mesh)


@pytest.fixture
def pipeline(project):
    project.write({"flow.py": PIPELINE, "raw/a.txt": "1\n2\n", "raw/b.txt": "3\n", "../reference": "r\n"})
    return project


def test_neither_a_copy_nor_an_empty_folder_is_taken_for_the_project(pipeline):
    assert " failed" not in pipeline.submit()
    assert pipeline.files()["table.txt"].split() == [*"12r3r"]
    shutil.copytree(pipeline.folder, pipeline.on("other"))
    pipeline.on("store").mkdir()
    copied = pipeline.files("other")

    pipeline.write({"raw/a.txt": "9\n"})
    assert "3 ran, 2 kept" in pipeline.submit()
    files = pipeline.files()
    assert files["table.txt"].split() == [*"9r3r"]
    assert [name for name in sorted(files) if name.startswith(("bins/a", "clean"))] == ["bins/a/aa", "bins/a/ab"]
    assert (pipeline.files("other"), pipeline.files("store")) == (copied, {})
    assert "nothing to do" in pipeline.meshflow("run", "./flow.py", "--temporary")


def test_the_steps_that_a_task_calls_get_the_folder_the_scripts_and_the_defaults(project):
    flow = """
count = ShellTask("count", "sh count.sh < raw/$s > out/$s", inputs=["raw/$s"], queue="far", outputs=["out/$s"])
@task
def caller():
    counted = count.map(find_files("raw/$s"))
    ShellTask("merge", "cat out/* > all", inputs=["out/"], queue="far", outputs=["all"])(after=counted)
@workflow(env={"UNIT": "lines"})
def flow():
    caller.options(queue="other")()
"""
    project.write({"flow.py": flow, "count.sh": "echo $(wc -l) $UNIT", "raw/a": "1\n", "raw/b": "1\n2\n"})
    project.submit()
    assert project.files()["all"] == "1 lines\n2 lines\n"


def test_an_input_crosses_to_a_host_once(project):
    flow = """
count = ShellTask("count", "wc -c < big > $n", inputs=["big"], outputs=["$n"], queue="other")
@workflow
def flow():
    count.map([{"n": n} for n in range(6)])
"""
    project.write({"flow.py": flow, "big": os.urandom(10**7).hex()})
    before = project.hosts["other"].traffic().received_bytes
    project.submit()
    assert 2e7 < project.hosts["other"].traffic().received_bytes - before < 3e7
    assert {(project.folder / str(n)).read_text() for n in range(6)} == {"20000000\n"}


def test_a_client_without_a_node_reads_the_folder_of_a_host(pipeline):
    pipeline.write({"flow.py": PIPELINE}, "laptop")
    assert f"uses the files in {pipeline.path} on home" in pipeline.submit(host="laptop")
    assert "nothing would run" in pipeline.submit("--dry-run", host="laptop")
    pipeline.meshflow("files", "--to", "fetched", host="laptop")
    assert pipeline.files("laptop")["fetched/table.txt"] == pipeline.files()["table.txt"]
    pipeline.meshflow("report", "-O", "report.html", host="laptop")
    assert r"1\n2\nr\n3\nr" in pipeline.files("laptop")["report.html"]
    pipeline.write({"raw/b.txt": "4\n"})
    assert "raw/b.txt has changed" in pipeline.submit("--dry-run", host="laptop")


def test_a_client_without_a_node_debugs_a_step_with_its_inputs(project):
    flow = """
@task(inputs=["data.txt"], outputs=["out.txt"])
def parse():
    raise ValueError(Path("data.txt").read_text())
@workflow
def flow():
    parse()
"""
    project.write({"flow.py": flow, "data.txt": "measured"})
    project.write({"flow.py": flow}, "laptop")
    project.submit(code=3)
    assert "ValueError: measured" in project.meshflow("debug", host="laptop", code=None)


def test_a_project_that_only_a_client_has_is_served_by_it(project):
    flow = PIPELINE.replace("../reference", "reference")
    project.write({"flow.py": flow, "raw/a.txt": "1\n", "reference": "r\n"}, "laptop")
    project.on("store").mkdir()
    project.submit(host="laptop")
    assert project.files("laptop")["table.txt"].split() == [*"1r"]
    assert project.files("store") == {}


def test_data_outside_of_the_project_that_only_a_client_has_is_refused(project):
    flow = f"""
data = Volume("data", "{project.path} data")
flow = workflow(lambda: ShellTask("a", "cp raw out", inputs=["raw"], outputs=["out"], volume=data)())
"""
    project.write({"flow.py": flow, f"../{project.name} data/raw": "1"}, "laptop")
    assert "is only on this computer, which has no node" in project.submit(host="laptop", code=2)


def test_a_step_that_is_tied_to_a_host_uses_the_folder_of_that_host(project):
    scratch = f"../{project.name} scratch"
    flow = f"""
@workflow(volume=Volume("scratch", "{project.path} scratch"))
def flow():
    ShellTask("copy", "cp frame out", inputs=["frame"], outputs=["out"], queue="other")()
"""
    project.write({"flow.py": flow, f"{scratch}/frame": "of home"})
    project.write({"readme": "", f"{scratch}/frame": "of other"}, "other")
    project.submit()
    assert (project.on("other") / scratch / "out").read_text() == "of other"


@pytest.mark.parametrize("words", [["flow.py"], ["-c", "exec(open('flow.py').read())"]], ids=["file", "prompt"])
def test_a_program_gives_its_own_weights_to_the_only_host_that_can_run_its_step(project, words):
    flow = """
@task(inputs=["weights"], batch_size=2, queue="other")
def predict(rows):
    return [int(Path("weights").read_text()) * row for row in rows]

with Client() as client:
    print(client.submit(workflow(lambda: predict.map([1, 2, 3]))).result())
"""
    project.write({"flow.py": flow, "weights": "2"})
    project.write({"flow.py": flow, "weights": "-1"}, "other")
    assert project.python(*words).strip() == "[2, 4, 6]"


def test_values_as_files_are_served_and_an_absolute_path_into_a_copy_is_refused(project):
    flow = """
lab, ratio = Volume("lab", Path.cwd()), Path.cwd() / "ratio"
@task(queue="other")
def save(is_absolute):
    return load_file(save_file(ratio.read_text() if is_absolute else "saved", "saved.txt", lab))
@workflow
def flow(is_absolute: bool = False):
    return save(is_absolute)
"""
    project.write({"flow.py": flow, "ratio": "new"})
    project.write({"ratio": "outdated"}, "other")
    assert f"has used {project.path}/ratio on this host" in project.submit("is_absolute=yes", code=3)
    (project.on("other") / "ratio").unlink()
    project.submit()
    assert project.files()["saved.txt"] == "saved"


@pytest.mark.parametrize("step", ["prefix", "opened", "searched", "labelled", "passed"])
def test_an_outdated_input_outside_and_a_missing_folder_give_no_result(project, step):
    index = f"/tmp/{project.name.replace(' ', '')}"
    flow = f"""
HERE, files = Path(__file__).parent, dict(inputs=dict(ref="{index}.fa"), outputs=["out"], queue="other")
prefix = ShellTask("prefix", "cat $index.fa > out", **files)
labelled = ShellTask("labelled", "cat $ref > out", **files)
@task(**files)
def opened():
    Path("out").write_text(Path("{index}.fa").read_text())
@task(**files)
def passed(ref):
    import subprocess
    subprocess.run(["cp", ref, "out"])
@task(**files)
def searched():
    Path("out").write_text(str([*HERE.glob("data/*")]))
@workflow(cache=True)
def flow(index: str = "{index}"):
    {step}()
"""
    reference = f"../{os.path.basename(index)}.fa"
    project.write({"flow.py": flow, reference: "new", "data/a": ""})
    project.write({"readme": "", reference: "old"}, "other")
    if step in ("labelled", "passed"):
        project.submit()
        assert project.files()["out"] == "new"
    else:
        expected = f"has used {project.path}/data on" if step == "searched" else "use the label of this input"
        assert expected in project.submit(code=3)


def test_plain_tasks_that_write_to_a_copy_of_the_project_say_so(project):
    flow = """
HERE = Path(__file__).parent
@task
def write():
    (HERE / "out").write_text("")
@workflow
def flow(queue: str):
    write.options(queue=queue)()
"""
    project.write({"flow.py": flow})
    project.on("other").mkdir()
    assert f"instead of your files: outputs on other ({project.path}/out)" in project.submit("queue=other")
    assert "instead of your files" not in project.submit("queue=near")


def test_a_client_without_a_node_gets_the_result_file_and_the_executed_notebook(project):
    flow = """
@workflow(cache=True)
def flow():
    return NotebookTask("report", "report.ipynb", outputs=["table.tsv"], queue="near")()
"""
    nbformat = pytest.importorskip("nbformat")
    notebook = nbformat.v4.new_notebook(cells=[nbformat.v4.new_code_cell("!echo 1 > table.tsv")])
    project.write({"flow.py": flow, "report.ipynb": nbformat.writes(notebook)})
    project.on("laptop").mkdir()
    project.submit()
    project.meshflow("result", "-O", "t.tsv", host="laptop")
    assert "has only files: table.tsv" in project.meshflow("result", "-O", "r.csv", host="laptop", code=2)
    assert project.files("laptop") == {"t.tsv": "1\n"}
    assert "report.out.ipynb" in project.meshflow("files")
    project.submit()
    project.meshflow("files", "--to", ".", host="laptop")
    assert project.files("laptop")["report.out.ipynb"] == project.files()["report.out.ipynb"]


@pytest.mark.parametrize(
    "samples",
    [
        "''.join(p.name for p in Path('/tmp/outside').glob('*'))",
        "Path('/tmp/beside/version').read_text()",
        "(Path(__file__).parent / 'data/new').read_text()",
        "''.join(p.name for p in Path().glob('data/*'))",
        "'new'",
    ],
)
def test_the_script_of_a_watch_needs_its_host_only_if_it_reads_the_project(project, samples):
    flow = f"""
SAMPLES = {samples}
@task
def write(text):
    Path("{project.path}.out").write_text(text)
@workflow
def flow(name: str):
    write(SAMPLES)
"""
    busy = f"""
@workflow
def busy():
    command = "echo >> '{project.path}/busy'; until [ -e '{project.path}/go' ]; do sleep 0.05; done"
    ShellTask("busy", command, queue="near").map([dict(n=1), dict(n=2)])
"""
    project.write({"flow.py": flow, "busy.py": HEAD + busy, "data/new": "new", "../outside/new": ""})
    project.write({"../beside/version": "new"})
    project.write({"data/new": "old", "data/old": "", "../beside/version": "old"}, "other")
    for host in project.hosts.values():
        (host.tmp / "a.arrived").touch()

    def written():
        paths = [host.tmp / f"{project.name}.out" for host in project.hosts.values()]
        return "".join(path.read_text() for path in paths if path.exists())

    project.meshflow("submit", "./busy.py")
    try:
        eventually(lambda: project.files().get("busy") == "\n\n", "the project's host has no free slot")
        project.meshflow("schedule", "watch", "/tmp/$name.arrived", "./flow.py", "--existing", "--quiet-for", "0.1s")
        if samples != "'new'":
            eventually(
                lambda: written() or "script uses" in project.meshflow("status", "@last", "-o", "json", code=None),
                "a try",
            )
            project.write({"go": ""})
        eventually(written, "the run has ended")
        assert written() == "new"
    finally:
        project.write({"go": ""})
        project.meshflow("schedule", "remove", "flow")


def test_steps_wait_while_the_serving_host_is_down(mesh, project):
    flow = """
work = ShellTask("work", "echo >> /tmp/began; until [ -e /tmp/go ]; do sleep 0.05; done; echo $n > $n.out",
                 outputs=["$n.out"], queue="other", strict=True)
@task(queue="other")
def gate():
    import time
    while not Path("/tmp/go").exists():
        time.sleep(0.05)
@workflow
def flow():
    work(n=1)
    work.options(name="later")(n=2, after=gate())
"""
    project.write({"flow.py": flow})
    project.on("store").mkdir()
    project.meshflow("submit", "./flow.py")
    other, home = project.hosts["other"].tmp, mesh.nodes[1]
    eventually((other / "began").exists, "the first step runs")
    home.kill()
    try:
        (other / "go").touch()
        wait = f"waits for the folder {project.path} on home"
        eventually(lambda: project.meshflow("explain", host="store", code=None).count(wait) == 2, "both steps wait")
    finally:
        home.start()
        home.await_ready()
    assert " failed" not in project.meshflow("logs", "--follow")
    assert (project.files()["1.out"], project.files()["2.out"]) == ("1\n", "2\n")
    assert (other / "began").read_text() == "\n\n"


def test_a_watch_that_reads_nothing_of_its_project_outlives_its_host(mesh, project):
    flow = """
import helper
HERE = Path(__file__).resolve().parent
@workflow
def outliving(name: str):
    ShellTask("write", "touch /tmp/outlived", queue="other")(after=task(helper.first)())
"""
    project.write({"flow.py": flow, "helper.py": "def first(): pass"})
    project.meshflow("schedule", "watch", "/tmp/$name.late", "./flow.py", "--quiet-for", "0.1s")
    (home := mesh.nodes[1]).kill()
    try:
        for host in project.hosts.values():
            (host.tmp / "a.late").touch()
        eventually((project.hosts["other"].tmp / "outlived").exists, "the run has ended")
    finally:
        home.start()
        home.await_ready()


GATED = """
copy = ShellTask("copy", "cat data > out", inputs=["data"], outputs=["out"], queue="other")
@workflow
def flow():
    copy(after=wait_for("go"))
"""


def test_a_renamed_host_serves_its_open_run(mesh, project):
    project.write({"flow.py": GATED, "data": "current"})
    project.write({"data": "outdated"}, host="other")
    project.meshflow("submit", "./flow.py")
    project.hosts["home"].run("hostname", "renamed")
    try:
        eventually(
            lambda: '"renamed"' in project.meshflow("nodes", "-o", "json", host="other"), "the new name is known"
        )
        project.meshflow("send", "@last", "go", "yes", host="other")
        project.meshflow("logs", "--follow", host="other")
        assert "on home, now on renamed" in project.meshflow("status", "@last", host="other")
    finally:
        project.hosts["home"].run("hostname", "home")
        eventually(
            lambda: '"renamed"' not in project.meshflow("nodes", "-o", "json", host="other"), "the old name is known"
        )
    assert project.files()["out"] == "current"


def test_a_copy_is_used_only_after_the_command_that_explain_gives(mesh, project):
    project.write({"flow.py": GATED, "data": "lost"})
    project.write({"data": "outdated"}, host="other")
    project.write({"data": "restored"}, host="store")
    project.meshflow("submit", "./flow.py")
    assert "home still has a node" in project.meshflow("rebind", ".", "--from", "home", host="store", code=2)
    home = mesh.nodes[1]
    home.kill()
    try:
        project.meshflow("send", "@last", "go", "yes", host="store")

        def advice():
            return re.search("meshflow (rebind .*)", project.meshflow("explain", host="store", code=None))

        command = eventually(advice, "the step waits")[1]
        assert command in project.meshflow("rebind", ".", "--from", "typo", host="store", code=2)
        assert "now use" in project.meshflow(*shlex.split(command), host="store")
        said = project.meshflow("rebind", ".", "--from", "typo", host="store")
        assert "no schedule or recent run is bound" in said
        assert "now use" not in said
        project.meshflow("logs", "--follow", host="store")
    finally:
        home.start()
        home.await_ready()
    assert project.files("store")["out"] == "restored"
    assert project.files("other") == {"data": "outdated"}


def test_retry_warns_on_a_host_with_a_copy(project):
    for host in ("home", "other"):
        project.write({"flow.py": "@workflow\ndef flow():\n    ShellTask('fail', 'false')()"}, host)
    project.submit(code=3)
    assert "another folder on other" in project.meshflow("retry", "@last", "--dry-run", host="other")
    assert "another folder" not in project.meshflow("retry", "@last", "--dry-run")


def test_a_step_on_another_host_may_inspect_its_stack_as_the_import_of_torch_does(project):
    flow = """
import inspect
@task(inputs=["weights"], outputs=["out"], queue="other")
def predict():
    Path("out").write_text(inspect.stack()[0].function)
@workflow
def flow():
    predict()
"""
    project.write({"flow.py": flow, "weights": "2"})
    project.submit()
    assert project.files()["out"] == "predict"


@pytest.mark.parametrize("size", [None, 2])
def test_declared_absolute_paths_into_the_project_are_served(project, size):
    flow = f"""
import numpy
@task(inputs=["$paths"], queue="other", batch_size={size})
def read(paths):
    return [int(numpy.loadtxt(each)) for each in paths] if {size} else int(numpy.loadtxt(paths))
@workflow
def flow():
    return read.map(sorted(Path(__file__).parent.glob("raw/*")))
with Client() as client:
    print(client.submit(flow).result())
"""
    project.write({"flow.py": flow, "raw/a": "1", "raw/b": "2"})
    project.write({"raw/a": "-1", "raw/b": "-2"}, "other")
    assert project.python("flow.py").strip() == "[1, 2]"
