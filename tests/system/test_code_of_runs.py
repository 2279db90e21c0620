"""The code of runs on real nodes: found by its ordinary names, as it was when the run was submitted."""

import subprocess
import sys
from pathlib import Path

import pytest

from meshflow.protocol.records import State
from meshflow.session.runs.handle import RunHandle
from tests.system.real_mesh import PATIENCE_S, RealMesh, finish

pytestmark = pytest.mark.system

FILES = {
    "peaks.py": "def find(values):\n    return max(values)\n\nclass Peak:\n    height = 7\n",
    "settings.py": "import time\nenergy = 10\noptions = {}\nstamp = time.time()\n",
    "beam/__init__.py": "",
    "beam/optics.py": "from . import table\nfrom .angles import angle\ndef tilt(): return angle() + table.read()\n",
    "beam/angles.py": "def angle():\n    return 3\n",
    "beam/table.py": """
from importlib.resources import files
from pathlib import Path

def read():
    text = files(__package__).joinpath("table.txt").read_text()
    assert text == Path(__file__).with_name("table.txt").read_text()
    return int(text)
""",
    "beam/table.txt": "40",
    "loose.txt": "as it is now",
    "flow.py": """
import inspect
import multiprocessing
import pickle
import random
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

import settings
from meshflow import task, workflow

settings.energy = 12
settings.options["mode"] = "fast"
SEED = random.random()

class Frame:
    def __init__(self, number):
        self.number = number

def correct(frame):
    return Frame(frame.number + 1)

def number(value):
    return value + 1

@task
def use(_):
    from beam import optics
    from peaks import Peak, find
    found = {"find": find([1, 5]), "tilt": optics.tilt(), "loose": Path(__file__).with_name("loose.txt").read_text()}
    found["settings"] = settings.energy, settings.options, settings.stamp
    found["seed"] = SEED
    found["pickled"] = pickle.loads(pickle.dumps(correct))(Frame(1)).number
    found["source"] = inspect.getsource(correct)
    with multiprocessing.Pool(2) as pool:
        found["pool"] = [type(each) is Frame and each.number for each in pool.map(correct, [Frame(1), Frame(2)])]
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        found["spawned"] = list(pool.map(number, [1, 2]))
    return found, Frame(5), Peak()

@task
def check(results):
    from peaks import Peak
    (one, frame, peak), (other, _, _) = results
    assert isinstance(frame, Frame) and isinstance(peak, Peak), (frame, peak)
    assert one == other, (one, other)
    return one, peak

@workflow
def flow():
    check([use(0), use(1)])
""",
}


def write(folder: Path) -> Path:
    for name, text in FILES.items():
        (folder / name).parent.mkdir(exist_ok=True)
        (folder / name).write_text(text)
    return folder / "flow.py"


def ended(run: RunHandle) -> RunHandle:
    assert finish(run) is State.COMPLETED, run.reason
    return run


def test_sibling_modules_of_script_work_as_in_standalone_program(calm_pair: RealMesh, tmp_path: Path) -> None:
    run = ended(calm_pair.submit(str(write(tmp_path)), {}, keep_data=True))
    found, peak = run.result("check")
    assert found.pop("settings")[:2] == (12, {"mode": "fast"})
    assert 0 < found.pop("seed") < 1
    assert found == {
        **{"find": 5, "tilt": 43, "loose": "as it is now", "pickled": 2, "pool": [2, 3], "spawned": [2, 3]},
        "source": "def correct(frame):\n    return Frame(frame.number + 1)\n",
    }
    assert (type(peak).__name__, peak.height) == ("Peak", 7)  # This program has no such module.


WAITING = """
import time
from pathlib import Path
from meshflow import task, workflow

@task
def wait(folder):
    while not Path(folder, "edited").exists():
        time.sleep(0.02)

@task
def count(_):
    import library
    return library.count()

@task
def fail(_):
    return {}["old"]

@workflow
def waiting(folder: str):
    fail(count(wait(folder)))
"""


def test_a_run_keeps_the_code_that_it_was_submitted_with(calm_pair: RealMesh, tmp_path: Path) -> None:
    script, library = tmp_path / "waiters.py", tmp_path / "library.py"
    script.write_text(WAITING)
    library.write_text("def count():\n    return 1\n")
    run = calm_pair.submit(str(script), {"folder": str(tmp_path)}, keep_data=True)
    library.write_text("def count():\n    return 2\n")
    script.write_text(WAITING.replace('{}["old"]', "'new'"))
    (tmp_path / "edited").touch()
    assert finish(run) is State.FAILED
    assert run.result("count") == 1
    assert f'File "{script}"' in run.reason
    assert 'return {}["old"]' in run.reason
    again = ended(calm_pair.submit(str(script), {"folder": str(tmp_path)}, keep_data=True))
    assert (again.result("count"), again.result("fail")) == (2, "new")


PROGRAM = """
import asyncio
import multiprocessing
from concurrent.futures import ProcessPoolExecutor
import meshflow
import library

def number(value):
    return value + 1

class Frame:
    pass

@meshflow.task
def use(_):
    from beam import angles
    with multiprocessing.Pool(1) as pool:
        found = pool.map(number, [1])
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        found += pool.map(number, [2])
    return [*found, angles.angle(), library.count()], Frame()

@meshflow.workflow
def flow():
    use(0)

def call(frame):
    import multiprocessing
    with multiprocessing.Pool(1) as pool:
        found = pool.map(number, [1])
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        found += pool.map(number, [2])
    assert isinstance(frame, Frame)
    return found, frame

def count(number):
    from beam import angles
    return number + library.count()

async def count_in_a_loop(client):
    async with meshflow.AsyncClient(client=client) as client:
        first = client.submit(count, 3)
        second = client.submit(count, first)
        print(*await client.gather([first, second, *await client.map(count, [5])]))
        run = await client.map_durable(count, [6])
        print(*await run.results())

if __name__ == "__main__":
    with meshflow.Client() as client:
        run = client.submit(flow, keep_data=True)
        run.wait()
        numbers, frame = run.result("use")
        assert isinstance(frame, Frame)
        called, frame = client.submit(call, Frame()).result()
        assert isinstance(frame, Frame)
        print(numbers, called, client.submit(library.count).result())
        with meshflow.Executor(client=client) as executor:
            print(*executor.map(count, [3, 4]), executor.submit(library.count).result())
        asyncio.run(count_in_a_loop(client))
"""


def test_sibling_modules_of_program_are_sent_to_nodes(calm_pair: RealMesh, tmp_path: Path) -> None:
    write(tmp_path)
    (tmp_path / "library.py").write_text("def count():\n    return 1\n")
    program = tmp_path / "program.py"
    program.write_text(PROGRAM)
    command = [sys.executable, str(program)]
    ran = subprocess.run(command, env=calm_pair.environment, capture_output=True, text=True, timeout=PATIENCE_S)
    assert (ran.stdout, ran.stderr) == ("[2, 3, 3, 1] [2, 3] 1\n4 5 1\n4 5 6\n7\n", "")
