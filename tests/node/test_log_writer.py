"""A node goes on while its log cannot be written."""

import logging
import threading

import pytest

from meshflow.node import log_writer
from tests.patience import PATIENCE_S


class Disk(logging.Handler):
    def __init__(self) -> None:
        super().__init__(logging.INFO)
        self.works, self.lines = threading.Event(), []

    def emit(self, record: logging.LogRecord) -> None:
        self.works.wait(PATIENCE_S)
        self.lines.append(record.getMessage())


def test_lines_wait_for_a_disk_that_hangs_up_to_a_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_writer, "_MAX_LINES", 3)
    (logger := logging.Logger("node")).addHandler(disk := Disk())
    with log_writer.logging_in_thread(logger):
        for line in "abcd":
            logger.info(line)
        assert disk.lines == []
        disk.works.set()
    assert (disk.lines, logger.handlers) == (["a", "b", "c"], [disk])


def test_a_line_is_written_before_its_caller_goes_on(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_writer, "_WAIT_S", PATIENCE_S)
    (logger := logging.Logger("node")).addHandler(disk := Disk())
    disk.works.set()
    with log_writer.logging_in_thread(logger):
        logger.debug("below the level of the handler")
        logger.info("a")
        assert disk.lines == ["a"]
