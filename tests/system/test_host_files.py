"""Absolute paths that lead to the own disk of another host: a copy of the project, a folder beside it, or any other."""

import importlib.util
import json
import os

import pytest

from meshflow.processes.runner.copy_watch import MAX_FOLDERS
from meshflow.processes.runner.own_files import disk_notes
from meshflow.protocol.dependencies import Dependency, Kind, Record, encode
from tests.system.folder_idioms import FILES, WITHOUT_FILES
from tests.system.test_project_calls import OUTDATED, call
from tests.system.test_project_folder import HAS_COPY, MOVED, mesh, project  # noqa: F401

pytestmark = pytest.mark.system

CHANGED = "files on other hosts changed during discarded attempts: other"

ONE_TASK = """
    TOP = str(HERE)

    @task(queue={queue!r})
    def use():
        note("use")
        return {expression}

    @workflow
    def main():
        return use()
"""


def unobserved(command):
    """An expression whose program gets its paths on its standard input."""
    return f"subprocess.run('sh', input=f{command!r}, text=True, stdout=subprocess.PIPE).stdout"


def create(project, expression, *, queue="task", copy=OUTDATED):  # noqa: F811
    source = ONE_TASK.format(queue=queue, expression=expression)
    project.create(source)
    if copy:
        project.create(source, copy, host="other")


# --- a copy ---


@pytest.mark.parametrize(
    ("command", "result"), [("cat {TOP}/data/x.csv", FILES["data/x.csv"]), ("ls {TOP}/data", "x.csv\nz.csv\n")]
)
def test_a_program_that_reads_a_copy_moves(project, command, result):  # noqa: F811
    create(project, unobserved(command), copy=OUTDATED | {"data/removed.csv": ""})
    assert project.submit(first_on_other=["use"]) == result
    assert project.hosts_of("use")[0] == "other"
    assert CHANGED not in project.said


@pytest.mark.skipif(not importlib.util.find_spec("netCDF4"), reason="needs netCDF4")
def test_compiled_code_that_writes_into_a_copy_moves_and_the_run_names_the_file(project):  # noqa: F811
    create(project, "__import__('netCDF4').Dataset(f'{TOP}/figs/a.nc', 'w').close()")
    project.submit(first_on_other=["use"])
    assert (project.on("home") / "figs/a.nc").exists()
    assert f"{CHANGED} ({project.path}/figs/a.nc)" in project.said


def create_reader(project, folder, queue="task"):  # noqa: F811
    """Its task gives the texts in a folder, and none if the folder is missing."""
    pytest.importorskip("duckdb")
    query = "f\"select content from read_text('{FOLDER}/*.txt')\""
    source = ONE_TASK.format(queue=queue, expression=f"[text for (text,) in duckdb.sql({query}).fetchall()]")
    source = source.replace("TOP = str(HERE)", f"import duckdb; FOLDER = {folder!r}")
    project.create(source, {"tables/t.txt": "new", "../tables/t.txt": "new"})


@pytest.mark.parametrize("folder", ["tables", "../tables"])
def test_compiled_code_that_finds_nothing_in_a_missing_folder_moves(project, folder):  # noqa: F811
    create_reader(project, os.path.normpath(f"{project.path}/{folder}"))
    assert project.submit(first_on_other=["use"]) == ["new"]


def test_a_call_whose_compiled_code_finds_nothing_moves(project):  # noqa: F811
    pytest.importorskip("duckdb")
    source = "import duckdb\nTOP = str(HERE)\n"
    source += "read = lambda: duckdb.sql(f\"select content from read_text('{TOP}/gai*')\").fetchall()\n"
    source += "result = len(first_on_other(client, {'': lambda: client.submit(read)})[''])"
    assert call(project, source) == 1


def test_a_call_moves_for_an_argument_beside_the_project(project):  # noqa: F811
    pytest.importorskip("duckdb")
    source = "os.mkdir('../common'); Path('../common/k.txt').write_text('new')\n"
    source += "import duckdb\nPATTERN = f'{HERE.parent}/common/*.txt'\n"
    source += "read = lambda pattern: duckdb.sql(f\"select content from read_text('{pattern}')\").fetchall()\n"
    source += "result = len(first_on_other(client, {'': lambda: client.submit(read, PATTERN)})[''])"
    assert call(project, source) == 1


def test_a_folder_that_compiled_code_may_read_on_another_disk_is_named(project):  # noqa: F811
    create_reader(project, "~/tables", queue="far")
    project.submit()
    assert f"{OWN_DISK}: inputs on other (" in project.said


def test_a_program_that_creates_the_folder_of_the_project_moves(project):  # noqa: F811
    create(project, unobserved("mkdir -p {TOP}/out; echo a > {TOP}/out/a"), copy=None)
    project.submit(first_on_other=["use"])
    assert (project.on("home") / "out/a").exists()
    assert f"{CHANGED} ({project.path}" in project.said


def test_a_call_that_uses_a_copy_moves(project):  # noqa: F811
    expression = unobserved("cat {TOP}/gain.txt; echo a > {TOP}/figs/a")
    source = "TOP = str(HERE)\n"
    source += f"result = first_on_other(client, {{'': lambda: client.submit(lambda: {expression})}})['']"
    assert call(project, source, on_other=OUTDATED) == "2"
    assert f"{CHANGED} ({project.path}/figs/a)" in project.said


def test_tasks_without_files_stay_on_a_host_with_a_copy(project):  # noqa: F811
    source = "".join(
        f"@task\ndef {name}_task():\n    note({name!r})\n    {body.replace(chr(10), chr(10) + '    ')}\n"
        for name, body in WITHOUT_FILES.items()
    )
    source += f"@workflow\ndef main():\n    return [globals()[name + '_task']() for name in {[*WITHOUT_FILES]}]"
    project.create(source)
    project.create(source, OUTDATED, host="other")
    project.submit(first_on_other=WITHOUT_FILES)
    assert {name: project.hosts_of(name) for name in WITHOUT_FILES} == {name: ["other"] for name in WITHOUT_FILES}
    assert "note:" not in project.said


def test_a_host_that_cannot_watch_its_copy_runs_no_plain_task(project):  # noqa: F811
    create(project, "1", copy={f"data/{number}/a": "" for number in range(MAX_FOLDERS)})
    source = (project.on("home") / "flow.py").read_text()
    first = "@task(queue='far', priority=-1)\ndef first():\n    note('first')\n"
    source = source.replace("return use()", "return use(), first()")
    (project.on("home") / "flow.py").write_text(source + first)
    assert project.submit(first_on_other=["first"])[0] == 1
    assert project.hosts_of("use") == ["home"]
    assert f"{HAS_COPY}: other" in project.said
    assert MOVED not in project.said


def test_a_host_that_cannot_watch_its_copy_still_runs_steps(project):  # noqa: F811
    source = f"""
    @workflow
    def main():
        command = "hostname > {project.marks}/step; cp $a $b"
        ShellTask("step", command, inputs={{"a": "gain.txt"}}, outputs={{"b": "b"}})()
    """
    project.create(source)
    project.create(source, {f"data/{number}/a": "" for number in range(MAX_FOLDERS)}, host="other")
    project.submit(first_on_other=["step"])
    assert project.hosts_of("step") == ["other"]
    assert (project.on("home") / "b").read_text() == "2"


@pytest.mark.parametrize("copy", [None, OUTDATED])
def test_a_step_that_fails_for_the_absolute_path_of_its_input_moves(project, copy):  # noqa: F811
    source = """
    GAIN = HERE / "gain.txt"

    @task(inputs=["gain.txt"])
    def use():
        note("use")
        if not GAIN.exists() or GAIN.read_text() != "2":
            raise ValueError("no gain")
        return GAIN.read_text()

    @workflow
    def main():
        return use()
    """
    project.create(source)
    if copy:
        project.create(source, copy, host="other")
    assert project.submit(first_on_other=["use"]) == "2"
    assert project.hosts_of("use") == ["other", "home"]


def test_a_process_that_watches_a_copy_runs_many_tasks(project):  # noqa: F811
    source = """
    @task
    def row(number):
        return os.uname().nodename, os.getpid()

    @task
    def last(rows):
        note("last")
        return rows

    @workflow
    def main():
        return last(row.map(range(200)))
    """
    project.create(source)
    project.create(source, OUTDATED | {f"data/{number}/a": "" for number in range(500)}, host="other")
    processes = {tuple(each) for each in project.submit(first_on_other=["last"])}
    assert {host for host, _ in processes} == {"other"}
    assert len(processes) <= 2
    assert HAS_COPY not in project.said


def test_a_task_that_starts_in_a_copy_names_its_relative_inputs_too(project):  # noqa: F811
    create(project, "Path('model.bin').write_text('x') and open('gain.txt').read()", queue="far")
    assert project.submit("--here") == "0"
    assert f"inputs on other ({project.path}/gain.txt) and outputs on other ({project.path}/model.bin)" in project.said


def test_the_result_of_a_script_beside_a_copy_is_noted_and_not_kept(project):  # noqa: F811
    source = """
    from meshflow import ShellTask

    @workflow(cache=True)
    def main():
        ShellTask("gain", "python scripts/gain.py", queue="far")()
    """
    script = {"scripts/gain.py": "import os\nprint(open(os.path.dirname(__file__) + '/../gain.txt').read())"}
    project.create(source, FILES | script)
    project.create(source, OUTDATED | script, host="other")
    for _ in range(2):
        project.python("-m", "meshflow", "submit", "flow.py", "--wait")
        assert f"instead of your files: {project.path} on other" in project.said
        assert "(1 ran, 0 kept)" in project.said


# --- other folders ---

OWN_DISK = "used files on the local disks of other hosts"


@pytest.mark.parametrize("copy", [None, {"../beside.txt": "outdated"}], ids=["no folder", "outdated copy"])
@pytest.mark.parametrize(
    "expression",
    [
        "(HERE.parent / 'beside.txt').exists() and (HERE.parent / 'beside.txt').read_text()",
        "shell(f'cat {os.path.dirname(TOP)}/beside.txt')",
    ],
    ids=["python", "program"],
)
def test_a_task_that_uses_an_absolute_path_beside_the_project_moves(project, expression, copy):  # noqa: F811
    create(project, expression, copy=copy)
    assert project.submit(first_on_other=["use"]) == "beside"
    assert "'use' (../beside.txt)" in project.said


def test_a_file_that_only_the_other_host_has_beside_the_project_is_its_own(project):  # noqa: F811
    create(project, "(HERE.parent / 'frames/1').read_text()", copy={"../frames/1": "frame"})
    assert project.submit(first_on_other=["use"]) == "frame"


@pytest.mark.parametrize("queue", ["task", "far"])
def test_the_run_names_other_files_on_the_own_disk_of_another_host(project, queue):  # noqa: F811
    home = project.hosts["other"].home
    expression = "(Path.home() / 'mask').exists(), (Path.home() / 'result').write_text('a')"
    create(project, expression, queue=queue, copy=None)
    project.submit(first_on_other=["use"])
    (home / "result").unlink()
    assert f"{OWN_DISK}: inputs on other ({home}/mask) and outputs on other ({home}/result)" in project.said


LIGHTFLOW = """
    from meshflow.models import Dag
    from meshflow.tasks import PythonTask

    def use(*_):
        {statement}

    dag = Dag("main")
    dag.define({{PythonTask("use", use, queue="far"): None}})
"""


@pytest.mark.parametrize(
    ("statement", "said"),
    [
        ("(Path.home() / 'mask').exists()", f"{OWN_DISK}: inputs on other ({{home}}/mask)"),
        ("__import__('glob').glob('/tmp/scans/**/*.h5', recursive=True)", f"{OWN_DISK}: inputs on other (/tmp/scans)"),
        ("os.makedirs(HERE / 'got'); (HERE / 'got/a').write_text('a')", "{project}/got/a); to use your files"),
    ],
    ids=["home", "missing folder", "project"],
)
def test_a_workflow_of_lightflow_names_them_too(project, statement, said):  # noqa: F811
    project.create(LIGHTFLOW.format(statement=statement))
    project.python("-m", "meshflow", "submit", "flow.py", "--wait")
    assert said.format(home=project.hosts["other"].home, project=project.path) in project.said


def test_a_client_names_them_too(project):  # noqa: F811
    look = "lambda: (Path.home() / 'mask').exists()"
    call(project, f"result = first_on_other(client, {{'': lambda: client.submit({look})}})")
    assert f"{OWN_DISK}: inputs on other ({project.hosts['other'].home}/mask)" in project.said


@pytest.mark.skipif(not importlib.util.find_spec("matplotlib"), reason="needs matplotlib")
def test_imports_and_caches_give_no_note(project):  # noqa: F811
    draw = "__import__('matplotlib.pyplot').pyplot.figure().savefig(__import__('io').BytesIO())"
    create(project, f"{draw}, shell('echo a | sed /b/d'), (Path.home() / '.cache/model').exists()", copy=None)
    project.submit(first_on_other=["use"])
    assert project.hosts_of("use") == ["other"]
    assert OWN_DISK not in project.said


@pytest.mark.parametrize(
    "expression",
    [
        "os.makedirs(HERE.parent / 'new/deep', exist_ok=True) or (HERE.parent / 'new/deep/a').write_text('a')",
        "shell(f'mkdir -p {HERE.parent}/new/deep; printf a > {HERE.parent}/new/deep/a')",
    ],
    ids=["python", "program"],
)
def test_a_task_that_creates_a_folder_beside_the_project_moves(project, expression):  # noqa: F811
    create(project, expression)
    project.submit(first_on_other=["use"])
    assert project.files()["new/deep/a"] == b"a"
    assert "new/deep/a" not in project.files("other")


def test_the_note_names_a_relative_path_beside_the_project(project):  # noqa: F811
    create(project, "open('../beside.txt').read()", copy=None)
    assert project.submit(first_on_other=["use"]) == "beside"
    assert "'use' (../beside.txt)" in project.said


# --- steps with files ---

COMMON = {"../common/k.txt": "new", "../common/labutil.py": "K = 'new'", "../store/keep": ""}
OLD_COMMON = {name: text.replace("new", "old") for name, text in COMMON.items()} | {"figs/keep": ""}
IMPORT = "sys.path.insert(0, 'PARENT/common'); import labutil; result = labutil.K"
READ = "result = open('PARENT/common/k.txt').read()"

STEP = """
    @task(queue={queue!r}, inputs=["gain.txt"], outputs=["out"])
    def function():
        note("step")
        {code}
        Path("out").write_text(result)

    @workflow
    def main():
        if {is_script}:
            options = dict(inputs={inputs}, outputs=["out"], queue={queue!r}, callback_init=lambda *_: note("step"))
            ShellTask("step", "python3 s.py > out", **options)()
        else:
            function()
"""


def run_step(project, code, *, form="script", copy=OLD_COMMON, queue="task", inputs=("gain.txt",)):  # noqa: F811
    """Returns its output. `home` is busy until `other` has tried the step."""
    parent = project.path.rpartition("/")[0]
    code = code.replace("PARENT", parent)
    inputs = [each.replace("PARENT", parent) for each in inputs]
    source = STEP.format(code=code, queue=queue, is_script=form == "script", inputs=inputs)
    project.create(source, FILES | COMMON | {"s.py": f"import os, sys\n{code}\nprint(result, end='')"})
    if copy:
        project.create(source, copy, host="other")
    project.submit(first_on_other=["step"])
    return project.files().get("project/out", b"").decode()


@pytest.mark.parametrize("copy", [None, OLD_COMMON], ids=["no folder", "outdated copy"])
@pytest.mark.parametrize("code", [READ, IMPORT], ids=["file", "module"])
@pytest.mark.parametrize("form", ["script", "function"])
def test_a_step_that_reads_beside_the_project_moves(project, form, code, copy):  # noqa: F811
    assert run_step(project, code, form=form, copy=copy) == "new"
    assert MOVED in project.said
    assert CHANGED not in project.said


CONFIGURED = """
import json, pathlib
config = json.load(open("c.json"))
folder = pathlib.Path(config["folder"]).expanduser()
folder.mkdir(exist_ok=True)
print(*[path.read_text() for path in folder.iterdir()], end="")
(folder / chr(122)).touch()
"""


def run_configured(project, folder, *, queue="task", inputs=(), script=CONFIGURED, config=None):  # noqa: F811
    path = folder if folder.startswith("~") else os.path.normpath(f"{project.path}/{folder}")
    files = {"s.py": script, "c.json": json.dumps(config or {"folder": path}, indent=2)}
    source = STEP.format(code="", queue=queue, is_script=True, inputs=["c.json", *inputs])
    for host, text in (("home", "new"), ("other", "old")):
        project.create(source, files | {"tables/t": text, "../tables/t": text}, host=host)
    project.submit(first_on_other=["step"])
    return project.files()["project/out"].decode()


@pytest.mark.parametrize(
    ("folder", "inputs", "expected"),
    [
        ("tables", (), "new"),
        ("../tables", (), "new"),
        ("tables", ["tables/t"], "new"),
        ("qc", (), ""),
        ("../qc", (), ""),
    ],
)
def test_a_step_whose_settings_name_a_folder_moves(project, folder, inputs, expected):  # noqa: F811
    assert run_configured(project, folder, inputs=inputs) == expected
    assert f"'step' ({folder})" in project.said
    assert not [name for name in project.files("other") if name.endswith("/z")]


COMPILED_READER = (
    "import duckdb, json; folder = json.load(open('c.json'))['folder']; "
    "result = duckdb.sql(f\"select content from read_text('{folder}/t')\").fetchall()[0][0]"
)


@pytest.mark.parametrize("has_copy", [False, True], ids=["no folder", "outdated copy"])
@pytest.mark.parametrize("folder", ["tables", "../tables"])
def test_a_function_whose_compiled_code_reads_such_a_folder_moves(project, folder, has_copy):  # noqa: F811
    pytest.importorskip("duckdb")
    source = STEP.format(code=COMPILED_READER, queue="task", is_script=False, inputs=["c.json"])
    config = FILES | {"c.json": json.dumps({"folder": os.path.normpath(f"{project.path}/{folder}")})}
    project.create(source, config | {f"{folder}/t": "new"})
    if has_copy:
        project.create(source, config | {f"{folder}/t": "old"}, host="other")
    project.submit(first_on_other=["step"])
    assert project.files()["project/out"] == b"new"
    assert f"({folder})" in project.said


@pytest.mark.parametrize(("folder", "queue"), [("~/configured", "task"), ("tables", "far")])
def test_a_folder_in_the_settings_of_a_step_that_stays_is_named(project, folder, queue):  # noqa: F811
    run_configured(project, folder, queue=queue)
    assert f"{OWN_DISK}: inputs on other (" in project.said
    assert f"/{folder.removeprefix('~/')})" in project.said


def test_settings_that_a_step_does_not_use_do_not_move_it(project):  # noqa: F811
    config = {"storage": {"table_dir": f"{project.path}/tables"}, "fit": {"order": 3}}
    script = "import json; print(json.load(open('c.json'))['fit']['order'], end='')"
    assert run_configured(project, "", script=script, config=config) == "3"
    assert project.hosts_of("step") == ["other"]
    assert "note:" not in project.said


@pytest.mark.parametrize("folder", ["store", "new", "project/figs"])
@pytest.mark.parametrize("form", ["script", "function"])
def test_a_step_leaves_no_file_on_another_host_without_a_note(project, form, folder):  # noqa: F811
    code = f"top = 'PARENT/{folder}'; os.makedirs(top, exist_ok=True); result = 'a'; open(top + os.sep + result, 'w')"
    assert run_step(project, code, form=form) == "a"
    assert f"{folder}/a" in project.files()
    assert (f"{folder}/a" in project.files("other")) == (CHANGED in project.said)


def test_a_step_that_cannot_move_gets_a_note(project):  # noqa: F811
    mask = project.hosts["other"].home / "step-mask"
    mask.write_text("own")
    result = run_step(project, f"result = open('{mask}').read()", queue="far")
    mask.unlink()
    assert result == "own"
    assert f"{OWN_DISK}: inputs on other ({mask})" in project.said


def test_a_declared_input_beside_the_project_does_not_move_a_step(project):  # noqa: F811
    assert run_step(project, READ, copy=COMMON, inputs=["PARENT/common/k.txt"]) == "new"
    assert "note:" not in project.said


def test_a_file_above_the_working_folder_is_named_and_removed(project):  # noqa: F811
    code = "os.makedirs('../figout'); open('../figout/x.txt', 'w'); result = 'a'"
    assert run_step(project, code, queue="far") == "a"
    assert "../figout/x.txt" in project.said
    walked = os.walk(project.hosts["other"].tmp)  # `rglob` raises if an ending process removes its folder meanwhile.
    assert not [top for top, folders, _ in walked if "figout" in folders]


def test_the_root_folder_is_no_data():
    record = encode(Record("other", (Dependency(Kind.LISTED, "/", "home"),)))
    assert disk_notes(record, [], "home") == []


@pytest.mark.parametrize("submitter", ["home", "me@laptop"])
def test_a_url_is_no_file_of_the_host(submitter):
    record = encode(Record("other", (Dependency(Kind.READ, "//example.org/data/a.csv", ""),)))
    assert disk_notes(record, [], submitter) == []


GIVEN_PATH = """
from pathlib import Path
from meshflow import NotebookTask, ShellTask, workflow

HERE = str(Path(__file__).parent)
FILES = dict(inputs=["t"], outputs=["out"], queue={queue!r}, callback_init=lambda *_: note("step"))
STEPS = dict(
    env=ShellTask("step", "python s.py", env=dict(ROOT=HERE), **FILES),
    params=NotebookTask("step", "n.ipynb", params=dict(root=HERE), **FILES),
)
flow = workflow(lambda: STEPS[{way!r}](), name="flow")
"""


@pytest.mark.parametrize("queue", ["task", "far"])
@pytest.mark.parametrize("way", ["env", "params"])
def test_a_step_that_is_given_the_path_of_the_project_moves_or_is_named(project, way, queue):  # noqa: F811
    cell = {"cell_type": "code", "metadata": {}, "source": "open('out', 'w').write(open(root + chr(47) + 't').read())"}
    notebook = {
        "nbformat": 4,
        "nbformat_minor": 4,
        "metadata": {},
        "cells": [cell | {"outputs": [], "execution_count": 0}],
    }
    files = {"s.py": f"import os; root = os.environ['ROOT']; {cell['source']}", "n.ipynb": json.dumps(notebook)}
    for host, text in (("home", "new"), ("other", "old")):
        project.create(GIVEN_PATH.format(way=way, queue=queue), files | {"t": text}, host=host)
    project.submit(first_on_other=["step"])
    if queue == "far":
        assert f"{OWN_DISK}: inputs on other ({project.path})" in project.said
    else:
        assert project.files()["project/out"] == b"new"


@pytest.mark.parametrize("copy", [None, "old"])
@pytest.mark.parametrize(
    "options", ["'python src/s.py', env=dict(PYTHONPATH=TOP)", "f'PYTHONPATH={TOP} python src/s.py'"]
)
def test_a_script_imports_the_submitted_module_through_the_path_of_the_project(project, options, copy):  # noqa: F811
    source = f"""
    TOP = str(HERE)
    step = ShellTask("step", {options}, outputs=["out"], callback_init=lambda *_: note("step"))
    flow = workflow(lambda: step(), name="flow")
    """
    script = {"src/s.py": "from src.words import WORD\nopen('out', 'w').write(WORD)"}
    project.create(source, script | {"src/words.py": "WORD = 'new'"})
    if copy:
        project.create(source, script | {"src/words.py": f"WORD = {copy!r}"}, host="other")
    project.submit(first_on_other=["step"])
    assert project.code == 0
    assert project.files()["project/out"] == b"new"
