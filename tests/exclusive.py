"""Runs a test with the marker `exclusive` while the other workers of pytest wait.

`meshflow chaos` checks promises in seconds. The meshes of three other tests can leave it too little CPU time for these.
"""

import fcntl
from collections.abc import Generator
from pathlib import Path

import pytest

_QUEUE = 0
"""The byte that a worker locks while it waits, so that later tests cannot overtake an exclusive one."""
_MACHINE = 1
"""The byte that a worker locks during a test."""


def _is_skipped(item: pytest.Item) -> bool:
    return bool(item.get_closest_marker("skip")) or any(mark.args[0] for mark in item.iter_markers("skipif"))


class ExclusivePlugin:
    """For a worker. The locks of `lockf` end with their process, and forked processes do not inherit them."""

    def __init__(self, config: pytest.Config) -> None:
        self._file = Path(config.option.basetemp).with_name("exclusive.lock").open("a+b")
        config.add_cleanup(self._file.close)
        self._is_alone = False

    @pytest.hookimpl(wrapper=True, tryfirst=True)  # The wait does not count for the timeout of the test.
    def pytest_runtest_protocol(
        self, item: pytest.Item, nextitem: pytest.Item | None
    ) -> Generator[None, object, object]:
        if not self._is_alone:
            self._is_alone = bool(item.get_closest_marker("exclusive")) and not _is_skipped(item)
            self._lock(_QUEUE, fcntl.LOCK_EX)
            self._lock(_MACHINE, fcntl.LOCK_EX if self._is_alone else fcntl.LOCK_SH)
            self._lock(_QUEUE, fcntl.LOCK_UN)
        try:
            return (yield)
        finally:
            if nextitem is None or not nextitem.get_closest_marker("exclusive"):
                self._is_alone = False
            if not self._is_alone:
                self._lock(_MACHINE, fcntl.LOCK_UN)

    def _lock(self, byte: int, operation: int) -> None:
        fcntl.lockf(self._file, operation, 1, byte)
