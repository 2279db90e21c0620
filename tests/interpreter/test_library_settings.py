"""The loggers of packages that a task process imports after it has got the settings of a script."""

import logging
import sys
from collections.abc import Iterator
from importlib import import_module

import pytest

from meshflow.interpreter import library_settings
from meshflow.sources.state import settings, unsent
from meshflow.sources.state.statements import Statement
from tests.models.conftest import WriteScript

PACKAGE = """
import logging

class Own(logging.Logger):
    def __init__(self, name):
        super().__init__(name)
        self.colour = "red"

    def set_defaults(self):
        while self.handlers:
            self.removeHandler(self.handlers[0])
        self.setLevel(logging.INFO)

logging.setLoggerClass(Own)
log = logging.getLogger("starlib")
logging.setLoggerClass(logging.Logger)
log.set_defaults()
"""


@pytest.fixture(autouse=True)
def installed(write_script: WriteScript, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.syspath_prepend(write_script("site-packages/starlib.py", PACKAGE).parent)
    settings.watch()
    yield
    settings.apply({})
    sys.modules.pop("starlib", None)
    logging.root.manager.loggerDict.pop("starlib")
    library_settings._import_levels.pop("starlib", None)


def test_late_imported_package_keeps_its_logger_class_and_gets_script_settings() -> None:
    handlers = (("stderr", 0, "%(message)s", None, "%"),), True
    settings.apply(settings.dump({"logging.level starlib": logging.ERROR, "logging.handlers starlib": handlers}))
    log = import_module("starlib").log
    assert (log.colour, log.level, len(log.handlers), log.parent) == ("red", logging.ERROR, 1, logging.root)
    settings.apply({})
    assert (log.level, log.handlers) == (logging.INFO, [])
    assert not unsent._is_unsent(Statement(1, "log.setLevel", is_call=True, objects=(log,)))


def test_a_logger_has_its_level_although_its_package_is_never_imported() -> None:
    settings.apply(settings.dump({"logging.level starlib": logging.ERROR}))
    assert logging.getLogger("starlib").level == logging.ERROR
