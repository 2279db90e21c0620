"""A kept step is never reused without a note after a change in a folder that its settings name."""

import os
import shutil
import subprocess
import sys

import pytest

import meshflow
from meshflow.dependencies import possible_inputs
from meshflow.dependencies.path_words import names_home, words_of
from meshflow.dependencies.recording import ScriptUse
from meshflow.dependencies.versions import Versions
from tests.volumes.pipelines import ran
from tests.volumes.test_cached_scripts import HEAD, MAY_READ
from tests.volumes.test_implicit_inputs import notes, outputs, run
from tests.volumes.test_project_scripts import completed, packed, write

pytestmark = pytest.mark.system

CONFIG = HEAD + "config = json.load(open('config.json'))\n"


@pytest.fixture(scope="module")
def client():
    with meshflow.local(2) as client:
        yield client


@pytest.fixture
def top(tmp_path, monkeypatch):
    folders = {"ref_dir": "disk/ref", "raw_dir": "disk/raw", "out_dir": "study/out", "root": "study"}
    config = ",\n".join(f'"{key}": "{tmp_path / name}"' for key, name in folders.items())
    write(tmp_path, {"disk/ref/gain": "1", "disk/raw/a.csv": "a", "disk/raw/mask.dat": "1", "study/tables/t": "1"})
    write(tmp_path / "study", {"config.json": f"{{\n{config}\n}}", "in.txt": "", "out/o": ""})
    write(tmp_path / "study", {"paths.env": f"REF={tmp_path}/disk/ref\n"})
    monkeypatch.chdir(tmp_path / "study")
    return tmp_path / "study"


def step(command, *inputs):
    return f"ShellTask('s', {command + ' > out/o'!r}, inputs={['in.txt', *inputs]}, outputs=['out/o'], cache=True)()"


SCRIPTS = {
    "python": (sys.executable, "a.py", CONFIG + "print(Path(config['ref_dir'], 'gain').read_text())"),
    "shell": ("bash", "a.sh", 'cat "$(sed s/REF=// paths.env)/gain"'),
    "R": ("Rscript", "a.R", 'readRenviron("paths.env")\ncat(readLines(file.path(Sys.getenv("REF"), "gain")))'),
}


@pytest.mark.parametrize("declared", [("config.json", "paths.env"), ()])
@pytest.mark.parametrize("case", SCRIPTS)
def test_an_edit_is_named_and_remake_gives_the_result_of_the_shell(client, top, case, declared):
    program, name, text = SCRIPTS[case]
    if shutil.which(program) is None:
        pytest.skip(f"{program} is not installed")
    write(top, {name: text})
    completed(run(client, top, step(f"{program} {name}", *declared)))
    assert notes(run(client, top)) == "[]"
    write(top.parent, {"disk/ref/gain": "2"})
    assert f"{top.parent}/disk/ref/ {MAY_READ}" in notes(run(client, top))
    completed(client.submit_packed(packed(top), remake=True))
    assert outputs(top) == {"o": subprocess.check_output([program, name])}


@pytest.mark.parametrize("is_step", [True, False])
def test_the_settings_of_an_installed_program_count(client, top, is_step):
    write(top, {"tool.cfg": f"{top.parent}/disk/ref\n"})
    command = "xargs --arg-file=tool.cfg grep -rh ''"
    completed(run(client, top, step(command) if is_step else f"ShellTask('s', {command!r}, cache=True)()"))
    write(top.parent, {"disk/ref/gain": "2"})
    assert f"{top.parent}/disk/ref/ {MAY_READ}" in notes(run(client, top))


def test_unused_settings_and_folders_with_declared_files_give_no_note(client, top):
    write(top, {"a.py": CONFIG + "print(Path(config['raw_dir'], sys.argv[1]).read_text(), config['out_dir'])"})
    completed(run(client, top, step("$python a.py a.csv", "config.json", f"{top.parent}/disk/raw/a.csv")))
    write(top.parent, {"disk/ref/gain": "2", "disk/raw/b.csv": "b", "study/out/later": "", "study/notes": ""})
    again = completed(run(client, top))
    assert not ran(again)
    assert notes(again) == "[]"


@pytest.mark.parametrize(
    ("path", "edited", "named"),
    [
        ("config['raw_dir'], 'mask.dat'", "disk/raw/mask.dat", "disk/raw/mask.dat"),
        ("config['root'], 'tables', chr(116)", "study/tables/t", "study/tables/"),
    ],
)
def test_a_named_part_of_a_folder_with_declared_files_counts(client, top, path, edited, named):
    write(top, {"a.py": CONFIG + f"print(Path({path}).read_text())"})
    completed(run(client, top, step("$python a.py", "config.json", f"{top.parent}/disk/raw/a.csv")))
    write(top.parent, {edited: "2"})
    assert f"{top.parent}/{named} {MAY_READ}" in notes(run(client, top))


def test_a_retry_notices_the_edit_without_the_cache(client, top):
    write(top, {"a.py": SCRIPTS["python"][2]})
    done = completed(run(client, top, step("$python a.py").replace("cache=True", "cache=False")))
    write(top.parent, {"disk/ref/gain": "2"})
    completed(done.retry(remake=True))
    assert outputs(top) == {"o": b"2\n"}


def test_an_edit_behind_a_link_in_the_folder_is_named(client, top):
    write(top.parent, {"other/v2/gain": "1"})
    (top.parent / "disk/ref/current").symlink_to(top.parent / "other/v2")
    write(top, {"a.py": CONFIG + "print(Path(config['ref_dir'], 'current', 'gain').read_text())"})
    completed(run(client, top, step("$python a.py")))
    assert notes(run(client, top)) == "[]"
    write(top.parent, {"other/v2/gain": "22"})
    assert f"an earlier state of {top.parent}/disk/ref " in notes(run(client, top))


@pytest.mark.parametrize("start", ["$HOME/{from_home}", "${{HOME}}/{from_home}", "{top}"])
def test_the_default_of_a_variable_counts(client, top, start):
    start = start.format(top=top.parent, from_home=os.path.relpath(top.parent, os.path.expanduser("~")))
    write(top, {"c.sh": f'REF="${{REF:-{start}/disk/ref}}"', "a.sh": '. ./c.sh; cat "$REF/$1"'})
    completed(run(client, top, step("bash a.sh gain")))
    write(top.parent, {"disk/ref/gain": "2"})
    assert f"{top.parent}/disk/ref/" in notes(run(client, top)) or outputs(top) == {"o": b"2"}


@pytest.mark.parametrize("is_step", [True, False])
def test_the_folders_in_a_makefile_count(client, top, is_step):
    folder = f"$(HOME)/{os.path.relpath(top.parent, os.path.expanduser('~'))}" if is_step else "../.."
    write(top, {"src/Makefile": f"FLAGS = -I{folder}/disk/ref\nall:\n\t@cat $(FLAGS:-I%=%)/gain\n"})
    command = "make -s -C src"
    completed(run(client, top, step(command) if is_step else f"ShellTask('s', {command!r}, cache=True)()"))
    write(top.parent, {"disk/ref/gain": "2"})
    assert f"{top.parent}/disk/ref/ {MAY_READ}" in notes(run(client, top))


def test_a_setting_without_quotes_may_have_a_space(tmp_path):
    write(tmp_path, {"My Data/a": "", "c.yaml": f"folder: {tmp_path}/My Data  # raw\n"})
    use = ScriptUse("", (), (), (), may_use_any_file=False)
    assert f"{tmp_path}/My Data" in words_of(use, [f"{tmp_path}/c.yaml"], (), ()).absolute


def test_the_last_file_of_a_very_large_folder_counts(tmp_path, monkeypatch):
    monkeypatch.setattr(possible_inputs, "_MAX_ENTRIES", 2)
    write(tmp_path, dict.fromkeys("abc", "1"))
    versions = possible_inputs.versions_of([str(tmp_path)], "run")
    assert not Versions().differences(versions)
    write(tmp_path, {"c": "22"})
    assert Versions().differences(versions)


SPELLINGS = {
    "pattern": ("{top}/disk/ref/g*", "open(glob.glob(value)[0])"),
    "prefix": ("{top}/disk/ref/ga", "open(value + 'in')"),
    "URL": ("sqlite:///{top}/disk/ref/gain", "open(value[10:])"),
    "variable": ("${{HOME}}/{from_home}/disk/ref", "open(os.path.expandvars(value) + os.sep + 'ga' + 'in')"),
}


@pytest.mark.parametrize("case", SPELLINGS)
def test_no_spelling_of_a_path_hides_an_edit(client, top, case):
    spelling, opened = SPELLINGS[case]
    value = spelling.format(top=top.parent, from_home=os.path.relpath(top.parent, os.path.expanduser("~")))
    text = f"value = open('paths.env').read().partition('=')[2]\nprint({opened}.read())"
    write(top, {"paths.env": f"GAIN={value}", "a.py": HEAD + text})
    completed(run(client, top, step("$python a.py")))
    write(top.parent, {"disk/ref/gain": "2"})
    assert f"{top.parent}/disk/ref/" in notes(run(client, top))


@pytest.mark.parametrize(
    "path", ["Path(__file__).parent / 'conf' / 'paths.json'", "json.load(open('main.json'))['paths']"]
)
def test_settings_that_the_step_gets_without_naming_them_count(client, top, path):
    text = f"config = json.load(open({path}))\nprint(Path(config['ref_dir'], 'gain').read_text())"
    write(top, {"conf/paths.json": (top / "config.json").read_text(), "main.json": '{"paths": "conf/paths.json"}'})
    write(top, {"a.py": HEAD + text})
    completed(run(client, top, step("$python a.py")))
    write(top.parent, {"disk/ref/gain": "2"})
    assert f"{top.parent}/disk/ref/ {MAY_READ}" in notes(run(client, top))


def test_a_search_of_all_folders_names_the_matches_that_the_step_lacks(client, top):
    write(top, {"raw/a.csv": "", "other/b.csv": ""})
    assert "other/b.csv" in notes(run(client, top, step("find . -name '*.csv'", "raw/a.csv")))


@pytest.mark.parametrize("is_step", [True, False])
@pytest.mark.parametrize("name", ["later/gain", "later"])
def test_a_path_that_appears_later_is_named(client, top, is_step, name):
    write(top, {"c.yaml": f"folders: [{top.parent}/disk/later, none]", "a.py": "open('c.yaml')"})
    completed(run(client, top, step("$python a.py") if is_step else "ShellTask('s', '$python a.py', cache=True)()"))
    write(top.parent / "disk", {name: "1"})
    assert f"{top.parent}/disk/later" in notes(run(client, top))


def test_a_control_sample_beside_the_declared_one_is_named(client, top):
    write(top.parent, {"disk/raw/blank.csv": "1"})
    write(top, {"a.py": CONFIG + "control = 'blank'\nprint(Path(config['raw_dir'], control + '.csv').read_text())"})
    completed(run(client, top, step("$python a.py", f"{top.parent}/disk/raw/a.csv")))
    write(top.parent, {"disk/raw/blank.csv": "2"})
    assert f"{top.parent}/disk/raw/blank.csv {MAY_READ}" in notes(run(client, top))


@pytest.mark.parametrize(
    "code",
    [
        'os.path.join(os.environ["HOME"], "data")',
        'file.path(Sys.getenv("HOME"), "data")',
        "Path(getenv('HOME')) / 'data'",
    ],
)
def test_the_variable_for_the_home_folder_begins_a_path(tmp_path, code):
    write(tmp_path, {"a.py": code})
    use = ScriptUse("", (f"{tmp_path}/a.py",), (), (), may_use_any_file=False)
    assert names_home(code)
    assert words_of(use, (), (), ()).absolute == {os.path.expanduser("~/data")}
