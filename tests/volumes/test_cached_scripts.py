"""A cached command without declared files repeats after a change of what its script reads, or the run says so."""

import json
import os
import shutil
import subprocess
import sys

import pytest

import meshflow
from meshflow.dependencies.path_words import words_of
from meshflow.dependencies.paths import CodeVersion
from meshflow.dependencies.recording import Recording, ScriptUse
from tests.skips import needs, needs_program
from tests.volumes.pipelines import ran
from tests.volumes.test_implicit_inputs import notes, outputs, run
from tests.volumes.test_project_scripts import CELL, NOTEBOOK, completed, packed, write

pytestmark = pytest.mark.system

HEAD = "import glob, json, os, sys\nfrom pathlib import Path\nROOT = Path(__file__).resolve().parent.parent\n"
MAY_READ = "(a possible input)"


@pytest.fixture(scope="module")
def client():
    with meshflow.local(2) as client:
        yield client


@pytest.fixture
def top(tmp_path, monkeypatch):
    write(tmp_path / "study", {"in/a.txt": "a\n", "out/o": "", "other/a.txt": "", "settings.json": '{"raw": "in"}'})
    monkeypatch.chdir(tmp_path / "study")
    return tmp_path / "study"


def cached(command):
    return f"ShellTask('s', {command!r}, cache=True)()"


def script_that_writes(expression):
    return {"scripts/a.py": f"{HEAD}(ROOT / 'out' / 'o').write_text(str({expression}))"}


@pytest.mark.parametrize(
    "listing", ["(ROOT / 'in').iterdir()", "os.listdir('in')", "(ROOT / 'in').glob('*')", "Path('in').rglob('*.txt')"]
)
def test_a_new_file_in_a_listed_folder_repeats_the_command(client, top, listing):
    write(top, script_that_writes(f"len(list({listing}))"))
    completed(run(client, top, cached("$python scripts/a.py")))
    assert not ran(completed(run(client, top)))
    write(top, {"in/b.txt": ""})
    completed(run(client, top))
    assert outputs(top) == {"o": b"2"}


def test_a_file_that_the_script_reads_and_rewrites_counts(client, top):
    text = f"{HEAD}path = ROOT / 'in' / 'a.txt'\nold = path.read_text()\npath.write_text(old.upper())"
    write(top, {"scripts/a.py": text})
    completed(run(client, top, cached("$python scripts/a.py")))
    write(top, {"in/a.txt": "edited\n"})
    completed(run(client, top))
    assert (top / "in/a.txt").read_text() == "EDITED\n"


def test_a_script_that_runs_from_its_temporary_copy_follows_the_data_beside_it(client, top, monkeypatch):
    monkeypatch.chdir(top / "other")
    write(top, script_that_writes("(ROOT / 'in' / 'a.txt').read_text()"))
    completed(run(client, top, cached("$python scripts/a.py")))
    assert not ran(completed(run(client, top)))
    write(top, {"in/a.txt": "edited\n"})
    completed(run(client, top))
    assert outputs(top) == {"o": b"edited\n"}


UNKNOWN_PATHS = {
    "settings": ("a.py", "print(Path(json.load(open('settings.json'))['raw'], 'a.txt').read_text())"),
    "function": ("a.py", "def load(folder): return open(f'{folder}/a.txt').read()\nprint(load('in'))"),
    "walk": (
        "a.py",
        "print([Path(a, each).read_text() for a, _, b in os.walk('.') for each in b if a[-2:] == 'i' 'n'])",
    ),
    "perl": ("a.pl", 'my $folder = "in"; open(my $file, "<", "$folder/a.txt"); print <$file>;'),
    "R": ("a.R", 'folder <- "in"\nfor (name in list.files(folder)) cat(readLines(file.path(folder, name)))'),
}


@pytest.mark.parametrize("case", UNKNOWN_PATHS)
def test_a_change_behind_a_computed_path_is_named_and_remake_gives_the_result_of_the_shell(client, top, case):
    name, text = UNKNOWN_PATHS[case]
    program = {"a.py": sys.executable, "a.pl": "perl", "a.R": "Rscript"}[name]
    if shutil.which(program) is None:
        pytest.skip(f"{program} is not installed")
    write(top, {f"scripts/{name}": HEAD + text if name == "a.py" else text})
    completed(run(client, top, cached(f"{program} scripts/{name} > out/o")))
    assert notes(run(client, top)) == "[]"
    write(top, {"in/a.txt": "edited\n"})
    assert f"{top}/in/ {MAY_READ}" in notes(run(client, top))
    completed(client.submit_packed(packed(top), remake=True))
    assert outputs(top) == {"o": subprocess.check_output([program, f"scripts/{name}"])}
    assert notes(run(client, top)) == "[]"


def test_a_computed_name_in_the_start_folder_is_named(client, top):
    write(top, {"day1.dat": "1", **script_that_writes("[Path(f'day{n}.dat').read_text() for n in [1]]")})
    completed(run(client, top, cached("$python scripts/a.py")))
    write(top, {"day1.dat": "2"})
    assert f"{top}/*.dat {MAY_READ}" in notes(run(client, top))


def test_the_input_folder_counts_beside_an_output_folder(client, top):
    text = "def at(*parts): return Path('data', *parts)\nat('fit', 'o').write_text(at('raw', 'x').read_text())"
    write(top, {"scripts/a.py": HEAD + text, "data/raw/x": "1", "data/fit/o": ""})
    completed(run(client, top, cached("$python scripts/a.py")))
    write(top, {"data/fit/of_another_task": "", "data/raw/x": "2"})
    said = notes(run(client, top))
    assert f"{top}/data/raw/ (" in said
    assert "data/fit" not in said


def test_other_rows_and_other_folders_are_no_possible_inputs(client, top):
    text = "Path('out', Path(sys.argv[1]).name).write_text(open(sys.argv[1]).read())"
    write(top, {"scripts/a.py": HEAD + text, "in/b.txt": "b\n"})
    line = "ShellTask('s', '$python scripts/a.py in/$s.txt', cache=True).map([{'s': 'a'}, {'s': 'b'}])"
    completed(run(client, top, line))
    write(top, {"in/b.txt": "edited\n", "other/a.txt": "edited\n", "notes.txt": ""})
    for _ in range(2):
        assert MAY_READ not in notes(run(client, top))
    assert (top / "out/b.txt").read_text() == "edited\n"


@pytest.mark.parametrize(
    "text",
    [
        'ROOT="$(cd "$(dirname "$0")/.." && pwd)"\nfor f in "$ROOT"/in/*.txt; do cat "$f"; done',
        "for d in i*; do cat $d/*.txt; done",
        "for d in */; do cat $d/a.txt || true; done",
    ],
)
def test_a_pattern_in_a_shell_script_is_followed(client, top, text):
    write(top, {"scripts/a.sh": text})
    completed(run(client, top, cached("bash scripts/a.sh > out/o")))
    write(top, {"in/a.txt": "edited\n"})
    completed(run(client, top))
    assert outputs(top) == {"o": b"edited\n"}


@pytest.mark.parametrize(
    "text",
    [
        'DATA="${DATA_DIR:-in}"\ncat "${DATA}"/*.txt',
        "cat `find . -name '*.txt'`",
        "ROOT=$(pwd)\nDATA=$ROOT/in\ncat $DATA/*.txt",
    ],
)
def test_a_folder_that_a_shell_script_computes_is_named(client, top, text):
    write(top, {"scripts/a.sh": text})
    completed(run(client, top, cached("bash scripts/a.sh > out/o")))
    write(top, {"in/a.txt": "edited\n"})
    assert MAY_READ in notes(run(client, top))


@pytest.mark.parametrize("other_count", [0, 300])
def test_a_removed_output_with_a_computed_name_is_made_again_but_a_log_is_not(client, top, other_count):
    text = "for folder in ('out', 'logs'): Path(folder, f'fit-{sys.argv[1]}.txt').write_text('made')"
    write(top, {"scripts/a.py": HEAD + text, "logs/old": "", **{f"out/{n}": "" for n in range(other_count)}})
    completed(run(client, top, cached("$python scripts/a.py s1")))
    (top / "logs/fit-s1.txt").unlink()
    assert not ran(completed(run(client, top)))
    (top / "out/fit-s1.txt").unlink()
    completed(run(client, top))
    assert (top / "out/fit-s1.txt").read_text() == "made"


def test_a_shared_module_of_paths_names_only_the_folders_that_the_script_uses(client, top):
    paths = f"{HEAD}RAW = ROOT / 'in'\nFIGURES = ROOT / 'other'"
    write(top, {"scripts/paths.py": paths, "scripts/a.py": "from paths import RAW\nprint(*RAW.iterdir())"})
    completed(run(client, top, cached("$python scripts/a.py > out/o")))
    write(top, {"other/a.txt": "of a later task"})
    assert MAY_READ not in notes(run(client, top))
    (top / "in").rename(top / "moved")
    assert f"{top}/in/ {MAY_READ}" in notes(run(client, top))


@pytest.mark.parametrize(
    "query",
    [
        "read_csv('in/*.csv').sum('x')",
        "execute('select sum(x) from read_csv(?)', ['in/*.csv'])",
        "sql('select sum(x) from \"in/a.csv\"')",
        "sql(Path('q.sql').read_text())",
        "sql(f\"select sum(x) from '{Path(name)}/*.csv'\")",
    ],
)
def test_the_files_of_a_computed_query_are_named(client, top, query):
    pytest.importorskip("duckdb")
    write(top, {"in/a.csv": "x\n1\n", "q.sql": "select sum(x) from 'in/*.csv'"})
    lines = ("@task(cache=True)", "def total(name):", "    import duckdb", f"    return duckdb.{query}.fetchall()")
    completed(run(client, top, *lines, "total('in')"))
    assert notes(run(client, top)) == "[]"
    write(top, {"in/a.csv": "x\n1\n100\n"})
    assert MAY_READ in notes(run(client, top))


def test_an_earlier_argument_replaces_the_outputs_of_a_later_one(client, top):
    write(top, {"scripts/a.py": f"{HEAD}(ROOT / 'out' / f'{{sys.argv[1]}}.txt').write_text(sys.argv[2])"})
    for value in ("one", "two", "one"):
        line = f"ShellTask('s', '$python scripts/a.py $s {value}', cache=True).map([{{'s': 'x'}}, {{'s': 'y'}}])"
        completed(run(client, top, line))
        assert outputs(top) == {"o": b"", "x.txt": value.encode(), "y.txt": value.encode()}
    (top / "out/x.txt").write_text("edited")
    assert ran(completed(run(client, top))) == {"s": 1}


@pytest.mark.parametrize("settings", ["f'configs/{sys.argv[1]}.yml'", "'params.txt'"])
def test_a_folder_in_any_file_of_settings_is_named(client, top, settings):
    text = f"{HEAD}print(Path(open({settings}).read().split()[1], 'a.txt').read_text())"
    write(top, {"scripts/a.py": text, "configs/one.yml": "raw: in", "params.txt": "raw in"})
    completed(run(client, top, cached("$python scripts/a.py one > out/o")))
    write(top, {"in/a.txt": "edited\n"})
    assert f"{top}/in/ {MAY_READ}" in notes(run(client, top))


@pytest.mark.skipif(shutil.which("make") is None, reason="make is not installed")
def test_a_makefile_in_another_folder_is_read(client, top):
    write(top, {"build/Makefile": "all:\n\tcat $(wildcard ../in/*.txt) > ../out/o\n"})
    completed(run(client, top, cached("make -C build")))
    write(top, {"in/a.txt": "edited\n"})
    assert f"{top}/in/ {MAY_READ}" in notes(run(client, top))


def test_an_output_folder_with_a_computed_name_is_made_again(client, top):
    text = "out = Path(f'fit_{sys.argv[1]}')\nout.mkdir()\n(out / 'n').write_text('made')"
    write(top, {"scripts/a.py": HEAD + text})
    completed(run(client, top, cached("$python scripts/a.py s1")))
    shutil.rmtree(top / "fit_s1")
    completed(run(client, top))
    assert (top / "fit_s1/n").read_text() == "made"


@pytest.mark.parametrize("folders", ["Path().glob('sub-*')", "map(Path, open('samples.csv').read().split())"])
def test_the_folders_of_subjects_are_named(client, top, folders):
    write(top, {"sub-1/a": "1", "samples.csv": "sub-1"})
    write(top, script_that_writes(f"[(each / 'a').read_text() for each in {folders}]"))
    completed(run(client, top, cached("$python scripts/a.py")))
    assert notes(run(client, top)) == "[]"
    write(top, {"sub-1/a": "edited"})
    assert f"{top}/sub-1/ {MAY_READ}" in notes(run(client, top))


def test_a_new_folder_of_a_subject_is_named(client, top):
    write(top, {"sub-1/a": "1", **script_that_writes("[(each / 'a').read_text() for each in Path().glob('sub-*')]")})
    completed(run(client, top, cached("$python scripts/a.py")))
    write(top, {"sub-2/a": "2"})
    assert f"{top}/sub-* {MAY_READ}" in notes(run(client, top))


@pytest.mark.parametrize("change", ["echo edited > in/a.txt", "echo new > in/b.txt", "rm out/copy"])
def test_any_change_gives_a_note_if_no_word_leads_to_it(client, top, change):
    text = "i, o = 'ni'[::-1], 'tuo'[::-1]\n"
    text += "Path(o, 'copy').write_text(''.join(map(Path.read_text, Path(i).iterdir())))"
    write(top, {"scripts/a.py": HEAD + text, "out/copy": ""})
    completed(run(client, top, cached("$python scripts/a.py")))
    assert notes(run(client, top)) == "[]"
    subprocess.run(change, shell=True, check=True)
    assert f"an earlier state of {top} (their code may use any file" in notes(run(client, top))
    completed(client.submit_packed(packed(top), remake=True))
    assert (top / "out/copy").read_text() == "".join(each.read_text() for each in (top / "in").iterdir())


@pytest.mark.parametrize(
    "command",
    [
        "find . -name a.txt | xargs cat",
        "grep -rh ^edit . || true",
        "sqlite3 < load.sql",
        "sqlite3 :memory: '.read load.sql'",
        "gcc -E -P main.c",
    ],
)
def test_a_program_that_finds_its_own_files_gives_a_note_and_remake_gives_the_result_of_the_shell(client, top, command):
    if shutil.which(command.split()[0]) is None:
        pytest.skip(f"{command.split()[0]} is not installed")
    write(
        top, {"load.sql": "create table t(x);\n.import in/a.txt t\nselect x from t;", "main.c": '#include "in/a.txt"'}
    )
    completed(run(client, top, cached(f"({command}) > ../found")))
    assert notes(run(client, top)) == "[]"
    write(top, {"in/a.txt": "edited\n"})
    assert "kept results were made with" in notes(run(client, top))
    completed(client.submit_packed(packed(top), remake=True))
    assert (top.parent / "found").read_bytes() == subprocess.check_output(command, shell=True) == b"edited\n"


def test_the_folder_of_a_tool_outside_the_project_does_not_count(client, top):
    write(top.parent / "tools", {"bin/hello.sh": "echo hello"})
    completed(run(client, top, cached(f"bash {top.parent}/tools/bin/hello.sh > out/o")))
    write(top.parent / "tools", {"other": ""})
    assert notes(run(client, top)) == "[]"


def test_the_project_counts_for_its_script_that_starts_in_a_subfolder(client, top):
    write(top, {"scripts/a.py": "print(open('txt.a/ni/..'[::-1]).read())"})
    completed(run(client, top, f"ShellTask('s', '$python ../scripts/a.py', cwd='{top}/out', cache=True)()"))
    write(top, {"in/a.txt": "edited\n"})
    assert f"an earlier state of {top} (" in notes(run(client, top))


@pytest.mark.parametrize(
    ("command", "product"),
    [("gzip -k in/a.txt", "in/a.txt.gz"), ("gunzip -k b.gz", "b"), ("tar xf c.tar", "other/a.txt")],
)
def test_the_removed_product_of_an_archiver_gives_a_note_and_remake_makes_it(client, top, command, product):
    subprocess.run("echo b | gzip > b.gz && tar cf c.tar other && rm -r other", shell=True, check=True)
    completed(run(client, top, cached(command)))
    assert notes(run(client, top)) == "[]"
    (top / product).unlink()
    assert "kept results were made with" in notes(run(client, top))
    completed(client.submit_packed(packed(top), remake=True))
    assert (top / product).exists()


def test_a_compressor_that_prints_needs_no_note(client, top):
    completed(run(client, top, cached("gzip -c in/a.txt > out/o")))
    write(top, {"other/a.txt": "edited"})
    assert notes(run(client, top)) == "[]"


BESIDE_THE_PROJECT = {
    "settings": (
        "$python a.py",
        {"a.py": f"{HEAD}print(open(json.load(open('c.json'))[0] + '/a').read())", "c.json": '["../shared"]'},
    ),
    "default": ("bash a.sh", {"a.sh": 'D=${DATA_DIR:-../shared}\ncat "$D/a"'}),
    "profile": ("Rscript a.R", {"a.R": 'cat(readLines(file.path(DATA, "a")))', ".Rprofile": 'DATA <- "../shared"\n'}),
}


@pytest.mark.parametrize("case", BESIDE_THE_PROJECT)
def test_a_folder_beside_the_project_is_named(client, top, case):
    command, files = BESIDE_THE_PROJECT[case]
    if case == "profile" and shutil.which("Rscript") is None:
        pytest.skip("Rscript is not installed")
    write(top, files)
    write(top.parent, {"shared/a": "1\n"})
    completed(run(client, top, cached(f"{command} > out/o")))
    assert notes(run(client, top)) == "[]"
    write(top.parent, {"shared/a": "edited\n"})
    assert f"{top.parent}/shared/ {MAY_READ}" in notes(run(client, top))


@pytest.mark.parametrize("code", ["Path.home() / 'mydata' / name", "os.path.join(os.path.expanduser('~'), 'mydata')"])
def test_a_folder_in_the_home_folder_is_a_word(tmp_path, monkeypatch, code):
    monkeypatch.setenv("HOME", str(tmp_path))
    use = ScriptUse("/study", scripts=(), inline_code=(code,), arguments=(), may_use_any_file=False)
    assert f"{tmp_path}/mydata" in words_of(use, (), (), ["/study"]).absolute


def test_a_new_folder_that_a_loop_of_the_shell_finds_repeats_the_command(client, top):
    write(top, {"scripts/a.sh": "for d in sub-*; do cat $d/x; done", "sub-1/x": "1"})
    completed(run(client, top, cached("bash scripts/a.sh > out/o")))
    write(top, {"sub-2/x": "2"})
    completed(run(client, top))
    assert outputs(top) == {"o": b"12"}


ROW_SCRIPTS = {
    "a.sh": 'D=in\ncat "$D/$1.csv" in/$(echo s2).csv > "out/$1.txt"',
    "b.sh": "cat in/$1.csv in/$(echo s2).csv > out/$1.txt",
    "a.py": HEAD + "Path(f'out/{sys.argv[1]}.txt').write_text(open(f'in/{sys.argv[1]}.csv').read() + '2')",
}


@pytest.mark.parametrize("name", ROW_SCRIPTS)
def test_a_row_that_computes_one_of_many_names_repeats_only_for_its_own_file(client, top, name):
    write(top, {f"scripts/{name}": ROW_SCRIPTS[name], **{f"in/s{n}.csv": str(n) for n in range(300)}})
    program = "bash" if name.endswith(".sh") else "$python"
    line = f"ShellTask('s', '{program} scripts/{name} $s', cache=True).map([{{'s': 's0'}}, {{'s': 's1'}}])"
    completed(run(client, top, line))
    other_row = (top / "out/s0.txt").stat().st_mtime_ns
    write(top, {"in/s1.csv": "edited"})
    assert f"{top}" in notes(run(client, top))
    assert (top / "out/s1.txt").read_text() == "edited2"
    assert (top / "out/s0.txt").stat().st_mtime_ns == other_row


def test_the_other_files_of_such_a_row_are_named_also_outside_the_project(client, top):
    raw = top.parent / "disk/raw"
    write(raw, {f"s{n}.csv": str(n) for n in range(300)})
    write(top, {"scripts/a.sh": f"cat {raw}/$1.csv {raw}/$(echo s9).csv"})
    completed(run(client, top, "ShellTask('s', 'bash scripts/a.sh $s > out/o', cache=True).map([{'s': 's1'}])"))
    write(raw, {"s9.csv": "edited"})
    assert f"{raw}/ {MAY_READ}" in notes(run(client, top))


def test_a_retry_of_such_a_row_notices_the_other_files_without_the_cache(client, top):
    write(top, {"scripts/a.sh": "D=in; cat $D/$1.csv $D/$(echo s9).csv", **{f"in/s{n}.csv": "a" for n in range(300)}})
    line = "ShellTask('s', 'bash scripts/a.sh $s > out/o', cache=False).map([{'s': 's1'}])"
    done = completed(run(client, top, line))
    write(top, {"in/s9.csv": "edited"})
    completed(done.retry(remake=True))
    assert outputs(top) == {"o": b"aedited"}


@pytest.mark.parametrize("folder", [".raw", "logs"])
def test_a_row_depends_on_all_files_of_a_folder_that_gets_no_version(client, top, folder):
    text = f"D={folder}; cat $D/$1.csv $D/$(echo s9).csv"
    write(top, {"scripts/a.sh": text, **{f"{folder}/s{n}.csv": "a" for n in range(300)}})
    completed(run(client, top, "ShellTask('s', 'bash scripts/a.sh $s > out/o', cache=True).map([{'s': 's1'}])"))
    write(top, {f"{folder}/s9.csv": "edited"})
    completed(run(client, top))
    assert outputs(top) == {"o": b"aedited"}


@pytest.mark.parametrize("text", ["D=ref; cat $D/$(echo r7).csv", "cat ref/$(echo r7).csv"])
def test_a_row_depends_on_all_of_many_files_if_none_is_its_own(client, top, text):
    write(top, {"scripts/a.sh": text, **{f"ref/r{n}.csv": "" for n in range(300)}})
    os.utime(top / "ref", (1e9, 1e9))
    completed(run(client, top, "ShellTask('s', 'bash scripts/a.sh $s > out/o', cache=True).map([{'s': 's1'}])"))
    write(top, {"ref/r7.csv": "edited"})
    completed(run(client, top))
    assert outputs(top) == {"o": b"edited"}


def test_a_script_that_computes_all_names_depends_on_all_files(client, top):
    text = "print(sys.argv, [open(f'in/s{n}.csv').read() for n in range(300)])"
    write(top, {"scripts/a.py": HEAD + text, **{f"in/s{n}.csv": "" for n in range(300)}})
    completed(run(client, top, cached("$python scripts/a.py fast 3 > out/o")))
    write(top, {"in/s7.csv": "edited"})
    completed(run(client, top))
    assert b"edited" in outputs(top)["o"]


def test_an_archive_that_tar_creates_from_a_list_gives_a_note(client, top):
    write(top, {"names": "in/a.txt\n"})
    completed(run(client, top, cached("tar -c -T names > out/o")))
    write(top, {"in/a.txt": "edited\n"})
    assert f"an earlier state of {top} " in notes(run(client, top))


@pytest.mark.parametrize(
    ("name", "text", "output"),
    [
        ("a.py", "import sys\nopen(f'../made/{sys.argv[1]}.txt', 'w').write('made')", "s1.txt"),
        ("a.sh", "mkdir -p TOP/made/$1; echo made > TOP/made/$1/o.txt", "s1/o.txt"),
    ],
)
def test_a_removed_output_beside_the_project_is_made_again(client, top, name, text, output):
    write(top.parent, {"made/other": "", f"study/{name}": text.replace("TOP", str(top.parent))})
    completed(run(client, top, cached(f"{'bash' if name == 'a.sh' else '$python'} {name} s1")))
    (top.parent / "made" / output).unlink()
    completed(run(client, top))
    assert (top.parent / "made" / output).exists()


@pytest.mark.parametrize("command", ["tar -C .. -cf - shared | tar -xOf -", "cpp -P -I../shared in.c"])
def test_a_folder_in_an_option_is_followed(client, top, command):
    if shutil.which(command.split()[0]) is None:
        pytest.skip(needs("cc"))
    write(top.parent, {"shared/k.h": "first", "study/in.c": '#include "k.h"'})
    completed(run(client, top, cached(f"{command} > out/o")))
    write(top.parent, {"shared/k.h": "second"})
    completed(run(client, top))
    assert outputs(top)["o"].strip() == b"second"


def test_a_script_that_enters_the_folder_above_its_own_follows_the_files_there(client, top):
    write(top.parent, {"shared/gain": "1", "study/a.sh": 'cd "$(dirname "$0")/.."\ncat shared/gain'})
    completed(run(client, top, cached("bash a.sh > out/o")))
    write(top.parent, {"shared/gain": "2"})
    completed(run(client, top))
    assert outputs(top) == {"o": b"2"}


@needs_program("cc")
def test_a_file_that_the_source_of_a_compiled_program_names_is_named(client, top):
    source = '#include <stdio.h>\nint main() { putchar(getc(fopen("../shared/gain", "r"))); }'
    write(top.parent, {"shared/gain": "1", "study/sim.c": source})
    completed(run(client, top, cached("cc -o sim sim.c && ./sim > out/o")))
    write(top.parent, {"shared/gain": "2"})
    assert f"{top.parent}/shared/gain {MAY_READ}" in notes(run(client, top))


@pytest.mark.parametrize(
    "consumer",
    [
        ["b = ShellTask('b', 'sort mid.txt > result.txt && rm mid.txt', cache=True)"],
        ["b = ShellTask('b', 'mv mid.txt result.txt', cache=True)"],
        [
            "@task(cache=True)",
            "def b(_):",
            "    Path('result.txt').write_text(Path('mid.txt').read_text())",
            "    Path('mid.txt').unlink()",
        ],
    ],
    ids=["rm", "mv", "function"],
)
def test_a_task_that_consumes_a_file_of_the_task_just_before_it_follows_that_file(client, top, consumer):
    maker = "a = ShellTask('a', 'cat in/a.txt > mid.txt', inputs=['in/a.txt'], outputs=['mid.txt'])"
    for text in ("1\n", "2\n", "3\n", "4\n"):
        write(top, {"in/a.txt": text})
        completed(run(client, top, maker, *consumer, "b(a())"))
        assert (top / "result.txt").read_text() == text
        assert not (top / "mid.txt").exists()


def test_a_file_from_just_before_an_attempt_is_not_its_own(top):
    write(top, {"mid.txt": "x"})
    recording = Recording()
    recording.started_ns = (top / "mid.txt").stat().st_ctime_ns + 1
    recording.watch_file(str(top / "mid.txt"))
    (top / "mid.txt").unlink()
    found = recording.dependencies(recording.events, CodeVersion.active(), lambda: False)
    assert [(each.name, each.state) for each in found] == [(str(top / "mid.txt"), "")]


@pytest.mark.parametrize(
    "tidy",
    [
        [cached("rm -f work/*.tmp")],
        [cached("rm -f work/*.{bak,tmp}")],
        [cached("rm -rf work")],
        [cached("cd work && rm -f a.tmp")],
        ["@task(cache=True)", "def s():", "    Path('work/a.tmp').unlink(missing_ok=True)", "s()"],
    ],
    ids=["pattern", "braces", "folder", "name", "function"],
)
def test_a_cached_task_removes_a_file_again_when_it_is_back(client, top, tidy):
    write(top, {"work/other": ""})
    completed(run(client, top, *tidy))
    assert not ran(completed(run(client, top)))
    for _ in range(2):
        write(top, {"work/a.tmp": ""})
        completed(run(client, top))
        assert not (top / "work/a.tmp").exists()


def write_notebook(top, code):
    write(top, {"a.ipynb": json.dumps(NOTEBOOK | {"cells": [CELL | {"source": code}]})})


@pytest.mark.parametrize("output", ["a.out.ipynb", "out/report.ipynb"])
def test_a_cached_notebook_leaves_the_executed_notebook_of_its_own_values(client, top, output):
    write_notebook(top, "print('value', x)")
    for value in (1, 2, 1):
        completed(
            run(client, top, f"NotebookTask('n', 'a.ipynb', output={output!r}, params={{'x': {value}}}, cache=True)()")
        )
        assert f"value {value}" in (top / output).read_text()
    assert not ran(completed(run(client, top)))
    (top / output).unlink()
    completed(run(client, top))
    assert "value 1" in (top / output).read_text()


def test_a_cached_notebook_makes_its_removed_file_again(client, top):
    write_notebook(top, "open('out/table.csv', 'w').write('1')")
    completed(run(client, top, "NotebookTask('n', 'a.ipynb', cache=True)()"))
    (top / "out/table.csv").unlink()
    completed(run(client, top))
    assert outputs(top)["table.csv"] == b"1"


@pytest.mark.parametrize("calls", ["n.map([{'x': 1}, {'x': 2}])", "n(x=1); n(x=2)"])
def test_cached_notebooks_that_share_their_executed_notebook_are_kept(client, top, calls):
    write_notebook(top, "print(x)")
    completed(run(client, top, "n = NotebookTask('n', 'a.ipynb', params=['x'], cache=True)", calls))
    assert not ran(completed(run(client, top)))
