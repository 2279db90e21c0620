"""The long tests take hours together, so CI runs one share of them with each commit.

1. Each long test is in exactly one share. The long tests of a file go to the shares in turn, so that similar costs are
   spread evenly. Other files do not affect the result.
2. Consecutive commits have consecutive shares. `python -m tests.long_shares` prints the share of the current commit.
"""

import subprocess
import zlib
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.patience import HANG_S, IS_LONG
from tests.skips import LONG, needs

SHARE_COUNT = 120
LONG_HANG_S = 2 * HANG_S


def share_of_commit(repository: Path) -> int:
    """The share of `HEAD`, or 0 outside of a repository."""
    counted = subprocess.run(["git", "rev-list", "--count", "HEAD"], cwd=repository, capture_output=True, text=True)
    return int(counted.stdout) % SHARE_COUNT if counted.returncode == 0 else 0


def assign_shares(tests: Iterable[str]) -> dict[str, int]:
    """The share of each long test, by its id."""
    shares = {}
    counts: Counter[str] = Counter()
    for test in tests:
        file = test.partition("::")[0]
        shares[test] = (zlib.crc32(file.encode()) + counts[file]) % SHARE_COUNT
        counts[file] += 1
    return shares


@dataclass(frozen=True)
class LongSharesPlugin:
    """Skips the long tests outside of the chosen shares, unless `MESHFLOW_LONG` asks for all."""

    chosen: tuple[int, ...]

    @pytest.hookimpl(tryfirst=True)  # Before -k and -m remove tests.
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        if IS_LONG:
            return
        long_tests = {item.nodeid: item for item in items if item.get_closest_marker(LONG.name)}
        for test, share in assign_shares(long_tests).items():
            if share in self.chosen:
                long_tests[test].add_marker(pytest.mark.timeout(LONG_HANG_S))
            else:
                long_tests[test].add_marker(pytest.mark.skip(reason=needs("MESHFLOW_LONG")))

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        for share in self.chosen:
            terminalreporter.write_line(f"long tests: share {share}; to run it alone: make long LONG_SHARE={share}")


if __name__ == "__main__":
    print(share_of_commit(Path(__file__).parent))
