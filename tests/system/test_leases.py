"""Calls that task processes of the own host make directly: what may happen to these, to nodes and to clients."""

import os
import signal
import subprocess
import sys
import time
from concurrent.futures import CancelledError
from pathlib import Path
from typing import Any

import cloudpickle
import pytest

from meshflow.client.client import Client
from meshflow.core.caller.caller import Caller
from meshflow.core.caller.lease_supply import LeaseSupply
from meshflow.protocol.records import State
from meshflow.session.connection.call_results import CallFailed
from tests.descriptors import baseline_descriptor_count, descriptor_count
from tests.skips import STRESS
from tests.system.real_mesh import PATIENCE_S, RealMesh, eventually, finish, is_running

numpy = pytest.importorskip("numpy")

pytestmark = pytest.mark.system

cloudpickle.register_pickle_by_value(sys.modules[__name__])  # task processes need not import the tests

PROGRAM = """
import sys, time
from meshflow.client.client import Client
client = Client()
client.gather(client.map(abs, range(100)))
futures = [client.submit(time.sleep, 1.0) for _ in range(20)]
while sum(future.running() for future in futures) < 2:
    time.sleep(0.01)
print("called", flush=True)
time.sleep(100)
"""

WORKFLOW = """
from meshflow.models import Dag
from meshflow.tasks import PythonTask
d = Dag("main_dag")
d.define({PythonTask("quick", lambda data, store, signal, context: None): None})
"""


def caller_of(client: Client) -> Caller:
    """The machine in the client."""
    thread: Any = client.calling._calls.sender()
    caller: Caller = thread._caller
    return caller


def fed_count(client: Client) -> int:
    """Packets that leases of this client were fed."""
    return caller_of(client)._leases._last_packet


def squared(number: int) -> int:
    time.sleep(0.001)
    return number * number


def say_and_sleep(path: str, seconds: float = 60.0) -> int:
    with open(path, "a") as file:
        file.write(f"{os.getpid()}\n")
    time.sleep(seconds)
    return os.getpid()


def pids(path: Path) -> list[int]:
    return [int(line) for line in path.read_text().split()] if path.exists() else []


# --- task processes and nodes that are killed ---


def test_local_calls_use_lease_unless_they_have_timeout(client: Client) -> None:
    assert client.gather(client.map(squared, range(500))) == [number * number for number in range(500)]
    fed = fed_count(client)
    assert fed > 0
    assert client.options(timeout_s=PATIENCE_S).submit(squared, 3).result(PATIENCE_S) == 9
    assert fed_count(client) == fed


def test_a_call_whose_process_is_killed_fails_alone(client: Client, tmp_path: Path) -> None:
    victim = client.submit(say_and_sleep, str(tmp_path / "pid"))
    others = client.map(squared, range(500))
    (pid,) = eventually(lambda: pids(tmp_path / "pid"), "the call runs")
    os.kill(pid, signal.SIGKILL)
    with pytest.raises(CallFailed, match="say_and_sleep"):
        victim.result(PATIENCE_S)
    assert client.gather(others) == [number * number for number in range(500)]


def dies_once(path: str, number: int) -> int:
    if number == 50:
        with open(path, "a") as file:
            file.write(f"{os.getpid()}\n")
        if len(pids(Path(path))) == 1:
            os.kill(os.getpid(), signal.SIGKILL)
    return number


def test_only_call_that_kills_its_process_can_fail_in_batch(client: Client, tmp_path: Path) -> None:
    client.gather(client.map(abs, range(2000)))
    path = str(tmp_path / "pids")
    outcomes: list[Any] = client.gather(client.map(dies_once, [path] * 100, range(100)), return_exceptions=True)
    assert [each for each in outcomes if not isinstance(each, CallFailed)] in (
        list(range(100)),  # It was made again, by itself.
        [number for number in range(100) if number != 50],
    )


def test_process_forked_by_call_neither_replies_nor_takes_calls(client: Client) -> None:
    def forks(number: int) -> int:
        return -1 if number % 50 == 7 and os.fork() == 0 else number

    for _ in range(3):
        assert client.gather(client.map(forks, range(200))) == list(range(200))


@STRESS
def test_calls_survive_kill_of_one_node_and_wait_when_all_are_killed(mesh: RealMesh) -> None:
    for name in ("a", "b"):
        mesh.start(name)
    mesh.await_ready()
    mesh.await_nodes(2)
    with mesh.connect() as client:
        calls = client.map(squared, range(6000))
        calls[500].result(PATIENCE_S)
        mesh.kill("a")
        eventually(lambda: calls[3000].done(), "the other makes them")
        mesh.kill("b")
        mesh.start("c")
        mesh.await_ready("c")
        assert client.gather(calls) == [number * number for number in range(6000)]


# --- who waits for whom ---


def note(number: int, path: str) -> bool:
    """Note the call; number 2000 is as long as it takes for all others to be made. Whether they were."""
    until = time.monotonic() + PATIENCE_S
    while number == 2_000 and (is_short := len(pids(Path(path))) < 4_999) and time.monotonic() < until:
        time.sleep(0.05)
    with open(path, "a") as file:
        file.write(f"{number}\n")
    return number != 2_000 or not is_short


@pytest.mark.parametrize("is_local", [True, False])
def test_long_call_does_not_block_short_calls_of_its_batch(
    client: Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_local: bool
) -> None:
    """Also those of its own packet, or of its batch on another host, and each is made once."""
    if not is_local:
        monkeypatch.setattr(LeaseSupply, "set_local", lambda *_: None)
    path = str(tmp_path / "made")
    client.gather(client.map(note, range(1000), [path] * 1000))
    assert all(client.gather(client.map(note, range(1000, 5000), [path] * 4000)))
    assert sorted(pids(tmp_path / "made")) == list(range(5000))


def wait_for(path: str, number: int) -> int:
    while number == 200 and not os.path.exists(path):
        time.sleep(0.01)
    return number


def test_results_do_not_wait_for_a_long_call_before_or_behind_them(client: Client, tmp_path: Path) -> None:
    path = str(tmp_path / "go on")
    client.gather(client.map(wait_for, [path] * 100, range(100)))
    futures = client.map(wait_for, [path] * 400, range(400))
    others = [number for number in range(400) if number != 200]
    assert [futures[number].result(PATIENCE_S) for number in others] == others
    assert not futures[200].done()
    Path(path).touch()
    assert futures[200].result(PATIENCE_S) == 200


def test_two_clients_share_node_fairly(calm: RealMesh, client: Client) -> None:
    with calm.connect() as other:
        mine = client.map(time.sleep, [0.05] * 4000)
        mine[10].result(PATIENCE_S)
        other.gather(other.map(time.sleep, [0.005] * 200))
        assert not mine[-1].done(), "the other client has waited for all calls of this one"
        client.cancel(mine)


def test_busy_client_does_not_starve_workflow(calm: RealMesh, client: Client) -> None:
    path = calm.write("quick.py", WORKFLOW)
    calls = client.map(time.sleep, [0.05] * 4000)
    calls[10].result(PATIENCE_S)
    assert finish(calm.submit(path)) is State.COMPLETED
    assert not calls[-1].done()
    client.cancel(calls)


# --- who ends ---


def test_cancelling_running_call_kills_its_process_and_others_continue(client: Client, tmp_path: Path) -> None:
    victims = [client.submit(say_and_sleep, str(tmp_path / name)) for name in ("one", "two")]
    waiting = client.map(squared, range(50))
    one, two = (eventually(lambda: pids(tmp_path / name), "it runs")[0] for name in ("one", "two"))  # noqa: B023
    client.cancel(victims[:1])
    with pytest.raises(CancelledError):
        victims[0].result(PATIENCE_S)
    eventually(lambda: not is_running(one), "its process ends")
    assert client.gather(waiting) == [number * number for number in range(50)]
    assert is_running(two)
    assert not victims[1].done()
    client.cancel(victims)
    eventually(lambda: not is_running(two), "its process ends")


def test_calls_requeued_from_behind_long_calls_can_be_cancelled(client: Client, tmp_path: Path) -> None:
    futures = client.map(say_and_sleep, [str(tmp_path / "pids")] * 6)  # All wait when the first lease begins.
    # Before both leases have begun, two calls also count as running: one of a lease, and the one behind it.
    eventually(lambda: len(pids(tmp_path / "pids")) == 2, "both leases make a call")
    assert fed_count(client) > 2
    eventually(lambda: sum(future.running() for future in futures) == 2, "the calls behind these come back")
    assert sum(future.cancel() for future in futures) == 4
    client.cancel(futures)


def test_a_client_that_is_killed_leaves_no_process_busy(calm: RealMesh) -> None:
    program = subprocess.Popen(
        [sys.executable, "-c", PROGRAM], env=calm.environment, stdout=subprocess.PIPE, cwd=calm.work
    )
    assert program.stdout is not None
    with program.stdout:
        assert program.stdout.readline() == b"called\n"
        eventually(lambda: calm.running_count() == 2, "the node runs them")
        program.kill()
        program.wait(PATIENCE_S)
    eventually(lambda: calm.running_count() == 0, "they end after the call that runs")


# --- large values ---


def test_large_array_round_trips(client: Client) -> None:
    array = numpy.arange(6_250_000, dtype="f8")
    assert (client.submit(lambda each: each + 1, array).result(PATIENCE_S) == array + 1).all()


def test_arguments_over_message_limit_work_on_same_host(client: Client) -> None:
    assert client.submit(len, bytes(70 * 1024 * 1024)).result(PATIENCE_S) == 70 * 1024 * 1024


@STRESS
def test_thousands_of_arrays_may_be_held_at_once(client: Client) -> None:
    """More than a program may have descriptors."""
    before = baseline_descriptor_count()
    arrays = client.gather(client.map(lambda number: numpy.full(12_800, number, "f8"), range(2000)))
    assert [float(array[-1]) for array in arrays] == list(map(float, range(2000)))
    echoed = client.gather(client.map(lambda array: array, arrays))
    assert all((one == other).all() for one, other in zip(arrays, echoed, strict=True))
    del arrays, echoed
    eventually(lambda: descriptor_count() <= before + 20, "descriptors are let go of")


def change_and_die_once(array: Any, path: str) -> float:
    array += 1
    with open(path, "a") as file:
        file.write(f"{os.getpid()}\n")
    if len(pids(Path(path))) == 1:
        time.sleep(60.0)
    return float(array.sum())


def test_retried_call_gets_unmodified_arguments(mesh: RealMesh, tmp_path: Path) -> None:
    mesh.start("a", slots=1)
    mesh.await_ready()
    with mesh.connect() as client:
        array = numpy.zeros(100_000)
        future = client.submit(change_and_die_once, array, str(tmp_path / "pids"))
        eventually(lambda: pids(tmp_path / "pids"), "it runs")
        mesh.kill("a")
        mesh.start("b", slots=1)
        assert future.result(PATIENCE_S) == 100_000.0
        assert not array.any()


# --- where there is no way ---


def test_calls_fall_back_to_mesh_if_local_socket_is_unreachable(client: Client) -> None:
    """As from another network namespace: names of sockets are not seen there."""
    caller = caller_of(client)
    caller.lease_supply.address = "\0meshflow-somewhere-else"
    fed = fed_count(client)
    assert client.gather(client.map(squared, range(200))) == [number * number for number in range(200)]
    assert fed_count(client) == fed
    assert client.submit(len, bytes(70 * 1024 * 1024)).result(PATIENCE_S) == 70 * 1024 * 1024
