"""Loggers for user code, and the handlers of the command line."""

import json
import logging
from collections.abc import Iterator

import pytest

from meshflow.logger import get_logger, install


@pytest.fixture(autouse=True)
def _restored() -> Iterator[None]:
    """The root logger as it was."""
    root = logging.getLogger()
    handlers, level = list(root.handlers), root.level
    yield
    root.handlers, root.level = handlers, level


def test_get_logger_returns_stdlib_logger() -> None:
    assert get_logger("a.b") is logging.getLogger("a.b")


def test_default_logging_installs_one_handler_at_given_level() -> None:
    logging.getLogger().handlers = []  # pytest has put its own there
    install({}, logging.WARNING)
    assert logging.getLogger().level == logging.WARNING
    assert len(logging.getLogger().handlers) == 1


def test_logging_settings_use_dict_config_format() -> None:
    install({"version": 1, "loggers": {"mine": {"level": "DEBUG"}}})
    assert logging.getLogger("mine").level == logging.DEBUG
    with pytest.raises(ValueError, match="version"):
        install({"version": 7})


def test_lightflow_logging_section_works_without_colorlog(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("meshflow.logger.find_spec", lambda name: None)
    colored = {"()": "colorlog.ColoredFormatter", "format": "%(log_color)s[%(levelname)s] %(message)s%(reset)s"}
    handler = {"class": "logging.StreamHandler", "formatter": "simple"}

    install({"formatters": {"simple": colored}, "handlers": {"h": handler}, "root": {"handlers": ["h"]}})

    formatter = logging.getLogger().handlers[0].formatter
    assert formatter is not None
    assert formatter._fmt == "[%(levelname)s] %(message)s"


def test_json_format_logs_one_line_per_record(capsys: pytest.CaptureFixture[str]) -> None:
    logging.getLogger().handlers = []
    install({}, form="json")
    try:
        raise ValueError("no")
    except ValueError:
        get_logger("a.b").exception("two\nlines of %s", "text")
    [line] = capsys.readouterr().err.splitlines()
    told = json.loads(line)
    assert (told["level"], told["logger"], told["message"]) == ("error", "a.b", "two\nlines of text")
    assert told["exception"].endswith("ValueError: no")
