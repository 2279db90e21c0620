"""Real rows of a fast map wait for a slow one. `tests/sim/test_backpressure.py` has more shapes."""

import time
from itertools import accumulate

import pytest

import meshflow
from tests.system.real_mesh import eventually

pytestmark = pytest.mark.system

ROWS = 80

HEAD = """
import ctypes, os, time
from pathlib import Path
from meshflow import task, workflow

EVENTS = bytes(Path("../events").resolve()).hex()

def note(sign):  # Unobserved, so that the tasks can be cached.
    events = ctypes.pythonapi.open(bytes.fromhex(EVENTS), os.O_WRONLY | os.O_APPEND)
    os.write(events, sign)
    os.close(events)

@task
def decode(number):
    note(b"+")
    return bytes([number]) * 2**22

@task(concurrency=1)
def infer(batch):
    time.sleep(0.03)
    note(b"-")
    return batch[0]

@task(batch_size=2)
def decode_two(numbers):
    return [*map(decode.function, numbers)]

@task(batch_size=2, concurrency=1)
def infer_two(batches):
    return [infer.function(batch) for batch in batches]
"""

FLOWS = {
    "values": f"@workflow\ndef main():\n    return infer.map(decode.map(range({ROWS})))",
    "cached": f"@workflow(cache=True)\ndef main():\n    return infer.map(decode.map(range({ROWS})))",
    "slices": f"@workflow\ndef main():\n    return infer_two.map(decode.map(range({ROWS})))",
    "rows after slices": f"@workflow\ndef main():\n    return infer.map(decode_two.map(range({ROWS})))",
    "loop": f"@workflow\ndef main():\n    return [infer(decode(number)) for number in range({ROWS})]",
    "called": (
        f"@workflow\ndef inner():\n    return infer.map(decode.map(range({ROWS})))\n"
        "@task\ndef caller():\n    return inner().result()\n"
        "@workflow\ndef main():\n    return caller()"
    ),
}


@pytest.fixture(scope="module")
def client():
    with meshflow.local(4) as client:
        yield client


@pytest.mark.parametrize("name", FLOWS)
def test_few_results_wait_for_the_slow_map(client, tmp_path, monkeypatch, name):
    project = tmp_path / "project"
    project.mkdir()
    monkeypatch.chdir(project)
    (tmp_path / "events").touch()
    (project / "flow.py").write_text(HEAD + FLOWS[name])
    result = client.submit(project / "flow.py").result()
    assert result == list(range(ROWS))
    peak = max(accumulate(1 if sign == "+" else -1 for sign in (tmp_path / "events").read_text()))
    assert peak <= ROWS // 2


def chained_calls(events):
    """Functions that are pickled by value, for `client.map`."""

    def note(sign):
        with open(events, "a") as file:
            file.write(sign)

    def decode(number):
        note("+")
        return bytes([number]) * 2**22

    def infer(batch):
        time.sleep(0.03)
        note("-")
        return batch[0]

    return decode, infer


CHAINS = {
    "two maps": lambda fast, decode: fast.map(decode, range(ROWS)),
    "small results first": lambda fast, decode: fast.map(decode, fast.map(abs, range(ROWS))),
    "two large results": lambda fast, decode: fast.map(bytearray, fast.map(decode, range(ROWS))),
    "slices": lambda fast, decode: fast.options(batch_size=2).map(lambda rows: [*map(decode, rows)], range(ROWS)),
    "single calls": lambda fast, decode: [fast.submit(decode, number) for number in range(ROWS)],
}


@pytest.mark.parametrize("name", CHAINS)
def test_few_results_of_calls_wait_for_slow_calls(mesh, tmp_path, name):
    mesh.start("fast", slots=3)
    mesh.start("slow", slots=1, queues=["slow"])
    mesh.await_ready()
    events = tmp_path / "events"
    decode, infer = chained_calls(events)
    with mesh.client() as client:
        futures = client.options(queue="slow").map(infer, CHAINS[name](client, decode))
        assert client.gather(futures) == list(range(ROWS))
    assert max(accumulate(1 if sign == "+" else -1 for sign in events.read_text())) <= ROWS // 2


BELOW_LIMIT = f"""
@task(concurrency=1)
def late(batch):
    while Path("../events").read_text().count("+") < {ROWS}:
        time.sleep(0.05)
    return batch[0]

@workflow
def inner():
    return late.map(decode.map(range({ROWS})))

@task(concurrency=1)
def caller():
    return inner().result()

@workflow
def main():
    return caller()
"""


def test_a_map_below_a_caller_with_a_limit_does_not_wait_for_its_consumers(client, tmp_path, monkeypatch):
    project = tmp_path / "project"
    project.mkdir()
    monkeypatch.chdir(project)
    (tmp_path / "events").touch()
    (project / "flow.py").write_text(HEAD + BELOW_LIMIT)
    assert client.submit(project / "flow.py").result(timeout=60) == list(range(ROWS))


FILES = """
import time
from pathlib import Path
from meshflow import task, temp, workflow

@task(outputs=[temp("frames/$number.txt")], concurrency=2)
def write(number):
    Path(f"frames/{number}.txt").write_text(str(number))

@task(inputs=["frames/$number.txt"], outputs=["labels/$number.txt"], concurrency=1)
def label(number, signal_file):
    while not Path(signal_file).exists():
        time.sleep(0.05)
    Path(f"labels/{number}.txt").write_text(Path(f"frames/{number}.txt").read_text())

@task(inputs=["frames/$number.txt"], batch_size=3, concurrency=1)
def read_three(rows, signal_file):
    while not Path(signal_file).exists():
        time.sleep(0.05)
    return [int(Path(f"frames/{row['number']}.txt").read_text()) for row in rows]

@workflow
def main(signal_file: str, has_slices: bool = False):
    rows = write.map([{"number": number} for number in range(50)])
    return (read_three if has_slices else label).map(rows, signal_file=signal_file)
"""


def test_temporary_files_throttle_their_step_and_explain_says_so(client, tmp_path, monkeypatch):
    project = tmp_path / "project"
    project.mkdir()
    monkeypatch.chdir(project)
    (project / "flow.py").write_text(FILES)
    run = client.submit(project / "flow.py", {"signal_file": str(tmp_path / "go")})
    eventually(lambda: "until a slower step has taken" in "".join(run.explain().lines()), "the map is throttled")
    assert len([*project.glob("frames/*")]) <= 40
    (tmp_path / "go").touch()
    run.result()
    assert [int((project / f"labels/{number}.txt").read_text()) for number in range(50)] == list(range(50))


def test_temporary_files_throttle_their_step_before_slices(client, tmp_path, monkeypatch):
    project = tmp_path / "project"
    project.mkdir()
    monkeypatch.chdir(project)
    (project / "flow.py").write_text(FILES)
    run = client.submit(project / "flow.py", {"signal_file": str(tmp_path / "go"), "has_slices": True})
    eventually(lambda: "until a slower step has taken" in "".join(run.explain().lines()), "the map is throttled")
    assert len([*project.glob("frames/*")]) <= 45
    (tmp_path / "go").touch()
    assert run.result() == list(range(50))
    assert not [*project.glob("frames/*")]
