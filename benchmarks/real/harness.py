"""Measures one kind of work on one system, and checks every result. Standard library only.

A system is an object with a method for each kind of work. It is started before the measurement, and this program has
imported the libraries of the work before, as a program has that is about to submit it.
"""

import json
import math
import os
import sys
import tempfile
import time
from contextlib import contextmanager
from importlib import import_module
from pathlib import Path

import file_work
from usage import adopt_orphans, cpu_s, watched_memory

SLOTS = 2
BURST = _LOOP_ROUNDS = 200
_REAL_RUNS, _PAIRS, _MODEL_RUNS, _REPEATS = 15, 25, 10, 3


def check(found, expected):
    if found != expected:
        raise SystemExit(f"wrong result: {found!r:.100}, not {expected!r:.100}")


def timed(action, expected, is_right=check):
    """The figures of actions that follow each other. `action` gets the position of its result in `expected`."""
    times_ms = []
    with watched_memory() as memory:
        before_s = cpu_s(without=memory.pid)
        results = []
        for number in range(len(expected)):
            began_at = time.perf_counter()
            results.append(action(number))
            times_ms.append(1000 * (time.perf_counter() - began_at))
        used_s = cpu_s(without=memory.pid) - before_s
    for found, right in zip(results, expected, strict=True):
        is_right(found, right)
    return {"time": times_ms, "cpu": [1000 * used_s / len(expected)], "memory": [memory.peak_bytes / 1e6]}


def once(action, expected):
    return timed(lambda _: action(), [expected])


def _is_close(found, expected):
    if not math.isclose(found, expected, rel_tol=1e-9):
        check(found, expected)


def real(system):
    slopes = list(map(import_module("science").plainly, range(1 + _REAL_RUNS)))
    return {
        "real run (first)": timed(system.real, slopes[:1], _is_close),
        "real run": timed(lambda number: system.real(number + 1), slopes[1:], _is_close),
    }


def empty(system):
    for number in range(3):
        check(system.pair(number), number)
    return {
        "two empty tasks": timed(system.pair, range(_PAIRS)),
        f"{BURST} of these at once": once(lambda: system.burst(range(BURST)), list(range(BURST))),
    }


def loop(system):
    """Each round needs the result of the one before. The times are those of one round."""
    found = {}
    for name, run in system.loops().items():
        check(run(3), 3)
        whole = timed(lambda _, run=run: run(_LOOP_ROUNDS), [_LOOP_ROUNDS] * _REPEATS)
        found[f"a round with {name}"] = {"time": [each / _LOOP_ROUNDS for each in whole["time"]]}
    return found


def model(system):
    _ready(system)
    runs = range(_MODEL_RUNS)
    return {"ten runs with a model": once(lambda: list(map(system.model, runs)), [2000.0 * each for each in runs])}


def frames(system, method="frames", name="200 frames of 8 MB"):
    arrays = _ready(system)
    return {name: once(getattr(system, method), [(number + 1.0) * arrays.FRAME_SIZE for number in arrays.FRAMES])}


def frames_retries(system):
    return frames(system, "frames_retries", "200 frames with retries")


def frames_loop(system):
    return frames(system, "frames_loop", "200 frames as a loop")


def frames_calls(system):
    return frames(system, "frames_calls", "200 frames as chained calls")


def to_task(system):
    arrays = _ready(system)
    return {"3 GB to the next task": once(system.to_task, arrays.LARGE_SIZE)}


def to_program(system):
    arrays = _ready(system)
    return {"3 GB to the program": once(lambda: arrays.total(system.to_program()), arrays.LARGE_SIZE)}


def script(system):
    return {"the real script as a command": once(lambda: "slope 0.50" in system.script(), True)}


def files(system):
    """Systems that remember what they have made do it a second time, in which nothing may be made."""
    with _project():
        expected = file_work.make_small_files()
        found = {f"a command for each of {file_work.COUNT} files": once(system.small_files, None)}
        check(Path("all.txt").read_text(), expected)
        if system.remembers:
            made = _inodes_and_times()
            found["the same again"] = timed(lambda _: system.small_files(), [None] * _REPEATS)
            check((_inodes_and_times(), system.is_done()), (made, True))
        return found


def _inodes_and_times():
    return [(each.st_ino, each.st_mtime_ns) for each in map(os.stat, ["all.txt", *sorted(Path("sorted").iterdir())])]


def large_file(system):
    with _project():
        expected = file_work.make_large_file()
        name = f"{file_work.LARGE_BYTES / 1e9:g} GB read by three steps"
        found = {name: once(system.large_file, None)}
        check([Path(f"{each}.txt").read_text() for each in file_work.READERS], expected)
        if hasattr(system, "checksum"):
            found["one reading for its checksum"] = once(system.checksum, None)
        return found


@contextmanager
def _project():
    with tempfile.TemporaryDirectory() as folder:
        os.chdir(folder)
        yield


def _ready(system):
    """Let the system finish its start. Returns the module with the steps."""
    check(system.burst(range(2 * SLOTS)), list(range(2 * SLOTS)))
    return import_module("arrays")


def report(started):
    """Do the work that the command line names, and print its figures. `started` is a context manager that gives the
    system."""
    adopt_orphans()
    with started as system:
        found = {"version": system.version, "figures": globals()[sys.argv[1]](system)}
    print(json.dumps(found))
