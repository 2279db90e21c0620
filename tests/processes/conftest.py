"""What the tests of task processes share."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing

import pytest

from meshflow.processes.supervisor.pool import SupervisorSettings
from tests.processes.supervisor_bench import SupervisorBench


@pytest.fixture(scope="module")
def bench() -> Iterator[SupervisorBench]:
    """An executor for all tests of a file, which none of them may wear out."""
    with closing(SupervisorBench()) as shared:
        yield shared


@pytest.fixture
def make_bench() -> Iterator[Callable[..., SupervisorBench]]:
    """Makes executors with the given settings that the test may treat as it likes."""
    with ExitStack() as opened:
        yield lambda **settings: opened.enter_context(closing(SupervisorBench(SupervisorSettings(**settings))))


@pytest.fixture
def single(make_bench: Callable[..., SupervisorBench]) -> SupervisorBench:
    """An executor that runs one task at a time."""
    bench = make_bench()
    bench.supervisor.resize(1)
    return bench
