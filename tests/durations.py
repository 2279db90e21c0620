"""Uses the recorded durations of the slow tests: to start the longest files first, and to keep `make test` short.

`--short` leaves out the tests in `durations.txt`, except those that `main_features.txt` names. So a new test runs until
`make durations` finds it slow.
"""

from collections import Counter
from collections.abc import Mapping
from pathlib import Path

import pytest

DURATIONS = Path(__file__).with_name("durations.txt")
MAIN_FEATURES = Path(__file__).with_name("main_features.txt")

SLOW_COUNT = 2400
"""So many tests count as slow. A limit in seconds would depend on the machine that has recorded them."""

_LONG_S = 60.0
"""Long tests are not recorded. This guess makes their files start early."""

_FORKING_FOLDERS = ("restarts", "attempts")
"""Their tests fork the worker for each attempt. They run first: other tests let a worker grow to a gigabyte, and then
these take several times as long."""


def read_durations() -> dict[str, float]:
    """The seconds of each slow test, by its id."""
    lines = (line.split(maxsplit=1) for line in DURATIONS.read_text().splitlines())
    return {test: float(seconds) for seconds, test in lines}


def write_durations(seconds: Mapping[str, float]) -> None:
    """Record the slowest of these tests."""
    slowest = sorted(Counter(seconds).most_common(SLOW_COUNT))
    DURATIONS.write_text("".join(f"{duration:5.1f} {test}\n" for test, duration in slowest))


def read_main_features() -> tuple[str, ...]:
    """The beginnings of the ids of the tests that `--short` keeps."""
    return tuple(line for line in MAIN_FEATURES.read_text().splitlines() if line and not line.startswith("#"))


class DurationsPlugin:
    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self._measured: Counter[str] = Counter()

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        """Workers take whole files in this order, and so they end together."""
        durations = read_durations()
        if self._config.getoption("--short"):
            main_features = read_main_features()
            left_out = {test for test in durations if not test.startswith(main_features)}
            self._config.hook.pytest_deselected(items=[item for item in items if item.nodeid in left_out])
            items[:] = [item for item in items if item.nodeid not in left_out]
        by_file: Counter[Path] = Counter()
        for item in items:
            is_long = item.get_closest_marker("long") and not item.get_closest_marker("skip")
            by_file[item.path] += durations.get(item.nodeid, _LONG_S if is_long else 0.0)
        items.sort(key=lambda item: (item.path.parent.name not in _FORKING_FOLDERS, -by_file[item.path], item.path))

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._measured[report.nodeid] += report.duration

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        if self._config.getoption("--short"):
            terminalreporter.write_line("most slow tests were left out; for all tests: MESHFLOW_STRESS=1 make test")
        if self._config.getoption("--record-durations") and not hasattr(self._config, "workerinput"):
            write_durations(self._measured)
