"""CPython's own tests of executors, run on `meshflow.Executor`: those of any executor, and those of pools of processes.

They are in the package `test` of the standard library, and are not copied: their mixins are put on top of classes that
make our executor. Not every Python has that package whole; Debian has it as `libpython3.11-testsuite`. One local mesh
serves them all, but scripts, which start their own. A test that cannot apply is skipped, with the reason that stands in
`DO_NOT_APPLY`.
"""

import gc
import os
import sys
import unittest
from collections.abc import Iterator
from contextlib import ExitStack
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

import meshflow
from meshflow.client.client import Client
from meshflow.pickling import pickler
from tests.skips import LONG, needs
from tests.system.real_mesh import local_mesh

pytestmark = [pytest.mark.system, pytest.mark.older_python]

PACKAGE = "test_concurrent_futures"
OF_THE_SYSTEM = Path(f"/usr/lib/python{sys.version_info.major}.{sys.version_info.minor}/test")
"""Where Debian has the tests, for a Python of that version that lacks them."""
PARTS = (
    "",
    "util",
    "executor",
    "test_as_completed",
    "test_deadlock",
    "test_init",
    "test_process_pool",
    "test_shutdown",
    "test_wait",
)
"""Up to some release of each version it is one module, later a package."""

SLOTS = 6
"""Of the mesh; CPython's tests make executors of at most five workers."""


INTERNALS = "it looks into CPython's implementation"
THEIRS = "it is of CPython's own class; test_executor.py has one of ours"
ALIVE = "in CPython a broken call breaks the pool; here it fails by itself, with the error as it is"

DO_NOT_APPLY = {
    "ProcessPoolExecutorTest": {
        "test_max_workers_too_large": "only of Windows",
        "test_killed_child": "the executor is not broken by one call: CPython's pool is",
        "test_ressources_gced_in_workers": INTERNALS + " (a manager of multiprocessing)",
        "test_saturation": INTERNALS + " (its processes)",
        "test_idle_process_reuse_one": INTERNALS + " (its processes)",
        "test_idle_process_reuse_multiple": INTERNALS + " (its processes)",
        "test_max_tasks_per_child": "there is no max_tasks_per_child",
        "test_max_tasks_per_child_defaults_to_spawn_context": "there is no max_tasks_per_child",
        "test_max_tasks_early_shutdown": "there is no max_tasks_per_child",
        "test_python_finalization_error": INTERNALS + " (its threads)",
    },
    "ProcessPoolShutdownTest": {
        "test_processes_terminate": INTERNALS + " (its processes)",
        "test_context_manager_shutdown": THEIRS,
        "test_del_shutdown": THEIRS,
        "test_shutdown_no_wait": THEIRS,
    },
    "ExecutorDeadlockTest": {
        "test_exit_at_task_unpickle": ALIVE,
        "test_error_at_task_unpickle": ALIVE,
        "test_error_during_result_unpickle_in_result_handler": ALIVE,
        "test_exit_during_result_unpickle_in_result_handler": ALIVE,
        "test_shutdown_deadlock_pickle": INTERNALS + " (its manager thread)",
        "test_gh105829_should_not_deadlock_if_wakeup_pipe_full": INTERNALS + " (its pipe)",
    },
}
"""`{mixin of CPython: {test: why it cannot apply}}`."""

WAIT_FOR_SECONDS = {
    "ProcessPoolExecutorTest": ("test_map_timeout",),
    "WaitTests": (
        "test_20369",
        "test_first_completed_some_already_completed",
        "test_first_exception",
        "test_first_exception_one_already_failed",
        "test_first_exception_some_already_complete",
        "test_timeout",
    ),
    "AsCompletedTests": ("test_duplicate_futures", "test_zero_timeout"),
}
"""`{mixin of CPython: its long tests}`."""

MIXINS = (
    "ProcessPoolExecutorTest",
    "ProcessPoolShutdownTest",
    "WaitTests",
    "AsCompletedTests",
    "InitializerMixin",
    "FailingInitializerMixin",
    "ExecutorDeadlockTest",
)

shared: list[Client] = []
"""The client of the mesh, while tests run."""


class Executor(meshflow.Executor):
    """Takes what CPython's tests give to executors. They start scripts with the name of this class, too."""

    def __init__(self, *arguments: Any, **more: Any) -> None:
        super().__init__(*arguments, client=shared[0], **more)


class OurMixin:
    """Has CPython's mixins make our executor."""

    executor_type = Executor

    def get_context(self) -> None:
        """There are no contexts of multiprocessing."""


def parts() -> list[ModuleType]:
    """The modules with CPython's tests; none if this Python lacks them."""
    package = f"test.{PACKAGE}"
    if find_spec(package) is None:
        package = PACKAGE
        if OF_THE_SYSTEM.is_dir() and str(OF_THE_SYSTEM) not in sys.path:
            sys.path.append(str(OF_THE_SYSTEM))  # Task processes import what this one can.
    found = []
    for part in PARTS:
        try:
            found.append(import_module(f"{package}.{part}".rstrip(".")))
        except ImportError:
            continue
    return found


def run_script(*arguments: str, **environment: str) -> tuple[int, bytes, bytes]:
    """A script of CPython's tests, with our executor in the place of theirs."""
    option, script = arguments
    script = script.replace("from concurrent.futures import", "from meshflow import")
    script = script.replace(f"test.{PACKAGE}", parts()[0].__name__)
    environment |= {key: value for key, value in os.environ.items() if key.startswith("MESHFLOW_")}
    environment["PYTHONPATH"] = os.pathsep.join([str(Path(meshflow.__file__).parent.parent), *sys.path])
    code, out, err = import_module("test.support.script_helper").assert_python_ok(option, script, **environment)
    return code, out, err


def nothing(case: unittest.TestCase) -> None:
    """In the place of a test that is skipped."""


def make_tests() -> Iterator[tuple[str, type]]:
    """A class of tests for each of CPython's mixins."""
    modules = parts()
    names = {name: value for module in modules for name, value in vars(module).items()}
    if "BaseTestCase" not in names:
        skipped = {"test_all": unittest.skip(needs(f"test.{PACKAGE}"))(nothing)}
        yield "TestCPython", type("TestCPython", (unittest.TestCase,), skipped)
        return
    for module in modules:
        if hasattr(module, "assert_python_ok"):
            module.assert_python_ok = run_script  # type: ignore[attr-defined]
    for mixin in MIXINS:
        reasons = DO_NOT_APPLY.get(mixin, {}).items()
        skipped = {test: unittest.skip(reason)(nothing) for test, reason in reasons if hasattr(names[mixin], test)}
        waiting = [test for test in WAIT_FOR_SECONDS.get(mixin, ()) if hasattr(names[mixin], test)]
        long = {test: LONG(getattr(names[mixin], test)) for test in waiting}
        bases = (names[mixin], OurMixin, names["ExecutorMixin"], names["BaseTestCase"])
        yield f"Test{mixin}", type(f"Test{mixin}", bases, {**long, **skipped, "__module__": __name__})


globals().update(make_tests())


@pytest.fixture(scope="module", autouse=True)
def mesh(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """A mesh for all; scripts find none, and start their own."""
    with ExitStack() as stack, pytest.MonkeyPatch.context() as patch:
        for name in ("MESHFLOW_RUNTIME_DIR", "MESHFLOW_STATE_DIR"):
            patch.setenv(name, str(tmp_path_factory.mktemp("none")))
        shared[:] = [stack.enter_context(local_mesh(SLOTS))]
        if parts():
            # In 3.11.2 this waits after each test for the object of an ended thread to go, and then only warns.
            patch.setattr("test.support.threading_helper.threading_cleanup", lambda *_: None)
        # CPython's tests often collect garbage, and need not search what earlier tests have left.
        gc.collect()
        gc.freeze()
        yield


@pytest.fixture(autouse=True)
def alone(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """If earlier tests have sent their own objects, even `time.sleep` takes all modules of this suite along. That takes
    a second, and this test expects to submit faster than its calls end."""
    if request.node.name == "test_cancel_futures":
        monkeypatch.setattr(pickler, "named", set())
