"""The embedded store behind its process: a suspended program blocks nobody, and whoever does block is named."""

import asyncio
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import pytest

from meshflow.errors import StoreError, StoreUnavailable
from meshflow.protocol.requests import Answer, GetBlob, LoadRun, PutBlob, ReadLog, Refused, Request, SetFields
from meshflow.store.sqlite import SqliteStore
from meshflow.store.store_process import StoreProcess
from meshflow.store.store_thread import StoreThread
from tests.patience import PATIENCE_S
from tests.store.contract_base import RUN, ask, create, record

pytestmark = pytest.mark.slow

WRITER = """
import itertools, sys
from meshflow.protocol.records import Batch
from meshflow.protocol.requests import Append, PutBlob
from meshflow.store.open import open_store
store = open_store(sys.argv[1])
for seq in itertools.count():
    assert store.perform([Append(Batch(sys.argv[2], seq, "t", ())), PutBlob(sys.argv[2], "b", bytes(2**20))])[0]
    print(seq, flush=True)
"""

STRANGER = """
import fcntl, sqlite3, sys
if sys.argv[2] == "turn":
    fcntl.flock(held := open(sys.argv[1] + ".lock", "w"), fcntl.LOCK_EX)
else:
    held = sqlite3.connect(sys.argv[1]).execute("BEGIN IMMEDIATE")
print(flush=True)
sys.stdin.read()
"""


@contextmanager
def program(text: str, *arguments: object) -> Iterator["subprocess.Popen[bytes]"]:
    """A program in a process group of its own, after it has printed its first line."""
    command = [sys.executable, "-c", text, *map(str, arguments)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, process_group=0) as process:
        try:
            assert process.stdout is not None
            assert process.stdout.readline()
            yield process
        finally:
            process.kill()


def suspend_in_a_write(group: int, path: Path) -> int:
    """Stop a process group while the store is being written to. Returns the process that was writing."""
    place, give_up_at = f":{os.stat(f'{path}.lock').st_ino} ", time.monotonic() + PATIENCE_S
    while time.monotonic() < give_up_at:
        for line in Path("/proc/locks").read_text().splitlines():
            if place in line and "FLOCK" in line:
                os.killpg(group, signal.SIGSTOP)
                return int(line.split()[4])
    raise AssertionError("nobody writes")


@pytest.mark.parametrize("with_children", [False, True])
def test_suspended_writer_blocks_no_other_writer_and_loses_nothing(path: Path, with_children: bool) -> None:
    with closing(SqliteStore(path, busy_s=5.0)) as store, program(WRITER, path, RUN) as writer, ExitStack() as stopped:
        holder = suspend_in_a_write(writer.pid, path)
        if with_children:
            os.kill(holder, signal.SIGSTOP)
            stopped.callback(os.kill, holder, signal.SIGCONT)
        assert ask(store, create()) is True
        assert os.waitpid(writer.pid, os.WUNTRACED)[1] >> 8 == signal.SIGSTOP
        stopped.close()
        before = ask(store, ReadLog(RUN))
        assert isinstance(before, tuple)
        os.killpg(writer.pid, signal.SIGCONT)
        assert writer.stdout is not None
        wanted = list(range(len(before) + 2))
        assert [int(writer.stdout.readline()) for _ in wanted[1:]] == wanted[1:]
        after = ask(store, ReadLog(RUN))
        assert isinstance(after, tuple)
        assert [batch.seq for batch in after][: len(wanted)] == wanted


@pytest.mark.parametrize("lock", ["turn", "sqlite"])
def test_error_names_process_that_locks_the_store(path: Path, lock: str) -> None:
    with closing(StoreProcess(path, busy_s=0.3)) as store, program(STRANGER, path, lock) as stranger:
        stranger.send_signal(signal.SIGSTOP)
        with pytest.raises(StoreUnavailable, match=rf"process {stranger.pid} \(python.* is suspended; continue it"):
            ask(store, create())


def test_only_store_process_opens_file_and_is_restarted_after_death(path: Path) -> None:
    with closing(StoreProcess(path)) as store:
        ask(store, create())
        assert not [link for link in Path("/proc/self/fd").iterdir() if str(path) in os.path.realpath(link)]
        assert store.pid is not None
        os.kill(store.pid, signal.SIGTERM)
        assert isinstance(ask(store, SetFields(RUN, "data", {"a": object()})), Refused)
        os.kill(store.pid, signal.SIGKILL)
        with pytest.raises(StoreUnavailable, match="has died"):
            ask(store, LoadRun(RUN))
        assert ask(store, LoadRun(RUN)) == record()
    assert not Path(f"{path}-wal").exists(), "the file was closed in order"


def test_invalid_store_file_raises_store_error_through_store_process(path: Path) -> None:
    path.write_text("a letter " * 100)
    with pytest.raises(StoreError, match="not a usable store") as caught:
        StoreProcess(path)
    assert type(caught.value) is StoreError


def test_async_answers_arrive_in_order_for_any_size_and_after_process_death(path: Path) -> None:
    large, store = bytes(2**20), StoreProcess(path)

    async def play() -> None:
        storage = StoreThread(lambda: store, asyncio.get_running_loop(), lambda _: None)
        came: asyncio.Queue[list[Answer]] = asyncio.Queue()

        async def answers(*requests: Request) -> list[Answer]:
            await asyncio.sleep(0.01)  # The thread becomes idle.
            for request in requests:
                storage.ask([request], came.put_nowait)
            return [(await asyncio.wait_for(came.get(), PATIENCE_S))[0] for _ in requests]

        assert await answers(create()) == [True]
        assert await answers(PutBlob(RUN, "a", large), GetBlob(RUN, "b")) == [True, None]
        assert await answers(GetBlob(RUN, "a"), LoadRun(RUN)) == [large, record()]
        assert store.pid is not None
        os.kill(store.pid, signal.SIGKILL)
        assert await answers(PutBlob(RUN, "b", b"1"), GetBlob(RUN, "b")) == [True, b"1"]
        await asyncio.sleep(0.01)
        storage.ask([PutBlob(RUN, "c", b"2")], came.put_nowait)
        storage.ask([PutBlob(RUN, "d", b"3")], came.put_nowait)
        storage.close(PATIENCE_S)

    asyncio.run(play())
    with closing(SqliteStore(path)) as again:
        assert again.perform([GetBlob(RUN, "c"), GetBlob(RUN, "d")]) == [b"2", b"3"]
