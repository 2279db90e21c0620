"""`meshflow debug` and `run.debug`, with runs of real nodes. The debugger and the shell read from a pipe."""

import asyncio
import os
import random
import re
import shlex
import shutil
import subprocess
import sys
import traceback
from pathlib import Path

import pytest

from meshflow import AsyncClient, RunHandle
from meshflow.errors import UsageError
from meshflow.flows import saved_results
from meshflow.protocol.records import State
from meshflow.views.references import Ambiguous, NotFound
from tests.system.real_mesh import PATIENCE_S, RealMesh, is_running

pytestmark = pytest.mark.system

FITS = """
import os, random
from meshflow import task, workflow
import debugged_model

os.environ["BEAMLINE"] = "xas"
random.seed(1)
rng = random.Random(2)

@task
def widths():
    return [4, 2, 0]

@task
def offset():
    return 100

@task
def fit(width, offset):
    draw = random.random(), rng.random(), debugged_model.rng.random(), os.environ["BEAMLINE"]
    print("drew", draw)
    return offset + debugged_model.height(width), draw

@task
def total(fits):
    return len(fits)

@workflow
def fits():
    return total(fit.map(widths(), offset=offset()))
"""

MODEL = """
import random
rng = random.Random(3)

def height(width):
    area = width + 4200
    return area // width
"""

STEPS = """
from pathlib import Path
from meshflow import task, workflow
from meshflow.tasks import ShellTask
from meshflow.volumes import Volume, load_file, save_file

lab = Volume("lab", {volume!r})
make = ShellTask("make", "tr a-z A-Z < raw.txt > upper.txt", inputs=["raw.txt"], outputs=["upper.txt"])
count = ShellTask(
    "count", ["cat upper.txt > out/$name.txt", "echo $$DETECTOR; test -e missing"], inputs=["upper.txt"],
    outputs=["out/$name.txt"], log="count.log", env={{"DETECTOR": "eiger"}},
)

@task(inputs=["upper.txt"], outputs=["copy.txt"], log="copy.log", cache=True)
def copy(row):
    Path("copy.txt").write_text(Path("upper.txt").read_text())
    assert load_file(save_file("note", "note.txt", lab)) == "note"
    if not Path(lab.url, "mended").exists():
        raise ValueError("not yet")

@workflow(volume=lab)
def steps():
    made = make()
    return count(made, name="a b"), copy(made)
"""

LIGHTFLOW = """
from meshflow.models import Dag
from meshflow.tasks import BashTask, PythonTask

def start(data, store, signal, context):
    store.set("scan.points", [1])
    data["sample"] = "S43"
    signal.start_dag("inner", data=data)

def work(data, store, signal, context):
    store.push("scan.points", 2)
    assert isinstance(signal.start_dag("other"), str)
    raise ValueError(data["sample"], store.get("scan"), signal.is_stopped)

main, inner, other = Dag("main"), Dag("inner", autostart=False), Dag("other", autostart=False)
main.define({PythonTask("start", start): None})
inner.define({PythonTask("work", work, at_most_once=True): None})
other.define({BashTask("greet", "echo hello $WHO", env={"WHO": "you"}): None})
"""

LARGE = """
from meshflow import task, workflow

TABLE = bytes(2_000_000)

@task(queue="far")
def frames():
    return [bytes([number]) * 6_000_000 for number in range(3)]

@task(queue="far")
def dark():
    return bytes(300_000)

@task(queue="far")
def flat():
    return bytes(200_000)

@task(queue="far")
def size(frame):
    return len(frame)

@task(queue="far")
def correct(frame, dark, table, after):
    if frame[0] == 2:
        raise ValueError(frame[-1], len(frame), len(dark), len(table))

@workflow
def large():
    return correct.map(frames(), dark=dark(), table=TABLE, after=size(flat()))
"""

HALT = """
from meshflow import task, workflow

@task
def fit(width):
    area = width * 45
    breakpoint()
    return area > 0

@workflow
def halt():
    return fit(123)
"""


def typing(mesh: RealMesh, text: str, *arguments: str) -> tuple[int, str]:
    """The exit code and all output of `meshflow`, which gets this input."""
    (temporary := mesh.work / "tmp").mkdir(exist_ok=True)
    done = subprocess.run(
        [sys.executable, "-m", "meshflow", *arguments],
        input=text,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        cwd=mesh.work,
        env={**mesh.environment, "TMPDIR": str(temporary)},
        timeout=4 * PATIENCE_S,
    )
    return done.returncode, done.stdout


def failed(mesh: RealMesh, name: str, text: str) -> RunHandle:
    run = mesh.client().submit(mesh.write(f"{name}.py", text), keep_going=True)
    assert run.wait(4 * PATIENCE_S) is State.FAILED
    return run


def files_in(folder: Path) -> dict[Path, int]:
    return {path: path.stat().st_mtime_ns for path in folder.rglob("*")}


@pytest.fixture(autouse=True)
def _own_temporary_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))


@pytest.fixture
def fits(calm: RealMesh) -> RunHandle:
    calm.write("debugged_model.py", MODEL)
    return failed(calm, "fits", FITS)


def test_the_command_of_explain_opens_the_debugger_at_the_error(calm: RealMesh, fits: RunHandle) -> None:
    command = calm.cli("explain", fits.id).stdout.splitlines()[-1]
    assert command == f"  to debug: meshflow debug {fits.id} 'fit[2]'"
    code, output = typing(calm, "p area + 1\nu\np offset * 7\nq\n", *shlex.split(command)[3:])
    assert code == 3, output
    (drawn,) = [line.text for line in fits.logs(task="fit[2]")]
    assert all(text in output for text in (drawn, "ZeroDivisionError", "(Pdb) 4201", "(Pdb) 700")), output
    assert "replay.py" not in output
    assert not [*(calm.work / "tmp").glob("meshflow-debug-*")]


ROWS = """
from meshflow import task, workflow

@task
def score(c):
    assert c > 0

@workflow
def rows():
    return score.map([1, -1])
"""

FOREIGN = """
from meshflow import task, workflow

@task
def make():
    return [__import__("only_on_" + "node").Frame()]

@task
def use(frame):
    raise ValueError

@task
def total(frames):
    raise ValueError

@workflow
def foreign():
    made = make()
    return use.map(made), total(made)
"""


def test_it_names_the_row_and_says_that_a_changed_list_is_not_used(calm: RealMesh) -> None:
    run = failed(calm, "rows", ROWS)
    code, output = typing(calm, "q\n", "debug", run.id)
    assert (code, "with the current code; its input is c=-1" in output, "retry" in output) == (3, True, False), output
    calm.write("rows.py", ROWS.replace("-1", "3"))
    assert "note: its list has changed, but it gets the element of the run" in typing(calm, "q\n", "debug", run.id)[1]


def test_a_value_that_needs_a_package_of_its_node_is_a_message(mesh: RealMesh, tmp_path: Path) -> None:
    (packages := tmp_path / "site-packages").mkdir()
    (packages / "only_on_node.py").write_text("class Frame: pass")
    with pytest.MonkeyPatch.context() as patch:
        path = [str(packages), *filter(None, [mesh.environment.get("PYTHONPATH")])]
        patch.setitem(mesh.environment, "PYTHONPATH", os.pathsep.join(path))
        mesh.start("one")
    mesh.await_ready("one")
    run = mesh.client().submit(mesh.write("foreign.py", FOREIGN), keep_going=True, keep_data=True)
    assert run.wait(4 * PATIENCE_S) is State.FAILED
    for words in (["debug", run.id, "use[0]"], ["debug", run.id, "total"], ["result", run.id, "make"]):
        output = typing(mesh, "q\n", *words)[1]
        assert "cannot be read here: ModuleNotFoundError" in output, output
        assert ("install 'only_on_node' here" in " ".join(output.split()), "Traceback" in output) == (True, False)


def test_it_uses_the_edited_code_or_that_of_the_run(calm: RealMesh, fits: RunHandle) -> None:
    calm.write("debugged_model.py", MODEL.replace("// width", "// (width or 1)"))
    assert fits.debug("fit[2]")[0] == 4300
    with pytest.raises(ZeroDivisionError) as raised:
        fits.debug("fit", same_code=True)
    assert traceback.extract_tb(raised.tb)[-1].line == "return area // width"
    calm.write("fits.py", FITS.replace("offset=offset()", "offset=1"))
    with pytest.raises(UsageError, match="no task 'fit' with the inputs"):
        fits.debug()
    (calm.work / "fits.py").unlink()
    with pytest.raises(ZeroDivisionError):
        fits.debug()


def test_a_task_has_its_random_numbers_and_leaves_the_caller_as_it_was(
    calm: RealMesh, fits: RunHandle, monkeypatch: pytest.MonkeyPatch
) -> None:
    stale = type(sys)("debugged_model")
    stale.__file__ = str(calm.work / "debugged_model.py")
    monkeypatch.setitem(sys.modules, "debugged_model", stale)

    def process() -> object:
        return random.getstate(), dict(os.environ), [*sys.path], [*sys.meta_path], os.getcwd()

    assert fits.debug("fit[0]") == fits.result("fit[0]")
    before = process()
    assert fits.debug("fit[1]", same_code=True) == fits.result("fit[1]")
    assert process() == before
    assert sys.modules["debugged_model"] is stale


def test_a_task_that_cannot_be_run_is_refused(calm: RealMesh, fits: RunHandle) -> None:
    with pytest.raises(NotFound, match="has no task 'fat'"):
        fits.debug("fat")
    with pytest.raises(NotFound, match="'total' has not started"):
        fits.debug("total")
    calm.write("debugged_model.py", MODEL.replace("// width", "// (width or 1)"))
    retried = fits.retry()
    assert retried.result(timeout=4 * PATIENCE_S) == 3
    with pytest.raises(Ambiguous, match=re.escape("such as 'fit[0]'")):
        retried.debug("fit")
    with pytest.raises(NotFound, match="has failed; name one"):
        retried.debug()
    assert retried.debug("fit[1]") == fits.result("fit[1]")

    async def debug() -> object:
        async with AsyncClient(mesh=calm.connect().mesh) as client:
            return await (await client.run(retried.id)).debug("total")

    assert asyncio.run(debug()) == 3


def test_a_profile_names_the_slow_function(calm: RealMesh, fits: RunHandle) -> None:
    calm.write("debugged_model.py", MODEL.replace("    area =", "    __import__('time').sleep(0.05)\n    area ="))
    code, output = typing(calm, "", "debug", f"{fits.id}/fit[0]", "--profile")
    assert code == 0, output
    assert re.search(r"\d\.\d{3} +1  height  debugged_model.py:5", output), output


def test_steps_get_their_files_and_leave_the_volume_alone(calm: RealMesh, tmp_path: Path) -> None:
    (volume := tmp_path / "volume").mkdir()
    (volume / "raw.txt").write_text("counts\n")
    run = failed(calm, "steps", STEPS.format(volume=str(volume)))
    (volume / "note.txt").unlink()
    before = files_in(volume)

    code, output = typing(
        calm, 'eval "$(cat $HISTFILE)"; echo "code $?"; cat out/*; exit 5\n', "debug", run.id, "count"
    )
    assert code == 5, output
    assert "cat upper.txt > out/" in output
    assert "eiger\ncode 1\nCOUNTS\n" in output
    (kept,) = (calm.work / "tmp").glob("meshflow-debug-*/work")
    assert str(kept) in output
    assert [path.name for path in kept.rglob("*.txt")] == ["a b.txt"]

    code, output = typing(calm, "p open('copy.txt').read()\n", "debug", run.id, "copy")
    assert (code, "(Pdb) 'COUNTS\\n'" in output) == (3, True), output
    assert files_in(volume) == before

    (volume / "mended").touch()
    before = files_in(volume)
    run.debug("copy")
    assert files_in(volume) == before

    (volume / "upper.txt").unlink()
    code, output = typing(calm, "", "debug", run.id, "count")
    assert (code, "'upper.txt'" in output, "retry the run" in output) == (3, True, True), output


CHANGED = """
import json
from pathlib import Path
from meshflow import ShellTask, Volume, task, workflow

calibrate = ShellTask("calibrate", "echo $gain > gain.txt", outputs=["gain.txt"])

@task(inputs=["gain.txt", "raw.txt"])
def scale():
    found = [Path(name).read_text().strip() for name in ("gain.txt", "raw.txt", "FOLDER/offset.txt")]
    json.loads("no number")

@workflow(volume=Volume("lab", "FOLDER"))
def changed(gain=1):
    scale(after=calibrate(gain=gain))
"""


def test_files_are_those_of_the_run_or_named_and_the_debugger_starts_in_the_task(
    calm: RealMesh, tmp_path: Path
) -> None:
    for name in ("raw.txt", "offset.txt"):
        (tmp_path / name).write_text("old")
    run = failed(calm, "changed", CHANGED.replace("FOLDER", str(tmp_path)))
    assert "warning" not in typing(calm, "", "debug", run.id)[1]
    calm.client().submit(calm.work / "changed.py", {"gain": 7}).wait(PATIENCE_S)
    for name in ("raw.txt", "offset.txt"):
        (tmp_path / name).write_text("newer")
    output = typing(calm, "p found\n", "debug", run.id, "--same-code")[1]
    assert all(text in output for text in ("raw.txt has changed", "offset.txt has changed", "['1', 'newer', 'newer']"))


def test_writes_and_signals_stay_here_and_at_most_once_needs_consent(calm: RealMesh) -> None:
    run = failed(calm, "nested", LIGHTFLOW)
    dags = [*run.view().dags]
    code, output = typing(calm, "y\n", "debug", run.id)
    assert (code, "--rerun-at-most-once" in output) == (2, True), output
    with pytest.raises(UsageError, match="at_most_once"):
        run.debug("work")
    with pytest.raises(ValueError, match="S43") as raised:
        run.debug("inner:1/work", rerun_at_most_once=True)
    assert raised.value.args == ("S43", {"points": [1, 2, 2]}, False)
    assert (run.store.get("scan"), [*run.view().dags]) == ({"points": [1, 2]}, dags)
    assert "hello you\n" in typing(calm, 'eval "$(cat $HISTFILE)"\n', "debug", run.id, "greet")[1]


def test_large_inputs_outlive_the_node_on_which_the_task_failed(mesh: RealMesh) -> None:
    mesh.start("home")
    mesh.await_ready()
    mesh.start("far", ["far"])
    mesh.await_ready("far")
    run = failed(mesh, "large", LARGE)
    mesh.stop("far")
    for same_code in (False, True):
        with pytest.raises(ValueError, match=re.escape("(2, 6000000, 300000, 2000000)")):
            run.debug(same_code=same_code)
    assert run.debug("size") == 200_000


LOST = """
import os, random
from meshflow import task, workflow

@task(queue="far")
def frames():
    if os.path.exists("broken"):
        raise OSError("no detector")
    return [random.randbytes(6_000_000) for _ in range(3)]

@task(queue="far")
def flip(frame):
    return frame[::-1]

@task(queue="far")
def head(frame):
    return frame[:8]

@task(queue="far")
def ends(frames):
    return [frame[-8:] for frame in frames]

@workflow
def lost():
    flipped = flip.map(frames())
    return head.map(flipped), ends(flipped)
"""


def test_inputs_that_are_gone_are_made_again(mesh: RealMesh, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    mesh.start("home")
    mesh.await_ready()
    mesh.start("far", ["far"])
    mesh.await_ready("far")
    run = mesh.client().submit(mesh.write("lost.py", LOST))
    heads, ends = run.result(timeout=4 * PATIENCE_S)
    mesh.write(
        "lost.py",
        LOST.replace("return head.map(flipped), ends(flipped)", "head.map(flipped), ends(flipped), task(abs)(1)"),
    )
    retried = run.retry()
    assert retried.wait(4 * PATIENCE_S) is State.COMPLETED
    mesh.stop("far")
    assert (run.debug("ends"), retried.debug("head[2]")) == (ends, heads[2])
    code, output = typing(mesh, "", "debug", run.id, "head[1]")
    assert (code, ": frames, flip, flip[1]." in output, repr(heads[1]) in output) == (0, True, True), output
    monkeypatch.chdir(tmp_path)
    (tmp_path / "broken").touch()
    with pytest.raises(NotFound, match="'frames' is no longer stored, and the task fails here: OSError: no detector"):
        run.debug("flip[0]")


UNSEEDED = """
import random
from meshflow import task, workflow
import debugged_noise

first, second = random.Random(), random.Random()

def draw(before=None):
    import numpy
    return [random.gauss(), numpy.random.normal(), first.random(), second.random(), debugged_noise.rng.random()]

@task(retries=1)
def unlucky(before):
    print(*draw())
    raise ValueError(*draw())

@workflow
def unseeded():
    last = task(draw, name="next")(task(draw, name="start")())
    unlucky(last)
    return last, [task(draw, name=f"same{number}")() for number in range(4)], task(draw).map(range(2))
"""


def test_numbers_without_a_seed_are_repeated_only_in_debug(calm: RealMesh) -> None:
    calm.write("debugged_noise.py", "import random\nrng = random.Random()")
    names = ["start", "next", "same0", "same1", "same2", "same3", "draw[0]", "draw[1]"]
    runs = [failed(calm, "unseeded", UNSEEDED) for _ in range(2)]
    drawn = [number for run in runs for name in names for number in run.result(name)]
    drawn += [float(word) for run in runs for line in run.logs(task="unlucky") for word in line.text.split()]
    assert len(set(drawn)) == len(drawn) == 2 * 10 * 5
    with pytest.raises(ValueError, match=r"\d") as raised:
        runs[0].debug()
    assert str(raised.value) in runs[0].view().dags["unseeded:1"].tasks[2].reason
    retried = runs[0].retry()
    retried.wait(4 * PATIENCE_S)
    assert [retried.debug(name, same_code=True) for name in names] == [runs[0].result(name) for name in names]


PROGRAM = """
import meshflow

GAIN = 1

@meshflow.task
def scale():
    return GAIN * 5

@meshflow.workflow
def scaled():
    return scale()

if __name__ == "__main__":
    GAIN = 10
    with meshflow.Client() as client:
        run = client.submit(scaled)
        print(run.result(), run.debug("scale"))
"""


def test_an_unedited_program_keeps_the_values_that_it_has_set(calm: RealMesh) -> None:
    command = [sys.executable, calm.write("program.py", PROGRAM)]
    assert subprocess.check_output(command, cwd=calm.work, env=calm.environment, timeout=4 * PATIENCE_S) == b"50 50\n"
    assert "completed here: 50" in typing(calm, "", "debug", "scaled", "scale")[1]
    calm.write("program.py", PROGRAM.replace("GAIN * 5", "6"))
    assert "completed here: 6" in typing(calm, "", "debug", "scaled", "scale")[1]


SAMPLES = """
from meshflow import task, workflow
from meshflow.flows import save_result

@task
def weigh(mass):
    return mass

@task
def note(sample, mass):
    save_result("samples", inputs={"sample": sample}, outputs={"mass": mass * 1})

@workflow
def samples():
    for sample, mass in [("a", 1), ("b", 2)]:
        note(sample, weigh(mass))
"""


def test_no_result_is_saved_and_the_elements_of_a_loop_are_not_mixed(calm: RealMesh) -> None:
    run = calm.client().submit(calm.write("samples.py", SAMPLES))
    assert run.wait(4 * PATIENCE_S) is State.COMPLETED
    calm.write("samples.py", edited := SAMPLES.replace("* 1", "* 1000"))
    assert "saves nothing" in typing(calm, "", "debug", run.id, "note_2")[1]
    assert len(saved_results("samples", client=calm.client())) == 2
    calm.write("samples.py", edited.replace('[("a"', '[("new", 7), ("a"'))
    with pytest.raises(UsageError, match="no task 'note_2' with the inputs"):
        run.debug("note_2")
    calm.write("samples.py", edited.replace('("b", 2)', '("c", 3)'))
    with pytest.raises(UsageError, match="would not fit together"):
        run.debug("note_2")


TEXTS = """
from meshflow import task, workflow

@task
def read(text):
    return float(text)

@workflow
def texts():
    return [read(text) for text in [*map(str, range(COUNT)), "oops"]]
"""


def test_an_edited_task_of_a_loop_keeps_its_element_when_another_is_added(calm: RealMesh) -> None:
    edited = TEXTS.replace("float(text)", "text * 2").replace("[*map", "['new', *map")
    run = failed(calm, "texts", TEXTS.replace("COUNT", "1"))
    calm.write("texts.py", edited.replace("COUNT", "1"))
    assert run.debug() == "oopsoops"
    run = failed(calm, "texts", TEXTS.replace("COUNT", "130"))
    calm.write("texts.py", edited.replace("COUNT", "130"))
    with pytest.raises(UsageError, match="another element"):
        run.debug()


def test_it_shows_the_log_of_the_task_and_names_a_file_that_its_node_lacked(calm: RealMesh, tmp_path: Path) -> None:
    body = f"__import__('logging').getLogger('mine').info('reading'); open({str(tmp_path / 'plate.csv')!r}).close()"
    run = failed(calm, "rows", ROWS.replace("assert c > 0", body))
    (tmp_path / "plate.csv").touch()
    output = typing(calm, "", "debug", run.id)[1]
    assert ("INFO mine: reading" in output, "plate.csv was missing on its node" in output) == (True, True), output
    assert "INFO meshflow" not in output


SPECTRA = """
from pathlib import Path
from meshflow import task, workflow

def width():
    return 1 / 0

class Spectrum:
    def norm(self):
        return self.height * width()

@task
def read(name):
    spectrum = Spectrum()
    spectrum.height = float(Path(__file__).with_name(name).read_text())
    return spectrum

@task
def use(spectrum):
    return spectrum.norm()

@workflow
def spectra():
    return use.map(read.map(["first.dat", "second.dat"]))
"""


def test_it_says_what_an_input_keeps_of_the_old_data(calm: RealMesh) -> None:
    for name in ("first.dat", "second.dat"):
        calm.write(name, "8")
    run = failed(calm, "spectra", SPECTRA)
    assert not re.search("note:|warning:", typing(calm, "q\n", "debug", run.id, "use[1]")[1])
    calm.write("second.dat", "16")
    assert "note:" not in typing(calm, "q\n", "debug", run.id, "use[0]")[1]
    assert re.search("tasks before it have read: .*second.dat", typing(calm, "q\n", "debug", run.id, "use[1]")[1])


def test_objects_in_its_inputs_get_the_edited_classes_of_the_script(calm: RealMesh) -> None:
    for name in ("first.dat", "second.dat"):
        calm.write(name, "8")
    run = failed(calm, "spectra", SPECTRA)
    calm.write("spectra.py", SPECTRA.replace("/ 0", "/ 4"))
    code, output = typing(calm, "q\n", "debug", run.id, "use[0]")
    assert (code, "warning" in output) == (0, False), output
    assert run.debug("use[1]") == 2.0
    with pytest.raises(ZeroDivisionError):
        run.debug("use[1]", same_code=True)


KINDS = """
import enum
from dataclasses import dataclass
from meshflow import task, workflow

class Kind(enum.Enum):
    DARK = 1

@dataclass
class Frame:
    kind: Kind

def scale(value):
    return value * 2

@task
def read():
    return Frame(Kind.DARK), scale

@task
def use(given):
    frame, function = given
    assert frame.kind is Kind.FLAT
    return frame == Frame(Kind.DARK), function(1)

@workflow
def kinds():
    return use(read())
"""


def test_an_edited_enum_keeps_its_members_and_a_function_in_an_input_is_named(calm: RealMesh, caplog) -> None:
    run = failed(calm, "kinds", KINDS)
    edited = KINDS.replace("DARK = 1", "DARK = 1\n    FLAT = 2").replace("is Kind.FLAT", "is Kind.DARK")
    calm.write("kinds.py", edited.replace("* 2", "* 3"))
    assert run.debug("use") == (True, 2)
    assert "edits do not count in scale;" in caplog.text


def test_another_script_beside_the_workflow_is_no_change(calm: RealMesh) -> None:
    for name in ("first.dat", "second.dat"):
        calm.write(name, "8")
    source = """
import logging, meshflow
logging.basicConfig()
try:
    meshflow.Client().run("@last").debug("use[0]")
except ZeroDivisionError:
    print("it fails again")
"""
    program = calm.write("look.py", source)
    failed(calm, "spectra", SPECTRA)
    done = subprocess.run([sys.executable, program], env=calm.environment, capture_output=True, text=True, check=True)
    assert (done.stdout, done.stderr) == ("it fails again\n", "")


POOL = """
from concurrent.futures import ProcessPoolExecutor
from meshflow import task, workflow

@task
def parallel():
    global pool
    pool = ProcessPoolExecutor(1)
    raise ValueError(f"worker {pool.submit(__import__('os').getpid).result()}")

@workflow
def pooled():
    parallel()
"""


def test_the_workers_of_a_pool_end_with_the_command(calm: RealMesh) -> None:
    run = failed(calm, "pooled", POOL)
    with (calm.work / "debug.log").open("w+") as log:
        command = [sys.executable, "-m", "meshflow", "debug", run.id]
        subprocess.run(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, cwd=calm.work, env=calm.environment)
    (pid,) = re.findall(r"ValueError: worker (\d+)", (calm.work / "debug.log").read_text())
    if is_left := is_running(int(pid)):
        os.kill(int(pid), 9)
    assert not is_left


def test_it_names_the_variables_that_the_node_had_not(calm: RealMesh, monkeypatch: pytest.MonkeyPatch) -> None:
    script = ROWS.replace("assert c > 0", "return __import__('os').environ['CALIBRATION']")
    run = failed(calm, "rows", script)
    assert "variable" not in typing(calm, "q\n", "debug", run.id)[1]
    monkeypatch.setitem(calm.environment, "CALIBRATION", "/data/cal")
    code, output = typing(calm, "", "debug", run.id)
    assert (code, "other values here than on its node: CALIBRATION" in output) == (0, True), output
    assert "the same code failed in the run" in output


def test_a_call_of_map_durable_is_found_by_its_error_or_its_number(calm: RealMesh) -> None:
    run = calm.client().map_durable(lambda width, area: area // width, [4, 2, 0, 1], area=8, calls_per_task=3)
    run.wait(PATIENCE_S)
    assert (run.debug("1"), run.debug("call=3"), run.debug(0)) == (4, 8, 2)
    assert calm.cli("explain", run.id).stdout.endswith(f"to debug: meshflow debug {run.id}\n")
    code, output = typing(calm, "p width, area\n", "debug", run.id)
    assert (code, "(Pdb) (0, 8)" in output) == (3, True), output


NIGHT = """
import meshflow, night_model

with meshflow.Client() as client:
    run = client.map_durable(night_model.inverse, [1, 0])
    run.wait()
    print(run.id)
"""


def test_a_call_of_map_durable_gets_the_edited_modules(calm: RealMesh) -> None:
    calm.write("night_model.py", "def inverse(x):\n    return 1 / x\n")
    program = [sys.executable, calm.write("night.py", NIGHT)]
    run = subprocess.check_output(program, cwd=calm.work, env=calm.environment, text=True, timeout=PATIENCE_S).strip()
    assert "no module has changed" in typing(calm, "q\n", "debug", run)[1]
    calm.write("night_model.py", "def inverse(x):\n    return 1 / (x or 4)\n")
    code, output = typing(calm, "q\n", "debug", run)
    assert (code, "has changed: night_model.py" in output, "completed here: 0.25" in output) == (0, True, True), output
    assert typing(calm, "q\n", "debug", run, "--same-code")[0] == 3


def test_a_breakpoint_on_a_node_names_a_way_that_works(calm: RealMesh) -> None:
    calm.write("halt.py", HALT)
    _, output = typing(calm, "p area\nc\n", "run", "halt.py", "--debug")
    assert all(text in output for text in ("`meshflow run --debug", "(Pdb) 5535", "completed here: True")), output
    run = failed(calm, "halt", HALT)
    assert "`meshflow debug RUN TASK`" in calm.cli("explain", run.id).stdout
    code, output = typing(calm, "q\ny\n", "debug", run.id)
    assert (code, "Traceback" in output) == (130, False), output


ODD = """
import asyncio, ctypes, os, signal, sys, threading
from meshflow import task, workflow
from meshflow.tasks import NotebookTask

@task
def crash():
    ctypes.string_at(0)

async def move(motor):
    raise ValueError(motor)

@task
async def group():
    async with asyncio.TaskGroup() as motors:
        motors.create_task(move("theta"))

def stuck():
    threading.Event().wait()

@task(timeout=1)
def threads():
    thread = threading.Thread(target=stuck)
    thread.start()
    if "debug" in sys.argv:
        os.kill(os.getpid(), signal.SIGINT)
    thread.join()

async def settle():
    if "debug" in sys.argv:
        threading.Timer(0.1, os.kill, (os.getpid(), signal.SIGINT)).start()
        await asyncio.Event().wait()

@task
async def waits():
    await settle()

@workflow
def odd():
    crash(), group(), threads(), waits(), NotebookTask("report", {notebook!r})()
"""


def test_crash_group_of_errors_threads_and_notebook(calm: RealMesh, tmp_path: Path) -> None:
    nbformat = pytest.importorskip("nbformat")
    pytest.importorskip("ipykernel")
    nbformat.write(nbformat.v4.new_notebook(cells=[nbformat.v4.new_code_cell("1 / 0")]), tmp_path / "fit.ipynb")
    run = failed(calm, "odd", ODD.format(notebook=str(tmp_path / "fit.ipynb")))
    assert 'odd.py", line 8 in crash' in typing(calm, "", "debug", run.id, "crash")[1]
    assert "'THETA'" in typing(calm, "p motor.upper()\n", "debug", run.id, "group")[1]
    code, output = typing(calm, "q\n", "debug", run.id, "threads")
    assert (code, "in stuck" in output, "its timeout, which does not apply" in output) == (3, True, True), output

    assert "in interrupt" not in output
    assert "in settle\n    await asyncio.Event().wait()" in typing(calm, "q\n", "debug", run.id, "waits")[1]

    before = files_in(tmp_path)
    assert tmp_path / "fit.out.ipynb" in before
    code, output = typing(calm, "", "debug", run.id, "report")
    assert (code, files_in(tmp_path)) == (3, before), output
    (copy,) = (calm.work / "tmp").glob("meshflow-debug-*/saved/fit.out.ipynb")
    assert str(copy) in output
    assert "ZeroDivisionError" in copy.read_text()
    program = nbformat.read(copy, 4).cells[0].source + "\nimport odd; print(os.getcwd())"
    shown = subprocess.check_output([sys.executable, "-P", "-c", program], env=calm.environment, cwd="/", text=True)
    assert shown == f"{calm.work}\n"
    shutil.rmtree(calm.work / "tmp")


LOOP = """
import asyncio, glob, pathlib
from meshflow import task, workflow

@task
async def one(path):
    await asyncio.sleep(0)
    return int(pathlib.Path(path).read_text())

@workflow
def loop():
    for path in sorted(glob.glob({folder!r} + "/*.txt")):
        one(path)
"""


def test_new_file_does_not_change_the_argument_in_silence(calm: RealMesh, tmp_path: Path) -> None:
    for name, text in (("b", "1"), ("c", "bad")):
        (tmp_path / f"{name}.txt").write_text(text)
    run = failed(calm, "loop", script := LOOP.format(folder=str(tmp_path)))
    (tmp_path / "a.txt").write_text("2")

    async def in_notebook():
        return run.debug("one_2")

    with pytest.raises(ValueError, match="bad"):
        asyncio.run(in_notebook())
    calm.write("loop.py", script.replace("sleep(0)", "sleep(0.001)"))
    code, output = typing(calm, "", "debug", run.id, "one_2")
    assert (code, bool(re.search(r"it is now named 'one_3'.*ValueError.*bad", output, re.DOTALL))) == (3, True), output


def test_it_says_that_a_cached_task_may_draw_other_numbers(calm: RealMesh) -> None:
    source = "from meshflow import task, workflow\n@task(cache=True)\ndef once():\n    return 'only here'\n"
    script = calm.write("kept.py", source + "@workflow\ndef kept():\n    return once()\n")
    told = []
    for _ in range(2):
        run = calm.client().submit(script)
        assert run.wait(PATIENCE_S) is State.COMPLETED
        told.append("its result was kept from an earlier run" in typing(calm, "", "debug", run.id, "once")[1])
    assert told == [False, True]
