"""What a task has used is told with its end, unless it was short."""

import sys

import pytest

from meshflow.protocol.records import Usage
from meshflow.system import usage as meter
from meshflow.tasks import BashTask

MB = 1_000_000

BUSY = """
import time
held = b"x" * {}
until = time.process_time() + 0.1
while time.process_time() < until:
    pass
"""


def busy(size_bytes):
    source = BUSY.format(size_bytes)
    return lambda *_: exec(source, {})


@pytest.mark.slow
def test_each_task_of_a_process_has_its_own_time_and_peak(bench):
    large, small = (bench.run(busy(size)).usage for size in (150 * MB, 0))
    assert min(large.cpu_s, small.cpu_s) >= 0.1
    assert small.peak_bytes < 100 * MB < 150 * MB < large.peak_bytes


def test_usage_includes_subprocesses_of_task(bench, tmp_path):
    (tmp_path / "busy.py").write_text(BUSY.format(150 * MB))
    usage = bench.run(BashTask("busy", f"{sys.executable} {tmp_path}/busy.py")).usage
    assert usage.cpu_s >= 0.1
    assert usage.peak_bytes > 150 * MB
    assert bench.run(busy(0)).usage.peak_bytes < 100 * MB


MEETING = """
import os
os.mkdir(f"{folder}/{os.getpid()}")
while len(os.listdir(folder)) < 2:
    pass
"""


def test_usage_includes_workers_that_outlive_the_task(bench, tmp_path):
    (folder := tmp_path / "workers").mkdir()
    source = MEETING + BUSY.format(150 * MB).replace("0.1", "1.0")  # So no worker takes both calls.

    def fit(*_):
        from joblib import Parallel, delayed

        Parallel(n_jobs=2)(delayed(exec)(source, {"folder": str(folder)}) for _ in range(2))

    usage = bench.run(fit).usage
    assert usage.cpu_s >= 2.0
    assert 300 * MB < usage.peak_bytes < 600 * MB


@pytest.mark.parametrize(
    ("cpu_s", "took_s", "usage"), [(0.01, 0.9, None), (0.01, 1.0, Usage(0.01, 7)), (0.06, 0.06, Usage(0.06, 7))]
)
def test_task_with_little_cpu_time_reports_no_usage(cpu_s, took_s, usage, monkeypatch):
    readings = iter([(5.0, 1, 9), (5.0 + cpu_s, 7, 9)])
    monkeypatch.setattr(meter, "_read", lambda: next(readings))
    monkeypatch.setattr(meter.process_tree, "has_children", lambda: False)
    assert meter.Meter().take(took_s) == usage
