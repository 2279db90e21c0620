"""Calls on a mesh of real processes: nodes, task processes and clients are killed, and what comes of it."""

import logging
import multiprocessing
import operator
import os
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import CancelledError, ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import cloudpickle
import pytest

from meshflow.client.client import Client
from meshflow.errors import UsageError
from meshflow.protocol.records import State
from meshflow.session.connection import loop
from meshflow.session.connection.call_results import CallFailed
from meshflow.views.references import NotFound
from tests.patience import PATIENCE_S, promised
from tests.skips import STRESS
from tests.system.real_mesh import RealMesh, eventually

pytestmark = pytest.mark.system

cloudpickle.register_pickle_by_value(sys.modules[__name__])  # task processes need not import the tests

PROGRAM = """
import sys, time
from pathlib import Path
from meshflow.client.client import Client
def sleep(mark):
    Path(mark).touch()
    time.sleep(100)
client = Client()
client.gather(client.map(abs, range(100)))
marks = [Path(sys.argv[1], name) for name in "ab"]
futures = [client.submit(sleep, str(mark)) for mark in marks]
# A future also counts as running while its call waits behind the other one, in the same process.
while not all(mark.exists() for mark in marks):
    time.sleep(0.01)
print("called", flush=True)
"""


@contextmanager
def program_with_two_calls(mesh: RealMesh, folder: Path, more: str) -> Iterator[subprocess.Popen[bytes]]:
    """A program of which two long calls have begun."""
    command = [sys.executable, "-c", PROGRAM + more, str(folder)]
    with subprocess.Popen(command, env=mesh.environment, stdout=subprocess.PIPE, cwd=mesh.work) as program:
        try:
            assert program.stdout is not None
            assert program.stdout.readline() == b"called\n"
            yield program
        finally:
            program.kill()


def shared_square(number: int) -> int:
    time.sleep(0.0002)
    return number * number


def done_count(mesh: RealMesh, name: str) -> int:
    counts = [each.status.done_count for each in mesh.client().nodes() if each.member.name == name and each.status]
    return counts[0] if counts else 0


# --- nodes ---


@STRESS
def test_calls_complete_while_nodes_are_killed_drained_and_added(mesh: RealMesh) -> None:
    for name in ("a", "b", "c"):
        mesh.start(name)
    mesh.await_ready()
    mesh.await_nodes(3)
    with mesh.connect() as client:
        calls = client.map(shared_square, range(20_000))
        calls[1000].result(PATIENCE_S)
        mesh.kill("b")
        mesh.start("d")
        mesh.await_ready("d")
        more = client.map(shared_square, range(20_000, 25_000))
        eventually(lambda: done_count(mesh, "d"), "the node that joined gets work")
        mesh.stop("c")
        assert client.gather([*calls, *more]) == [number * number for number in range(25_000)]


# --- task processes ---


def exits_at_seven(number: int) -> int:
    if number == 7:
        os._exit(1)
    return number


def test_only_call_that_exits_its_process_fails_among_many(client: Client) -> None:
    assert client.gather(client.map(abs, range(1000))) == list(range(1000))
    outcomes: list[Any] = client.gather(
        client.map(exits_at_seven, [*range(100, 600), 7, *range(600, 1000)]), return_exceptions=True
    )
    failed = [outcome for outcome in outcomes if not isinstance(outcome, int)]
    assert (len(outcomes), len(failed)) == (901, 1)
    assert isinstance(failed[0], CallFailed)
    assert "exits_at_seven" in str(failed[0])


def say_and_sleep(path: str) -> None:
    Path(path).write_text(str(os.getpid()))
    time.sleep(60)


def written(path: Path) -> str:
    return path.read_text() if path.exists() else ""


def test_call_whose_process_is_killed_fails_and_later_calls_succeed(client: Client, tmp_path: Path) -> None:
    victim = client.submit(say_and_sleep, str(tmp_path / "pid"))
    os.kill(int(eventually(lambda: written(tmp_path / "pid"), "the call runs")), signal.SIGKILL)
    with pytest.raises(CallFailed, match="say_and_sleep"):
        victim.result(PATIENCE_S)
    assert client.submit(operator.add, 1, 2).result(PATIENCE_S) == 3


def test_cancelling_running_call_kills_its_process(client: Client, calm: RealMesh, tmp_path: Path) -> None:
    future = client.submit(say_and_sleep, str(tmp_path / "pid"))
    pid = int(eventually(lambda: written(tmp_path / "pid"), "the call runs"))
    client.cancel(future)
    client.cancel([future])
    with pytest.raises(CancelledError):
        future.result(PATIENCE_S)
    assert future.cancelled()
    eventually(lambda: not Path(f"/proc/{pid}").exists(), "its process ends")
    client.cancel([future])
    assert client.submit(operator.add, 1, 2).result(PATIENCE_S) == 3


def fork_and_count(number: int) -> int:
    if number == 50 and os.fork() == 0:
        return -1
    return number


def test_a_call_that_forks_has_one_result(client: Client) -> None:
    client.gather(client.map(abs, range(1000)))
    assert client.gather(client.map(fork_and_count, range(1000))) == list(range(1000))


# --- sizes ---


def test_argument_and_result_may_exceed_message_limit(client: Client) -> None:
    sizes = [10, 66 * 1024 * 1024, 20]
    through_the_mesh = client.options(timeout_s=60.0)
    small, large, other = through_the_mesh.map(bytes, sizes)
    argument = through_the_mesh.submit(len, bytes(66 * 1024 * 1024))
    assert (len(small.result(PATIENCE_S)), len(other.result(PATIENCE_S))) == (10, 20)
    assert large.result(PATIENCE_S) == bytes(sizes[1])
    assert argument.result(PATIENCE_S) == sizes[1]


def test_results_exceeding_message_limit_in_total_are_returned(client: Client) -> None:
    client.gather(client.map(bytes, [1] * 1000))
    results = client.gather(client.map(bytes, [200_000] * 500))
    assert sum(map(len, results)) == 100_000_000


# --- clients ---


@pytest.mark.parametrize("is_killed", [True, False], ids=["kill -9", "exit"])
def test_calls_are_cancelled_when_their_program_exits(calm: RealMesh, tmp_path: Path, is_killed: bool) -> None:
    with program_with_two_calls(calm, tmp_path, "time.sleep(100)" if is_killed else "# no close()") as program:
        if is_killed:
            eventually(lambda: calm.running_count() == 2, "the node runs them")
            program.kill()
        assert program.wait(PATIENCE_S) == (-signal.SIGKILL if is_killed else 0)
    # Who exits says goodbye; who is killed is missed when its connection is gone and does not come back.
    eventually(lambda: calm.running_count() == 0, "the node ends them", promised(4.0 if is_killed else 1.9))


def test_calls_of_suspended_program_keep_running_while_other_clients_connect(calm: RealMesh, tmp_path: Path) -> None:
    with program_with_two_calls(calm, tmp_path, "time.sleep(100)") as program:
        eventually(lambda: calm.running_count() == 2, "the node runs them")
        program.send_signal(signal.SIGSTOP)
        until = time.monotonic() + 4.0
        while time.monotonic() < until:
            with calm.connect() as other:
                other.nodes()
            assert calm.running_count() == 2
    eventually(lambda: calm.running_count() == 0, "the node ends them")


def cut_connections() -> int:
    """End all connections over TCP of this process, as a network does that has forgotten them; how many."""
    count = 0
    for fileno in map(int, os.listdir("/proc/self/fd")):
        with suppress(OSError), socket.socket(fileno=os.dup(fileno)) as each:
            if each.family == socket.AF_INET and each.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN) == 0:
                each.shutdown(socket.SHUT_RDWR)
                count += 1
    return count


def test_broken_connection_loses_no_call(client: Client) -> None:
    """Those that may be made once would fail if the node took the client for gone."""
    futures = client.options(at_most_once=True).map(time.sleep, [4.0, 4.0])
    eventually(lambda: all(future.running() for future in futures), "they run")
    time.sleep(0.2)
    assert cut_connections() > 0
    assert client.gather(futures) == [None, None]


def test_closed_client_cancels_its_calls_and_rejects_new_ones(calm: RealMesh) -> None:
    client = calm.connect()
    calls = [client.submit(time.sleep, 100) for _ in range(5)]
    at_once = client.submit(operator.add, 1, 1)
    client.close()
    for future in [*calls, at_once]:
        with pytest.raises(CallFailed, match="was closed"):
            future.result(PATIENCE_S)
    with pytest.raises(RuntimeError, match="closed"):
        client.submit(abs, 1)
    eventually(lambda: calm.running_count() == 0, "the node ends them", promised(1.9))


def test_call_submitted_during_close_is_resolved(calm: RealMesh) -> None:
    client = calm.connect()
    client.submit(abs, -1).result(PATIENCE_S)
    made: list[Any] = []

    def submit() -> None:
        while True:
            try:
                made.append(client.submit(abs, -1))
            except RuntimeError:
                return

    threads = [threading.Thread(target=submit) for _ in range(3)]
    for thread in threads:
        thread.start()
    time.sleep(0.1)
    client.close()
    for thread in threads:
        thread.join(PATIENCE_S)
    outcomes = [future.exception(PATIENCE_S) for future in made]
    assert all(each is None or isinstance(each, CallFailed) for each in outcomes)


def test_threads_share_a_client(client: Client) -> None:
    with ThreadPoolExecutor(4) as threads:
        runs = threads.map(lambda _: client.submit("simple").wait(PATIENCE_S), range(8))
        sums = threads.map(lambda number: client.submit(operator.add, number, 1).result(PATIENCE_S), range(100))
        assert {*runs} == {State.COMPLETED}
        assert sum(sums) == 5050


def test_client_used_in_forked_child_raises(client: Client) -> None:
    assert client.submit(abs, -1).result(PATIENCE_S) == 1
    reading, writing = os.pipe()
    child = os.fork()
    if child == 0:
        try:
            client.submit(abs, -1)
        except UsageError as problem:
            os.write(writing, str(problem).encode())
        client.close()
        os._exit(0)
    os.waitpid(child, 0)
    os.close(writing)
    with os.fdopen(reading, "rb") as pipe:
        assert b"forked" in pipe.read()
    assert client.submit(abs, -2).result(PATIENCE_S) == 2


def test_call_output_is_printed_by_client(client: Client, capfd: pytest.CaptureFixture[str]) -> None:
    client.submit(print, "so käse", flush=True).result(PATIENCE_S)
    said: list[str] = []

    def look() -> bool:
        sys.stdout.flush()
        said.append(capfd.readouterr().out)
        return "".join(said) == "so käse\n"

    eventually(look, "it is printed")


def test_unserved_queue_warns_and_calls_run_once_node_serves_it(
    calm: RealMesh, client: Client, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(loop, "_WARN_AFTER", 2)
    future = client.options(queue="gpu").submit(abs, -5)
    with caplog.at_level(logging.WARNING, "meshflow.calls"):
        (said,) = eventually(lambda: caplog.messages, "the program is told")
    assert "no node serves the queue 'gpu' (calls that wait for one: 1)" in said
    assert said.endswith("of those that are there, a serves workflow, dag, task")
    calm.start("gpu", queues=["gpu"])
    assert future.result(PATIENCE_S) == 5
    calm.stop("gpu")


def test_an_idle_client_loses_no_call_right_after_a_change_of_the_key(mesh: RealMesh) -> None:
    mesh.start("a")
    mesh.await_ready()
    with mesh.connect() as idle:
        assert idle.submit(abs, -1).result(PATIENCE_S) == 1
        assert mesh.cli("key", "rotate").returncode == 0
        assert idle.options(at_most_once=True).submit(abs, -2).result(PATIENCE_S) == 2


def test_calls_survive_key_rotation(mesh: RealMesh) -> None:
    mesh.start("a")
    mesh.await_ready()
    with mesh.connect() as client, mesh.connect() as idle:
        assert idle.submit(abs, -1).result(PATIENCE_S) == 1
        made = 0
        rotated = threading.Event()

        def rotate() -> None:
            assert mesh.cli("key", "rotate").returncode == 0
            rotated.set()

        thread = threading.Thread(target=rotate)
        thread.start()
        while not rotated.is_set() or made % 5:
            assert client.gather(client.map(shared_square, range(100))) == [each * each for each in range(100)]
            made += 1
        thread.join()
        assert client.options(at_most_once=True).submit(abs, -2).result(PATIENCE_S) == 2
        assert idle.options(at_most_once=True).submit(abs, -3).result(PATIENCE_S) == 3


def test_calls_wait_for_mesh_restart(
    mesh: RealMesh, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(loop, "_WARN_AFTER", 1)
    mesh.start("a")
    mesh.await_ready()
    with mesh.connect() as client:
        assert client.submit(abs, -1).result(PATIENCE_S) == 1
        mesh.kill("a")
        future = client.submit(abs, -2)
        eventually(lambda: "no node answers" in caplog.text, "the program is told")
        mesh.start("a")
        assert future.result(PATIENCE_S) == 2


# --- processes that a call forks ---


def exit_codes_of_children_terminated_at_once() -> set[int | None]:
    codes = set()
    for _ in range(20):
        child = multiprocessing.get_context("fork").Process(target=time.sleep, args=(PATIENCE_S,))
        child.start()
        child.terminate()
        child.join(PATIENCE_S / 20)
        codes.add(child.exitcode)
        child.kill()
        if codes != {-signal.SIGTERM}:
            break
    return codes


def test_forked_child_ends_by_sigterm_from_its_first_moment(client: Client) -> None:
    """Otherwise the end of a `with multiprocessing.Pool()` that had little to do may wait for ever."""
    assert client.submit(exit_codes_of_children_terminated_at_once).result(PATIENCE_S) == {-signal.SIGTERM}


# --- objects of a manager ---


def use_managed(number: int, shared: Any, lock: Any) -> int:
    with lock:
        shared["seen"].append(number)
    with multiprocessing.Pool(1) as pool:
        pool.apply(shared["seen"].append, (-number,))
    return number


def test_calls_share_multiprocessing_manager_objects(client: Client) -> None:
    with multiprocessing.get_context("spawn").Manager() as manager:
        shared, seen, later = manager.dict(), manager.list(), manager.Queue()
        shared["seen"] = seen
        # The program keeps neither the locks nor the list that it gives away.
        numbers = client.map(use_managed, range(1, 4), [shared] * 3, [manager.Lock()] * 3)
        total = client.submit(lambda given, numbers: len(given) + sum(numbers), manager.list([1]), numbers)
        returned = client.submit(lambda: later.put(5) or later).result(PATIENCE_S)
        assert (total.result(PATIENCE_S), returned.get(timeout=PATIENCE_S)) == (7, 5)
        assert sorted(seen) == [-3, -2, -1, 1, 2, 3]


# --- runs ---

WORKFLOW = """
from meshflow.models import Dag
from meshflow.tasks import PythonTask

def give(data, store, signal, context):
    data["small"] = 7
    return None

def give_much(data, store, signal, context):
    data["large"] = bytes(200_000)

def fail(data, store, signal, context):
    raise ValueError("no such luck")

d = Dag("main_dag")
small, large, bad = PythonTask("small", give), PythonTask("large", give_much), PythonTask("bad", fail)
d.define({small: None, large: None, bad: None})
"""


def test_client_reads_task_results_of_run(calm: RealMesh) -> None:
    """What is large goes with a run that has completed; others keep it for a retry."""
    completing = WORKFLOW.replace('raise ValueError("no such luck")', "pass")
    kept, dropped = calm.submit(calm.write("failing.py", WORKFLOW)), calm.submit(calm.write("giving.py", completing))
    assert (kept.wait(PATIENCE_S), dropped.wait(PATIENCE_S)) == (State.FAILED, State.COMPLETED)
    assert kept.result("small")["small"] == 7
    assert dropped.result("small", "main_dag:1")["small"] == 7
    assert len(kept.result("large")["large"]) == 200_000
    for run, task, text in (
        (dropped, "large", "keep_data"),
        (kept, "bad", "no such luck"),
        (kept, "other", "no task 'other'"),
    ):
        with pytest.raises(NotFound, match=text):
            run.result(task)
