"""The commands that runs cost with a real MongoDB. Each command is a round trip.

The polls of nodes and clients grow with the time that a run takes, so they are not counted.
"""

from collections.abc import Iterator

import pytest

from meshflow.protocol.records import State
from tests.skips import needs_program
from tests.store.mongo_proxy import recording_proxy
from tests.store.mongod import run_command, running_mongod
from tests.store.standin_documents import Document
from tests.system.real_mesh import RealMesh, finish, printed

pytestmark = [pytest.mark.system, needs_program("mongod")]

MAP = """
from meshflow import task, workflow

@task(cache=True)
def scale(number, factor):
    print("ran")
    return number * factor, bytes(50_000 * (number == 7))

@task
def choose():
    return 2

@task
def total(results):
    print(sum(number for number, _ in results), sum(len(data) for _, data in results))

@workflow
def scaled(first: int = 0):
    total(scale.map(list(range(first, first + 100)), factor=choose()))
"""

ROUND_COUNT = 60
LOOP = f"""
from meshflow import task, workflow

@task
def step(number):
    return number + 1

@task
def count():
    number = 0
    while number < {ROUND_COUNT}:
        number = step(number).result()

@workflow
def loop():
    count()
"""


@pytest.fixture(scope="module")
def proxy(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[int, list[Document]]]:
    with running_mongod(tmp_path_factory.mktemp("mongod")) as (port, _):
        run_command(port, "ping")
        with recording_proxy(port) as opened:
            yield opened


@pytest.fixture
def commands(mesh: RealMesh, proxy: tuple[int, list[Document]], request: pytest.FixtureRequest) -> list[Document]:
    """Those of a mesh of one node with two slots, from now on."""
    port, commands = proxy
    mesh.environment["MESHFLOW_STORE__URL"] = f"mongodb://127.0.0.1:{port}/{request.node.name[:40]}"
    mesh.start("node")
    mesh.await_ready()
    commands.clear()
    return commands


def is_lookup(command: Document) -> bool:
    return command.get("find") == "blobs" and "'task/" in str(command["filter"])


def test_a_map_reads_the_cache_in_lists(mesh: RealMesh, commands: list[Document]) -> None:
    """A list takes two commands, and a large result one more. On a busy host, the node must repeat old lists."""
    script = mesh.write("scaled.py", MAP)
    for first, ran_count in ((0, 100), (0, 0), (5, 5)):
        commands.clear()
        run = mesh.submit(script, arguments={"first": first})
        assert finish(run) is State.COMPLETED, run.reason
        assert printed(run) == ["ran"] * ran_count + [f"{2 * sum(range(first, first + 100))} 50000"]
        assert 0 < sum(map(is_lookup, commands)) <= 15


def count_without_polls(commands: list[Document]) -> int:
    """A poll reads records, logs or nodes and then the marker, or writes only records and nodes."""
    count = 0
    is_in_poll = False
    for command in commands:
        if "lsid" not in command:  # A heartbeat of the driver, which nothing waits for.
            continue
        written = {each["ns"].partition(".")[2] for each in command.get("nsInfo", ())}
        ends_poll = is_in_poll and command.get("find") == "store"
        is_in_poll = command.get("find") in ("runs", "log", "nodes")
        count += not (is_in_poll or ends_poll or (written and written <= {"store", "runs", "nodes"}))
    return count


def test_a_round_of_a_loop_takes_a_command_for_each_append(mesh: RealMesh, commands: list[Document]) -> None:
    """It logs the call, the start and the end. The beginning and the end of the run fit into a fourth command."""
    run = mesh.submit(mesh.write("loop.py", LOOP))
    assert finish(run) is State.COMPLETED, run.reason
    assert 2 * ROUND_COUNT <= count_without_polls(commands) <= 4 * ROUND_COUNT
