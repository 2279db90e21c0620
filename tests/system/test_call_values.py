"""The large values of calls on several hosts: they go from node to node, and to the program only if it asks."""

import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from meshflow.testing.lab.nodes import LabMesh, Node, running_mesh
from tests.skips import STRESS, need_lab, needs_program
from tests.system.lab_program import Program, program_on
from tests.system.real_mesh import eventually

pytest.importorskip("numpy")
pytestmark = pytest.mark.system

BEGINNING = """
import asyncio, concurrent.futures, gc, os, queue, socket, time
import numpy, meshflow

def make(number, log=os.devnull):
    with open(log, "a") as file:
        print(socket.gethostname(), file=file)
    return numpy.full(500_000, float(number))

def add(array, number):
    return array + number

def last(array, *_):
    return float(array[-1])

client = meshflow.Client()
"""


@pytest.fixture(scope="module")
def three(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LabMesh]:
    need_lab()
    with running_mesh(tmp_path_factory.mktemp("three"), [1, 1, 1]) as mesh:
        yield mesh


@pytest.fixture
def program(three: LabMesh) -> Iterator[Program]:
    with program_on(three.lab.hosts["program"], BEGINNING) as started:
        yield started


@pytest.fixture
def own(tmp_path: Path) -> Iterator[tuple[LabMesh, Program]]:
    """A mesh that the test may harm."""
    need_lab()
    with running_mesh(tmp_path, [1, 1]) as mesh, program_on(mesh.lab.hosts["program"], BEGINNING) as started:
        yield mesh, started


def held_megabytes(mesh: LabMesh) -> int:
    files = [file for node in mesh.nodes for file in Path(f"/proc/{node.pid}/fd").iterdir()]
    try:
        return sum(file.stat().st_size for file in files if "meshflow-value" in str(file.readlink())) // 10**6
    except FileNotFoundError:
        return held_megabytes(mesh)


def maker(mesh: LabMesh, log: Path) -> Node:
    return next(node for node in mesh.nodes if node.host.name == log.read_text().split()[-1])


def test_results_go_from_call_to_call_without_the_program(program):
    code = """
    arrays = [client.submit(add, client.submit(make, number), 1) for number in range(6)]
    client.submit(lambda parts, more: last(sum(parts) + more["x"]), arrays[1:], more={"x": arrays[0]}).result()
    """
    assert program.megabytes(code) == (21, 0, 0)
    assert program.megabytes("[last(arrays[2].result()) for _ in range(3)]") == ([3, 3, 3], 0, 4)


def test_waiting_does_not_fetch_and_nodes_drop_what_no_future_needs(program, three):
    code = """
    arrays = client.map(make, range(3))
    concurrent.futures.wait(arrays)
    [(each.done(), each.exception()) for each in arrays]
    """
    assert program.megabytes(code) == ([(True, None)] * 3, 0, 0)
    assert held_megabytes(three) >= 12
    program("del arrays")
    eventually(lambda: not held_megabytes(three), "the nodes drop the results")


def test_a_call_that_changes_its_input_changes_nothing_else(program):
    code = """
    array = client.submit(make, 1)
    changed = [client.submit(lambda each: last(each.__iadd__(5)), array).result() for _ in range(4)]
    changed, last(array.result())
    """
    assert program(code) == ([6] * 4, 1)


def test_a_callback_can_read_its_own_result_and_that_of_another_call(program):
    code = """
    other, seen = client.submit(make, 1), queue.Queue()
    other.exception()
    client.submit(make, 2).add_done_callback(lambda done: seen.put((last(done.result()), last(other.result()))))
    seen.get()
    """
    assert program(code) == (2, 1)


def test_a_callback_that_would_wait_for_ever_gets_an_error(program):
    code = """
    def wait_for_another(done):
        try:
            client.submit(last, done).result()
        except Exception as error:
            seen.put(str(error))
    import concurrent.futures
    gate, seen = concurrent.futures.Future(), queue.Queue()
    client.submit(make, gate).add_done_callback(wait_for_another)
    gate.set_result(1)
    seen.get()
    """
    assert "cannot wait for a call of its client" in program(code)


def test_futures_may_be_in_the_dicts_of_collections(program):
    code = """
    from collections import OrderedDict, defaultdict
    made = client.submit(make, 3)
    given = OrderedDict(x=made), defaultdict(list, x=made)
    client.gather(client.map(lambda each: (type(each).__name__, last(each["x"])), given))
    """
    assert program(code) == [("OrderedDict", 3), ("defaultdict", 3)]


def test_futures_have_their_results_after_the_client_is_closed(program, three):
    program("""
    first = client.submit(make, 1)
    second = client.submit(add, first, 1)
    second.exception()
    client.close()
    """)
    assert program("last(second.result()), last(first.result())") == (2, 1)
    eventually(lambda: not held_megabytes(three), "the nodes drop the results")


def test_the_executor_and_the_async_client_have_the_same_values(program):
    code = """
    async def chain():
        async with meshflow.AsyncClient() as other:
            first = other.submit(make, 1)
            return await other.submit(last, other.submit(add, first, 1)), last(await first)
    with meshflow.Executor() as executor:
        made = executor.submit(make, 7)
    asyncio.run(chain()), last(made.result())
    """
    assert program(code) == ((2, 1), 7)


@pytest.mark.parametrize(
    "calls",
    [
        "[client.submit(slowly, array) for _ in range(9)]",
        "client.map(slowly, [client.keep(array)] * 9)",
        "client.map(lambda _: slowly(array), range(9))",
        "[client.submit(lambda number=number: slowly(array)) for number in range(9)]",
    ],
    ids=["argument", "kept", "global", "global of many functions"],
)
def test_data_larger_than_a_message_leaves_the_program_once_and_reaches_each_host_once(program, three, calls):
    program("""
    import meshflow.values.fanout
    meshflow.values.fanout._SLOW_BYTES_PER_S = 1e6  # A busy machine must not look like a slow receiver.
    array = numpy.arange(9_000_000.0)
    def slowly(array):
        time.sleep(0.2)
        return last(array)
    """)
    before = [node.host.traffic() for node in three.nodes]
    values, sent, _ = program.megabytes(f"client.gather({calls})")
    assert values == [8_999_999] * 9
    assert sent < 85
    assert all((node.host.traffic() - was).received_bytes < 85e6 for node, was in zip(three.nodes, before, strict=True))


def test_an_array_that_is_changed_between_calls_is_never_taken_for_its_former_content(program):
    code = """
    array, calls = numpy.zeros(300_000), []
    for number in range(12):
        array[-1] = number % 5
        calls += [client.submit(last, array), client.submit(lambda: last(array))]
    client.gather(calls)
    """
    assert program(code) == [number % 5 for number in range(12) for _ in range(2)]


def test_a_lost_result_is_made_again_with_those_that_it_needs(own, tmp_path):
    mesh, program = own
    log = tmp_path / "log"
    program(f"""
    chain = client.submit(make, 1, {str(log)!r})
    for _ in range(5):
        chain = client.submit(add, chain, 1)
    once = client.options(at_most_once=True).submit(add, chain, 1)
    once.exception()
    """)
    maker(mesh, log).kill()
    assert program("client.submit(last, chain).result(), last(chain.result()), last(once.result())") == (6, 6, 7)
    assert len(log.read_text().split()) == 2


def test_a_node_that_is_stopped_hands_its_results_over(own, tmp_path):
    mesh, program = own
    log = tmp_path / "log"
    program(f"array = client.submit(make, 1, {str(log)!r}); array.exception()")
    leaving = maker(mesh, log).process
    leaving.send_signal(signal.SIGTERM)
    eventually(lambda: leaving.poll() is not None, "the node ends")
    assert program("client.submit(last, array).result(), last(array.result())") == (1, 1)
    assert len(log.read_text().split()) == 1


@STRESS
def test_a_result_that_cannot_be_made_again_gives_the_error_of_its_call(own, tmp_path):
    mesh, program = own
    log = tmp_path / "gone" / "log"
    log.parent.mkdir()
    program(f"array = client.submit(make, 1, {str(log)!r}); array.exception()")
    holder = maker(mesh, log)
    log.parent.rename(tmp_path / "elsewhere")
    holder.kill()
    code = (
        "[type(each).__name__ for each in client.gather([client.submit(last, array), array], return_exceptions=True)]"
    )
    assert program(code) == ["FileNotFoundError"] * 2


@STRESS
@needs_program("nft")
def test_values_arrive_where_only_the_port_of_the_mesh_is_open(own):
    mesh, program = own
    rules = """table inet wall { chain input {
        type filter hook input priority 0; tcp flags syn tcp dport != 7411 ct state new reject with tcp reset;
    }; }"""
    for node in mesh.nodes:
        node.host.run("nft", "-f", "-", text=rules)
    code = """
    arrays = client.map(lambda number: (time.sleep(0.2), make(number))[1], range(4))
    last(client.submit(sum, arrays).result())
    """
    assert program(code) == 6
