"""A task that would miss a change which plain Python sees is named at the submission."""

import pytest

from meshflow.models import Workflow
from meshflow.packing.submission import pack

SETTINGS = """
import functools, logging, threading
from meshflow import task
OPTIONS = {"gain": 1}
LEVEL = 1
LOG = logging.getLogger("settings")
LOCKED = [threading.Lock()]
def gain():
    LOG.info("%s", LOCKED)
    return OPTIONS["gain"] * LEVEL
cached_gain = functools.cache(gain)
class Detector:
    def read(self):
        return OPTIONS["gain"]
detector = Detector()
def configure(level):
    global LEVEL
    LEVEL = level
def load():
    OPTIONS.update(gain=5)
@task
def sets_level():
    global LEVEL
    LEVEL = 5
    return gain()
@task
def reads_level():
    configure(5)
    return LEVEL
@task
def reads_options():
    return OPTIONS["gain"]
"""

SCRIPT = """
import settings
from settings import LEVEL, LOCKED, LOG, OPTIONS, configure, gain, load
from meshflow import task, workflow
@task
def measure():
    return gain()
@task
def scan():
    {body}
@workflow
def main():
    scan()
"""


@pytest.mark.parametrize(
    ("body", "variable"),
    [
        ("OPTIONS['gain'] = 5; return gain()", "OPTIONS"),
        ("OPTIONS['gain'] = 5; return measure().result()", "OPTIONS"),
        ("OPTIONS['gain'] = 5; return settings.cached_gain()", "OPTIONS"),
        ("OPTIONS['gain'] = 5; return settings.detector.read()", "OPTIONS"),
        ("load(); return OPTIONS['gain']", "OPTIONS"),
        ("return settings.sets_level().result()", "LEVEL"),
        ("return settings.reads_level().result()", "LEVEL"),
        ("return OPTIONS['gain'] + gain()", ""),
        ("OPTIONS['gain'] = 5; return settings.reads_options().result()", ""),
        ("settings.OPTIONS['gain'] = 5; return gain()", ""),
        ("configure(5); return LEVEL + gain()", ""),
        ("LOG.setLevel(1); LOG.info('scan'); LOCKED.append(1); return gain()", ""),
    ],
)
def test_a_changed_variable_with_a_copy_and_an_original_is_named(tmp_path, monkeypatch, capsys, body, variable):
    monkeypatch.setattr("meshflow.pickling.copied_variables._warned", set())
    (tmp_path / "settings.py").write_text(SETTINGS)
    (tmp_path / "flow.py").write_text(SCRIPT.format(body=body))
    pack(Workflow.from_name(f"{tmp_path}/flow.py"))
    lines = capsys.readouterr().err.splitlines()
    named = {line.partition("its own copy of settings.")[2].partition(",")[0] for line in lines}
    assert named == ({variable} if variable else set())
