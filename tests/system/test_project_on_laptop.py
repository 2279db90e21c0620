"""A project that only a laptop has runs on two hosts, and leaves what it would leave in the laptop's shell."""

import json
import os
import re
import shlex
import signal
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

from meshflow.testing.lab.firewalls import set_firewall
from meshflow.testing.lab.line_model import Quality
from tests.patience import PATIENCE_S
from tests.skips import LONG
from tests.system.far import CONNECT, SHORT_LINE, far_lab
from tests.system.real_mesh import eventually

pytestmark = pytest.mark.system

MASK = Path(__file__).parents[1] / "masked.py"
SIZE_BYTES = 4_000_000
SLOW_LINE = Quality(round_trip_s=0.02, bits_per_s=20e6)

HEAD = """
import os, socket, time
from pathlib import Path
from meshflow import ShellTask, Volume, find_files, task, workflow
"""

PIPELINE = """
upper = ShellTask("upper", "sh tools/upper.sh <raw/$s.txt >out/$s.txt", inputs=["raw/$s.txt"], outputs=["out/$s.txt"])

@task(inputs=["out/"], outputs={"out": "report.txt"}, queue="second")
def merge(made, out):
    parts = [each.read_text() for each in sorted(Path("out").iterdir())]
    Path(out).write_text(open("title.txt").read() + "".join(parts))
    return socket.gethostname()

@workflow
def pipeline():
    return merge(upper.map(find_files("raw/$s.txt")))
"""

LARGE = """
def copy(name, queue):
    return ShellTask(name, f"(cat big.bin; echo {name} EDITION) | cksum >{name}", inputs=["big.bin"], outputs=[name],
                     queue=queue)

@workflow
def pipeline():
    copy("first", "task")()
    copy("second", "second")()
"""


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    with far_lab(tmp_path_factory.mktemp("far") / "lab", "lab2") as far:
        other = far.lab.hosts["lab2"]
        far.server.run("meshflow", "up", "--slots", "2", "--bind", f"{far.server.ip}:4700")
        (other.home / "key").write_bytes(Path(far.server.run("meshflow", "key", "make").strip()).read_bytes())
        (other.home / "key").chmod(0o600)
        other.environment["MESHFLOW_KEY_FILE"] = str(other.home / "key")
        words = ["--queues", "second", "--slots", "2", "--bind", f"{other.ip}:4700", "--join", f"{far.server.ip}:4700"]
        set_firewall(far.laptop, [])
        with other.start("meshflow", "node", *words, stderr=subprocess.DEVNULL) as node:
            try:
                eventually(lambda: "lab2" in far.server.run("meshflow", "nodes"), "both nodes are up")
                yield far
            finally:
                node.kill()


class Project:
    """A folder at the same path on every host. Each host has its own /tmp."""

    def __init__(self, far, name):
        self.far = far
        self.path = f"/tmp/{name}/project"
        self.folder = self.on(far.laptop)
        self.program = ["meshflow"]

    def on(self, host):
        return host.tmp / self.path.removeprefix("/tmp/")

    def write(self, files, host=None):
        for name, content in files.items():
            path = self.on(host or self.far.laptop) / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(content if isinstance(content, bytes) else content.encode())

    def script(self, text):
        self.write({"pipeline.py": HEAD + text})

    @contextmanager
    def start(self, line):
        words = shlex.split(line)
        if words[0] != "python":
            words = [*self.program, "--connect", CONNECT, *words]
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        with self.far.laptop.start("env", "-C", self.path, *words, **pipes) as process:
            try:
                yield process
            finally:
                process.kill()

    def run(self, line, code=0):
        with self.start(line) as process:
            return finish(process, code)

    def explain(self):
        return self.far.server.run("meshflow", "explain", "@last")

    def carried_bytes(self):
        usage = self.far.line.usage()
        return usage.sent_bytes + usage.received_bytes


def finish(process, code=0):
    said = process.communicate(timeout=3 * PATIENCE_S)[0]
    assert process.returncode == code, said
    return said


@pytest.fixture
def project(shared, request):
    shared.line.set(Quality(round_trip_s=0.002))
    return Project(shared, re.sub(r"\W", "_", request.node.name))


def write_pipeline(project):
    project.script(PIPELINE)
    project.write({"raw/a.txt": "a\r\n", "raw/b.txt": "b\n", "title.txt": "title\n", "tools/upper.sh": "tr a-z A-Z\n"})


@pytest.mark.parametrize("system", ["linux", "win32", pytest.param("darwin", marks=LONG)])
def test_a_run_uses_the_files_of_the_laptop_and_not_an_outdated_copy(project, system):
    if system != "linux":
        project.program = ["python", str(MASK), system, "-m", "meshflow"]
    write_pipeline(project)
    (project.folder / "elsewhere").symlink_to("/etc")
    project.write({"raw/a.txt": "old\n", "raw/c.txt": "old\n", "title.txt": "old\n"}, project.far.server)
    if system == "linux":
        assert "merge" in project.run("run pipeline.py --dry-run")
        assert not (project.folder / ".meshflow").exists()

    assert "lab2" in project.run("run pipeline.py")
    assert (project.folder / "report.txt").read_bytes() == b"title\nA\nB\n"
    assert (project.folder / "out/a.txt").read_bytes() == b"A\r\n"
    assert sorted(os.listdir(project.on(project.far.server))) == ["raw", "title.txt"]
    assert "nothing to retry" in project.run("retry @last", 2)

    project.write({"raw/b.txt": "new\n"})
    plan = json.loads(project.run("retry @last --dry-run -o json"))
    assert "upper[0]" not in [each["task"] for each in plan["again"]]
    project.run("retry @last")
    assert (project.folder / "report.txt").read_bytes() == b"title\nA\nNEW\n"
    project.run("files --to copies")
    assert (project.folder / "copies/report.txt").read_bytes() == b"title\nA\nNEW\n"


def test_an_input_crosses_the_line_once_for_all_hosts_and_runs(project):
    project.write({"big.bin": os.urandom(SIZE_BYTES)})
    before = project.carried_bytes()
    outputs = set()
    for edition in "12":
        project.script(LARGE.replace("EDITION", edition))
        project.run("run pipeline.py")
        outputs |= {(project.folder / name).read_text() for name in ("first", "second")}
    assert len(outputs) == 4
    assert SIZE_BYTES < project.carried_bytes() - before < 1.5 * SIZE_BYTES


UNDECLARED = {
    "data/x.txt": "return open('data/x.txt').read()",
    "figure.txt": "Path('figure.txt').write_text('a')",
    "data": "return os.system('ls data')",
    "the list of its files": "return os.listdir()",
    "a file that a program or compiled code opens": "return os.system('grep -r x')",
    "made.txt": "return os.path.exists('made.txt')",
}


@pytest.mark.parametrize("name", UNDECLARED)
def test_a_task_that_uses_an_undeclared_file_fails_and_names_it(project, name):
    project.write({"data/x.txt": "x"})
    project.script(f"""
@task(retries=2)
def use(made):
    {UNDECLARED[name]}

pipeline = workflow(lambda: use({name == "made.txt"} and ShellTask("make", "touch made.txt", outputs=["made.txt"])()))
""")
    said = " ".join(project.run("run pipeline.py", 3).split())
    assert f"it uses {name} in the project folder {project.path} on root@laptop" in said
    assert "inputs= and outputs=" in said


def test_a_workflow_of_lightflow_is_told_that_it_has_written_to_a_host(project):
    project.script(f"""
import os
from meshflow.models import Dag
from meshflow.tasks import PythonTask

def save(*_):
    os.makedirs("{project.path}/got")
    open("{project.path}/got/x", "w").close()

dag = Dag("main")
dag.define({{PythonTask("save", save): None}})
""")
    assert f"{project.path}/got/x); to use your files" in " ".join(project.run("run pipeline.py").split())


def test_tasks_that_use_no_data_of_the_project_work_as_before(project):
    (project.far.server.home / "of_node.txt").write_text("found")
    project.write({"run.sh": "#!/bin/sh\necho sh", "script.py": "print('py')"})
    (project.folder / "run.sh").chmod(0o755)
    project.script("""
import subprocess, sys

@task
def scratch():
    Path("scratch").write_text("a")
    os.remove("scratch")
    return subprocess.check_output([sys.executable, "-c", "import json; print('child', end='')"], text=True)

@workflow
def pipeline():
    ShellTask("scripts", "./run.sh && python script.py")()
    return task(lambda *all: "+".join(all))(scratch(), task(lambda: open("of_node.txt").read())())
""")
    said = project.run("run pipeline.py")
    assert all(each in said for each in ("child+found", "| sh", "| py"))
    assert not (project.folder / ".meshflow").exists()


def test_words_that_are_also_names_in_the_project_are_no_use_of_it(project):
    project.write({"results/a.txt": "", "frame.json": ""})
    project.script(
        """
from meshflow.volumes import save_file
say = ShellTask("say", "echo results frame.json")
lab = Volume("lab", FOLDER)

@task
def acquire():
    return save_file([1], "frame.json", lab).key

@workflow(cache=True)
def pipeline():
    say()
    acquire()
""".replace("FOLDER", repr(project.path))
    )
    for _ in range(2):
        project.run("run pipeline.py")
    assert json.loads((project.folder / "frame.json").read_text()) == [1]


@pytest.mark.parametrize("code", ["[*(HERE / 'results').glob('*')]", "[each.stat() for each in HERE.iterdir()]"])
def test_a_script_that_looks_for_data_beside_itself_fails_and_names_it(project, code):
    script = f"from pathlib import Path; HERE = Path(__file__).parent; print({code})"
    project.write({"results/a.txt": "", "look.py": script})
    project.script('pipeline = workflow(lambda: ShellTask("look", "python look.py")())')
    assert "it uses results" in project.run("run pipeline.py", 3)


@pytest.mark.parametrize(
    "code",
    [
        'cat "$(dirname "$0")"/*.csv; true',
        'find "${0%/*}" -type f',
        'f="${0%/*}/check_$#.s"h; ! [ -f "$f" ] || sh "$f"',
    ],
)
def test_a_script_that_looks_for_data_in_its_subfolder_fails_and_names_it(project, code):
    project.write({"tools/fit/new.csv": "", "tools/fit/check_0.sh": "", "tools/fit/look.sh": code})
    project.script('pipeline = workflow(lambda: ShellTask("look", "sh tools/fit/look.sh")())')
    assert "it uses tools" in project.run("run pipeline.py", 3)


@pytest.mark.parametrize("command", ["rm -f", "mkdir -p"])
def test_a_script_that_removes_or_makes_a_name_beside_itself_fails(project, command):
    name = "done.flag" if command == "rm -f" else "results"
    project.write({"tools/done.flag": "", "tools/change.sh": f'{command} "$(dirname "$0")/{name}"'})
    project.script('pipeline = workflow(lambda: ShellTask("change", "sh tools/change.sh")())')
    assert f"has removed or made tools/{name}" in " ".join(project.run("run pipeline.py", 3).split())


def test_files_beside_a_script_that_extends_its_search_path_are_no_use(project):
    code = "import sys, pathlib; sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1])); import common"
    project.write({"tools/s.py": code, "tools/README.md": "", "common.py": "print('found')", "data/a.csv": ""})
    project.script('pipeline = workflow(lambda: ShellTask("s", "python tools/s.py")())')
    assert "| found" in project.run("run pipeline.py")


def test_a_script_lists_the_names_that_the_laptop_has_beside_it(project):
    code = "import os; print([each for each in os.listdir(os.path.dirname(__file__)) if each.endswith('sv')])"
    project.write({"tools/new.csv": "", "tools/look.py": code, "tools/plain.sh": "echo plain"})
    project.write({"tools/old.csv": ""}, project.far.server)
    project.script("""
@workflow
def pipeline():
    ShellTask("look", "python tools/look.py")()
    ShellTask("plain", "sh tools/plain.sh")()
""")
    assert "['new.csv']" in project.run("run pipeline.py")


def test_a_large_result_after_a_step_crosses_the_line_once(project):
    project.script(f"""
@task
def large():
    return os.urandom({SIZE_BYTES})

pipeline = workflow(lambda: large(after=ShellTask("step", "touch out", outputs=["out"])()))
""")
    before = project.carried_bytes()
    project.run("run pipeline.py -O result.pkl")
    assert SIZE_BYTES < project.carried_bytes() - before < 1.5 * SIZE_BYTES


def test_a_module_that_reads_a_declared_file_on_import_is_told_so(project):
    project.write({"config.json": "1", "settings.py": "LIMIT = open('config.json').read()"})
    project.script("""
import settings

@task(inputs=["config.json"], outputs=["out"])
def step():
    Path("out").write_text(settings.LIMIT)

pipeline = workflow(lambda: step())
""")
    assert "it uses config.json during an import" in " ".join(project.run("run pipeline.py", 3).split())


@pytest.mark.parametrize("name", ["../secret.txt", "link.txt"])
def test_nothing_outside_of_the_project_is_served(project, name):
    project.write({"../secret.txt": "secret"})
    (project.folder.parent / "project").mkdir(exist_ok=True)
    (project.folder / "link.txt").symlink_to("../secret.txt")
    project.script(
        f'pipeline = workflow(lambda: ShellTask("a", "cat $x >out", inputs={{"x": "{name}"}}, outputs=["out"])())'
    )
    assert "this computer serves nothing else" in " ".join(project.run("run pipeline.py", 3).split())
    assert not (project.folder / "out").exists()


GATED = """
def pause():
    Path("GATE.reached").touch()
    while not os.path.exists("GATE"):
        time.sleep(0.05)

@task(inputs={"raw": "raw.txt"}, outputs={"out": "first.txt"})
def first(before, raw, out):
    if IN_STEP:
        pause()
    Path(out).write_text(Path(raw).read_text() + "1")

second = ShellTask("second", "(cat first.txt; echo 2) >second.txt", inputs=["first.txt"], outputs=["second.txt"],
                   queue="second")

@workflow
def pipeline():
    second(first(None if IN_STEP else task(pause)()))
"""


def gated(project, *, is_in_step):
    gate = project.far.server.home / f"gate-{project.folder.parent.name}"
    project.script(GATED.replace("GATE", str(gate)).replace("IN_STEP", str(is_in_step)))
    project.write({"raw.txt": "0"})
    return gate


def test_steps_wait_while_the_laptop_sleeps(project):
    gate = gated(project, is_in_step=True)
    with project.start("run pipeline.py") as process:
        eventually(gate.with_suffix(".reached").exists, "the first step runs")
        with project.far.laptop.asleep():
            gate.touch()
            eventually(lambda: "asleep" in project.explain(), "explain names the laptop")
            assert f"{project.path} on root@laptop" in " ".join(project.explain().split())
            project.far.lab.readdress(project.far.laptop)
        finish(process)
    assert (project.folder / "second.txt").read_text() == "012\n"


def interrupt(project, is_ready):
    """Returns the printed command that continues the run."""
    with project.start("run pipeline.py") as process:
        eventually(is_ready, "the run is under way")
        os.killpg(process.pid, signal.SIGINT)
        said = process.communicate(timeout=PATIENCE_S)[0]
    (command,) = re.findall(f"meshflow --connect {CONNECT} (logs -f .*)", said)
    return command


def test_the_printed_command_continues_a_run_after_ctrl_c(project):
    gate = gated(project, is_in_step=False)
    command = interrupt(project, gate.with_suffix(".reached").exists)
    gate.touch()
    eventually(lambda: "no longer follows" in " ".join(project.explain().split()), "explain names the laptop")
    project.write({"other.py": HEAD + 'other = workflow(lambda: ShellTask("a", "touch other", outputs=["other"])())'})
    assert "cancel" in project.run("run other.py")
    assert "no longer follows" in " ".join(project.far.server.run("meshflow", "explain", "pipeline").split())
    assert not (project.folder / "first.txt").exists()
    project.run(command)
    assert (project.folder / "second.txt").read_text() == "012\n"


AWAITING = f"""
import asyncio, sys, meshflow

async def main():
    async with meshflow.AsyncClient(connect="{CONNECT}") as client:
        await (await client.run(sys.argv[1])).wait()

asyncio.run(main())
"""


def test_a_program_that_awaits_a_run_continues_it(project):
    gate = gated(project, is_in_step=False)
    project.write({"awaiting.py": AWAITING})
    run = interrupt(project, gate.with_suffix(".reached").exists).split()[-1]
    gate.touch()
    project.run(f"python awaiting.py {run}")
    assert (project.folder / "second.txt").read_text() == "012\n"


COPIES = """
copy = ShellTask("copy", "touch GATE.$s; until [ -e GATE ]; do sleep 0.05; done; cp raw/$s out/$s",
                 inputs=["raw/$s"], outputs=["out/$s"], cache=True, strict=True)

@workflow
def pipeline():
    copy.map(find_files("raw/$s"))
"""


def copies_behind_gate(project):
    """They fill both slots of the server. Returns the gate, and a test for whether both have reached it."""
    gate = project.far.server.home / f"gate-{project.folder.parent.name}"
    project.script(COPIES.replace("GATE", str(gate)))
    project.write({"raw/a": "old", "raw/b": "old"})
    return gate, lambda: gate.with_suffix(".a").exists() and gate.with_suffix(".b").exists()


def test_an_abandoned_run_holds_no_slots_and_replaces_no_newer_outputs(project):
    gate, is_ready = copies_behind_gate(project)
    command = interrupt(project, is_ready)
    gate.touch()
    project.write({"raw/a": "new"})
    project.run("run pipeline.py")
    project.write({"raw/a": "old"})
    assert f"meshflow --connect {CONNECT} cancel" in project.run(command.replace("logs -f", "retry"), 2)
    assert "'out/a' is not replaced" in " ".join(project.run(command, 3).split())
    assert (project.folder / "out/a").read_text() == "new"


def test_a_refused_retry_does_not_count_as_a_later_run(project):
    gate, is_ready = copies_behind_gate(project)
    project.write({"out/a": "older"})
    command = interrupt(project, is_ready)
    gate.touch()
    assert "wait for its end" in " ".join(project.run(command.replace("logs -f", "retry"), 2).split())
    project.run(command)
    assert (project.folder / "out/a").read_text() == "old"


def test_commands_get_the_package_of_the_laptop_and_not_a_checkout_at_its_path(project):
    library = Project(project.far, "library")
    python = f"{library.path}/env/bin/python"
    site = f"env/lib/python{sys.version_info.major}.{sys.version_info.minor}/site-packages"
    for host, gain in ((project.far.laptop, 2), (project.far.server, 1)):
        host.run(sys.executable, "-m", "venv", "--without-pip", f"{library.path}/env")
        library.write({"src/ownlab/__init__.py": "", "src/ownlab/__main__.py": f"print({gain})"}, host)
        library.write({f"{site}/ownlab.pth": f"{library.path}/src"}, host)
    project.script(f"pipeline = workflow(lambda: ShellTask('gain', '{python} -m ownlab >gain', outputs=['gain'])())")
    project.run("run pipeline.py")
    assert (project.folder / "gain").read_text() == "2\n"
    library.write({"src/ownlab/__main__.py": "print(33)"})
    project.run("run pipeline.py")
    assert (project.folder / "gain").read_text() == "33\n"


def test_a_run_waits_for_an_identical_one(project):
    gate, is_ready = copies_behind_gate(project)
    with project.start("run pipeline.py") as first:
        eventually(is_ready, "the first run is under way")
        with project.start("run pipeline.py") as second:
            assert "is doing the same work" in second.stdout.readline()
            gate.touch()
            finish(first)
            assert "nothing to do" in finish(second)


@LONG
@pytest.mark.parametrize("direction", ["input", "output"])
def test_a_transfer_resumes_after_sleep(project, direction):
    content = os.urandom(SIZE_BYTES)
    if direction == "input":
        project.write({"big.bin": content})
        project.script(
            'pipeline = workflow(lambda: ShellTask("a", "wc -c <big.bin >out", inputs=["big.bin"], outputs=["out"])())'
        )
    else:
        (project.far.server.home / "big.bin").write_bytes(content)
        project.script('pipeline = workflow(lambda: ShellTask("a", "cp ~/big.bin out", outputs=["out"])())')
    project.far.line.set(SLOW_LINE)
    before = project.carried_bytes()
    with project.start("run pipeline.py") as process:
        eventually(lambda: project.carried_bytes() - before > 0.7 * SIZE_BYTES, "most of it has passed")
        with project.far.laptop.asleep():
            eventually(lambda: "asleep" in project.explain(), "the connection has ended")
        finish(process)
    assert (project.folder / "out").read_bytes() == (b"%d\n" % SIZE_BYTES if direction == "input" else content)
    assert project.carried_bytes() - before < 1.5 * SIZE_BYTES


def test_submit_and_programs_serve_a_project_that_no_host_has(project):
    project.far.line.set(SHORT_LINE)
    write_pipeline(project)
    assert "this command waits" in project.run("submit pipeline.py")
    assert (project.folder / "report.txt").read_text() == "title\nA\nB\n"
    project.write({"title.txt": "other\n"})
    program = f"import meshflow; print(meshflow.Client(connect='{CONNECT}').submit('pipeline.py').result())"
    assert project.run(f'python -c "{program}"') == "lab2\n"
    assert (project.folder / "report.txt").read_text() == "other\nA\nB\n"
    assert "only to runs that it waits for" in " ".join(project.run("schedule add '0 6 * * *' pipeline.py", 2).split())


def test_a_step_that_opens_its_input_by_the_absolute_path_is_told_so(project):
    project.write({"x.txt": "x"})
    project.script("""
read = task(lambda: (Path(__file__).parent / "x.txt").read_text(), inputs=["x.txt"], name="read")
pipeline = workflow(lambda: read())
""")
    assert f"it uses the absolute path {project.path}/x.txt" in " ".join(project.run("run pipeline.py", 3).split())


@pytest.mark.parametrize(
    ("variable", "used"), [("'ROOT'", "."), ("'root'.upper()", "the absolute path {}/x.txt")], ids=["named", "computed"]
)
def test_a_script_that_computes_a_path_into_an_outdated_copy_fails_and_names_it(project, variable, used):
    project.write({"x.txt": "new", "read.py": f"import os; print(open(os.environ[{variable}] + '/x.txt').read())"})
    project.write({"x.txt": "old"}, project.far.server)
    project.script(f"""
read = ShellTask("read", "python read.py >out", env={{"ROOT": "{project.path}"}}, inputs=["x.txt"], outputs=["out"])
pipeline = workflow(lambda: read())
""")
    assert f"it uses {used.format(project.path)} in" in " ".join(project.run("run pipeline.py", 3).split())
    assert not (project.folder / "out").exists()


def test_a_notebook_without_declared_files_names_the_output_to_declare(project):
    pytest.importorskip("nbclient")
    cell = {"cell_type": "code", "source": "slope = 2", "metadata": {}, "outputs": [], "execution_count": None}
    project.write({"fit.ipynb": json.dumps({"nbformat": 4, "nbformat_minor": 4, "metadata": {}, "cells": [cell]})})
    script = "from meshflow import NotebookTask\nfit = NotebookTask('fit', 'fit.ipynb', results=['slope']{})\n"
    script += "pipeline = workflow(lambda: fit())"
    project.script(script.format(""))
    option, *_ = re.findall(r"give it (outputs=\[.*?\])", " ".join(project.run("run pipeline.py", 3).split()))
    project.script(script.format(f", {option}"))
    assert "slope" in project.run("run pipeline.py")
    assert "slope = 2" in (project.folder / "fit.out.ipynb").read_text()


CALLS = f"""
import meshflow
with meshflow.Client(connect="{CONNECT}") as client:
    print(client.gather(client.map(abs, [-1, -2])))
    for function in (lambda: os.path.exists("data/x.txt"), lambda: Path("new.txt").write_text("a")):
        print(client.submit(function).exception())
    for path in (r"data\\x.txt", "D:/raw/x.txt"):
        print(client.submit(os.path.exists, path).exception())
"""


def test_a_call_that_uses_a_file_of_the_laptop_fails_and_names_it(project):
    project.write({"data/x.txt": "x", "calls.py": HEAD + CALLS})
    plain, read, written, with_backslash, with_drive = project.run("python calls.py").splitlines()
    assert plain == "[1, 2]"
    assert f"it uses data/x.txt in the folder {project.path} on root@laptop" in read
    assert "it uses new.txt in" in written
    assert r"it uses data\x.txt in" in with_backslash
    assert "it uses D:/raw/x.txt in" in with_drive


TEMPORARY = f"""
import glob, shutil, tempfile, meshflow

def save(path):
    os.makedirs(os.path.dirname(path))
    Path(path).write_text("a")

def use_scratch():
    with tempfile.TemporaryDirectory() as folder:
        save(f"{{folder}}/a/b")
    return glob.glob("nothing/*")

with meshflow.Client(connect="{CONNECT}") as client:
    print(client.submit(use_scratch).result(), flush=True)
    client.submit(glob.glob, "/tmp/of-laptop/*.csv").result()
    client.submit(save, "/tmp/results/a.txt").result()
with meshflow.Client(connect="{CONNECT}") as client:
    client.submit(os.system, "cat /raid7/raw/*.csv 2>/dev/null | sed /word/d").result()
with meshflow.Client(connect="{CONNECT}") as client:
    client.submit(lambda: shutil.rmtree("/tmp/old-results", ignore_errors=True)).result()
"""


def test_a_call_that_uses_the_temporary_folder_of_a_host_for_data_is_named(project):
    project.write({"calls.py": HEAD + TEMPORARY})
    scratch, missed, written, in_command, removed = project.run("python calls.py").splitlines()
    assert scratch == "[]"
    assert "inputs on lab1 (/tmp/of-laptop)" in missed
    assert "outputs on lab1 (/tmp/results/a.txt)" in written
    assert "inputs on lab1 (/raid7/raw)" in in_command
    assert "lab1 (/tmp/old-results)" in removed


DASK = f"""
import dask.bag
from meshflow.dask_get import get

with dask.config.set(scheduler=lambda *graph, **options: get(*graph, connect="{CONNECT}", **options)):
    lines = dask.bag.read_text("raw/*.txt").map(str.upper)
    print(lines.compute(), dask.delayed(lambda: open("raw/b.txt").read())().compute())
    lines.to_textfiles("out/*.txt")
    print(dask.delayed(socket.gethostname)().compute())
"""


def test_dask_reads_and_writes_the_files_of_the_laptop_in_the_program(project):
    pytest.importorskip("dask.bag")
    project.write({"raw/a 1.txt": "a", "raw/b.txt": "b", "graph.py": HEAD + DASK})
    project.write({"raw/a 1.txt": "x", "raw/b.txt": "y"}, project.far.server)
    *_, values, host = [line for line in project.run("python graph.py").splitlines() if "this program" not in line]
    assert (values, host) == ("['A', 'B'] b", "lab1")
    assert [each.read_text() for each in sorted((project.folder / "out").iterdir())] == ["A", "B"]
    assert os.listdir(project.on(project.far.server)) == ["raw"]


def test_a_flow_of_flows_uses_the_files_of_the_laptop(project):
    project.script('@workflow\ndef pipeline():\n    ShellTask("a", "cp raw out", inputs=["raw"], outputs=["out"])()')
    project.write({"flows.yaml": "name: flows\ncomposing_flows:\n  - name: pipeline\n"})
    project.write({"raw": "old"}, project.far.server)
    project.run("run flows.yaml", 3)
    project.write({"raw": "new"})
    project.run("retry @last")
    assert (project.folder / "out").read_text() == "new"
    assert os.listdir(project.on(project.far.server)) == ["raw"]


def test_a_step_on_a_volume_of_the_lab_gets_no_outdated_copy_of_a_project_file(project):
    text = """
lab = Volume("lab", str(Path(__file__).parents[1] / "data"))
copy = ShellTask("copy", "cp calibration sent", inputs=["calibration"], outputs={"sent": "sent"})
use = ShellTask("use", "cp $c out", inputs={"c": INPUT}, outputs=["out"], volume=lab, cache=True)
pipeline = workflow(lambda: use(BEFORE))
"""
    project.write({"calibration": "new"})
    project.write({"calibration": "old", "../data/raw": "raw"}, project.far.server)
    project.script(text.replace("INPUT", "Path(__file__).parent / 'calibration'").replace("BEFORE", ""))
    project.run("submit pipeline.py --wait")  # It leaves a receipt for the copy.
    assert "the step has another volume" in " ".join(project.run("run pipeline.py", 3).split())
    project.script(text.replace("INPUT", "'$sent'").replace("BEFORE", "copy()"))
    project.run("run pipeline.py")
    assert (project.on(project.far.server) / "../data/out").read_text() == "new"


def test_a_kept_step_looks_at_many_files_in_few_round_trips(project):
    project.write({f"raw/{number}": str(number) for number in range(100)})
    project.script("""
copy = ShellTask("copy", "cp raw/* copies", inputs=["raw/"], outputs=["copies/"], cache=True)
pipeline = workflow(lambda: copy())
""")
    project.run("run pipeline.py")
    project.far.line.set(SHORT_LINE)
    with project.far.line.counted() as count:
        assert "nothing to do" in project.run("run pipeline.py")
    assert count.usage.round_trip_count < 100
