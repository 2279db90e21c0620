"""Where the working directory of a step differs from the project, it gets the same result or the run says so."""

import re
import shlex
import shutil
import subprocess

import pytest

import meshflow
from meshflow.dependencies import python_mentions
from meshflow.dependencies.mentions import CommandMentions, Mentions
from meshflow.dependencies.scripts import UNKNOWN
from meshflow.tasks.settings_files import settings_in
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


def with_unknown_parts(patterns):
    return {pattern.replace("*", UNKNOWN) for pattern in patterns}


def test_the_working_directory_has_the_name_of_the_project(client, top):
    assert notes(run(client, top, step("name", "basename `pwd`"))) == "[]"
    assert outputs(top) == {"name": b"study-7\n"}


def test_an_unquoted_working_directory_works_in_a_project_with_any_name(client, tmp_path):
    top = tmp_path / "My study: 2"
    completed(run(client, top, step("name", "cd `pwd` && echo there")))
    assert outputs(top) == {"name": b"there\n"}


@pytest.mark.parametrize("command", ['basename "`pwd`"', "$python -c 'import pathlib; print(pathlib.Path.cwd().name)'"])
def test_a_step_that_asks_for_the_name_of_its_folder_follows_a_copy_of_the_project(client, tmp_path, command):
    completed(run(client, tmp_path / "Sample 1", step("name", command)))
    copy = shutil.copytree(tmp_path / "Sample 1", tmp_path / "Sample 2")
    completed(run(client, copy))
    assert outputs(tmp_path / "Sample 1") == {"name": b"Sample 1\n"}
    assert outputs(copy) == {"name": b"Sample 2\n"}


def test_a_volume_may_end_in_two_dots(client, top):
    volume = f"volume=__import__('meshflow').Volume('p', '{top}/in/..')"
    completed(run(client, top, step("name", "pwd | rev | cut -d/ -f1 | rev", volume)))
    assert outputs(top) == {"name": b"study-7\n"}


def test_a_folder_beside_the_project_may_have_the_name_of_the_working_directory(client, tmp_path):
    write(tmp_path, {"a b/x": "own\n", "a_b/x": "beside\n"})
    completed(run(client, tmp_path / "a b", step("both", "cat x ../a_b/x", "inputs=['x', '../a_b/x']")))
    assert outputs(tmp_path / "a b") == {"both": b"own\nbeside\n"}


@pytest.mark.parametrize(
    ("script", "code"),
    [
        ("a.py", "c = Path('c.txt')\nif not c.exists():\n    c.open('w').write('default')\nprint(c.read_text())"),
        ("a.py", "if not os.path.exists('c.txt'):\n    open('c.txt', 'w').write('x')\nprint(open('c.txt').read())"),
        ("a.sh", "[ -f c.txt ] || echo default > c.txt; cat c.txt; echo"),
    ],
)
def test_a_default_does_not_replace_a_file_of_the_project(client, top, script, code):
    is_python = script.endswith(".py")
    write(top, {"c.txt": "tuned", script: "import os\nfrom pathlib import Path\n" * is_python + code})
    assert notes(run(client, top, step("c", f"{'$python' if is_python else 'sh'} {script}"))) == "[]"
    assert outputs(top) == {"c": b"tuned\n"}


UPDATE = (
    "import os, sys\np = sys.argv[1]\nold = open(p).read() if os.path.exists(p) else ''\nopen(p, 'w').write(old + 'x')"
)


@pytest.mark.parametrize(
    ("command", "is_told"),
    [
        ("$python update.py $o", True),
        ("rm -f $o && $python update.py $o", False),
        ("[ -f $o ] || echo 1 > $o", True),
        ("cp $o backup 2>/dev/null || true; echo 1 > $o", True),
        ("echo 1 > $o; cp $o backup", False),
        ('echo 1 > $o && echo done >> "$$NO_LOG" || true', False),
    ],
)
def test_an_update_of_an_output_is_told(client, top, command, is_told):
    write(top, {"update.py": UPDATE, "out/o": "old"})
    done = run(client, top, f"ShellTask('s', {command!r}, outputs={{'o': 'out/o'}})()")
    assert ("start empty: s (out/o)" in notes(done)) is is_told


@pytest.mark.parametrize(
    ("code", "appended", "updated"),
    [
        ('f <- "a.csv"\nif (file.exists(f)) x <- read.csv(f)\nwrite.csv(rbind(x, y), f)', set(), {"a.csv"}),
        ("if (file.exists(f)) file.remove(f)\ncat(1, file = f, append = TRUE)", set(), set()),
        ('cat("head", file = log); cat(1, file = log, append = TRUE)', set(), set()),
        ("write.table(x, args[1], append = TRUE)", {"*"}, set()),
        ("write.table(x,\n  append = TRUE)", {"*"}, set()),
        ('if (!file.exists(input)) stop("no")\nsaveRDS(x, output)', set(), set()),
    ],
)
def test_r_code_shows_which_old_files_it_uses(code, appended, updated):
    found = Mentions()
    found.add_text(code)
    assert (found.history.appended, found.history.updated) == (with_unknown_parts(appended), updated)


def test_a_script_that_resolves_its_own_path_resolves_no_input():
    assert not CommandMentions().read(['HERE=$(dirname "$(realpath "$0")")']).resolves_links
    assert CommandMentions().read(['HERE=$(realpath "$0"); realpath "$1"']).resolves_links


def test_each_command_of_a_list_starts_at_the_top():
    assert CommandMentions().read(["cd data && cat a > b", "python b.py"]).started_scripts == ["b.py"]


def test_scratch_named_after_a_row_is_not_that_of_any_folder(client, top):
    lines = step("a", "echo 1", "scratch=['$sample/']"), step("b", "cat in/a.txt")
    assert notes(run(client, top, *lines)) == "[]"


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
    assert python_mentions.of_source(code).history.appended == with_unknown_parts(appended)


@pytest.mark.parametrize(
    ("code", "appended"),
    [
        ("echo 1 >> a; echo 2 >> a", {"a"}),
        ("echo 1 > a; echo 2 >> a", set()),
        ("echo 1 | tee -a a", {"a"}),
        ('for s in 1 2; do echo >> "out/$s.txt"; done', {"out/*.txt"}),
        ('echo 1 > "$1"; echo 2 >> "$1"', set()),
        ("""Rscript -e 'cat(1, file = "a", append = TRUE)'""", {"a"}),
        ("sqlite3 r.db 'create table if not exists t(a)'", {"r.db"}),
    ],
)
def test_a_command_shows_to_which_files_it_appends(code, appended):
    assert CommandMentions().read([code]).history.appended == with_unknown_parts(appended)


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
        ("find in -type f", "inputs=['in/']", True),
        ("realpath in/a.txt", "", False),
        ("cat in/current", "", False),
    ],
)
def test_a_step_that_resolves_the_copy_of_a_link_is_told(top, caplog, command, options, is_told):
    (top / "in/current").symlink_to("a.txt")
    packed(top, step("link", command, options))
    assert ("copy of the link in/current" in caplog.text) is is_told


@pytest.mark.parametrize(
    ("command", "options", "told"),
    [
        ("rm -f old.txt", "", "old.txt"),
        ("gzip -c in/a.txt && rm in/a.txt", "inputs=['in/a.txt']", "in/a.txt"),
        ("rm -r in", "", "in"),
        ("rm -f *.txt", "", "*.txt"),
        ("$python clean.py", "", "old.txt"),
        ("rm out/first", "", "out/first"),
        ("rm -f missing.txt", "", ""),
        ("echo 1 > old.txt; rm old.txt", "", ""),
        ("rm -f old.txt", "scratch=['*.txt']", ""),
        ("rm -rf in; mkdir in", "", "in"),
        ("rm -rf in; mkdir in", "scratch=['in/']", ""),
        ("rm -rf work; mkdir work", "", ""),
        ("rm -f $o out/c*", "", ""),
        ("rm -f out/f*", "", "out/f*"),
    ],
)
def test_a_step_that_removes_a_file_of_the_project_is_told(top, caplog, command, options, told):
    write(top, {"old.txt": "", "out/clean": "", "clean.py": "import os; os.remove('old.txt')"})
    packed(top, step("first", "echo"), step("clean", command, options))
    assert re.findall(r"'clean' removes (\S+) only in its own", caplog.text) == ([told] if told else [])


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
    assert "did not get: sim (input.nml);" in notes(run(client, top))

    write(top, {f"runs/{number}/grid": "" for number in range(10, 50)})
    line = step("row", "cd runs/49 && ../../sim", "inputs=['runs/49/grid']")
    (top / "input.nml").unlink()
    assert notes(run(client, top, line)) == "[]"
    write(top, {"runs/49/input.nml": ""})
    assert "did not get: row (runs/49/input.nml);" in notes(run(client, top))


@pytest.mark.skipif(not shutil.which("R"), reason="needs R")
def test_r_restores_its_workspace(client, top):
    subprocess.run(["R", "-q", "--save", "-e", "k <- 3"], cwd=top, check=True, capture_output=True)
    write(top, {"a.R": "cat(exists('k'))"})
    completed(run(client, top, step("r", "R --no-save --no-echo -f a.R")))
    assert outputs(top) == {"r": b"TRUE"}


def test_the_root_marker_of_r_and_the_lock_file_of_an_environment_are_settings(top):
    write(top, {"study.Rproj": ""})
    assert "study.Rproj" in settings_in(str(top), Mentions(words={"Rscript", "here"}), uses_environment=False)
    assert {"study.Rproj", "uv.lock"}.isdisjoint(settings_in(str(top), Mentions(words={"R"}), uses_environment=False))
    assert "uv.lock" in settings_in(str(top), Mentions(), uses_environment=True)


def test_a_step_on_another_volume_names_a_folder_that_it_has_missed(client, top, tmp_path):
    write(tmp_path / "lab", {"masks/a": ""})
    lines = (
        "from meshflow import Volume",
        f"@task(outputs=['f'], volume=Volume('lab', '{tmp_path}/lab'))",
        "def f():",
        "    Path('f').write_text(str(Path('sksam'[::-1]).is_dir()))",
        "f()",
    )
    assert "did not get: f (masks);" in notes(run(client, top, *lines))


@pytest.mark.parametrize(
    ("command", "scripts"),
    [
        ("cd tools && python a.py", ["tools/a.py"]),
        ("cd tools; python ../a.py", ["a.py"]),
        ("bin/model > out", ["bin/model"]),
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
    assert "did not get: b (out/sum);" in notes(run(client, top, *lines))
    completed(run(client, top))
    assert "b" not in ran(completed(run(client, top)))


@pytest.mark.parametrize("search", ["sorted(Path('conf').glob('*.ini'))", "sorted(Path('conf').iterdir())"])
def test_a_function_may_search_an_empty_folder(client, top, search):
    (top / "conf").mkdir()
    lines = (
        "@task(outputs=['out/f'], cache=True)",
        "def f():",
        f"    Path('out/f').write_text(str(len({search})))",
        "f()",
    )
    assert notes(run(client, top, *lines)) == "[]"
    assert outputs(top) == {"f": b"0"}
    write(top, {"conf/a.ini": ""})
    completed(run(client, top))
    assert outputs(top) == {"f": b"1"}


@pytest.mark.parametrize(
    ("module_path", "prefix", "options", "is_told"),
    [
        ("lib", "", "", True),
        ("in", "", "", False),
        ("lib", "PYTHONPATH=lib ", "", False),
        ("lib", "", "env={'PYTHONPATH': 'lib'}", False),
    ],
)
def test_an_import_through_the_module_path_of_the_shell_is_told(
    top, caplog, monkeypatch, module_path, prefix, options, is_told
):
    monkeypatch.setenv("PYTHONPATH", module_path)
    write(top, {"lib/yaml.py": "", "a.py": "import yaml"})
    packed(top, step("a", f"{prefix}python a.py", options))
    assert ("imports lib/yaml through your PYTHONPATH" in caplog.text) is is_told


@pytest.mark.parametrize("scratch", ["'*.x'", "'work/'"])
@pytest.mark.parametrize(
    "command", ["cat in/$s.txt > work/$s.x; mv work/$s.x out/$s", "cat in/$s.txt > out/$s 2> work/$s.x"]
)
def test_a_row_may_write_into_a_folder_of_the_project(client, top, command, scratch):
    write(top, {"work/.gitkeep": ""})
    options = f"inputs=['in/$s.txt'], outputs=['out/$s'], scratch=[{scratch}]"
    completed(run(client, top, f"ShellTask('s', '{command}', {options}).map(find_files('in/$s.txt'))"))
    assert outputs(top) == {"a": b"a\n"}
    assert [path.name for path in (top / "work").iterdir()] == [".gitkeep"]


def test_a_step_may_create_its_scratch_folder_although_the_project_has_it(client, top):
    (top / "work").mkdir()
    completed(run(client, top, step("s", "mkdir work && echo 1", "scratch=['work/']")))
    assert outputs(top) == {"s": b"1\n"}


def test_a_script_that_writes_its_log_into_the_project_runs_once(client, top):
    write(top, {"logs/old.log": "", "a.sh": "set -e; echo done > logs/count_$1.log; echo $1"})
    assert notes(run(client, top, step("s", "sh a.sh x", "scratch=['*.log']"))) == "[]"
    assert outputs(top) == {"s": b"x\n"}


@pytest.mark.parametrize(
    "path", ["ROOT / 'in' / 'a.txt'", "next((ROOT / 'in').glob('*.txt'))", "ROOT / 'in' / f'{sys.argv[1]}.txt'"]
)
@pytest.mark.parametrize(("start", "script"), [(".", "scripts/a.py"), ("in", "../scripts/a.py")])
def test_a_cached_command_follows_the_paths_that_its_script_joins(client, top, monkeypatch, path, start, script):
    monkeypatch.chdir(top / start)
    head = "import sys\nfrom pathlib import Path\nROOT = Path(__file__).resolve().parent.parent\n"
    write(top, {"scripts/a.py": f"{head}(ROOT / 'out' / 'o').write_text(({path}).read_text())", "out/o": ""})
    completed(run(client, top, f"ShellTask('s', '$python {script} a', cache=True)()"))
    assert not ran(completed(run(client, top)))
    write(top, {"in/a.txt": "edited\n"})
    completed(run(client, top))
    assert outputs(top) == {"o": b"edited\n"}
    (top / "out/o").unlink()
    completed(run(client, top))
    assert outputs(top) == {"o": b"edited\n"}


@pytest.mark.parametrize(
    "source", ["'in/a.csv'", "read_csv(['in/b.csv', 'in/a.csv'])", "'in/*.csv'", "'in/{name}.csv'"]
)
def test_a_cached_task_follows_the_files_in_its_query(client, top, monkeypatch, source):
    pytest.importorskip("duckdb")
    monkeypatch.chdir(top)
    write(top, {"in/a.csv": "x\n1\n", "in/b.csv": "x\n0\n"})
    lines = (
        "@task(cache=True)",
        "def total(name):",
        "    import duckdb",
        f"    Path('total').write_text(str(duckdb.sql(f\"select sum(x) from {source}\").fetchall()[0][0]))",
        "total('a')",
    )
    completed(run(client, top, *lines))
    assert not ran(completed(run(client, top)))
    write(top, {"in/a.csv": "x\n1\n100\n"})
    completed(run(client, top))
    assert (top / "total").read_text() == "101"


@pytest.mark.parametrize(
    ("command", "options", "is_told"),
    [
        ('for f in in/*.txt; do rm "$$f"; done', "", True),
        ("find . -name '*.txt' -delete", "", True),
        ("find in -type f | xargs rm", "", True),
        ("$python clean.py", "", True),
        ("mv in/a.txt moved", "inputs=['in/'], scratch=['moved']", True),
        ("find in -type f -delete", "scratch=['*.txt']", False),
        ("cat in/a.txt; rm in/a.txt", "", False),  # The submission has warned.
    ],
)
def test_a_step_that_removes_files_by_computed_names_is_told(client, top, command, options, is_told):
    write(top, {"clean.py": "import glob, os\nfor each in glob.glob('in/*'): os.remove(each)"})
    told = notes(run(client, top, step("clean", command, options)))
    assert ("originals remain: clean (in/a.txt)" in told) is is_told
    assert (top / "in/a.txt").exists()


@pytest.mark.parametrize(
    "removal", ["Path(name).unlink(missing_ok=True)", "os.rename(name, 'gone')", "os.remove(name)"]
)
def test_a_function_that_removes_a_file_which_it_has_not_got_is_told(client, top, removal):
    write(top, {"trash/a.tmp": ""})
    function = (
        "import contextlib, os",
        "@task(outputs=['out/f'])",
        "def f():",
        "    for name in ['pmt.a/hsart'[::-1], 'pmt.b/hsart'[::-1]]:",
        f"        with contextlib.suppress(FileNotFoundError): {removal}",
        "    Path('out/f').touch()",
        "f()",
    )
    assert "originals remain: f (trash/a.tmp);" in notes(run(client, top, *function))


REMOVALS = [
    "for e in bak tmp; do rm -f *.$e; done",
    "for e in log toc; do rm -f *.$e; done",
    's=a; rm -f "$s".*',
    's=b; rm -f "$s".*',
    'export s=a; t=${s}.b; rm -f "$t"*',
    "s=b; s=a; rm -f $s.*",
    "rm -f *.{bak,aux}",
    "rm -f *.{log,toc}",
    "rm -f {a,b}.{log,{bak,toc}}",
    "rm -f in/part{1..3}.dat",
    "rm -f in/chunk{1..3}.dat",
    "rm -f ?.bak",
    "rm -f [ab].bak",
    "old='*.toc *.bak'; rm -f $old",
    "cd in && for n in part; do rm -f $n*; done",
    'rm -f "$PWD"/*.bak',
    "rm -f $(echo a).*",
    "rm -f $(echo a).tmp.*",
    "d=$(echo in); rm -f $d/*.dat",
    "s=b; echo a | while read s; do rm -f $s.b*; done",
    "d=$(mktemp -d); touch $d/x; rm -f $d/*; rmdir $d",
    "t=piece; split in/a.txt $t.; rm $t.*",
    "t=piece; echo >$t; rm $t",
    "mkdir -p in; rm -f in/*.dat",
    "mkdir -p in; rm -f in/*.log",
]


@pytest.mark.parametrize("before", ["true", "tar cf /dev/null in; mkdir -p work"])
@pytest.mark.parametrize("command", REMOVALS)
def test_a_removal_is_told_if_bash_would_remove_a_file_of_the_project(top, tmp_path, caplog, before, command):
    files = {"a.bak": "", "in/part1.dat": ""}
    write(top, {**files, "clean.sh": f"{before}; {command}"})
    copy = shutil.copytree(top, tmp_path / "copy")
    subprocess.run(["bash", "clean.sh"], cwd=copy, check=True)
    is_removed = not all((copy / name).exists() for name in files)
    for each in ("bash clean.sh", f"bash -c {shlex.quote(f'{before}; {command}')}".replace("$", "$$")):
        caplog.clear()
        packed(top, step("clean", each))
        assert ("only in its own working folder" in caplog.text) is is_removed


@pytest.mark.parametrize("command", ["rm -f out/*", "rm -rf out; mkdir out"])
@pytest.mark.parametrize(("name", "is_told"), [("out/clean", False), ("out/old", True)])
def test_a_step_that_empties_the_folder_of_its_outputs_is_told_of_other_files(top, caplog, command, name, is_told):
    write(top, {name: ""})
    packed(top, step("clean", command))
    assert ("only in its own working folder" in caplog.text) is is_told


@pytest.mark.parametrize(("scratch", "is_told"), [("*.bak", False), ("*.log", True)])
def test_scratch_says_that_a_computed_pattern_means_the_files_of_the_step(top, caplog, scratch, is_told):
    write(top, {"a.bak": ""})
    packed(top, step("clean", "rm -f $$(date +%s)*.bak", f"scratch=[{scratch!r}]"))
    assert ("removes files that match *.bak only" in caplog.text) is is_told


def test_the_removal_of_an_element_of_a_list_is_none_of_a_file():
    assert python_mentions.of_source("names.remove('a.csv'); os.remove('b.csv')", "a.py").removed == {"b.csv"}


def test_a_script_finds_the_plugins_beside_it(client, top):
    code = "import os, pkgutil; print(*[each.name for each in pkgutil.iter_modules([os.path.dirname(__file__)])])"
    write(top, {"tools/all.py": code, "tools/plugin.py": ""})
    completed(run(client, top, step("all", "$python tools/all.py")))
    assert outputs(top) == {"all": b"all plugin\n"}


def test_a_step_on_another_volume_is_told_of_the_data_beside_its_script(client, top, tmp_path):
    code = "import pathlib, sys; print(pathlib.Path(__file__).with_name(sys.argv[1] + '.gain').exists())"
    write(top, {"tools/gain.py": code, "tools/a.gain": "7"})
    (tmp_path / "lab").mkdir()
    volume = f"volume=__import__('meshflow').Volume('lab', '{tmp_path}/lab')"
    assert "tools/a.gain" in notes(run(client, top, step("gain", "$python tools/gain.py a", volume)))


@pytest.mark.parametrize(
    ("command", "is_told"),
    [
        ("n=$$(ls res | wc -l); echo new > res/run$$((n+1)).txt", True),
        ("$python number.py", True),
        ("n=1; echo new > res/run$$n.txt; ls res", False),
    ],
)
def test_a_step_that_numbers_its_outputs_by_a_listing_is_told_that_they_start_empty(client, top, command, is_told):
    code = "import os\nn = len(os.listdir('res')) + 1\nopen(f'res/run{n}.txt', 'w').write('new')"
    write(top, {"res/run1.txt": "old", "number.py": code})
    done = run(client, top, f"ShellTask('s', {command!r}, outputs=['res/'])()")
    assert ("start empty: s (res/run1.txt)" in notes(done)) is is_told


@pytest.mark.parametrize(
    ("command", "inputs", "is_told"),
    [
        ("cat r/*.txt", ["r/1.txt"], True),
        ("tar cf - r", ["r/1.txt"], True),
        ("$python -c 'import os; print(os.listdir(\"r\"))'", ["r/1.txt"], True),
        ("cat r/*.txt", ["r/1.txt", "r/2.txt"], False),
        ("cat r/1*", ["r/1.txt"], False),
        ("cat r/1.txt", ["r/1.txt"], False),
    ],
)
def test_a_listing_that_lacks_an_output_of_an_earlier_step_is_told(client, top, command, inputs, is_told):
    lines = (
        "a = ShellTask('a', 'echo 1 > r/1.txt; echo 2 > r/2.txt', outputs=['r/1.txt', 'r/2.txt'])",
        f"ShellTask('b', {command + ' > all'!r}, inputs={inputs}, outputs=['all'])(a())",
    )
    assert ("they did not get: b (r/2.txt)" in notes(run(client, top, *lines))) is is_told


@pytest.mark.parametrize("folder", ["res/", ""])
@pytest.mark.parametrize(("ending", "is_told"), [(".*", True), ("*.txt", False)])
def test_a_row_that_searches_for_its_files_is_told_of_those_that_it_lacks(client, top, folder, ending, is_told):
    write(top, {"in/b.txt": ""})
    stem = f"{folder}$s"
    lines = (
        f"a = ShellTask('a', 'echo > $o; echo > $n', outputs={{'o': '{stem}.txt', 'n': '{stem}.n'}})",
        f"b = ShellTask('b', 'cat {stem}{ending} > out/$s', inputs=['$o'], outputs=['out/$s'])",
        "b.map(a.map(__import__('meshflow').find_files('in/$s.txt')))",
    )
    assert (f"they did not get: b ({folder}a.n)" in notes(run(client, top, *lines))) is is_told


@pytest.mark.parametrize("command", ["echo new > in/a.txt", "sed -i s/a/new/ in/a.txt", "mv in/a.txt in/b.txt"])
def test_a_kept_step_repeats_its_notes_on_lost_changes_until_they_are_scratch(client, top, command):
    first = run(client, top, step("edit", f"{command}; echo done"))
    assert "in/" in notes(first)
    second = run(client, top)
    assert notes(second) == notes(first)
    assert not ran(second)
    assert notes(run(client, top, step("edit", f"{command}; echo done", "scratch=['in/*.txt']"))) == "[]"
