"""Where the working directory of a step differs from the project, it gets the same result or the run says so."""

import shutil
import subprocess

import pytest

import meshflow
from meshflow.dependencies import python_mentions
from meshflow.dependencies.mentions import CommandMentions
from tests.volumes.pipelines import ran
from tests.volumes.test_implicit_inputs import notes, outputs, run, step
from tests.volumes.test_project_scripts import completed, packed, write

pytestmark = pytest.mark.system


@pytest.fixture(scope="module")
def client():
    with meshflow.local(2) as client:
        yield client


@pytest.fixture
def top(tmp_path):
    write(tmp_path / "study-7", {"in/a.txt": "a\n"})
    return tmp_path / "study-7"


def test_the_working_directory_has_the_name_of_the_project(client, top):
    assert notes(run(client, top, step("name", "basename `pwd`"))) == "[]"
    assert outputs(top) == {"name": b"study-7\n"}


def test_an_unquoted_working_directory_works_in_a_project_with_any_name(client, tmp_path):
    top = tmp_path / "My study: 2"
    completed(run(client, top, step("name", "cd `pwd` && basename `pwd`")))
    assert outputs(top) == {"name": b"My_study__2\n"}


def test_appending_to_an_existing_output_is_told(client, top):
    lines = (
        "ShellTask('ledger', 'echo new >> $o; echo 1 > $p', outputs={'o': 'out/ledger', 'p': 'out/plain'})()",
        "ShellTask('fresh', 'rm -f $o; echo new >> $o 2>> $log', outputs={'o': 'out/fresh'}, log='fresh.log')()",
        "ShellTask('first', 'echo new >> out/first', outputs=['out/first'])()",
        "@task(outputs={'table': 'out/table'})",
        "def table(table):",
        "    with open(table, 'a') as file: file.write('new')",
        "table()",
    )
    write(top, {f"out/{name}": "old\n" for name in ("ledger", "plain", "fresh", "table")})
    assert "empty: ledger (out/ledger) and table (out/table);" in notes(run(client, top, *lines))
    assert notes(run(client, top)) == "[]"


@pytest.mark.parametrize(
    ("code", "appended"),
    [
        ("open('a.txt', 'a')", {"a.txt"}),
        ("open('a.txt', 'w'); open('a.txt', 'a')", set()),
        ("Path('a.txt').open('w'); Path('a.txt').open('a')", set()),
        ("Path('a.txt').unlink(); Path('a.txt').open(mode='ab')", set()),
        ("(Path('out') / f'{x}.txt').open('a')", {"out/*.txt"}),
        ("open('a'); table.get('x', 'a')", set()),
        ("frame.to_csv('a.csv', mode='a')", {"a.csv"}),
        ("h5py.File(sys.argv[1], 'a')", {"*"}),
        ("db = sqlite3.connect('a.db'); db.execute('create table if not exists t (x)')", {"a.db"}),
        ("frame.to_sql('t', sqlite3.connect('a.db'), if_exists='append')", {"a.db"}),
        ("sqlite3.connect('a.db').execute('create table t (x)')", set()),
    ],
)
def test_python_code_shows_to_which_files_it_appends(code, appended):
    assert python_mentions.of_source(code).appended == appended


@pytest.mark.parametrize(
    ("code", "appended"),
    [
        ("echo 1 >> a; echo 2 >> a", {"a"}),
        ("echo 1 > a; echo 2 >> a", set()),
        ("echo 1 | tee -a a", {"a"}),
        ('for s in 1 2; do echo >> "out/$s.txt"; done', {"out/*.txt"}),
        ('echo 1 > "$1"; echo 2 >> "$1"', set()),
        ("""Rscript -e 'cat(1, file = "a", append = TRUE)'""", {"*"}),
    ],
)
def test_a_command_shows_to_which_files_it_appends(code, appended):
    assert CommandMentions().read([code]).appended == appended


def test_an_old_copy_of_the_scratch_of_another_step_is_named(client, top):
    write(top, {"out/x.bam.bai": "old", "work.tmp": "old"})
    lines = (
        "bam = ShellTask('bam', 'echo new | tee out/x.bam > out/x.bam.bai', outputs=['out/x.bam'],",
        "    scratch=['*.bai', '*.tmp'])()",
        "ShellTask('use', 'cat out/x.bam.bai > out/use', inputs=['out/x.bam'], outputs=['out/use'])(bam)",
        step("own", "sed -i s/old/new/ work.tmp", "scratch=['*.tmp']"),
    )
    assert "as scratch: use (out/x.bam.bai);" in notes(run(client, top, *lines))


@pytest.mark.parametrize(
    ("command", "options", "is_told"),
    [
        ("basename `realpath in/current`", "", True),
        ("basename `readlink -f in/current`", "inputs=['in/']", True),
        ("basename `realpath in/current`", "inputs=['in/current'], copy_inputs=False", False),
        ("realpath in/a.txt", "", False),
        ("cat in/current", "", False),
    ],
)
def test_a_step_that_resolves_the_copy_of_a_link_is_told(top, caplog, command, options, is_told):
    (top / "in/current").symlink_to("a.txt")
    packed(top, step("link", command, options))
    assert ("copy of the link in/current" in caplog.text) is is_told


@pytest.mark.parametrize(
    ("code", "resolves"),
    [("Path(x).resolve().name", True), ("os.readlink(x)", True), ("Path(__file__).resolve().parent", False)],
)
def test_python_code_shows_whether_it_resolves_links(code, resolves):
    assert python_mentions.of_source(code, "a.py").resolves_links is resolves


def test_a_new_optional_file_repeats_a_command_without_declared_files(client, top, monkeypatch):
    monkeypatch.chdir(top)
    lines = [
        f"ShellTask({name!r}, {command!r}, cache=True)()"
        for name, command in [("test", "[ -f SKIP ] || true"), ("cat", "cat in/b.txt || true"), ("other", "seq 3")]
    ]
    completed(run(client, top, *lines))
    write(top, {"unrelated": ""})
    assert not ran(completed(run(client, top)))
    write(top, {"SKIP": "", "in/b.txt": ""})
    assert ran(completed(run(client, top))) == {"test": 1, "cat": 1}


@pytest.mark.skipif(not shutil.which("cc"), reason="needs a C compiler")
def test_a_new_file_that_a_compiled_program_names_is_told(client, top):
    source = b'#include <stdio.h>\nint main() { printf("%d", !!fopen("input.nml", "r")); }'
    subprocess.run(["cc", "-x", "c", "-o", top / "sim", "-"], input=source, check=True)
    assert notes(run(client, top, step("sim", "./sim"))) == "[]"
    write(top, {"input.nml": "", "notes.txt": ""})
    assert "has: sim (input.nml);" in notes(run(client, top))


@pytest.mark.skipif(not shutil.which("R"), reason="needs R")
def test_r_restores_its_workspace(client, top):
    subprocess.run(["R", "-q", "--save", "-e", "k <- 3"], cwd=top, check=True, capture_output=True)
    write(top, {"a.R": "cat(exists('k'))"})
    completed(run(client, top, step("r", "R --no-save --no-echo -f a.R")))
    assert outputs(top) == {"r": b"TRUE"}


def test_a_step_on_another_volume_names_a_folder_that_it_has_missed(client, top, tmp_path):
    write(tmp_path / "lab", {"masks/a": ""})
    lines = (
        "from meshflow import Volume",
        f"@task(outputs=['f'], volume=Volume('lab', '{tmp_path}/lab'))",
        "def f():",
        "    Path('f').write_text(str(Path('sksam'[::-1]).is_dir()))",
        "f()",
    )
    assert "has: f (masks);" in notes(run(client, top, *lines))


@pytest.mark.parametrize(
    ("command", "scripts"),
    [
        ("cd tools && python a.py", ["tools/a.py"]),
        ("cd tools; python ../a.py", ["a.py"]),
        ("(cd tools; cat a > b); python a.py", []),
        ("cd $HOME && python a.py", []),
        ("cd /opt && python a.py", []),
        ("cd a; cd b; python a.py", []),
    ],
)
def test_a_script_is_expected_in_the_folder_that_a_command_enters(command, scripts):
    assert CommandMentions().read([command]).started_scripts == scripts


@pytest.mark.usefixtures("watched_lookups")
def test_a_later_output_in_a_file_of_paths_is_only_named_if_the_step_looks_for_it(client, top):
    write(top, {"paths.sh": "SUM=out/sum", "a.sh": ". ./paths.sh; echo 1", "b.sh": "cat out/sum || true"})
    lines = step("a", "sh a.sh"), step("b", "sh b.sh"), step("sum", "echo 2")
    write(top, {"out/sum": "old"})
    assert "has: b (out/sum);" in notes(run(client, top, *lines))
