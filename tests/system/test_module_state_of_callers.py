"""What a process has left in an imported module does not reach a called task, so it must not repeat a call."""

from pathlib import Path

import pytest

from meshflow.protocol.records import State
from tests.system.real_mesh import finish

pytestmark = pytest.mark.system

UNSENT = "do not get the changes that their callers made to "

MODULES = {
    "lazy connection": """
import sqlite3
_connection = None
def connect():
    global _connection
    _connection = _connection or sqlite3.connect(":memory:")
""",
    "memo": """
_settings = {}
def connect():
    _settings.setdefault("timeout", 5)
""",
    "singleton": """
class Database:
    instance = None
    @classmethod
    def get(cls):
        cls.instance = cls.instance or cls()
def connect():
    Database.get()
""",
    "client": """
class Session:
    pass
class Client:
    session = None
    def open(self):
        self.session = self.session or Session()
client = Client()
def connect():
    client.open()
""",
    "library object": """
import contextlib
stack = contextlib.ExitStack()
stack.callback(print)
def connect():
    stack.pop_all()
    return connect.__name__
""",
    "decorator": """
import functools
def counted(function):
    statistics = {}
    @functools.wraps(function)
    def wrapper():
        statistics["calls"] = statistics.get("calls", 0) + 1
        function()
    return wrapper
@counted
@counted
def connect():
    pass
""",
    "default value": """
def connect(_pool=[]):
    _pool.append(1)
""",
    "context manager": """
import contextlib, os
_pids = []
@contextlib.contextmanager
def session():
    _pids.append(os.getpid())
    yield
def connect():
    with session():
        pass
""",
}

PROGRAM = """
import os
from database import connect
from meshflow import task, workflow

class Order:
    def load(self):
        connect()

@task
def charge(order):
    order.load()
    with open("ledger", "a") as file:
        file.write("charge ")

@task(retries=1, retry_delay=0)
def process():
    is_first = not os.path.exists("ledger")
    if is_first:
        connect()  # As an earlier task in this process would.
    charge(Order()).result()
    if is_first:
        return os._exit(1)
    assert "broken" == "fixed"

@workflow
def main():
    process()
"""


@pytest.fixture(autouse=True)
def _project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def edit(name, old, new):
    Path(name).write_text(Path(name).read_text().replace(old, new))


def fail_after_a_restart(client, module):
    Path("database.py").write_text(MODULES[module])
    Path("flow.py").write_text(PROGRAM)
    run = client.submit("flow.py")
    assert finish(run) is State.FAILED
    assert "AssertionError" in run.reason
    edit("flow.py", '"broken"', '"fixed"')
    return run


@pytest.mark.parametrize("module", MODULES)
def test_a_restart_and_a_retry_keep_the_call(client, module):
    run = fail_after_a_restart(client, module)
    assert Path("ledger").read_text() == "charge "
    assert UNSENT not in repr(run.notes)
    assert finish(run.retry()) is State.COMPLETED
    assert Path("ledger").read_text() == "charge "


@pytest.mark.parametrize(
    ("module", "old", "new"),
    [("memo", "= {}", "= {'port': 12}"), ("client", "session = None", "session = 0"), ("singleton", "cls()", "1")],
)
def test_a_retry_repeats_the_call_after_an_edit_of_the_module(client, module, old, new):
    run = fail_after_a_restart(client, module)
    edit("database.py", old, new)
    assert finish(run.retry()) is State.COMPLETED
    assert Path("ledger").read_text() == "charge charge "


TASK_IN_MODULE = """
from meshflow import task
PRICE = 0
@task(cache={cache})
def price():
    return PRICE
"""

SETS_PRICE = """
import prices
from meshflow import task, workflow

@task
def total():
    found = [prices.price().result() for prices.PRICE in (1, 2)]
    assert prices.PRICE == 3, found
    return found

@workflow
def main():
    return total()
"""


@pytest.mark.parametrize("cache", [False, True])
def test_a_variable_that_is_sent_with_the_called_function_counts(client, cache):
    Path("prices.py").write_text(TASK_IN_MODULE.format(cache=cache))
    Path("flow.py").write_text(SETS_PRICE)
    run = client.submit("flow.py")
    assert finish(run) is State.FAILED
    assert "[1, 2]" in run.reason
    edit("flow.py", "(1, 2)", "(1, 3)")
    assert run.retry().result() == [1, 3]


SETTINGS = """
import dataclasses, pathlib, time
GAIN = 1
OPTIONS = {"mode": "fast", "skip": []}
FOLDER = None
LOADED = {}
UNUSED = 1
STARTED = time.time()
HERE = pathlib.Path(__file__).parent
_level = 1
def set_level(level):
    global _level
    _level = level
def level():
    return _level
class Detector:
    gain = 1
@dataclasses.dataclass
class Beam:
    energy: float = 1.0
beam = Beam()
"""

CHANGES_SETTINGS = """
import settings
from meshflow import task, workflow

settings.GAIN = 2

@task
def measure():
    others = settings.STARTED, settings.HERE, settings.LOADED
    return settings.GAIN, settings.OPTIONS, settings.FOLDER, settings.level(), settings.Detector.gain, settings.beam

@task
def scan():
    {changes}
    measure().result()

@workflow
def main():
    scan()
"""


@pytest.mark.parametrize(
    ("changes", "names"),
    [
        ("settings.UNUSED = 5", ""),
        ("settings.LOADED.update(gain=5)", "settings.LOADED"),
        ("settings.GAIN = 5; settings.FOLDER = 'raw'", "settings.FOLDER and settings.GAIN"),
        ("settings.OPTIONS['skip'].append(3); settings.set_level(5)", "settings.OPTIONS and settings._level"),
        ("settings.Detector.gain = 5; settings.beam.energy = 5", "settings.Detector and settings.beam"),
    ],
)
def test_the_run_names_the_settings_that_a_called_task_does_not_get(client, changes, names):
    Path("settings.py").write_text(SETTINGS)
    Path("flow.py").write_text(CHANGES_SETTINGS.format(changes=changes))
    run = client.submit("flow.py")
    assert finish(run) is State.COMPLETED
    assert [note.partition(UNSENT)[2].partition(";")[0] for note in run.notes] == ([names] if names else [])


STATE = """
import functools, sqlite3, types
import numpy as np
_config = None
def configure(gain):
    global _config
    _config = {"gain": gain}
def config():
    global _config
    _config = _config or {"gain": 1}
    return _config
def set_option(name, value):
    config()[name] = value
_model = None
def model(size="small"):
    global _model
    _model = _model or [size]
    return _model
@functools.cache
def options():
    return types.SimpleNamespace(gain=1)
DARK = np.zeros(1000)
class Camera:
    instance = None
    gain = 1
    @classmethod
    def get(cls):
        cls.instance = cls.instance or cls()
        return cls.instance
    def calibrate(self):
        self.gain = 5
        return self.gain
class Database:
    connection = None
    def query(self):
        self.connection = self.connection or sqlite3.connect(":memory:")
        return 1
    def close(self):
        self.connection = None
database = Database()
"""

CHANGES_STATE = """
import os
import numpy as np
import state
from meshflow import task, workflow

@task
def measure():
    state.model()
    return state.config(), state.options(), state.DARK[0], state.Camera.get().gain, state.database.query()

@task
def scan():
    results = {{}}
    results["first"] = measure().result()
    {changes}
    results["second"] = measure().result()

@workflow
def main():
    scan()
"""


@pytest.mark.parametrize(
    ("changes", "name"),
    [
        ("state.configure(5)", "state._config"),
        ("state.set_option('gain', 5)", "state._config"),
        ("config = state.config(); config['gain'] += 1", "state._config"),
        ("results['model'] = state.model('large')", "state._model"),
        ("state.options().gain = 5", "state.options()"),
        ("state.DARK[:] = 5", "state.DARK"),
        ("np.add(state.DARK, 1, out=state.DARK)", "state.DARK"),
        ("state.Camera.get().calibrate()", "state.Camera"),
        ("os.environ['MODE'] = 'fast'", "os.environ"),
        ("os.chdir('..')", "the current folder"),
        ("np.seterr(divide='raise')", "numpy.seterr"),
        ("results['gain'] = state.config()['gain'] * state.options().gain * state.Camera.get().gain", ""),
        ("state.database.query(); print(state.DARK); dict(os.environ)['MODE'] = 'fast'", ""),
    ],
)
def test_the_run_names_what_only_the_caller_has_written_to(client, changes, name):
    pytest.importorskip("numpy")
    Path("state.py").write_text(STATE)
    Path("flow.py").write_text(CHANGES_STATE.format(changes=changes))
    run = client.submit("flow.py")
    assert finish(run) is State.COMPLETED
    assert [note.partition(UNSENT)[2].partition(";")[0] for note in run.notes] == ([name] if name else [])


READS_VARIABLE = """
import os
from meshflow import task, workflow
{setup}

@task
def charge():
    with open("ledger", "a") as file:
        file.write({url})

@task
def process():
    charge().result()
    assert os.path.exists("repaired")

@workflow
def main():
    process()
"""


@pytest.mark.parametrize(
    ("shell", "setup", "url"),
    [("bank", "import shop", "shop.URL"), ("", "os.environ['SHOP_URL'] = 'bank'", "os.environ['SHOP_URL']")],
    ids=["read by a module", "set by the script"],
)
def test_a_sent_variable_does_not_depend_on_the_node_that_had_it_too(mesh, monkeypatch, shell, setup, url):
    monkeypatch.setenv("SHOP_URL", shell)
    mesh.environment["SHOP_URL"] = "bank"
    mesh.start("with")
    mesh.await_ready()
    Path("shop.py").write_text('import os\nURL = os.environ["SHOP_URL"]\n')
    Path("flow.py").write_text(READS_VARIABLE.format(setup=setup, url=url))
    run = mesh.client().submit("flow.py")
    assert finish(run) is State.FAILED
    mesh.stop("with")
    del mesh.environment["SHOP_URL"]
    mesh.start("without")
    mesh.await_ready("without")
    Path("repaired").touch()
    with mesh.connect() as client:
        assert finish(client.run(run.id).retry()) is State.COMPLETED
    assert Path("ledger").read_text() == "bank"
