"""Work runs with the packages that it was written for: on nodes that differ, and in declared environments."""

import json
import shutil
import site
import subprocess
import sys
import venv
import zipfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import meshflow
from tests.environments.packages import conda_package, requirements_file, task_wheels, wheel
from tests.patience import PATIENCE_S
from tests.system.conftest import MakeMesh
from tests.system.real_mesh import RealMesh, eventually
from tests.system.test_debug import typing


def python_with(folder: Path, **packages: str) -> str:
    """A Python with all that this one has, and with these versions. A version may be followed by code."""
    venv.create(folder, symlinks=True)
    (target,) = folder.glob("lib/python*/site-packages")
    (target / "base.pth").write_text(f"import site; site.addsitedir({site.getsitepackages()[0]!r})\n")
    for name, text in packages.items():
        version, _, code = text.partition(" ")
        zipfile.ZipFile(wheel(folder / "wheels", name, version, code)).extractall(target)
    return str(folder / "bin" / "python")


def start(mesh: RealMesh, **nodes: dict[str, str]) -> None:
    for name, packages in nodes.items():
        mesh.command[0] = python_with(mesh.folder / name, **packages)
        mesh.start(name, slots=1)
    mesh.command[0] = sys.executable
    mesh.await_ready()
    mesh.await_nodes(len(nodes))


def run(mesh: RealMesh, python: str, program: str, *arguments: str) -> tuple[object, str]:
    """What a program has printed as JSON, and its warnings."""
    command = [python, str(mesh.write("program.py", program)), *arguments]
    done = subprocess.run(
        command, env=mesh.environment, cwd=mesh.work, capture_output=True, text=True, timeout=PATIENCE_S
    )
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout.splitlines()[-1]), done.stderr


ELSEWHERE = "vars(__import__('sys'))['executable'] = '/of/another/host/python'\n"
"""With this, nodes cannot use the Python of a program."""

VERSIONS = """
import json, sys, time
import meshflow
{top}

def version(number):
    {inside}
    time.sleep(0.02)
    return gauge.__version__

@meshflow.workflow
def versions():
    return meshflow.task(version).map(range(12))

with meshflow.Client() as client:
    if sys.argv[1] == "calls":
        found = client.gather(client.map(version, range(12)))
    else:
        found = client.submit(versions).result()
print(json.dumps(sorted(set(found))))
"""
AT_TOP, INSIDE = VERSIONS.format(top="import gauge", inside=""), VERSIONS.format(top="", inside="import gauge")
WAYS = ("calls", "tasks")


def test_one_node_serves_projects_with_other_versions(mesh: RealMesh) -> None:
    start(mesh, node={"gauge": "3.1.4", "extra": "1.0"})
    second, third = python_with(mesh.folder / "b", gauge="2.2.7"), python_with(mesh.folder / "c", gauge="3.1.5")
    for way in WAYS:
        assert run(mesh, second, AT_TOP, way) == (["2.2.7"], "")
        assert run(mesh, third, INSIDE, way) == (["3.1.5"], "")
    only_at_node = VERSIONS.format(top="import gauge", inside="import extra")
    assert run(mesh, second, only_at_node, "tasks") == (["2.2.7"], "")


def test_node_that_has_all_packages_uses_its_own_python(mesh: RealMesh) -> None:
    start(mesh, node={"gauge": "2.2.7", "further": "1.0"})
    program = AT_TOP.replace("gauge.__version__", "[gauge, sys.prefix][1]")
    for way in WAYS:
        found = run(mesh, python_with(mesh.folder / way, gauge="2.2.7"), program, way)
        assert found == ([str(mesh.folder / "node")], "")


WATCHED = """
import json, meshflow
from meshflow.client.load_task import with_loader
from meshflow.models.workflow import Workflow
from meshflow.packing.submission import pack

packed = with_loader(pack(Workflow.from_name("./flow.py"), deferred=["name"]), {}, ["name"])
with meshflow.Client() as client:
    print(json.dumps([run.result() for run in [client.submit_packed(packed) for _ in range(4)]]))
"""


def test_script_of_a_watch_is_loaded_on_a_node_that_has_its_packages(mesh: RealMesh) -> None:
    start(mesh, lacking={}, complete={"gauge": "1.0"})
    python = python_with(mesh.folder / "own", gauge="1.0")
    for top, inside in (("import gauge", "pass"), ("", "import gauge")):
        flow = f"@workflow\ndef flow(name='a'): {inside}; return echo(gauge.__version__)"
        mesh.write("flow.py", f"from meshflow import *\n{top}\n@task\ndef echo(value): return value\n{flow}")
        assert run(mesh, python, ELSEWHERE + WATCHED)[0] == ["1.0"] * 4


UNSEEN = """
import importlib, json, meshflow
from meshflow.tasks import ShellTask

@meshflow.task
def load():
    table = importlib.import_module("tab" + "le")
    found = [table.__version__, table.HAS_ARROW, table.has_arrow()]
    import arrow, importlib.metadata as metadata
    return [*found, metadata.version("arrow")]

show = ShellTask("show", "$python -c 'import arrow, table; table.main()'", arg="text")

@meshflow.workflow
def unseen():
    return load(), show()["text"]

print(json.dumps(meshflow.Client().submit(unseen).result()))
"""


def test_packages_that_no_file_names_are_the_submitters_too(mesh: RealMesh) -> None:
    """A package of the node is there on demand, but no library takes it up at its import."""
    code = "from importlib.util import find_spec\ndef has_arrow(): return bool(find_spec('arrow'))"
    code += "\nHAS_ARROW = has_arrow()"
    start(mesh, node={"table": f"3.0 {code}", "arrow": "1.0"})
    assert run(mesh, python_with(mesh.folder / "own", table=f"2.0 {code}"), UNSEEN)[0] == [
        ["2.0", False, True, "1.0"],
        "2.0",
    ]


def test_import_that_only_some_nodes_have_is_handed_back(mesh: RealMesh) -> None:
    start(mesh, bare={"other": "1.0"}, full={"gauge": "2.2.7"})
    for way in WAYS:
        assert run(mesh, sys.executable, INSIDE, way)[0] == ["2.2.7"]


def test_program_without_a_file_may_import_later(mesh: RealMesh) -> None:
    """As in a notebook: its first call has needed nothing, and has left a process of the node's Python."""
    start(mesh, node={"gauge": "3.1.4"})
    program = (
        "import meshflow; client = meshflow.Client(); client.submit(abs, 1).result()\n"
        "import gauge as g; print(client.submit(lambda: g.__version__).result())"
    )
    command = [python_with(mesh.folder / "own", gauge="2.2.7"), "-c", program]
    done = subprocess.run(command, env=mesh.environment, capture_output=True, text=True, timeout=PATIENCE_S)
    assert (done.stdout, done.stderr) == ("2.2.7\n", "")


UPGRADE = """
import json, pathlib, shutil, sys, time, meshflow
def version():
    import gauge
    return gauge.__version__
@meshflow.workflow
def flow():
    return meshflow.task(version)()
client, site = meshflow.Client(), next(pathlib.Path(sys.prefix).glob("lib/*/site-packages"))
found = [client.submit(version).result(), client.submit(flow).result()]
from meshflow.client.resolver import find_and_pack
earlier = find_and_pack(client, flow, None)
(site / "gauge-2.0.dist-info").rename(site / "gauge-3.0.dist-info")
(site / "gauge.py").write_text("__version__ = '3.0'")
time.sleep(0.2)
print(json.dumps([*found, client.submit(version).result(), client.submit_packed(earlier).result()]))
"""


@pytest.mark.parametrize("is_shared", [True, False])
def test_package_that_is_upgraded_meanwhile_is_noticed(mesh: RealMesh, is_shared: bool) -> None:
    """Calls follow the upgrade. A run from before it cannot have its version, and says so."""
    start(mesh, node={"gauge": "2.0" if is_shared else "1.0"})
    own = str(mesh.folder / "node/bin/python") if is_shared else python_with(mesh.folder / "own", gauge="2.0")
    found, said = run(mesh, own, UPGRADE)
    assert found == ["2.0", "2.0", "3.0", "3.0" if is_shared else "1.0"]
    assert f"has gauge {found[-1]} instead of 2.0" in said + mesh.cli("explain").stdout


@pytest.mark.parametrize("way", WAYS)
def test_work_avoids_nodes_that_differ_and_says_so_once(mesh: RealMesh, way: str) -> None:
    start(mesh, bare={}, newer={"gauge": "3.1.4"}, same={"gauge": "2.2.7"})
    found, said = run(mesh, python_with(mesh.folder / "own", gauge="2.2.7"), ELSEWHERE + AT_TOP, way)
    assert found == ["2.2.7"]
    assert said.count("node newer has gauge 3.1.4 instead of 2.2.7; the work runs elsewhere") == 1
    assert said.count("node bare has no gauge; the work runs elsewhere") == 1
    assert f"{mesh.folder}/newer/bin/python -m pip install gauge==2.2.7" in said
    if way == "tasks":
        assert "node newer has gauge 3.1.4 instead of 2.2.7" in mesh.cli("explain").stdout


@pytest.mark.parametrize("way", WAYS)
def test_work_waits_while_the_only_node_that_fits_restarts(mesh: RealMesh, way: str) -> None:
    start(mesh, first={"gauge": "3.1.4"})
    mesh.command[0] = python_with(mesh.folder / "fitting", gauge="2.2.7")
    mesh.start("fitting", ["task"], 1)
    mesh.await_ready("fitting")
    mesh.await_nodes(2)
    began, gate = mesh.work / "began", mesh.work / "gate"
    inside = f"Path({str(began)!r}).touch()\n    while not Path({str(gate)!r}).exists(): time.sleep(0.02)"
    program = ELSEWHERE + VERSIONS.format(top="import gauge; from pathlib import Path", inside=inside)
    with ThreadPoolExecutor() as threads:
        outcome = threads.submit(run, mesh, mesh.command[0], program, way)
        eventually(began.exists, "a task has begun")
        mesh.kill("fitting")
        gate.touch()
        mesh.await_nodes(1)
        mesh.start("fitting", ["task"], 1)
        assert outcome.result()[0] == ["2.2.7"]


@pytest.mark.parametrize("way", WAYS)
def test_work_that_fits_nowhere_runs_on_the_closest_node(mesh: RealMesh, way: str) -> None:
    start(mesh, bare={}, newer={"gauge": "3.1.4"})
    found, said = run(mesh, python_with(mesh.folder / "own", gauge="2.2.7"), ELSEWHERE + INSIDE, way)
    assert found == ["3.1.4"]
    assert said.count("node newer has gauge 3.1.4 instead of 2.2.7; no node fits better") == 1


@pytest.mark.parametrize("way", WAYS)
def test_work_with_needs_goes_to_the_best_node_that_has_them(mesh: RealMesh, way: str) -> None:
    start(mesh, small={"gauge": "2.2.7"})
    mesh.command[0] = python_with(mesh.folder / "large", gauge="3.1.4")
    mesh.start("large", slots=2)
    mesh.await_ready("large")
    mesh.await_nodes(2)
    program = ELSEWHERE + AT_TOP.replace("client.map", "client.options(cpus=2).map").replace(
        "(version)", "(version, cpus=2)"
    )
    own = python_with(mesh.folder / "own", gauge="2.2.7")
    found, said = run(mesh, own, program, way)
    assert (found, said.count("no node fits better"), "runs elsewhere" in said) == (["3.1.4"], 1, False)
    shutil.rmtree(next(mesh.folder.glob("large/lib/*/site-packages/gauge-*")))
    next(mesh.folder.glob("large/lib/*/site-packages/gauge.py")).unlink()
    with pytest.raises(AssertionError, match="on node 'large', which has no gauge"):
        run(mesh, own, program, way)


def test_last_number_passes_with_a_note_and_errors_name_it(mesh: RealMesh) -> None:
    start(mesh, node={"gauge": "2.2.9"})
    own = python_with(mesh.folder / "own", gauge="2.2.7")
    for way in WAYS:
        found, said = run(mesh, own, ELSEWHERE + AT_TOP, way)
        assert found == ["2.2.9"]
        assert said.count("node node has gauge 2.2.9 instead of 2.2.7; the work runs there all the same") == 1
        with pytest.raises(AssertionError, match=r"on node 'node', which has gauge 2\.2\.9 instead of 2\.2\.7"):
            run(mesh, own, ELSEWHERE + AT_TOP.replace("__version__", "missing"), way)


@pytest.mark.parametrize("way", WAYS)
def test_node_with_a_broken_package_hands_work_back(mesh: RealMesh, way: str) -> None:
    """Its version is right, so only the attempt shows it. The tasks have no retries."""
    start(mesh, broken={"gauge": "2.2.7 raise ImportError('libgauge.so is missing')"})
    own = python_with(mesh.folder / "own", gauge="2.2.7")
    with pytest.raises(AssertionError, match=r"libgauge\.so is missing"):
        run(mesh, own, AT_TOP, way)
    mesh.command[0] = own
    mesh.start("whole", slots=1)
    mesh.await_ready("whole")
    mesh.await_nodes(2)
    assert run(mesh, own, AT_TOP, way)[0] == ["2.2.7"]


def test_import_in_a_module_of_the_user_is_handed_back(mesh: RealMesh) -> None:
    start(mesh, bare={}, full={"gauge": "2.2.7"})
    mesh.write("helper.py", "def read():\n    import gauge\n    return gauge\n")
    program = ELSEWHERE + VERSIONS.format(top="import helper", inside="gauge = helper.read()")
    own = python_with(mesh.folder / "own", gauge="2.2.7")
    for way in WAYS:
        assert run(mesh, own, program, way)[0] == ["2.2.7"]


def test_commands_run_on_nodes_without_the_packages_of_their_script(mesh: RealMesh) -> None:
    start(mesh, bare={})
    script = "import gauge\nfrom meshflow import workflow\nfrom meshflow.tasks import ShellTask\n"
    mesh.write("flow.py", f"{ELSEWHERE}{script}@workflow\ndef flow(): ShellTask('greet', 'true')()\n")
    mesh.command[0] = python_with(mesh.folder / "own", gauge="2.2.7")
    done = mesh.cli("submit", "flow.py", "--wait")
    assert (done.returncode, "gauge" in done.stderr) == (0, False), done.stderr


def test_debug_names_the_versions_that_the_task_had(mesh: RealMesh) -> None:
    start(mesh, old={"gauge": "1.0"})
    mesh.write(
        "flow.py", "import meshflow\ndef f(_): import gauge\n@meshflow.workflow\ndef w(): meshflow.task(f).map([1, 2])"
    )
    assert mesh.cli("submit", "flow.py", "--wait").returncode == 0
    mesh.command[0] = python_with(mesh.folder / "laptop", gauge="2.0")
    assert "other versions: gauge 1.0 (now 2.0)" in mesh.cli("debug", "@last", "f[1]").stderr


# --- declared environments ---

TWO = """
from meshflow import task, workflow
from meshflow.tasks import ShellTask

def version():
    import gauge, importlib.util
    assert importlib.util.find_spec("pytest") is None
    open("calls", "a").write(gauge.__version__ + " ")
    return gauge.__version__

old = task(version, name="old", environment="old.txt", cache=True)
any = task(version, name="any", cache=True)
show = ShellTask("show", "gauge; $python -c 'import gauge; gauge.main()'", arg="text", environment="old.txt")

@workflow(environment="new.txt")
def two():
    return old(), any(), show()["text"]
"""


@pytest.fixture
def project(mesh: RealMesh) -> RealMesh:
    """A node, and files for three versions of a package."""
    mesh.environment |= {"UV_OFFLINE": "1", "PIP_NO_INDEX": "1", "XDG_CACHE_HOME": str(mesh.folder / "cache")}
    task_wheels(mesh.work / "wheels")
    for name, version in (("old", "1.0"), ("new", "2.0"), ("next", "3.0")):
        wheel(mesh.work / "wheels", "gauge", version)
        requirements_file(mesh.work / f"{name}.txt", f"gauge=={version}")
    mesh.start("node", slots=2)
    mesh.await_ready()
    return mesh


def result_of(mesh: RealMesh, *arguments: str) -> object:
    done = mesh.cli(*arguments, "--wait")
    assert done.returncode == 0, done.stderr
    return mesh.client().run().result()


def test_tasks_and_steps_of_one_run_have_their_own_environments(project: RealMesh) -> None:
    project.write("two.py", TWO)
    assert result_of(project, "submit", "two.py") == ("1.0", "2.0", "1.0\n1.0")
    assert "making the environment old.txt" in project.cli("logs").stdout
    assert result_of(project, "submit", "two.py", "--environment", "next.txt") == ("1.0", "3.0", "1.0\n1.0")
    requirements_file(project.work / "old.txt", "# only a comment is new", "gauge==1.0")
    requirements_file(project.work / "new.txt", "gauge==1.0")
    assert result_of(project, "submit", "two.py") == ("1.0", "1.0", "1.0\n1.0")
    assert sorted((project.work / "calls").read_text().split()) == ["1.0", "2.0", "3.0"], "cached by their packages"


DEBUGGED = """
from meshflow import task, workflow
from meshflow.tasks import ShellTask

@task(environment="old.txt")
def load():
    import gauge
    return gauge.__version__ * 100_000

@task(environment="new.txt")
def fit(text, *, store):
    import gauge
    store.set("seen", text[:3])
    return 1 / (store.get("width") - 1)

@workflow
def debugged(width=1):
    fit(load()), ShellTask("show", "gauge", environment="next.txt")()
"""


def test_tasks_are_debugged_in_their_environments(project: RealMesh) -> None:
    project.write("debugged.py", DEBUGGED.replace("- 1", "+ 1"))
    assert project.cli("submit", "debugged.py", "--wait").returncode == 0
    project.write("debugged.py", DEBUGGED)
    code, output = typing(project, "p store.get('seen'), gauge.__version__\n", "debug", "@last", "fit")
    assert (code, "run here first" in output, "(Pdb) ('1.0', '2.0')" in output) == (3, True, True), output
    assert "\n3.0\n" in typing(project, "gauge\n", "debug", "@last", "show")[1]
    project.environment["XDG_CACHE_HOME"] += "-of-laptop"
    shutil.rmtree(project.work / "wheels")
    output = typing(project, "", "debug", "@last", "show", "--same-code")[1]
    assert "gets the packages and programs of this host, because the environment 'next.txt' cannot be made" in output


def test_module_computes_its_values_with_the_packages_of_the_environment(project: RealMesh) -> None:
    project.write("compat.py", "import gauge\nMAJOR = gauge.__version__[0] + '.x'\nGAIN = float('1')\n")
    body = "@task(environment='old.txt')\ndef f(): return compat.MAJOR, compat.GAIN\n@workflow\ndef flow(): return f()"
    project.write("flow.py", f"import compat\nfrom meshflow import *\ncompat.GAIN = 2.5\n{body}")
    project.command[0] = python_with(project.folder / "own", gauge="2.0")
    assert result_of(project, "submit", "flow.py") == ("1.x", 2.5)
    call = "print(json.dumps(meshflow.Client().options(environment='old.txt').submit(lambda: compat.MAJOR).result()))"
    found, said = run(project, project.command[0], f"import compat, json, meshflow\n{call}")
    assert (found, "compat.MAJOR has the value of your program" in said) == ("2.x", True)


def test_step_with_files_runs_again_in_another_environment(project: RealMesh) -> None:
    imports = "from meshflow import *\nfrom meshflow.tasks import *\nfrom meshflow.volumes import Volume\n"
    step = "ShellTask('a', 'gauge > $out', outputs={'out': 'version.txt'})"
    options = f"cache=True, volume=Volume('v', {str(project.work)!r})"
    project.write("flow.py", f"{imports}@workflow({options})\ndef flow(): {step}()")
    for name, version in (("old", "1.0\n"), ("new", "2.0\n")):
        assert project.cli("submit", "flow.py", "--environment", f"{name}.txt", "--wait").returncode == 0
        assert (project.work / "version.txt").read_text() == version
    assert "its declared environment" in project.cli("submit", "flow.py", "--dry-run").stdout


KEPT_STEPS = """
import os
from meshflow import ShellTask, Volume, task, workflow

show = ShellTask("show", "gauge > $out", outputs={"out": "shown/$n"})

@task(outputs=["version.txt"])
def write(label):
    import gauge
    with open("version.txt", "w") as file:
        file.write(label + gauge.__version__)

@workflow(cache=True, volume=Volume("v", os.getcwd()), environment="old.txt")
def flow(label: str):
    shown = show.map([{"n": n, "k": "x"} for n in "ab"])
    ShellTask("merge", "cat $out > all$k", inputs=["$out"], outputs=["all$k"]).map(shown.group("k"))
    write(label)
"""


def test_environment_is_built_only_for_a_step_that_must_run(project: RealMesh) -> None:
    project.write("flow.py", KEPT_STEPS)
    builds = project.folder / "cache/meshflow/environments"
    assert "(4 ran, 0 kept)" in project.cli("submit", "flow.py", "label=a", "--wait").stderr
    shutil.rmtree(builds)
    assert "nothing to do, 4 tasks kept" in project.cli("submit", "flow.py", "label=a", "--wait").stderr
    assert not builds.exists()
    assert "(1 ran, 3 kept)" in project.cli("submit", "flow.py", "label=b", "--wait").stderr
    assert (project.work / "version.txt").read_text() == "b1.0"


def test_objects_of_packages_are_split_only_in_their_environment(project: RealMesh) -> None:
    source = KEPT_STEPS.replace('"k": "x"}', '"k": "x", "v": Version("1")}').replace(
        "import os", "import os\nfrom packaging.version import Version"
    )
    project.write("flow.py", source)
    assert project.cli("submit", "flow.py", "label=a", "--wait").returncode == 0
    shutil.rmtree(builds := project.folder / "cache/meshflow/environments")
    assert "nothing to do" in project.cli("submit", "flow.py", "label=a", "--wait").stderr
    assert builds.exists()


def test_program_of_an_environment_uses_no_relative_paths(project: RealMesh) -> None:
    step = "ShellTask('a', 'gauge', environment='old.txt')"
    flow = project.write(
        "flow.py", f"from meshflow import *\nfrom meshflow.tasks import *\n@workflow\ndef flow(): {step}()"
    )
    done = project.cli("submit", str(flow), "--wait", cwd=project.folder / "home")
    assert (done.returncode, "relative paths" in done.stderr) == (0, False), done.stderr


def test_retry_and_schedule_keep_the_environment_of_the_run(project: RealMesh) -> None:
    body = "import gauge; open('gate'); return gauge.__version__"
    project.write("flow.py", f"from meshflow import *\n@task\ndef f(): {body}\n@workflow\ndef flow(): return f()\n")
    project.write("watched.py", (project.work / "flow.py").read_text().replace("flow()", "watched(name)"))
    (project.work / "in").mkdir()
    assert project.cli("submit", "flow.py", "--environment", "old.txt", "--wait").returncode == 3
    project.write("gate", "")
    assert result_of(project, "retry", "@last") == "1.0"
    added = project.cli(
        "schedule", "watch", "in/$name.txt", "watched.py", "--environment", "new.txt", "--quiet-for", "1s"
    )
    assert added.returncode == 0, added.stderr
    (project.work / "new.txt").unlink()
    project.write("in/first.txt", "")
    eventually(lambda: project.client().run().name == "watched", "the file has its run")
    assert project.client().run().result() == "2.0"


def test_calls_have_environments(project: RealMesh) -> None:
    program = """
import json, meshflow
def version(_=0):
    import gauge, multiprocessing
    with multiprocessing.get_context("spawn").Pool(1) as pool:
        assert pool.apply(abs, (-1,)) == 1
    return gauge.__version__
if __name__ == "__main__":
    with meshflow.Client() as client, meshflow.Executor(environment="next.txt") as executor:
        found = [client.options(environment=f"{each}.txt", cache=True).submit(version) for each in ("old", "new")]
        durable = client.map_durable(version, [1], environment="old.txt").results()
        found = client.gather(found)
        open("old.txt", "w").write(open("next.txt").read())
        edited = client.options(environment="old.txt", cache=True).submit(version).result()
        print(json.dumps([*found, executor.submit(version).result(), *durable, edited]))
"""
    assert run(project, sys.executable, program)[0] == ["1.0", "2.0", "3.0", "1.0", "3.0"]


def test_dask_and_joblib_have_environments(project: RealMesh) -> None:
    program = """
import json, dask, joblib, meshflow.dask_get, meshflow.joblib_backend
def version():
    import gauge
    return gauge.__version__
with joblib.parallel_config("meshflow", environment="old.txt", n_jobs=2):
    found = joblib.Parallel()([joblib.delayed(version)()] * 2)
print(json.dumps([*found, dask.delayed(version)().compute(scheduler=meshflow.dask_get.get, environment="new.txt")]))
"""
    assert run(project, sys.executable, program)[0] == ["1.0", "1.0", "2.0"]


def test_folder_borrows_what_task_processes_need(project: RealMesh) -> None:
    venv.create(project.work / "plain", symlinks=True)
    (target,) = project.work.glob("plain/lib/python*/site-packages")
    zipfile.ZipFile(wheel(project.work / "wheels", "gauge", "4.0")).extractall(target)
    project.write("two.py", TWO)
    assert result_of(project, "submit", "two.py", "--environment", "plain")[1] == "4.0"


@pytest.mark.skipif(not shutil.which("micromamba"), reason="needs micromamba")
def test_build_is_explained_and_does_not_count_for_the_timeout(project: RealMesh) -> None:
    gate = project.work / "gate"
    files = {
        "bin/fit": "#!/bin/sh\necho $FIT_HOME\n",
        "etc/conda/activate.d/fit.sh": f"until [ -e {gate} ]; do sleep 0.05; done; export FIT_HOME=set\n",
    }
    conda_package(project.work / "channel", "fit", "1.0", files)
    project.write("fit.yml", f"channels: [file://{project.work}/channel, nodefaults]\ndependencies: [fit]\n")
    step = "ShellTask('fit', 'fit', arg='text', environment='fit.yml', timeout=30)"
    project.write(
        "flow.py", f"from meshflow import *\nfrom meshflow.tasks import *\n@workflow\ndef flow(): return {step}()"
    )
    assert project.cli("submit", "flow.py").returncode == 0
    eventually(lambda: "makes the environment 'fit.yml'" in project.cli("explain").stdout, "the build is shown")
    assert project.client().submit(abs, -1).result(PATIENCE_S) == 1, "the other slot works"
    gate.touch()
    assert project.client().run().result()["text"] == "set"


def test_environment_that_cannot_be_made_fails_with_the_words_of_the_installer(project: RealMesh) -> None:
    project.write("two.py", TWO)
    project.stop("node")
    project.environment["UV_CONSTRAINT"] = str(project.write("rules.txt", "gauge>9"))
    project.start("strict")
    project.await_ready("strict")
    del project.environment["UV_CONSTRAINT"]
    done = project.cli("submit", "two.py", "--wait")
    assert (done.returncode, "cannot be made on" in done.stderr) == (3, True), done.stderr
    assert "gauge>9" in project.cli("explain").stdout
    call = "import meshflow; print(repr(meshflow.Client().options(environment='old.txt').submit(abs, 1).exception()))"
    command = [sys.executable, "-c", call]
    said = subprocess.run(command, env=project.environment, cwd=project.work, capture_output=True, timeout=PATIENCE_S)
    assert b"the environment 'old.txt' cannot be made" in said.stdout, said.stderr


# --- MeshFlow's own version ---


def test_node_keeps_its_code_when_meshflow_is_replaced(make_mesh: MakeMesh, tmp_path: Path) -> None:
    copy = shutil.copytree(meshflow.__path__[0], tmp_path / "site" / "meshflow")
    mesh = make_mesh()
    own, mesh.environment["PYTHONPATH"] = mesh.environment["PYTHONPATH"], str(copy.parent)
    start(mesh, node={"gauge": "3.1.4"})
    mesh.environment["PYTHONPATH"] = own
    assert run(mesh, sys.executable, "import meshflow; print(meshflow.Client().submit(abs, -1).result())")[0] == 1
    shutil.rmtree(copy / "tasks")
    for file in copy.rglob("*.py"):
        file.write_text("raise ImportError('this is of the next version')")
    mesh.write(
        "flow.py",
        "from meshflow import *\nfrom meshflow.tasks import *\n@workflow\ndef flow(): ShellTask('a', 'true')()",
    )
    done = mesh.cli("submit", "flow.py", "--wait")
    assert done.returncode == 0, done.stderr
    assert run(mesh, python_with(mesh.folder / "own", gauge="2.2.7"), AT_TOP, "tasks")[0] == ["2.2.7"]
