"""What a task has done to its process for good: the next task of the run finds none of it."""

import logging
import os
import sys
from collections.abc import Callable
from multiprocessing import shared_memory
from pathlib import Path
from typing import Any

import pytest

from tests.processes.queueing import tell
from tests.processes.supervisor_bench import SupervisorBench, data_of

# Tasks are called with data, store, signal and context.
Given = Any
MakeBench = Callable[..., SupervisorBench]


def changes() -> dict[str, Callable[[], object]]:
    """What tasks do. Made in a function, so that no task process has to import this module."""

    def limit() -> None:
        import resource

        resource.setrlimit(resource.RLIMIT_CORE, (0, resource.getrlimit(resource.RLIMIT_CORE)[1]))
        resource.setrlimit(resource.RLIMIT_NOFILE, (64, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))

    def ignore() -> None:
        import signal

        signal.signal(signal.SIGCHLD, signal.SIG_IGN)

    def watch() -> None:
        import threading

        threading.Thread(target=lambda: threading.Event().wait(), daemon=True).start()

    def block() -> None:
        import signal

        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])

    def pretend() -> None:
        import sys

        sys.modules["json"] = None

    return {
        "niceness": lambda: os.nice(1),
        "niceness through psutil": lambda: __import__("psutil").Process().nice(os.getpriority(os.PRIO_PROCESS, 0) + 1),
        "limits": limit,
        "signals": ignore,
        "a thread": watch,
        "blocked signals": block,
        "modules": pretend,
    }


@pytest.mark.parametrize("name", changes())
def test_process_irreversibly_changed_by_task_is_not_reused(bench: SupervisorBench, name: str) -> None:
    change = changes()[name]

    def work(data: Given, *_: Given) -> None:
        change()
        data["pid"] = os.getpid()

    changed = data_of(bench.run(work))["pid"]

    assert data_of(bench.run(tell))["pid"] != changed


@pytest.mark.parametrize(
    ("look", "change"),
    [
        ("logging.getLogger('beamline').handlers", "logging.getLogger('beamline').addHandler(logging.StreamHandler())"),
        ("logging.root.handlers[0].formatter._fmt", "logging.basicConfig(force=True)"),
        ("logging.root.manager.disable", "logging.disable()"),
        ("multiprocessing.get_start_method(allow_none=True)", "multiprocessing.set_start_method('spawn')"),
        ("multiprocessing.set_start_method('fork')", "None"),
        ("decimal.Decimal(1) / 3", "decimal.getcontext().prec = 4"),
        ("socket.getdefaulttimeout()", "socket.setdefaulttimeout(0.5)"),
        ("sys.getrecursionlimit()", "sys.setrecursionlimit(5000)"),
    ],
)
def test_changed_setting_is_restored_and_process_is_reused(bench: SupervisorBench, look: str, change: str) -> None:
    def work(data: Given, *_: Given) -> None:
        names: dict[str, object] = {}
        exec("import decimal, logging, multiprocessing, socket, sys", names)
        data["found"] = repr(eval(look, names)), os.getpid()
        exec(change, names)

    assert data_of(bench.run(work)) == data_of(bench.run(work))


def test_tasks_that_leak_descriptors_do_not_exhaust_them(make_bench: MakeBench) -> None:
    bench = make_bench()  # A shared process would be replaced during some later test.

    def work(data: Given, *_: Given) -> None:
        data["file"] = [os.open("/dev/null", os.O_RDONLY) for _ in range(20)][-1]

    assert max(data_of(bench.run(work))["file"] for _ in range(60)) < 1000


def test_common_library_use_keeps_process_reusable(single: SupervisorBench) -> None:
    def work(data: Given, _store: Given, signal: Given, _context: Given) -> None:
        import decimal
        import logging
        import multiprocessing
        import resource
        import threading

        logging.getLogger("beamline").info("measured")
        handler = logging.StreamHandler()
        logging.getLogger("beamline").addHandler(handler)
        logging.getLogger("beamline").removeHandler(handler)
        multiprocessing.get_context()
        with decimal.localcontext(prec=3):
            resource.getrlimit(resource.RLIMIT_AS)
        thread = threading.Thread(target=lambda: None)
        thread.start()
        thread.join()
        data["pid"] = os.getpid()

    assert len({data_of(single.run(task))["pid"] for task in (work, work, tell)}) == 1


@pytest.mark.skipif(sys.version_info >= (3, 14), reason="asyncio gives no loop to who has none")
def test_event_loop_policy_does_not_leak_to_next_task(bench: SupervisorBench) -> None:
    def work(data: Given, *_: Given) -> None:
        import asyncio

        class Policy(asyncio.DefaultEventLoopPolicy):
            pass

        asyncio.get_event_loop().run_until_complete(asyncio.sleep(0))
        data["policy"] = type(asyncio.get_event_loop_policy()).__name__
        asyncio.set_event_loop_policy(Policy())
        asyncio.run(asyncio.sleep(0))
        data["pid"] = os.getpid()

    first, second = (data_of(bench.run(work)) for _ in range(2))

    assert first == second


@pytest.mark.parametrize("ending", ["run", "close"])
def test_closed_event_loop_does_not_leak_to_next_task(bench: SupervisorBench, ending: str) -> None:
    def work(data: Given, *_: Given) -> None:
        import asyncio
        import warnings

        warnings.simplefilter("ignore")
        try:
            data["found"] = "closed" if asyncio.get_event_loop().is_closed() else "open"
        except RuntimeError:
            data["found"] = "none"
        if ending == "run":
            asyncio.run(asyncio.sleep(0))
        else:
            asyncio.set_event_loop(asyncio.new_event_loop())
            asyncio.get_event_loop().close()
        data["pid"] = os.getpid()

    first, second = (data_of(bench.run(work)) for _ in range(2))

    assert first == second


def test_random_seed_and_numpy_settings_do_not_leak_to_next_task(bench: SupervisorBench) -> None:
    pytest.importorskip("numpy")

    def work(data: Given, *_: Given) -> None:
        import logging
        import random

        import numpy as np

        data["before"] = np.geterr()["over"], np.get_printoptions()["precision"], logging.root.level
        logging.root.setLevel(logging.ERROR)
        data["drawn"] = random.random(), np.random.random()
        random.seed(7)
        np.random.seed(7)
        data["seeded"] = random.random(), np.random.random()
        np.seterr(over="raise")
        np.set_printoptions(precision=2)
        data["pid"] = os.getpid()

    first, second, third = (data_of(bench.run(work)) for _ in range(3))

    assert first["pid"] == second["pid"] == third["pid"]
    assert first["seeded"] == second["seeded"]
    assert len({*first["drawn"], *second["drawn"], *third["drawn"], *first["seeded"]}) == 8
    assert first["before"] == second["before"] == ("warn", 8, logging.INFO)


def test_module_and_class_attributes_set_by_task_are_restored(bench: SupervisorBench, tmp_path: Path) -> None:
    (tmp_path / "beamline").mkdir()
    (tmp_path / "beamline" / "settings.py").write_text("energy = 7\nclass Camera:\n    gain = 1\n")

    def configure(settings: Given) -> None:
        settings.energy += 5

    def work(data: Given, *_: Given) -> None:
        import json
        import sys

        sys.path.append(str(tmp_path))
        from beamline import settings

        data["found"] = settings.energy, settings.Camera.gain, json.dumps(1)
        configure(settings)
        setattr(settings.Camera, "gain", 2)  # noqa: B010
        json.dumps = lambda _: "patched"
        data["set"] = settings.energy, settings.Camera.gain, json.dumps(1)
        data["pid"] = os.getpid()

    first, second = (data_of(bench.run(work)) for _ in range(2))

    assert first == second
    assert (first["found"], first["set"]) == ((7, 1, "1"), (12, 2, "patched"))


def test_warning_filters_are_restored_except_those_set_on_import(bench: SupervisorBench, tmp_path: Path) -> None:
    (tmp_path / "strict_library.py").write_text(
        "import warnings\n"
        "with warnings.catch_warnings():\n"
        "    warnings.simplefilter('ignore')\n"
        "warnings.filterwarnings('error', 'of a library')\n"
    )

    def work(*_: Given) -> None:
        import sys
        import warnings

        sys.path.append(str(tmp_path))
        import strict_library  # noqa: F401

        warnings.simplefilter("ignore")

    def look(data: Given, *_: Given) -> None:
        import warnings

        data["filters"] = [(action, message and message.pattern) for action, message, *_ in warnings.filters]

    before = data_of(bench.run(look))["filters"]
    bench.run(work)
    assert data_of(bench.run(look))["filters"] == [("error", "of a library"), *before]


def test_a_thread_that_is_no_daemon_may_finish_its_work(bench: SupervisorBench, tmp_path: Path) -> None:
    def work(*_: Given) -> None:
        import threading
        import time

        def save() -> None:
            while not (tmp_path / "go").exists():
                time.sleep(0.01)
            (tmp_path / "saved").touch()

        threading.Thread(target=save).start()

    assert bench.run(work).reason == ""
    assert bench.still_works()
    (tmp_path / "go").touch()

    bench.until_seen((tmp_path / "saved").exists)


# --- shared memory ---


def test_shared_memory_segment_read_by_task_outlives_its_process(make_bench: MakeBench) -> None:
    """One that it makes and leaves does not, as in any program."""
    bench = make_bench(idle_s=0.01)

    def read(data: Given, *_: Given) -> None:
        from multiprocessing import shared_memory

        segment = shared_memory.SharedMemory(data["name"])
        data["first"] = segment.buf[0]
        segment.close()

    def make(data: Given, *_: Given) -> None:
        from multiprocessing import shared_memory

        segment = shared_memory.SharedMemory(create=True, size=10)
        data["name"] = segment.name
        segment.close()

    segment = shared_memory.SharedMemory(create=True, size=10)
    try:
        segment.buf[0] = 7
        assert data_of(bench.run(read, inputs=[("a", None, {"name": segment.name})]))["first"] == 7
        made = Path("/dev/shm") / data_of(bench.run(make))["name"]
        bench.until_seen(lambda: not bench.supervisor._pool.processes and not made.exists())
        shared_memory.SharedMemory(segment.name).close()
    finally:
        segment.close()
        segment.unlink()


# --- threads of libraries ---


@pytest.mark.parametrize(("given", "expected"), [(None, str(len(os.sched_getaffinity(0)))), ("7", "7")])
def test_omp_num_threads_defaults_to_share_of_cores_unless_set(
    make_bench: MakeBench, monkeypatch: pytest.MonkeyPatch, given: str | None, expected: str
) -> None:
    monkeypatch.delenv("OMP_NUM_THREADS", raising=False)
    if given is not None:
        monkeypatch.setenv("OMP_NUM_THREADS", given)
    bench = make_bench()
    bench.supervisor.warm(1)

    def look(data: Given, *_: Given) -> None:
        data["threads"] = os.environ["OMP_NUM_THREADS"]

    assert data_of(bench.run(look))["threads"] == expected
