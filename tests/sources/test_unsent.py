"""What a script has set is sent with its tasks, or a warning names it."""

import sys

import pytest

from meshflow.sources.importer import changed_values_in
from meshflow.sources.script import Script
from meshflow.sources.state import unsent
from tests.models.conftest import WriteScript


def warnings_of(text: str, write_script: WriteScript, capsys: pytest.CaptureFixture[str]) -> str:
    unsent._warned.clear()
    write_script(
        "rig.py",
        "import contextvars, threading\nport, gain, own = None, contextvars.ContextVar('gain'), threading.local()",
    )
    script = Script(write_script("flow.py", text))
    with script.import_context():
        script.snapshot()
        script.settings.values()
    return capsys.readouterr().err


@pytest.mark.parametrize(
    ("text", "named"),
    [
        ("import json\njson.loads = json.loads", "flow.py, line 2: setting json.loads does not reach tasks"),
        ("from json import JSONEncoder\nJSONEncoder.key_separator = ': '", "setting JSONEncoder.key_separator"),
        ("import mimetypes\nmimetypes.add_type('text/x-scan', '.scan')", "line 2: mimetypes.add_type(...)"),
        ("from collections import abc\n@abc.Sized.register\nclass Scan: pass", "line 2: abc.Sized.register(...)"),
        ("import os\nif not os:\n    os.umask(0)", "line 3: os.umask(...)"),
        ("import rig, threading\nrig.port = threading.Lock()", "what was set in rig.port"),
        ("import rig\nrig.gain.set(5)", "line 2: rig.gain.set(...)"),
        ("import rig\nrig.own.gain = 5", "what was set in rig.own"),
        ("import logging\nlogging.getLogger('rig').addHandler(logging.Handler())", "the log handler <Handler"),
    ],
)
def test_script_setting_that_cannot_be_sent_warns(
    text: str, named: str, write_script: WriteScript, capsys: pytest.CaptureFixture[str]
) -> None:
    told = warnings_of(text, write_script, capsys)
    assert named in told
    assert "do it in the task" in told


def test_script_settings_that_are_sent_do_not_warn(
    write_script: WriteScript, capsys: pytest.CaptureFixture[str]
) -> None:
    text = """
import decimal, logging, os, random, sys, warnings, rig
os.environ["GAIN"] = "3"
os.environ.setdefault("DARK", "1")
sys.path.insert(0, "lib")
random.seed(1)
import multiprocessing
multiprocessing.set_start_method("spawn", force=True)
warnings.simplefilter("ignore")
logging.getLogger("rig").setLevel(10)
decimal.getcontext().prec = 3
rig.port = 7
"""
    assert warnings_of(text, write_script, capsys) == ""


@pytest.mark.parametrize("text", ["os.environ['GAIN'] = '3'", "os.environ.setdefault('GAIN', '1')"])
def test_variable_set_by_script_is_sent_even_if_shell_has_same_value(
    text: str, write_script: WriteScript, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("GAIN", "3")
    assert Script(write_script("flow.py", f"import os\n{text}")).environment == {"GAIN": "3"}


def test_script_settings_are_repeatable_and_do_not_leak(write_script: WriteScript) -> None:
    def settings_of(text: str) -> dict[str, object]:
        script = Script(write_script("flow.py", text))
        with script.import_context():
            return script.settings.values()

    before = settings_of("")
    text = (
        "import decimal, random, warnings\ndecimal.getcontext().prec = 3\nrandom.seed(1)\nwarnings.simplefilter('once')"
    )
    first = settings_of(text)
    assert {"decimal prec", "seed random", "warnings filters"} <= {*first}
    assert (settings_of(text), settings_of("")) == (first, before)


def test_packages_installed_under_script_folder_are_not_sibling_modules(
    write_script: WriteScript, monkeypatch: pytest.MonkeyPatch
) -> None:
    package = write_script(".venv/site-packages/installed_below.py", "gain = 1")
    monkeypatch.syspath_prepend(package.parent)
    script = Script(write_script("flow.py", "import installed_below"))
    del sys.modules["installed_below"]
    assert not script.finder.initial_states


def changed_by(text: str, module: str, write_script: WriteScript) -> dict[str, object]:
    script = Script(write_script("flows/flow.py", text))
    with script.import_context():
        _, origin = script.snapshot()
        assert origin is not None
        return dict(changed_values_in(origin.changes, module))


def test_attributes_of_functions_and_inner_classes_are_sent(write_script: WriteScript) -> None:
    write_script("flows/rig.py", "def read(): pass\nclass Camera:\n    class Limits:\n        top = 1")
    text = "import rig\nrig.read.gain = 3\nrig.Camera.Limits.top = 2"
    assert changed_by(text, "rig", write_script) == {"read.gain": 3, "Camera.Limits.top": 2}


def test_a_value_in_an_editable_install_is_sent(write_script: WriteScript, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(write_script("checkout/editable_rig.py", "gain = 1\ndark = 2").parent)
    try:
        assert changed_by("import editable_rig\neditable_rig.gain = 3", "editable_rig", write_script) == {"gain": 3}
    finally:
        del sys.modules["editable_rig"]
