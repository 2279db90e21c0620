"""What must be known before any test module is imported."""

import gc
import os
import sys
import tempfile
from collections.abc import Generator, Iterator
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest
from hypothesis import HealthCheck, is_hypothesis_test, settings
from hypothesis.internal.conjecture import providers

from meshflow.pickling import pickler
from meshflow.sources.snapshot import Snapshot
from meshflow.sources.snapshot_builder import take_snapshot
from meshflow.sources.source_files import imports_of
from meshflow.system import lookup_watch
from tests.durations import DurationsPlugin
from tests.exclusive import ExclusivePlugin
from tests.forking.plugin import ForkingPlugin
from tests.long_shares import SHARE_COUNT, LongSharesPlugin
from tests.patience import HANG_S, IS_LONG
from tests.skips import REMEDIES, SkipsPlugin, needs

# The contract of stores is imported by tests in several folders; its assertions must explain themselves in all of them.
for part in ("runs", "log", "document"):
    pytest.register_assert_rewrite(f"tests.store.contract_{part}")

# Hypothesis also draws the constants of all modules that are imported by then, and has no setting against it. So the
# examples of a test would depend on the tests that ran before it, whatever the seed.
if hasattr(providers, "Constants"):
    providers._get_local_constants = providers.Constants

# Libraries for S3 would ask the host for credentials, at an address outside of it.
os.environ["AWS_EC2_METADATA_DISABLED"] = "true"

# The threads of OpenBLAS would spin after each import of NumPy or SciPy, for a third of the CPU time of that import.
os.environ["OPENBLAS_THREAD_TIMEOUT"] = "4"

# How busy the machine is may fail no test, and each run tries the same examples.
settings.register_profile("patient", deadline=None, derandomize=True, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("patient")


# A worker of xdist has no main file, so MeshFlow would take it for a prompt, and send all modules of this suite with
# each function. With this it is pytest, as it is without workers.
vars(sys.modules["__main__"]).setdefault("__file__", str(Path(pytest.__file__).with_name("__main__.py")))


_SUITE = Path(__file__).resolve().parent


def _is_of_suite(name: str) -> bool:
    return name.partition(".")[0] in ("tests", "benchmarks", "examples")


@pytest.fixture(scope="module", autouse=True)
def _own_modules_only(request: pytest.FixtureRequest) -> Iterator[None]:
    """Each file runs with the modules that it would have alone. Otherwise each of its clients would scan and send the
    hundreds of modules of this suite, and those whose objects this process has ever pickled."""
    pickler.referenced_modules.clear()
    others = {name: module for name, module in sys.modules.items() if _is_of_suite(name)}
    needed = [request.module.__name__]
    for name in needed:
        if (module := others.pop(name, None)) is not None:
            needed += [name.rpartition(".")[0], f"{name}.conftest", *imports_of(module.__file__ or "")]
    with pytest.MonkeyPatch.context() as patch:
        for name in others:
            patch.delitem(sys.modules, name)
        for module in ("script", "snapshot_builder"):
            patch.setattr(f"meshflow.sources.{module}.take_snapshot", _take_snapshot)
        yield


def _take_snapshot(script: Path | None, folders: list[str], loaded: list[ModuleType], **options: Any) -> Snapshot:
    """A workflow of a test takes only those files of this suite along that it imports, as its calls do. So does its
    retry, which loads the file of the test as a script."""
    if script.is_relative_to(_SUITE) if script else any(_is_of_suite(module.__name__) for module in loaded):
        options["only_imported"] = True
    return take_snapshot(script, folders, loaded, **options)


@pytest.fixture
def without_suite(monkeypatch: pytest.MonkeyPatch) -> None:
    """For tests that play a program or a prompt, which would take the modules of this suite along."""
    for name in [*filter(_is_of_suite, sys.modules)]:
        monkeypatch.delitem(sys.modules, name)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--require",
        action="append",
        default=[],
        choices=list(REMEDIES),
        help="fail tests that skip for lack of it",
    )
    parser.addoption(
        "--long-share",
        action="append",
        default=[],
        type=int,
        choices=range(SHARE_COUNT),
        metavar="NUMBER",
        help=f"also run this share of the long tests, from 0 to {SHARE_COUNT - 1}",
    )
    parser.addoption("--short", action="store_true", help="leave out slow tests, except those of main features")
    parser.addoption("--record-durations", action="store_true", help="rewrite tests/durations.txt")


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config: pytest.Config) -> None:
    if config.option.timeout is None and not IS_LONG:
        config.option.timeout = HANG_S
    config.pluginmanager.register(SkipsPlugin(frozenset(config.getoption("--require"))))
    config.pluginmanager.register(LongSharesPlugin(tuple(config.getoption("--long-share"))))
    config.pluginmanager.register(ForkingPlugin())
    config.pluginmanager.register(DurationsPlugin(config))
    if hasattr(config, "workerinput"):
        config.pluginmanager.register(ExclusivePlugin(config))


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """What collecting thousands of tests makes stays until the end: it need not be searched for garbage."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.set_threshold(20_000)  # Simulations make millions of objects, and few of them form cycles.
        gc.enable()


_SERVERS = frozenset({"mongod", "redis"})
"""Fixtures that start a server."""


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Mark as slow the simulations, the property-based tests and those with a server."""
    for item in items:
        is_generated = item.path.parent.name == "sim" or is_hypothesis_test(getattr(item, "obj", None))
        if is_generated or not _SERVERS.isdisjoint(getattr(item, "fixturenames", ())):
            item.add_marker("slow")


@pytest.fixture
def watched_lookups():
    if not lookup_watch.is_supported(tempfile.gettempdir()):
        pytest.skip(needs("cached lookups"))
