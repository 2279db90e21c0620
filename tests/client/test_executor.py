"""`meshflow.Executor` beyond CPython's tests, on a local mesh: which mesh it takes, and where it differs."""

import asyncio
import itertools
import multiprocessing
import operator
import os
import re
import signal
import subprocess
import sys
import threading
import time
import weakref
from collections.abc import Iterator
from concurrent import futures
from concurrent.futures.process import BrokenProcessPool
from contextlib import closing
from pathlib import Path

import pytest

from meshflow.client.client import Client
from meshflow.errors import PickleFailed, UsageError
from meshflow.executor import Executor
from meshflow.session.connection.mesh import NoMesh
from tests.patience import PATIENCE_S
from tests.system.real_mesh import local_mesh

pytestmark = pytest.mark.system

STATE = "not ready"


def pid_after(seconds: float) -> int:
    time.sleep(seconds)
    return os.getpid()


def meet(mine: Path) -> bool:
    """Whether two others run at the same time."""
    mine.touch()
    until = time.monotonic() + PATIENCE_S
    while not (is_met := len(list(mine.parent.iterdir())) == 3) and time.monotonic() < until:
        time.sleep(0.01)
    return is_met


@pytest.fixture(scope="module", autouse=True)
def nothing_runs_here(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """No mesh of this host is found."""
    with pytest.MonkeyPatch.context() as patch:
        for name in ("MESHFLOW_RUNTIME_DIR", "MESHFLOW_STATE_DIR"):
            patch.setenv(name, str(tmp_path_factory.mktemp("none")))
        patch.delenv("MESHFLOW_CONNECT", raising=False)
        yield


@pytest.fixture(scope="module")
def client(nothing_runs_here: None) -> Iterator[Client]:
    with local_mesh(3) as client:
        yield client


def test_executor_without_mesh_starts_local_mesh_for_its_lifetime() -> None:
    with Executor(2) as executor:
        pids = set(executor.map(pid_after, [0.05] * 8))
        assert 1 <= len(pids) <= 2
        assert os.getpid() not in pids
    with pytest.raises(RuntimeError, match="cannot schedule new futures after shutdown"):
        executor.submit(abs, -1)


def test_unreachable_connect_address_raises_instead_of_starting_local_mesh() -> None:
    with pytest.raises(NoMesh):
        Executor(connect="127.0.0.1:1")


def test_given_client_stays_open_after_shutdown(client: Client) -> None:
    with Executor(client=client) as executor:
        assert executor.submit(abs, -1).result() == 1
        assert executor._max_workers == 3
    assert client.submit(abs, -2).result() == 2


def test_no_more_calls_run_at_a_time_than_max_workers(client: Client, tmp_path: Path) -> None:
    def count_running(_: int) -> int:
        mine = tmp_path / str(os.getpid())
        mine.touch()
        time.sleep(0.05)
        running = len(list(tmp_path.iterdir()))
        mine.unlink()
        return running

    with Executor(2, client=client) as executor:
        assert max(executor.map(count_running, range(8))) <= 2
    with Executor(client=client) as executor:
        assert list(executor.map(meet, [tmp_path / name for name in "abc"])) == [True] * 3


def test_call_that_exits_its_process_fails_without_affecting_others(client: Client) -> None:
    with Executor(client=client) as executor:
        others = [executor.submit(time.sleep, 0.1) for _ in range(4)]
        with pytest.raises(BrokenProcessPool, match="exited with code 7"):
            executor.submit(os._exit, 7).result()
        assert [each.result() for each in others] == [None] * 4
        assert executor.submit(abs, -1).result() == 1


def test_remote_traceback_is_cause_of_exception(client: Client) -> None:
    with Executor(client=client) as executor:
        error = executor.submit(lambda: 1 // 0).exception()  # here
    assert isinstance(error, ZeroDivisionError)
    assert "1 // 0" in str(error.__cause__)


def test_unpicklable_argument_fails_submit_future_and_raises_in_map(client: Client) -> None:
    lock = threading.Lock()
    with Executor(client=client) as executor:
        assert isinstance(executor.submit(id, lock).exception(), PickleFailed)
        with pytest.raises(PickleFailed):
            executor.map(id, [1, 2, lock])


def test_an_initializer_runs_once_in_each_process_and_its_globals_are_seen(client: Client, tmp_path: Path) -> None:
    log = tmp_path / "log"

    def ready(state: str) -> None:
        global STATE
        STATE = state
        with log.open("a") as file:
            file.write(f"{os.getpid()}\n")

    def get() -> tuple[str, int]:
        return STATE, os.getpid()

    with Executor(client=client, initializer=ready, initargs=("ready",)) as executor:
        found = [each.result() for each in [executor.submit(get) for _ in range(20)]]
    assert {state for state, _ in found} == {"ready"}
    pids = log.read_text().split()
    assert sorted(pids) == sorted({str(pid) for _, pid in found})


def test_initializer_side_effects_apply_only_to_its_executors_calls(client: Client, tmp_path: Path) -> None:
    def ready() -> None:
        os.environ["STATE"] = "ready"
        os.environ.pop("HOME", None)
        os.chdir(tmp_path)
        sys.path.append("/more")

    def get() -> tuple[str | None, bool, str, str]:
        return os.environ.get("STATE"), "HOME" in os.environ, os.getcwd(), sys.path[-1]

    with Executor(client=client, initializer=ready) as executor:
        found = {each.result() for each in [executor.submit(get) for _ in range(20)]}
    assert found == {("ready", False, str(tmp_path), "/more")}
    assert client.submit(get).result()[0] is None


def test_initializers_of_two_executors_are_isolated(client: Client) -> None:
    def ready(state: str) -> None:
        global STATE
        STATE = state

    def get() -> str:
        return STATE

    with (
        Executor(client=client, initializer=ready, initargs=("one",)) as one,
        Executor(client=client, initializer=ready, initargs=("two",)) as two,
    ):
        states = [executor.submit(get).result() for executor in (one, two, one, two)]
    assert states == ["one", "two", "one", "two"]


@pytest.mark.filterwarnings("ignore")
def test_an_initializer_that_fails_breaks_the_executor(client: Client, tmp_path: Path) -> None:
    def fail() -> None:
        while not (tmp_path / "submitted").exists():
            time.sleep(0.01)
        raise KeyError("key")

    with Executor(1, client=client, initializer=fail) as executor:
        outcomes = [executor.submit(abs, -1) for _ in range(5)]
        (tmp_path / "submitted").touch()
        for outcome in outcomes:
            with pytest.raises(futures.BrokenExecutor, match="KeyError: 'key'"):
                outcome.result()
        with pytest.raises(futures.BrokenExecutor, match="KeyError: 'key'"):
            executor.submit(abs, -1)
    assert client.submit(abs, -1).result() == 1


def test_closing_map_iterator_cancels_remaining_calls(client: Client, tmp_path: Path) -> None:
    def leave_mark(number: int) -> int:
        time.sleep(0.02)  # Shorter calls are sent in batches, and what was sent cannot be cancelled.
        while number and not (tmp_path / "go on").exists():
            time.sleep(0.01)
        (tmp_path / str(number)).touch()
        return number

    with Executor(1, client=client) as executor:
        with closing(executor.map(leave_mark, range(20))) as results:  # type: ignore[type-var]
            assert next(results) == 0
        (tmp_path / "go on").touch()
    assert len(list(tmp_path.iterdir())) < 10


def test_map_with_buffersize_yields_results_of_a_slow_stream_before_the_buffer_is_full(client: Client) -> None:
    read = []

    def frames():
        for number in itertools.count():
            time.sleep(0.02)
            read.append(number)
            yield -number

    with Executor(client=client) as executor:
        results = executor.map(abs, frames(), buffersize=1000)
        assert list(itertools.islice(results, 5)) == [0, 1, 2, 3, 4]
        assert len(read) < 1000


def test_map_with_buffersize_copies_each_row_before_it_reads_the_next(client: Client) -> None:
    def frames():
        frame = [0]
        for number in range(40):
            frame[0] = number
            yield frame

    with Executor(client=client) as executor:
        assert list(executor.map(sum, frames(), buffersize=16)) == list(range(40))


def test_map_with_buffersize_reads_infinite_input_lazily(client: Client) -> None:
    numbers = itertools.count()
    with Executor(client=client) as executor:
        results = executor.map(abs, numbers, itertools.repeat("more"), buffersize=3)
        with pytest.raises(TypeError, match="takes exactly one argument"):
            next(results)
        assert next(numbers) == 4  # Three, and one for the result.
        assert list(executor.map(pow, range(10), itertools.repeat(2), buffersize=4)) == [n * n for n in range(10)]
    results = Executor(client=client).map(abs, itertools.count(-100), buffersize=8)  # Nobody else knows the executor.
    assert list(itertools.islice(results, 50)) == list(range(100, 50, -1))


def test_late_map_result_raises_timeout_error(client: Client, tmp_path: Path) -> None:
    is_late = tmp_path / "is late"

    def wait_for(path: Path) -> None:
        while not path.exists():
            time.sleep(0.01)

    with Executor(client=client) as executor:
        assert next(executor.map(wait_for, [tmp_path], timeout=PATIENCE_S)) is None
        with pytest.raises(TimeoutError):
            next(executor.map(wait_for, [is_late], timeout=0.1))
        is_late.touch()


def test_garbage_collected_executor_finishes_submitted_calls() -> None:
    executor = Executor(1)
    outcome = executor.submit(pid_after, 0.2)
    forgotten = weakref.ref(executor)
    del executor
    assert forgotten() is None
    assert outcome.result(PATIENCE_S) != os.getpid()
    for thread in threading.enumerate():
        if thread.name == "meshflow-executor":
            thread.join()


def test_calls_run_in_working_directory_at_submit_time(
    client: Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    folders = [tmp_path / os.fsdecode(name) for name in (b"one", b"t\xff two")]
    with Executor(client=client, timeout_s=PATIENCE_S) as through_the_node:
        for folder in folders:
            folder.mkdir()
            monkeypatch.chdir(folder)
            Path("data.txt").write_text(ascii(folder.name))
            read = [client.submit(Path.read_text, Path("data.txt")) for _ in range(5)]
            read.append(through_the_node.submit(Path.read_text, Path("data.txt")))  # type: ignore[arg-type]
            monkeypatch.chdir("/")
            assert {future.result() for future in read} == {ascii(folder.name)}


def test_kept_value_can_be_passed_to_calls(client: Client) -> None:
    values = [1, 2]
    kept = client.keep(values)
    values.append(3)
    with Executor(client=client) as executor:
        assert list(executor.map(sum, [kept] * 3)) == [3] * 3
        assert executor.submit(len, [kept, {"of": kept}]).result() == 2
    assert client.submit(operator.getitem, [kept], 0).result() == [1, 2]
    assert re.fullmatch(r"<Client: 3 slots on local; \d calls run, \d wait>", repr(client))


def test_futures_can_be_passed_as_arguments(client: Client) -> None:
    with Executor(client=client) as executor:
        first = executor.submit(pid_after, 0.1)
        last = executor.submit(sum, [first, executor.submit(abs, -1)])
        more = list(executor.map(operator.add, [first, last], [1, 2]))
        waits = executor.submit(abs, executor.submit(pid_after, 0.2))
        assert re.fullmatch(r"<Executor: \d calls run, \d wait>", repr(executor))
    pid = first.result()
    assert (last.result(), more) == (pid + 1, [pid + 1, pid + 3])
    assert waits.result() > 0, "it was made although the executor had been shut down meanwhile"


def test_shutdown_without_wait_lets_pending_calls_finish(client: Client) -> None:
    executor = Executor(client=client)
    results = executor.map(abs, range(-5, 5))
    executor.shutdown(wait=False)
    assert list(results) == [5, 4, 3, 2, 1, 0, 1, 2, 3, 4]
    executor.shutdown()


def test_keyboard_interrupt_cancels_running_calls(client: Client) -> None:
    outcomes = []

    def work() -> None:
        with Executor(client=client) as executor:
            outcomes.append(executor.submit(time.sleep, 600))
            while not outcomes[0].running():
                time.sleep(0.01)
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        work()
    assert outcomes[0].cancelled()


def test_forked_child_can_neither_use_nor_close_executor(client: Client) -> None:
    with Executor(client=client) as executor:
        outcome = executor.submit(time.sleep, 0.3)
        if not (child := os.fork()):
            try:
                with pytest.raises(UsageError, match="forked"):
                    executor.submit(abs, -1)
                executor.shutdown()
                os._exit(0)
            finally:
                os._exit(1)
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
        assert outcome.result() is None


def test_subprocess_of_call_can_be_terminated_with_sigterm(client: Client) -> None:
    def work() -> int | None:
        here, there = multiprocessing.Pipe()

        def wait() -> None:
            there.send("begun")
            time.sleep(60)

        process = multiprocessing.get_context("fork").Process(target=wait)
        process.start()
        here.recv()
        process.terminate()
        process.join()
        return process.exitcode

    assert client.submit(work).result(PATIENCE_S) == -signal.SIGTERM


def test_executor_works_with_asyncio_run_in_executor(client: Client) -> None:
    async def run() -> int:
        with Executor(client=client) as executor:
            return await asyncio.get_running_loop().run_in_executor(executor, pow, 2, 10)

    assert asyncio.run(run()) == 1024


INTERRUPTED = """
import time, meshflow
executor = meshflow.Executor(1)
outcome = executor.submit(time.sleep, 100)
while not outcome.running():
    time.sleep(0.01)
raise KeyboardInterrupt
"""


def test_interrupted_program_exits_promptly_without_executor_shutdown() -> None:
    ended = subprocess.run([sys.executable, "-c", INTERRUPTED], stderr=subprocess.PIPE, text=True, timeout=PATIENCE_S)
    assert ended.stderr.endswith("KeyboardInterrupt\n")


def test_invalid_arguments_are_rejected(client: Client) -> None:
    with pytest.raises(TypeError, match="initializer"):
        Executor(client=client, initializer="ready")  # type: ignore[arg-type]
    with Executor(client=client) as executor, pytest.raises(ValueError, match="chunksize"):
        executor.map(abs, [], chunksize=0)
    with pytest.raises(ValueError, match="buffersize must be at least 1"):
        executor.map(abs, [], buffersize=0)
