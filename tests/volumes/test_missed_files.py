"""A step that looks in vain for a file of the project runs again with it, or fails and names it."""

import json
import os
import shutil
import subprocess
import sys

import pytest

import meshflow
from meshflow.dependencies import states
from meshflow.protocol.records import State
from meshflow.system import lookup_watch
from meshflow.volumes.implicit_inputs import MAX_FILES
from meshflow.volumes.project_names import FEW_NAMES
from tests.patience import PATIENCE_S
from tests.volumes.pipelines import ran
from tests.volumes.test_implicit_inputs import notes, outputs, run, step
from tests.volumes.test_project_scripts import CELL, NOTEBOOK, completed, write

pytestmark = [pytest.mark.system, pytest.mark.usefixtures("watched_lookups")]

FILES = {
    "in/a.txt": "a\n",
    "in/offset": "4\n",
    "gain": "3\n",
    "masks/a": "mask\n",
    "masks/deep/b": "deep\n",
    "data/raw": "raw\n",
    "s1_part.dat": "part\n",
    "parts.sh": 'cat "$1"_*.dat || true',
    "tools/all.R": "for (f in list.files(pattern = '[.]R$')) source(f)",
    "tools/here.sh": "cat *.cal || true",
    "tools/here.py": "import glob, os\nos.chdir(os.path.dirname(__file__))\nprint(glob.glob('*.cal'))",
    "tools/filter.sh": 'cat "$2" || true',
    "skip.txt": "skip\n",
    "tools/a.cal": "cal\n",
    "runs/one/a": "",
    **{f"in/c{at}.dat": f"{at}" for at in range(1, 9)},
    "plugin.R": "cat('plugin')\n",
    "../beside": "",
}


def computed(name):
    """Shell code for a name that no reader of the code can know."""
    return f"`echo {name[::-1]} | rev`"


COMMANDS = {
    "optional": f"cat {computed('gain')} 2>/dev/null || echo none",
    "required": f"cat {computed('gain')}",
    "beside_input": f"cat {computed('in/offset')} || true",
    "folder": f"cat {computed('masks/deep/b')} || true",
    "listed": f"ls {computed('masks')} || true",
    "marker": f"test -d {computed('empty')} && echo yes || echo no",
    "moved": f"cd {computed('masks')} && cat a",
    "made": f"mkdir -p {computed('masks')}; cat {computed('masks/a')} || true",
    "chain": f"cat {computed('gain')} && cat {computed('masks/a')}",
    "with_outputs": f"cat {computed('data/raw')} || true",
    "series": "p=in/c; for at in 1 2 3 4 5 6 7 8; do cat $p$at.dat || exit; done",
    "subfolder": "cd tools && sh here.sh",
    "chdir": f"{sys.executable} tools/here.py",
    "option": "sh tools/filter.sh --outliers skip.txt",
    "runs": "ls runs",
    "pattern": "sh parts.sh s1",
    "python": f"{sys.executable} -c \"import os; print(os.path.lexists('niag'[::-1]))\"",
}
if shutil.which("Rscript"):
    COMMANDS["r"] = "Rscript -e \"setwd('masks'); cat(readLines('a'))\""
    COMMANDS["r_scripts"] = "Rscript tools/all.R"
INPUT = "inputs=['in/a.txt']"
WRITER = "ShellTask('clean', 'echo clean > data/clean', outputs=['data/clean'])()"


@pytest.fixture(scope="module")
def client():
    with meshflow.local(2) as client:
        yield client


@pytest.fixture
def top(tmp_path):
    write(tmp_path / "project", FILES)
    (tmp_path / "project/empty").mkdir()
    (tmp_path / "project/runs/two").mkdir()
    return tmp_path / "project"


def failure(started):
    assert started.wait(timeout=PATIENCE_S) is State.FAILED
    return started.reason


def test_commands_write_what_they_write_in_the_project(client, top):
    expected = {name: subprocess.check_output(text, shell=True, cwd=top) for name, text in COMMANDS.items()}
    steps = [
        step(name, text.replace("$", "$$"), INPUT if name == "beside_input" else "") for name, text in COMMANDS.items()
    ]
    said = notes(run(client, top, WRITER, *steps))
    assert outputs(top) == expected
    assert "optional (gain)" in said
    assert "they did not get" not in said


def test_only_a_change_of_what_was_missed_repeats_the_step(client, top):
    lines = step("file", COMMANDS["optional"]), step("folder", COMMANDS["listed"])
    completed(run(client, top, *lines))
    assert not ran(completed(run(client, top, *lines)))
    write(top, {"gain": "5\n"})
    assert ran(completed(run(client, top, *lines))) == {"file": 1}
    write(top, {"masks/new": ""})
    assert ran(completed(run(client, top, *lines))) == {"folder": 1}
    assert outputs(top) == {"file": b"5\n", "folder": b"a\ndeep\nnew\n"}


def test_a_new_optional_script_or_file_repeats_the_step(client, top):
    write(top, {"own.sh": "test -f local.sh && . ./local.sh; echo $K"})
    write(top, {"own.py": "import os\nprint(os.path.exists('wen'[::-1]))"})
    completed(run(client, top, step("shell", "sh own.sh"), step("python", "$python own.py")))
    assert not ran(completed(run(client, top)))
    write(top, {"local.sh": "K=2", "new": ""})
    completed(run(client, top))
    assert outputs(top) == {"shell": b"2\n", "python": b"True\n"}
    assert not ran(completed(run(client, top)))


def test_a_new_file_with_a_computed_name_repeats_the_step_or_is_named(client, top):
    write(top, {"test.sh": f"name={computed('late')}\nif [ -f $name ]; then echo yes; fi"})
    series = step("series", f"cat {computed('in/c1.dat')} {computed('in/c9.dat')} || true")
    assert "they did not get" not in notes(run(client, top, series, step("test", "sh test.sh")))
    assert notes(run(client, top)) == "[]"
    write(top, {"in/c9.dat": "9", "late": ""})
    assert "did not get: test (in/c9.dat, late);" in notes(run(client, top))
    assert outputs(top)["series"] == b"19"


def test_a_notebook_in_its_own_folder_misses_nothing(client, top):
    pytest.importorskip("nbclient")
    cell = CELL | {"source": "open('../out/n', 'w').write(open('../in/a.txt').read())"}
    write(top, {"notebooks/n.ipynb": json.dumps(NOTEBOOK | {"cells": [cell]})})
    assert notes(run(client, top, f"NotebookTask('n', 'notebooks/n.ipynb', {INPUT}, outputs=['out/n'])()")) == "[]"


def test_a_missed_parameter_file_is_not_supplied_if_it_is_overridden(top):
    lines = ["from meshflow import ShellTask, workflow", "@workflow", "def flow(k: int = 0):"]
    write(
        top, {"flow.py": "\n".join([*lines, f"    {step('read', 'cat ' + computed('dev.yaml'))}"]), "dev.yaml": "k: 1"}
    )
    command = [sys.executable, "-m", "meshflow", "run", "flow.py", "--params", "dev.yaml", "k=5"]
    ended = subprocess.run(command, cwd=top, capture_output=True, text=True, timeout=PATIENCE_S)
    assert ended.returncode
    assert "would miss the override of k" in ended.stderr
    assert not (top / "out/read").exists()


def test_a_listing_beside_an_input_names_what_it_has_lacked(client, top):
    function = "import shutil", "@task(inputs={'raw': 'in/a.txt'}, outputs=['out/f.zip'])", "def f(raw):"
    said = notes(run(client, top, *function, "    shutil.make_archive('out/f', 'zip', Path(raw).parent)", "f()"))
    assert "did not get: f (in/c1.dat, " in said


def test_a_step_that_searches_the_scratch_of_another_one_is_told(client, top):
    first = step("first", "mkdir -p logs && echo new > logs/a.log", "scratch=['logs/']")
    assert "later (logs/*.log)" in notes(run(client, top, first, step("later", "cat logs/*.log || true")))


def test_a_step_that_removes_a_later_output_is_kept(client, top):
    write(top, {"data/clean": "old"})
    assert notes(run(client, top, step("first", "rm -f data/clean", "inputs=['data/raw']"), WRITER)) == "[]"
    assert not ran(completed(run(client, top)))


def test_words_of_the_code_and_files_of_other_rows_are_not_missed(client, top):
    write(top, {f"rows/{at}.txt": "" for at in range(8)} | {"say.sh": "echo 'data' \"masks\" > /dev/null; echo 1"})
    said = notes(
        run(
            client,
            top,
            "rows = find_files('rows/$n.txt')",
            "ShellTask('row', 'sh say.sh > out/$n', inputs=['rows/$n.txt'], outputs=['out/$n']).map(rows)",
        )
    )
    assert said == "[]"


def test_a_file_that_the_project_lacks_too_is_no_miss_of_its_folder(client, top):
    steps = step("name", "cat masks/none.txt || true"), step("glob", "cat masks/*.txt || true")
    function = (
        "@task(outputs=['out/f'])",
        "def f():",
        "    Path('out/f').write_text(str(Path('x/sksam'[::-1]).exists()))",
    )
    assert notes(run(client, top, *steps, *function, "f()")) == "[]"
    completed(run(client, top, step("both", f"cat masks/none.txt {computed('masks/a')} || true")))
    assert outputs(top) == {"name": b"", "glob": b"", "f": b"False", "both": b"mask\n"}


def test_files_that_a_step_removes_or_only_names_are_not_missed(client, top):
    write(top, {"all.tmp": "stale\n", "work.db": "stale", "work/old": ""})
    function = (
        "import os, sqlite3",
        "@task(inputs=['in/a.txt'], outputs=['out/f'])",
        "def f():",
        "    sqlite3.connect('bd.krow'[::-1]).execute('create table t (x)'); os.remove('bd.krow'[::-1])",
        "    os.mkdir('krow'[::-1]); os.rmdir('krow'[::-1]); os.remove('in/a.txt')",
        "    Path('out/f').write_text(os.path.join('sksam'[::-1], 'x') + os.fspath(Path('niag'[::-1])))",
        "f()",
    )
    steps = (
        step("input", "rm in/a.txt", INPUT),
        step("folder", "rm -r masks/*", "inputs=['masks/']"),
        step("scratch", "echo new >> all.tmp && mkdir work && rm -r work && wc -l all.tmp && rm all.tmp"),
    )
    (note,) = completed(run(client, top, *function, *steps)).notes
    assert "originals remain: folder (masks/a, masks/deep/b);" in note
    assert outputs(top)["scratch"] == b"1 all.tmp\n"


def test_a_pattern_at_the_top_means_the_project_unless_the_step_makes_files_there(client, top):
    write(top, {"z.cal": "a\n"})
    steps = step("project", "cat *.cal || true", INPUT), step("own", "echo own > x.cal && cat *.cal && rm *.cal", INPUT)
    assert "did not get: own (z.cal);" in notes(run(client, top, *steps))
    assert outputs(top) == {"project": b"a\n", "own": b"own\n"}
    kept = completed(run(client, top))
    assert not ran(kept)
    assert "did not get: own (z.cal);" in notes(kept)
    write(top, {"zz.cal": "b\n"})
    completed(run(client, top))
    assert outputs(top)["project"] == b"a\nb\n"


def test_a_larger_folder_gives_single_files_unless_it_is_listed(client, top):
    write(top, {f"many/{at}": f"{at}" for at in range(FEW_NAMES + 1)})
    steps = step("one", f"cat {computed('many/7')} || true"), step("all", f"ls {computed('many')} | wc -l")
    completed(run(client, top, *steps))
    assert outputs(top) == {"one": b"7", "all": b"%d\n" % (FEW_NAMES + 1)}


def test_a_folder_beyond_the_limit_is_named(client, top):
    write(top, {f"many/{at}": "" for at in range(MAX_FILES + 1)})
    assert "one (many/)" in notes(run(client, top, step("one", f"cat {computed('many/999')} || true")))


def test_a_step_that_must_not_run_twice_fails_without_outputs(client, top, tmp_path):
    command = f"echo ran >> {tmp_path}/ledger; {COMMANDS['optional']}"
    assert "looked for gain" in failure(run(client, top, step("once", command, "at_most_once=True")))
    assert (tmp_path / "ledger").read_text() == "ran\n"
    assert not (top / "out/once").exists()


def test_a_function_fails_for_what_its_program_has_missed(client, top):
    lines = (
        "import subprocess",
        "@task(outputs=['out/f'])",
        "def f():",
        f"    open('out/f', 'w').write(subprocess.getoutput({COMMANDS['optional']!r}))",
        "f()",
    )
    assert "looked for gain" in failure(run(client, top, *lines))


def test_outputs_and_files_above_the_project_are_only_named(client, top):
    write(top, {"data/clean": "old"})
    steps = [step(name, f"cat {computed(key)} || true") for name, key in [("a", "data/clean"), ("b", "../beside")]]
    said = notes(run(client, top, WRITER, *steps))
    assert "a (data/clean)" in said
    assert "b (../beside)" in said
    assert outputs(top) == {"a": b"", "b": b""}


def test_the_watch_reports_the_lookups_of_programs_and_not_its_owners(top):
    paths = [f"{top}/{name}" for name in ("before", "asked", "own", "created", "untouched", "gain", "empty/x")]
    assert not os.path.exists(paths[0])
    watch = lookup_watch.LookupWatch(paths, [f"{top}/in", f"{top}/masks"], str(top))
    watch.start()
    try:
        subprocess.run("test -e asked; touch created; rm gain; rmdir empty; ls in", shell=True, cwd=top, check=True)
        with lookup_watch.unwatched():
            assert not any(map(os.path.exists, paths[1:3]))
            assert os.listdir(top / "masks")
        assert states.status_of(f"{top}/untouched/below") is None
    finally:
        watch.stop()
    assert watch.missed == {f"{top}/asked"}
    assert watch.listed == {f"{top}/in", *[f"{top}/masks"] * (not lookup_watch.sees_listings(str(top)))}
