"""The keyspace as programs and tasks find it at real nodes."""

import pickle
import sys
import types
import uuid
from pathlib import Path
from typing import Any

import pytest

from meshflow.testing.lab.nodes import free_port
from tests.archives import unpack
from tests.patience import PATIENCE_S
from tests.skips import STRESS
from tests.suites.deaths import play
from tests.system.conftest import MakeMesh
from tests.system.real_mesh import RealMesh, eventually

redis = pytest.importorskip("redis")

pytestmark = pytest.mark.system

COUNTING = """
from meshflow.models import Dag
from meshflow.tasks import PythonTask

def count(data, store, signal, context):
    signal.redis.incr("seen")

first, second = (PythonTask(name=name, callback=count) for name in ("first", "second"))
counting = Dag("counting")
counting.define({first: second})
"""

WAITING = """
import time
from meshflow.models import Dag
from meshflow.tasks import PythonTask

def wait(data, store, signal, context):
    while not signal.is_stopped:
        time.sleep(0.02)

waiting = Dag("waiting")
waiting.define({PythonTask(name="wait", callback=wait): None})
"""


def started(mesh: RealMesh, *names: str, more: tuple[str, ...] = ()) -> list[int]:
    """Start nodes with a Redis port each; gives the ports."""
    ports = [free_port() for _ in names]
    for name, port in zip(names, ports, strict=True):
        mesh.start(name, ("workflow", "dag", "task"), 1, "--redis-port", str(port), *more)
        mesh.await_ready(name)
    return ports


def connected(port: int, **more: Any) -> Any:
    """A client of the package `redis`."""
    return redis.Redis(port=port, protocol=2, decode_responses=True, **more)


def test_any_node_answers_for_any_key(mesh: RealMesh) -> None:
    """And tasks use the same keys, on a node that has no port, too."""
    clients = [connected(port) for port in started(mesh, "a", "b")]
    for number in range(50):
        clients[number % 2].set(f"key{number}", number)
    assert [int(clients[1].get(f"key{number}")) for number in range(50)] == list(range(50))
    mesh.start("c", ("extra",))
    mesh.await_ready("c")
    done = mesh.cli("submit", str(mesh.write("counting.py", COUNTING)), "--follow")
    assert done.returncode == 0, done.stderr
    assert clients[0].get("seen") == "2"


def test_tasks_use_keyspace_without_redis_port(mesh: RealMesh) -> None:
    """The node has the keys kept for them as soon as the first one asks."""
    mesh.start("a")
    mesh.await_ready()
    done = mesh.cli("submit", str(mesh.write("counting.py", COUNTING)), "--follow")
    assert done.returncode == 0, done.stderr


def test_tasks_use_keyspace_after_the_runtime_folder_was_cleaned(mesh: RealMesh) -> None:
    mesh.start("a")
    mesh.await_ready()
    for each in [each for each in mesh.folder.rglob("*") if each.is_socket()]:
        each.unlink()
    done = mesh.cli("submit", str(mesh.write("counting.py", COUNTING)), "--follow")
    assert done.returncode == 0, done.stderr


def test_runs_are_seen_and_stopped_through_redis(mesh: RealMesh, monkeypatch: pytest.MonkeyPatch) -> None:
    """By channels, by hashes, and by the lists that Lightflow's clients push to."""
    (port,) = started(mesh, "a")
    client = connected(port)
    listener = client.pubsub()
    listener.psubscribe("meshflow:events:*")
    assert eventually(lambda: listener.get_message(timeout=0.1), "it listens")["type"] == "psubscribe"
    submitted = mesh.cli("submit", str(mesh.write("waiters.py", WAITING)))
    run = submitted.stdout.strip()
    event = eventually(lambda: listener.get_message(timeout=0.1), "an event comes")
    assert event["channel"] == f"meshflow:events:{run}"
    eventually(lambda: client.hget(f"meshflow:run:{run}", "state") == "running", "the run is seen to run")
    uid = request_stop(port, run, monkeypatch)
    answer = eventually(lambda: redis.Redis(port=port, protocol=2).get(f"lightflow:{uid}"), "an answer comes")
    assert pickle.loads(answer).success
    eventually(lambda: client.hget(f"meshflow:run:{run}", "state") == "aborted", "the run ends")


def request_stop(port: int, run: str, monkeypatch: pytest.MonkeyPatch) -> uuid.UUID:
    """Do as the client code of Lightflow does; its classes are made here as it has them."""
    module = types.ModuleType("lightflow.models.signal")

    class Request:
        """What Lightflow pickles."""

        def __init__(self, action: str) -> None:
            self.action, self.payload, self.uid = action, dict[str, object](), uuid.uuid4()

    class Response:
        """What it unpickles."""

    for each in (Request, Response):
        each.__module__, each.__qualname__ = module.__name__, each.__name__
        setattr(module, each.__name__, each)
    for name in ("lightflow", "lightflow.models"):
        monkeypatch.setitem(sys.modules, name, types.ModuleType(name))
    monkeypatch.setitem(sys.modules, module.__name__, module)
    request = Request("stop_workflow")
    redis.Redis(port=port, protocol=2).rpush(f"lightflow:{run}", pickle.dumps(request))
    return request.uid


@STRESS
def test_keys_survive_node_kill_and_full_restart(mesh: RealMesh) -> None:
    first, second = started(mesh, "a", "b")
    client = connected(first)
    client.mset({f"key{number}": number for number in range(20)})
    mesh.kill("a")
    left = connected(second)
    keys = [f"key{number}" for number in range(20)]
    eventually(lambda: _tried(left.mget, keys) == [str(number) for number in range(20)], "all keys are there")
    left.set("last", "word")
    mesh.stop("b")
    (port,) = started(mesh, "c")
    assert eventually(lambda: _tried(connected(port).get, "last"), "it is there again") == "word"


def _tried(call: Any, *arguments: Any) -> Any:
    try:
        return call(*arguments)
    except redis.RedisError as error:
        return str(error) if not isinstance(error, redis.ConnectionError | redis.TimeoutError) else None


def test_keys_saved_by_older_version_are_readable(mesh: RealMesh) -> None:
    """The archive has what two nodes before 0.1.0 left, each with half of the keys, when they were killed."""
    state = mesh.folder / "state" / "default"
    state.mkdir(mode=0o700)
    unpack(Path(__file__).with_name("keyspace-0cdfa20.tar.xz"), state)
    (port,) = started(mesh, "a")
    client = connected(port, socket_timeout=PATIENCE_S)
    assert client.mget([f"key{number}" for number in range(40)]) == [str(number) for number in range(40)]
    assert client.lrange("list", 0, -1) == ["0", "1", "2", "3", "4"]
    assert (client.hgetall("hash"), client.smembers("set")) == ({"field": "value"}, {"a", "b"})
    assert client.zrange("sorted", 0, -1, withscores=True) == [("a", 1.5)]
    assert client.xpending("stream", "group")["consumers"] == [{"name": "ann", "pending": 1}]
    assert client.execute_command("EXPIRETIME", "later") == 4102444800
    assert connected(port, db=3).get("other") == "db"


def test_saved_keys_are_reclaimed_from_a_host_that_is_lost(mesh: RealMesh) -> None:
    """A new disk with the old store is also what a restore of version 0.2.0 has left."""
    (port,) = started(mesh, "a")
    assert connected(port).set("key", "saved")
    mesh.stop("a")
    (mesh.folder / "state" / "default" / "keyspace.vote").unlink()
    assert "never used Redis keys" in mesh.cli("store", "reclaim-keys").stderr
    (port,) = started(mesh, "b")
    assert "meshflow store reclaim-keys" in _tried(connected(port).get, "key")
    done = mesh.cli("store", "reclaim-keys")
    assert done.returncode == 0, done.stderr
    eventually(lambda: _tried(connected(port).get, "key") == "saved", "the key is back")


def test_configured_password_is_required(make_mesh: MakeMesh) -> None:
    mesh = make_mesh(environment={"MESHFLOW_REDIS__PASSWORD": "pw"})
    first, second = started(mesh, "a", "b")
    with pytest.raises(redis.AuthenticationError):
        connected(first).get("a")
    assert connected(first, password="pw").set("a", "1")
    assert connected(second, password="pw").get("a") == "1"
    refused = mesh.cli("node", "--redis-port", str(free_port()), "--redis-port", "0")
    assert refused.returncode


def test_public_bind_without_password_is_rejected(make_mesh: MakeMesh) -> None:
    mesh = make_mesh(environment={"MESHFLOW_REDIS__BIND": "0.0.0.0"})
    refused = mesh.cli("node", "--redis-port", str(free_port()))
    assert refused.returncode
    assert "password" in refused.stderr


@STRESS
def test_nothing_is_lost_when_clients_and_nodes_die() -> None:
    """`python -m tests.suites.deaths` does it for longer."""
    _, gone = play(30)
    assert not gone
