"""What a process has left in an imported module does not reach a called task, so it must not repeat a call."""

from pathlib import Path

import pytest

from meshflow.protocol.records import State
from tests.system.real_mesh import finish

pytestmark = pytest.mark.system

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
