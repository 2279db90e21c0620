"""Steps get the files of the project that their code names, and the settings files of their tools."""

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import nullcontext
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import pytest

import meshflow
from meshflow.client.argument_sources import layers_of, with_sources
from meshflow.client.client import Client
from meshflow.client.load_task import with_loader
from meshflow.config.parameter_files import CommandArguments
from meshflow.errors import UsageError
from meshflow.protocol.records import State
from meshflow.session.runs.provenance import provenance
from meshflow.volumes.implicit_inputs import MAX_BYTES, MAX_FILES
from tests.patience import PATIENCE_S
from tests.system.real_mesh import eventually
from tests.volumes.pipelines import ran
from tests.volumes.test_project_scripts import CELL, NOTEBOOK, completed, packed, write

pytestmark = pytest.mark.system

FILES = {
    "settings.ini": "[fit]\ngain = 3\n",
    "exclude.txt": "b\n",
    "VERSION": "7\n",
    ".env": "TOKEN=hidden-value\n",
    ".toolrc": "tool\n",
    ".gitignore": "out\n",
    ".Rprofile": "source('conf/setup.R')\n",
    "conf/setup.R": "options(digits = 3)\n",
    "matplotlibrc": "savefig.dpi: 300\n",
    "pyproject.toml": "[project]\n",
    "uv.lock": "version = 1\n",
    "data/a.csv": "1\n",
    "data/b.csv": "2\n",
    "data/deep/c.csv": "3\n",
    "data/deep/d.dat": "4\n",
    "data/1/2/3/4/e.dat": "5\n",
    "5%salt.txt": "",
    "conf/paths.json": '{"mask": "data/deep/d.dat"}',
    "conf/x.json": "[1]",
    "scripts/beside.cfg": "beside",
    "scripts/helper.py": "import os\nFOUND = os.path.exists('exclude.txt')",
    "scripts/check.sh": 'if [ -f exclude.txt ]; then cat data/*.csv "conf/x.json"; fi',
    "scripts/paste.R": """n <- commandArgs(TRUE)[1]
cat(file.exists(file.path("data", paste0(tolower(n), ".csv"))), file.exists(sprintf("conf/%s.json", "x")))""",
    "scripts/list.R": 'cat(list.files("data"), file.exists(file.path("conf", "x.json")), format(pi))',
}
IMPORTS = "import configparser, glob, json, os, subprocess\nfrom pathlib import Path\nCONF = Path('conf')\n"
EXPRESSIONS = {
    "ini": "configparser.ConfigParser().read('settings.ini')",
    "exists": "os.path.exists('exclude.txt')",
    "absent": "os.path.exists('include.txt')",
    "bare": "Path('VERSION').is_file()",
    "dotted": "os.path.isfile('./conf/x.json')",
    "joined": "os.path.exists(os.path.join('conf', 'x.json'))",
    "constant": "(CONF / 'x.json').exists()",
    "formatted": "[os.path.exists(f'data/{name}.csv') for name in 'az']",
    "percent": "[os.path.exists('data/%s.csv' % name) for name in 'az']",
    "format": "[os.path.exists('data/{}.csv'.format(name)) for name in 'az']",
    "suffix": "Path('data/a.txt').with_suffix('.csv').exists()",
    "configured": "os.path.exists(json.load(open('conf/paths.json'))['mask'])",
    "literal": "os.path.exists('5%salt.txt')",
    "separator": "f'{len([])}' + '%s" + "-" * 60 + "' % 1",
    "anywhere": "sorted(Path().rglob('*.dat'))",
    "pattern": "sorted(glob.glob('data/*.csv'))",
    "question": "sorted(glob.glob('data/?.csv'))",
    "method": "sorted(Path('data').glob('*.csv'))",
    "recursive": "sorted(Path('data').rglob('*.csv'))",
    "stars": "sorted(glob.glob('data/**/*.csv', recursive=True))",
    "listdir": "sorted(os.listdir('data'))",
    "iterdir": "sorted(CONF.iterdir())",
    "nested": "'found ' + str(len(glob.glob('data/*.csv')))",
    "loop": "[sorted(glob.glob(folder + '/*.json')) for folder in ['conf']]",
    "child": "subprocess.getoutput('cat exclude.txt')",
    "script": "subprocess.getoutput('sh scripts/check.sh')",
}
SCRIPTS = {
    **{name: f"{IMPORTS}print({text})" for name, text in EXPRESSIONS.items()},
    "module": "import helper\nprint(helper.FOUND)",
    "file": f"{IMPORTS}print((Path(__file__).parent / 'beside.cfg').exists())",
    "sibling": f"{IMPORTS}print(Path(__file__).with_name('beside.cfg').exists())",
    "root": f"{IMPORTS}print((Path(__file__).resolve().parents[1] / 'exclude.txt').exists())",
}
COMMANDS = {
    **{f"py_{name}": f"{sys.executable} scripts/use_{name}.py" for name in SCRIPTS},
    "test": "test -e exclude.txt && echo yes || echo no",
    "cat": "cat data/*.csv",
    "folder": "ls data",
    "cd": "(cd conf && cat x.json)",
    "redirect": "wc -l < exclude.txt",
    "source": ". ./.env; printenv HOME | wc -l",
    "shell": "sh scripts/check.sh",
    "inline": f"{sys.executable} -c \"import os; print(os.path.exists('exclude.txt'))\"",
}
if find_spec("matplotlib"):
    COMMANDS["plot"] = f"{sys.executable} -c \"import matplotlib; print(matplotlib.rcParams['savefig.dpi'])\""
if shutil.which("Rscript"):
    COMMANDS["r"] = "Rscript scripts/list.R"
    COMMANDS["r_paste"] = "Rscript scripts/paste.R A"


@pytest.fixture(scope="module")
def client() -> Iterator[Client]:
    with meshflow.local(2) as client:
        yield client


@pytest.fixture
def top(tmp_path: Path) -> Path:
    write(tmp_path / "project", FILES | {f"scripts/use_{name}.py": text for name, text in SCRIPTS.items()})
    return tmp_path / "project"


def step(name: str, command: str, more: str = "") -> str:
    return f"ShellTask({name!r}, {f'( {command} ) > out/{name}'!r}, outputs=['out/{name}'], {more})()"


def run(client: Client, top: Path, *lines: str) -> Any:
    return client.submit_packed(packed(top, *lines))


def notes(run: Any) -> str:
    return repr(completed(run).notes)


def outputs(top: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in (top / "out").iterdir()}


def test_commands_write_what_they_write_in_the_project(client: Client, top: Path) -> None:
    expected = {name: subprocess.check_output(text, shell=True, cwd=top) for name, text in COMMANDS.items()}
    done = run(client, top, *(step(name, text) for name, text in COMMANDS.items()))
    assert "they did not get" not in notes(done)
    assert outputs(top) == expected
    assert "hidden-value" not in repr(provenance(client, done.view()))


def test_functions_write_what_they_write_in_the_project(client: Client, top: Path) -> None:
    lines = IMPORTS.splitlines()
    for name, text in EXPRESSIONS.items():
        lines += [f"@task(outputs=['out/{name}'])", f"def {name}():"]
        lines += [f"    Path('out/{name}').write_text(str({text}) + '\\n')", f"{name}()"]
    completed(run(client, top, *lines))
    direct = {name: [sys.executable, f"scripts/use_{name}.py"] for name in EXPRESSIONS}
    assert outputs(top) == {name: subprocess.check_output(words, cwd=top) for name, words in direct.items()}


@pytest.mark.parametrize("again", ["submit", "retry"])
def test_a_change_repeats_the_steps_that_use_the_file(client: Client, top: Path, again: str) -> None:
    names = ("py_ini", "py_absent", "py_pattern", "test")
    write(top, {"bin/tool": "#!/bin/sh\necho", "bin/uv": "#!/bin/sh\necho"})
    path = f"env={{'PATH': '{top}/bin:/usr/bin:/bin'}}"
    tools = [step(name, name, path) for name in ("tool", "uv")]
    last = completed(run(client, top, *(step(name, COMMANDS[name]) for name in names), *tools))
    for name, text, repeated in [
        (".gitignore", "other", set()),
        (".~lock.samples.csv#", "open in LibreOffice", set()),
        ("settings.ini", "[other]", {"py_ini"}),
        ("include.txt", "", {"py_absent"}),
        ("data/c.csv", "", {"py_pattern"}),
        ("exclude.txt", None, {"test"}),
        (".toolrc", "edited", {"tool", "uv"}),
        (".newrc", "", {"tool", "uv"}),
        ("uv.lock", "edited", {"uv"}),
    ]:
        if text is None:
            (top / name).unlink()
        else:
            write(top, {name: text})
        plan = meshflow.dry_run(str(top / "flow.py"))
        assert {each.step for each in plan.tasks if each.prospect != "kept"} == repeated, name
        if again == "submit":
            last = run(client, top)
        elif repeated:
            last = last.retry()
        else:
            continue
        assert ran(completed(last)).keys() == repeated, name


def test_a_step_that_lists_its_inputs_gets_no_others(client: Client, top: Path) -> None:
    write(top, {"a.txt": "a\n"})
    done = run(
        client,
        top,
        step("top", "cat *.txt", "inputs=['a.txt']"),
        step("below", "cat data/*.csv", "inputs=['data/a.csv']"),
        step("named", "test -e exclude.txt; cat *.txt", "inputs=['a.txt']"),
        step("all", "nproc > /dev/null; env ls -A", "inputs=['a.txt']"),
    )
    assert "below (data/b.csv), named (5%salt.txt, exclude.txt) and top (5%salt.txt, exclude.txt)" in notes(done)
    assert outputs(top) == {"top": b"a\n", "below": b"1\n", "named": b"a\n", "all": b"a.txt\nout\n"}


def test_a_recursive_search_of_declared_inputs_does_not_stop_at_outputs(client: Client, top: Path) -> None:
    write(top, {"scripts/find.py": "import glob\nprint(glob.glob('**/*.json', recursive=True))", "out/b.json": ""})
    other = "ShellTask('other', 'touch out/b.json', outputs=['out/b.json'])()"
    write(top, {"in/deep/a.json": ""})
    completed(run(client, top, other, step("find", "$python scripts/find.py", "inputs=['in/']")))
    assert outputs(top)["find"] == b"['in/deep/a.json']\n"


def test_a_subcommand_is_not_taken_for_a_folder_of_outputs(client: Client, top: Path) -> None:
    write(top, {"out/old": ""})
    tool = "ShellTask('tool', 'expr out : o > count', outputs=['count'])()"  # An output in `out` would hide the guess.
    done = run(client, top, step("old", "true"), tool)
    assert "they did not get" not in notes(done)


def test_no_step_gets_old_outputs(client: Client, top: Path) -> None:
    write(top, {"out/own": "old", "out/other": "old", "new.txt": "old"})
    done = run(
        client,
        top,
        "ShellTask('own', 'echo new >> out/own; cat out/own', outputs=['out/own'])()",
        step("other", "cat out/own || echo none"),
        "ShellTask('any', 'cat new.txt; echo new | tee -a new.txt', outputs=['./'])()",
    )
    assert "other (out/own)" in notes(done)
    assert "start empty: any (new.txt) and own (out/own)" in notes(done)
    assert notes(done).count("new.txt") == 1
    assert outputs(top) == {"own": b"new\n", "other": b"none\n"}
    assert (top / "new.txt").read_text() == "new\n"

    kept = completed(run(client, top))
    assert "other" not in ran(kept)
    assert "other (out/own)" in notes(kept)
    assert "new.txt" not in notes(kept)


@pytest.mark.parametrize(
    "sidecar",
    ["Path(raw).with_suffix('.json')", "raw.replace('.csv', '.json')", "raw + '.idx'", "f'{raw[:-4]}_meta.json'"],
)
def test_a_row_gets_the_sidecar_of_its_input(client: Client, top: Path, sidecar: str) -> None:
    names = ("a.json", "a.csv.idx", "a_meta.json")
    write(top, {f"data/{name}": "" for name in names})
    write(top, {"scripts/side.py": f"{IMPORTS}import sys\nraw = sys.argv[1]\nprint(os.path.exists({sidecar}))"})
    files = "inputs={'raw': 'data/$n.csv'}, outputs=['out/$n']"
    line = f"ShellTask('side', '$python scripts/side.py $raw > out/$n', {files}).map(find_files('data/$n.csv'))"
    completed(run(client, top, line))
    assert outputs(top) == {"a": b"True\n", "b": b"False\n"}

    write(top, {f"data/b{name[1:]}": "" for name in names})
    assert ran(completed(run(client, top)))["side"] == 1
    assert outputs(top) == {"a": b"True\n", "b": b"True\n"}


def test_a_row_gets_the_optional_file_whose_name_a_shell_computes(client: Client, top: Path) -> None:
    write(top, {"a.skip": "", "scripts/skip.sh": 's=$(basename "$1" .csv)\n[ -e "$s.skip" ] && echo yes || echo no'})
    files = "inputs={'raw': 'data/$n.csv'}, outputs=['out/$n']"
    line = f"ShellTask('skip', 'sh scripts/skip.sh $raw > out/$n', {files}).map(find_files('data/$n.csv'))"
    assert notes(run(client, top, line)) == "[]"
    assert outputs(top) == {"a": b"yes\n", "b": b"no\n"}

    write(top, {"b.skip": ""})
    assert ran(completed(run(client, top)))["skip"] == 1
    assert outputs(top) == {"a": b"yes\n", "b": b"yes\n"}


def test_python_that_misses_a_folder_gets_it(client: Client, top: Path) -> None:
    write(top, {"scripts/has.py": "import os\nprint(os.path.isdir('conf'))"})
    assert "has (conf/)" in notes(run(client, top, step("has", "$python scripts/has.py")))
    assert outputs(top) == {"has": b"True\n"}


def test_no_limit_hides_a_file_that_a_step_names(client: Client, top: Path) -> None:
    endings = [f".e{number:02}" for number in range(60)]
    listed = [f"listed/{number}.txt" for number in range(250)]
    padding = "#" * 300_000
    count = "print(sum(map(os.path.exists, json.load(open('conf/{}.json'))['files'])))"
    scripts = {
        "endings": "\n".join(f"print(os.path.exists(sys.argv[1] + {ending!r}))" for ending in endings),
        "listed": count.format("many"),
        "large": count.format("large"),
        "long": f"{padding}\nprint(os.path.exists('exclude.txt'))",
    }
    write(top, {f"scripts/{name}.py": f"{IMPORTS}import sys\n{text}" for name, text in scripts.items()})
    write(top, dict.fromkeys([*listed, f"data/a.csv{endings[-1]}"], ""))
    write(top, {"conf/many.json": json.dumps({"files": listed})})
    write(top, {"conf/large.json": json.dumps({"remark": padding, "files": ["exclude.txt"]})})
    commands = {name: f"{sys.executable} scripts/{name}.py data/a.csv" for name in scripts}
    expected = {name: subprocess.check_output(text, shell=True, cwd=top) for name, text in commands.items()}
    lines = [step(name, text, "inputs=['data/a.csv']") for name, text in commands.items()]
    lines += [f"TABLE = dict(enumerate({listed}))", "@task(outputs=['out/table'])", "def table():"]
    lines += ["    Path('out/table').write_text(str(sum(Path(each).exists() for each in TABLE.values())))", "table()"]
    lines += [f"LIST = {listed}", "@task(outputs=['out/list'])", "def in_list():"]
    lines += ["    Path('out/list').write_text(str(sum(Path(each).exists() for each in LIST)))", "in_list()"]
    assert notes(run(client, top, *lines)) == "[]"
    assert outputs(top) == expected | {"table": b"250", "list": b"250"}


def test_a_step_gets_each_file_that_a_task_creates_under_a_name_in_its_code(client: Client, top: Path) -> None:
    names = [f"late{number:02}.txt" for number in range(50)]
    write(top, {"scripts/late.py": f"import os\nprint(sum(map(os.path.exists, {names})))"})
    make = f"task(lambda: (HERE / {names[-1]!r}).touch(), name='make')()"
    completed(run(client, top, step("late", "$python scripts/late.py").removesuffix("()") + f"(after={make})"))
    assert outputs(top) == {"late": b"1\n"}


def test_a_step_is_told_of_a_list_with_too_many_files(client: Client, top: Path) -> None:
    listed = [f"listed/{number}.txt" for number in range(MAX_FILES + 1)]
    write(top, dict.fromkeys(listed, "") | {"conf/many.json": json.dumps(listed)})
    assert "list (listed/0.txt" in notes(run(client, top, step("list", "$python -c pass conf/many.json")))


def test_a_step_is_told_of_a_list_with_too_many_bytes(client: Client, top: Path) -> None:
    listed = [f"listed/{number}.txt" for number in range(3)]
    write(top, dict.fromkeys(listed, "") | {"conf/many.json": json.dumps(listed)})
    for name in listed:
        os.truncate(top / name, MAX_BYTES // 2)
    assert "list (listed/0.txt" in notes(run(client, top, step("list", "$python -c pass conf/many.json")))


@pytest.mark.parametrize("count", [20, MAX_FILES + 1])
def test_a_row_does_not_get_the_listed_files_of_other_rows(client: Client, top: Path, count: int) -> None:
    listed = [f"raw/s{number}.csv" for number in range(count)]
    write(top, dict.fromkeys(listed, "") | {"rows.csv": "sample,path\na,raw/s0.csv\nb,raw/s1.csv\n"})
    lines = ["import os; from meshflow import read_rows", f"FILES = {[*listed, 'conf/x.json']}"]
    lines += ["@task(inputs={'raw': '$path'}, outputs={'out': 'out/$sample'})", "def fit(raw, out):"]
    count_files = "sum(len(getattr(os, 'listdir')(os.open(x, os.O_NOATIME))) for x in ('raw', 'conf'))"  # Unnoticed.
    lines += [f'    Path(out).write_text(f"{{FILES.index(str(raw))}} {{{count_files}}}")']
    assert notes(run(client, top, *lines, "fit.map(read_rows('rows.csv'))")) == "[]"
    assert outputs(top) == {"a": b"0 2", "b": b"1 2"}


def test_text_tools_do_not_follow_the_names_in_a_file(client: Client, top: Path) -> None:
    listed = [f"listed/{number}.txt" for number in range(MAX_FILES + 1)]
    write(top, dict.fromkeys(listed, "") | {"labels.json": json.dumps(listed), "one.json": '"data/a.csv"'})
    name = "tr -d '\"' < one.json"
    following = {"xargs": f"{name} | xargs cat", "inner": f"cat $$({name})", "input": f"cat < $$({name})"}
    following["loop"] = f"for each in $$({name}); do cat $$each; done"
    following["shell"] = f"{name} | sed 's/^/cat /' | sh"
    lines = [step(key, text, "inputs=['one.json']") for key, text in following.items()]
    lines.append(step("count", "cat labels.json | wc -l", "inputs=['labels.json']"))
    assert notes(run(client, top, *lines)) == "[]"
    assert outputs(top) == dict.fromkeys(following, b"1\n") | {"count": b"0\n"}


def test_a_step_with_many_inputs_gets_their_sidecars(client: Client, top: Path) -> None:
    write(top, {f"many/{number}.csv": "" for number in range(60)} | {"many/7.json": "", "many/other.json": ""})
    count = "import os, sys\nprint(sum(os.path.exists(raw[:-4] + '.json') for raw in sys.argv[1:]))"
    write(top, {"scripts/count.py": count})
    line = step("count", "$python scripts/count.py $raw", "inputs={'raw': 'many/*.csv'}")
    completed(run(client, top, line))
    assert outputs(top) == {"count": b"1\n"}
    write(top, {"many/8.json": ""})
    completed(run(client, top))
    assert outputs(top) == {"count": b"2\n"}


@pytest.mark.parametrize(
    ("file", "command", "tool"),
    [
        (".Rprofile", "Rscript -e 'cat(getOption(\"digits\"))'", "Rscript"),
        (".env", "$python scripts/env.py", "dotenv"),
        ("matplotlibrc", "$python scripts/plot.py", "matplotlib"),
    ],
)
def test_an_edited_settings_file_repeats_a_step_without_files(
    client: Client, top: Path, monkeypatch: pytest.MonkeyPatch, file: str, command: str, tool: str
) -> None:
    if not (find_spec(tool) if command.startswith("$python") else shutil.which(tool)):
        pytest.skip(f"needs {tool}")
    monkeypatch.chdir(top)
    write(top, {"scripts/env.py": "import dotenv\nprint(dotenv.dotenv_values('.env')['A'])"})
    write(top, {"scripts/plot.py": "import matplotlib\nprint(int(matplotlib.rcParams['savefig.dpi']))"})
    text = {".Rprofile": "options(digits = {})\n", ".env": "A={}\n", "matplotlibrc": "savefig.dpi: {}\n"}[file]
    line = f"return ShellTask('show', {command!r}, arg='shown', cache=True)()"
    for value, is_repeated in [(7, True), (7, False), (5, True)]:
        if is_repeated:
            write(top, {file: text.format(value)})
        done = completed(run(client, top, line))
        assert int(done.result()["shown"]) == value
        assert bool(ran(done)) == is_repeated


@pytest.mark.parametrize("reason", ["size", "outputs"])
def test_a_pattern_that_cannot_be_supplied_stops_the_step(client: Client, top: Path, reason: str) -> None:
    lines = [step("cat", "cat data/*.csv")]
    if reason == "size":
        os.truncate(top / "data/a.csv", 2**30)
    else:
        lines.append("ShellTask('make', 'echo 2 > data/b.csv', outputs=['data/b.csv'])()")
    failed = run(client, top, *lines)
    assert failed.wait(PATIENCE_S) is not State.COMPLETED
    assert "declare 'data/*.csv' in inputs=" in failed.reason


def test_a_step_on_another_volume_names_what_it_has_not_got(client: Client, top: Path) -> None:
    (top.parent / "data").mkdir()
    assert "test (exclude.txt)" in notes(run(client, top, step("test", COMMANDS["test"], "volume=DATA")))


@pytest.mark.skipif(not shutil.which("strace"), reason="needs strace")
def test_a_trace_reports_a_failed_lookup(client: Client, top: Path) -> None:
    command = "test -e $$(echo edulcxe | rev).txt || echo no"
    assert "hidden (exclude.txt)" in notes(run(client, top, step("hidden", command, "trace=True")))


HIDDEN = "Path('txt.edulcxe'[::-1])"
PROBES = {
    "path": f"{HIDDEN}.exists()",
    "file": f"{HIDDEN}.is_file()",
    "text": f"os.path.isfile(str({HIDDEN}))",
    "caught": f"import contextlib\nwith contextlib.suppress(OSError): open({HIDDEN})",
}


def probing_function(code: str) -> list[str]:
    lines = [*IMPORTS.splitlines(), "@task(outputs=['out/hidden'], cache=True)", "def hidden():"]
    return [*lines, *(f"    {line}" for line in code.splitlines()), "    Path('out/hidden').touch()", "hidden()"]


@pytest.mark.parametrize("probe", PROBES)
def test_a_script_that_misses_a_file_by_a_computed_name_gets_it(client: Client, top: Path, probe: str) -> None:
    write(top, {"scripts/probe.py": f"{IMPORTS}{PROBES[probe]}\n"})
    line = step("hidden", "$python scripts/probe.py", "cache=True")
    assert "looked for: hidden (exclude.txt)" in notes(run(client, top, line))
    assert not ran(completed(run(client, top)))


@pytest.mark.parametrize("probe", PROBES)
def test_a_function_that_misses_a_file_by_a_computed_name_fails(client: Client, top: Path, probe: str) -> None:
    failed = run(client, top, *probing_function(PROBES[probe]))
    assert failed.wait(PATIENCE_S) is State.FAILED
    assert "has looked for exclude.txt" in failed.reason
    assert not (top / "out/hidden").exists()


@pytest.mark.parametrize("code", ["Path('txt.enon'[::-1]).exists()", f"{HIDDEN}.write_text('')\n{HIDDEN}.unlink()"])
def test_a_function_does_not_miss_absent_files_or_its_scratch(client: Client, top: Path, code: str) -> None:
    assert notes(run(client, top, *probing_function(code))) == "[]"
    assert not ran(completed(run(client, top)))


def test_a_scratch_file_of_a_script_is_not_missed(client: Client, top: Path) -> None:
    write(top, {"scripts/own.py": f"{IMPORTS}own = {HIDDEN}\nown.exists()\nown.write_text('')\nown.unlink()"})
    assert notes(run(client, top, step("own", "$python scripts/own.py"))) == "[]"


def test_a_command_finds_its_search_path_unset(client: Client, top: Path) -> None:
    completed(run(client, top, step("path", "$python scripts/use_file.py; echo $${PYTHONPATH:-lib}")))
    assert outputs(top)["path"].split()[-1] == b"lib"


def test_a_watched_script_keeps_its_own_sitecustomize(client: Client, top: Path, tmp_path: Path) -> None:
    write(tmp_path / "site", {"sitecustomize.py": "OWN = 1"})
    code = "import os, pickle, sitecustomize, sys\nprint(sitecustomize.OWN, sys.path[1], pickle.dumps(os.path.exists))"
    write(top, {"scripts/own.py": code})
    env = {"PYTHONPATH": str(tmp_path / "site")}
    completed(run(client, top, step("own", f"{sys.executable} scripts/own.py", f"env={env}")))
    assert outputs(top)["own"] == subprocess.check_output([sys.executable, "scripts/own.py"], cwd=top, env=env)


def test_a_notebook_that_climbs_starts_in_its_own_folder(client: Client, top: Path) -> None:
    pytest.importorskip("nbclient")
    cells = {
        "up": "open(result, 'w').write(open('../data/a.csv').read() + open('../exclude.txt').read())",
        "top": "import sys\nsys.path.append('..')\nopen(result, 'w').write(open('data/a.csv').read())",
    }
    lines = []
    for name, text in cells.items():
        write(top, {f"notebooks/{name}.ipynb": json.dumps(NOTEBOOK | {"cells": [CELL | {"source": text}]})})
        files = f"inputs=['data/a.csv'], outputs={{'result': 'out/{name}'}}, params=['result']"
        lines.append(f"NotebookTask({name!r}, 'notebooks/{name}.ipynb', {files})()")
    completed(run(client, top, *lines))
    assert outputs(top) == {"up": b"1\nb\n", "top": b"1\n"}


@pytest.mark.parametrize(
    ("move", "start"),
    [
        ("", "../"),
        ("os.chdir('..')", ""),
        ("%cd ..", ""),
        ("os.chdir(Path.cwd().parent)", ""),
        ("os.chdir('data')\nos.chdir('..')", ""),
    ],
)
def test_a_notebook_without_files_does_so_too(
    client: Client, top: Path, monkeypatch: pytest.MonkeyPatch, move: str, start: str
) -> None:
    pytest.importorskip("nbclient")
    monkeypatch.chdir(top)
    cell = CELL | {"source": f"{IMPORTS}{move}\ncount = len(glob.glob('{start}data/*.csv'))"}
    write(top, {"notebooks/up.ipynb": json.dumps(NOTEBOOK | {"cells": [cell]})})
    done = completed(run(client, top, "return NotebookTask('up', 'notebooks/up.ipynb', results=['count'])()"))
    assert done.result()["count"] == 2


def test_a_row_gets_a_file_at_the_top_whose_name_it_computes(client: Client, top: Path) -> None:
    write(top, {"gain1.txt": "7"})
    read = "ShellTask('read', '(cat gain$n.txt || echo missing) > out/$n', outputs=['out/$n'])"
    completed(run(client, top, read + ".map([{'n': 1}])"))
    assert outputs(top) == {"1": b"7"}


def test_a_function_returns_absolute_paths_of_the_project(client: Client, top: Path) -> None:
    lines = ["@task(inputs=['data/a.csv'])", "def locate():", "    path = Path('data/a.csv').resolve()"]
    lines += ["    return {'path': path, 'all': [str(path), 'other']}", "return locate()"]
    path = top / "data/a.csv"
    assert completed(run(client, top, *lines)).result() == {"path": path, "all": [str(path), "other"]}


def test_the_dry_run_reports_a_missing_script(top: Path) -> None:
    made = "ShellTask('made', ['echo true > a.sh', 'sh a.sh'], log='made.log')()"
    packed(top, step("typo", "$python scripts/cuont.py"), made)
    (typo, other) = meshflow.dry_run(str(top / "flow.py")).tasks
    assert "scripts/cuont.py" in str(typo)
    assert "a.sh" not in str(other)


@pytest.mark.parametrize("data", ["", "workflow/"], ids=["at the top", "beside the script"])
def test_a_script_in_a_subfolder_finds_its_inputs(
    client: Client, top: Path, monkeypatch: pytest.MonkeyPatch, data: str
) -> None:
    monkeypatch.chdir(top)
    write(top, {"samples.csv": "sample\na\n", "raw/a": "top", f"{data}raw/a": data or "top"})
    copy = "ShellTask('copy', 'cp raw/$sample out/$sample', inputs=['raw/$sample'], outputs=['out/$sample'])"
    first = completed(run(client, top / "workflow", f"{copy}.map(read_rows('samples.csv'))"))
    assert outputs(top / data) == {"a": (data or "top").encode()}

    write(top, {f"{data}raw/a": "scheduled"})
    completed(client.submit_packed(with_loader(packed(top / "workflow"), {})))
    assert outputs(top / data) == {"a": b"scheduled"}

    write(top, {f"{data}raw/a": "watched"})
    watch = client.schedules.watch("*.csv", "workflow/flow.py", existing=True, quiet_for=0.1)
    last = eventually(lambda: next(each.last for each in client.schedules.all() if each.id == watch.id), "a run")
    completed(client.run(last.run))
    client.schedules.remove(watch.id)
    assert outputs(top / data) == {"a": b"watched"}

    write(top, {f"{data}raw/a": "retried"})
    monkeypatch.chdir(top.parent)
    completed(first.retry())
    assert outputs(top / data) == {"a": b"retried"}


COPY = "copy = ShellTask('copy', 'cat $raw > out/a', inputs={'raw': 'data/$sample.csv'}, outputs=['out/a'])"
WRITE = "copy = ShellTask('copy', 'echo 1 > out/$sample', outputs=['out/$sample'])"


@pytest.mark.parametrize(
    "lines",
    [
        [step("a", "cat data/a.csv")],
        [COPY, "task(lambda: copy(sample='a').result(), name='outer')()"],
        [
            COPY.replace("$sample", "new"),
            "copy(after=task(lambda: open('data/new.csv', 'w').write('1\\n'), name='new')())",
        ],
    ],
    ids=["implicit input", "called step", "input that a task writes"],
)
def test_a_script_in_a_subfolder_uses_the_top_without_a_declared_input_there(
    client: Client, top: Path, monkeypatch: pytest.MonkeyPatch, lines: list[str]
) -> None:
    monkeypatch.chdir(top)
    completed(run(client, top / "workflow", *lines))
    assert outputs(top) == {"a": b"1\n"}
    assert not (top / "workflow/out").exists()


def test_a_script_keeps_its_folder_if_its_steps_only_write(
    client: Client, top: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.chdir(top)
    look = "task(lambda row: open('out/a').read(), name='look')(copy(sample='a'))"
    packed(top / "workflow", WRITE, look)
    assert "'out/a'" in caplog.text
    caplog.clear()

    write(top, {"samples.csv": "sample\na\n", "out/a": "of the top"})
    completed(run(client, top / "workflow", WRITE, "copy.map(read_rows('samples.csv'))"))
    assert outputs(top / "workflow") == {"a": b"1\n"}
    assert outputs(top) == {"a": b"of the top"}
    assert "out/a" not in caplog.text


def test_a_script_warns_if_earlier_runs_have_left_its_outputs_at_the_top(
    top: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.chdir(top)
    write(top, {"out/a": "earlier"})
    packed(top / "workflow", WRITE, "copy(sample='a')")
    assert "will not be updated" not in caplog.text
    (top / ".meshflow").mkdir(exist_ok=True)
    packed(top / "workflow", WRITE, "copy(sample='a')")
    assert f"{top}/out/a will not be updated" in caplog.text


@pytest.mark.parametrize(
    ("command", "inputs", "typed", "is_refused"),
    [
        ("cat params.yaml", ["params.yaml"], {"tool": "other"}, True),
        ("cat params.yaml", [], {"tool": "other"}, True),
        ("cat params.yaml", [], {}, False),
        ("cat params.yaml; echo $tool", [], {"tool": "other"}, False),
        ("echo", [], {"tool": "other"}, False),
    ],
)
def test_no_step_misses_an_override_of_the_parameter_file(
    top: Path, command: str, inputs: list[str], typed: dict[str, str], is_refused: bool
) -> None:
    write(top, {"params.yaml": "tool: count"})
    arguments = CommandArguments([("", str(top / "params.yaml"))], typed)
    submission = packed(top, step("train", command, f"inputs={inputs}"), arguments=arguments)
    with pytest.raises(UsageError, match="override of tool") if is_refused else nullcontext():
        with_sources(submission, layers_of(arguments))


def test_steps_that_share_a_script_do_not_get_the_files_of_each_other(client: Client, top: Path) -> None:
    script = "import sys\nTABLE = 'out/first'\nprint(sys.argv[1:] and open(f'data/{sys.argv[1]}.csv').read())"
    write(top, {"scripts/both.py": script})
    first = step("first", "$python scripts/both.py a", "inputs=['data/a.csv']")
    completed(run(client, top, first, step("second", "$python scripts/both.py")))
    write(top, {"data/c.csv": ""})
    assert not ran(completed(run(client, top)))
    assert notes(run(client, top, first, step("third", "$python scripts/both.py"))) == "[]"


def test_a_settings_file_that_a_step_writes_is_an_output(client: Client, top: Path) -> None:
    make = "ShellTask('make', 'echo tool > .toolrc', outputs=['.toolrc'])()"
    assert "use (.toolrc)" in notes(run(client, top, make, step("use", "nproc")))


def test_the_unnamed_outputs_of_one_step_hide_no_files_from_the_others(client: Client, top: Path) -> None:
    write(top, {"sample-2.txt": "computed\n"})
    lines = (
        "ShellTask('any', 'echo 1 > figure.svg', outputs=['./'])()",
        step("named", "cat exclude.txt || echo none"),
        step("computed", "cat sample-`expr 1 + 1`.t`echo xt`"),
    )
    assert "did not get" not in notes(run(client, top, *lines))
    assert outputs(top) == {"named": b"b\n", "computed": b"computed\n"}


@pytest.mark.parametrize("name", ["table.csv", "`echo table`.`echo csv`"])
def test_an_undeclared_use_of_an_unnamed_output_is_told_in_each_run(client: Client, top: Path, name: str) -> None:
    write(top, {"table.csv": "old\n"})
    lines = f"ShellTask('any', 'echo new > {name}', outputs=['./'])()", step("use", "cat table.csv || true")
    assert "(table.csv" in notes(run(client, top, *lines))
    assert "(table.csv" in notes(run(client, top))


def test_a_declared_script_of_the_only_step_with_unnamed_outputs_has_its_modules(client: Client, top: Path) -> None:
    write(top, {"one.py": "import helper\nopen('made', 'w').write(helper.WORD)", "helper.py": "WORD = 'word'"})
    task = "ShellTask('s', '$python $name.py', inputs=['$name.py'], outputs=['./'])"
    completed(run(client, top, f"{task}.map([{{'name': 'one'}}])"))
    assert (top / "made").read_text() == "word"


def test_the_import_of_a_namespace_package_is_no_listing(client: Client, top: Path) -> None:
    files = {"src/steps/a.py": "from src.tools.words import WORD\nprint(WORD)", "src/tools/words.py": "WORD = 1"}
    write(top, files | {"src/other/b.py": ""})
    assert notes(run(client, top, step("a", "$python src/steps/a.py", "env={'PYTHONPATH': '.'}"))) == "[]"


def test_a_script_whose_only_source_is_a_sheet_above_it_says_where_it_writes(
    client: Client, top: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.chdir(top)
    write(top, {"samples.csv": "sample\na\n"})
    completed(run(client, top / "workflow", WRITE, "copy.map(read_rows('samples.csv'))"))
    assert caplog.text.count(f"the steps write to {top}/workflow") == 1
    packed(top / "workflow")
    assert caplog.text.count("the steps write to") == 1


def test_a_script_goes_on_writing_above_itself_after_its_outputs_were_removed(
    client: Client, top: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(top)
    write(top, {"samples.csv": "sample\na\n", ".meshflow/.gitignore": "*"})
    completed(run(client, top / "workflow", WRITE, "copy.map(read_rows('samples.csv'))"))
    assert outputs(top) == {"a": b"1\n"}


@pytest.mark.parametrize(
    ("label", "body", "expected"),
    [("made", "", b"out/made\n"), ("other", "", b"out/made\n"), ("other", "; return 'result'", b"result\n")],
)
def test_a_function_with_an_output_is_a_keyword_argument_like_a_command(
    client: Client, top: Path, label: str, body: str, expected: bytes
) -> None:
    lines = (
        f"@task(outputs={{{label!r}: 'out/made'}})",
        f"def make(): Path('out/made').touch(){body}",
        "ShellTask('use', 'echo $made > out/use', outputs=['out/use'])(made=make())",
    )
    completed(run(client, top, *lines))
    assert outputs(top)["use"] == expected
