"""Large values in files beside the embedded store: they answer as blobs do, and go only when nothing needs them."""

import os
import random
import signal
import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from meshflow.ids import RunId
from meshflow.pickling.file_pool import reopen
from meshflow.protocol import parts
from meshflow.protocol.records import RunRecord, State
from meshflow.protocol.requests import CopyBlob, CreateRun, GetBlob, PutFile, RemoveDocument, RemoveRun
from meshflow.session.runs.gc import sweep
from meshflow.store.base import Store, perform_steps
from meshflow.store.export import import_items
from meshflow.store.location import Location
from meshflow.store.memory import MemoryStore
from meshflow.store.sqlite import SqliteStore
from meshflow.store.sqlite_export import export_file
from meshflow.store.sqlite_move import moving
from meshflow.store.value_files import ValueFiles, new_draft
from meshflow.system.memory_file import MemoryFile, write_memory_file
from tests.skips import STRESS

RUN, OTHER = RunId("0123456789abcdef01234567"), RunId("76543210fedcba9876543210")
KEY = "value/one"
VALUE = random.Random(1).randbytes(2500)

KILLED_WRITER = """
import os, signal, sys
from pathlib import Path
from meshflow.store.base import perform_steps
from meshflow.store.sqlite import SqliteStore
from meshflow.store.value_files import ValueFiles
from meshflow.system.memory_file import write_memory_file

path, left = Path(sys.argv[1]), int(sys.argv[2])
store, value = SqliteStore(path), write_memory_file([sys.stdin.buffer.read()])

def count(frame, event, called):
    global left
    if event == "c_return" and called.__name__ in ("open", "flock", "sendfile", "fsync", "execute"):
        left -= 1
        if not left:
            os.kill(os.getpid(), signal.SIGKILL)

sys.setprofile(count)
assert perform_steps(store, ValueFiles(path).put(sys.argv[3], sys.argv[4], value))
"""


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "store.sqlite"


@pytest.fixture
def store(path: Path) -> Iterator[Store]:
    with closing(SqliteStore(path)) as store:
        ended = [RunRecord(run, "w", "w", "workflow", state=State.FAILED, ended_at=2.0) for run in (RUN, OTHER)]
        store.perform([CreateRun(record, {}) for record in ended])
        assert perform_steps(store, ValueFiles(path).put(RUN, KEY, write_memory_file([VALUE])))
        yield store


@pytest.fixture(params=["whole", "in parts"])
def any_size(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    if request.param == "in parts":
        monkeypatch.setattr(parts, "MAX_WHOLE_BYTES", 2000)
        monkeypatch.setattr(parts, "PART_BYTES", 1000)


def files(path: Path) -> list[Path]:
    return sorted(ValueFiles(path).folder.glob("*"))


def read(store: Store, run: RunId = RUN) -> object:
    (answer,) = store.perform([GetBlob(run, KEY)])
    if (head := parts.parse_head(answer)) is None:
        return answer
    found: list[bytes] = []
    return b"".join(found) if perform_steps(store, parts.read(run, head, found.append)) else None


def remove(store: Store, run: RunId) -> None:
    assert store.perform([RemoveRun(run)]) == [True]
    sweep(store.perform)


@pytest.mark.usefixtures("any_size")
def test_a_file_is_read_and_exported_as_other_stores_keep_its_value(store: Store, path: Path) -> None:
    assert [each.read_bytes() for each in files(path)] == [VALUE]
    import_items(other := MemoryStore(), export_file(path))
    assert read(store) == read(other) == VALUE


@pytest.mark.usefixtures("any_size")
def test_a_copy_shares_the_file_until_both_runs_are_removed(store: Store, path: Path) -> None:
    assert store.perform([CopyBlob(OTHER, RUN, KEY)]) == [True]
    remove(store, RUN)
    assert (read(store), read(store, OTHER), len(files(path))) == (None, VALUE, 1)
    remove(store, OTHER)
    assert files(path) == []


def test_a_value_that_is_saved_again_is_not_written_again(store: Store, path: Path) -> None:
    before = files(path)
    assert perform_steps(store, ValueFiles(path).put(RUN, KEY, write_memory_file([VALUE])))
    assert files(path) == before


def test_the_values_of_a_document_go_with_it(store: Store, path: Path) -> None:
    store.perform([RemoveDocument(RUN)])
    assert files(path) == []


def test_an_export_keeps_the_files_of_its_moment(store: Store, path: Path) -> None:
    store.perform([CopyBlob(OTHER, RUN, KEY), RemoveDocument(RUN)])
    assert perform_steps(store, ValueFiles(path).put(RUN, KEY, write_memory_file([VALUE])))
    items = export_file(path)
    first = next(items)
    remove(store, RUN)
    import_items(other := MemoryStore(), [first, *items])
    assert read(other) == VALUE
    sweep(store.perform)
    assert len(files(path)) == 1


def test_a_file_stays_while_its_writer_waits_for_the_store(store: Store, path: Path) -> None:
    name, file = ValueFiles(path).write(write_memory_file([b"later"]))
    with closing(file):
        sweep(store.perform)
        assert store.perform([PutFile(OTHER, KEY, name), GetBlob(OTHER, KEY)]) == [True, b"later"]


@pytest.mark.usefixtures("any_size")
@pytest.mark.parametrize("size_bytes", [None, 100])
def test_a_missing_or_short_file_is_a_lost_value(store: Store, path: Path, size_bytes: int | None) -> None:
    (file,) = files(path)
    file.unlink()
    if size_bytes is not None:
        file.write_bytes(VALUE[:size_bytes])
    assert (read(store), store.perform([CopyBlob(OTHER, RUN, KEY)])) == (None, [False])
    assert perform_steps(store, ValueFiles(path).put(RUN, KEY, write_memory_file([VALUE])))
    assert (read(store), len(files(path))) == (VALUE, 1)


def test_only_files_of_the_folder_can_be_named(store: Store) -> None:
    assert store.perform([PutFile(RUN, KEY, name) for name in ("../store.sqlite", f"5-{'0' * 32}")]) == [False] * 2


def test_a_new_store_keeps_the_files_of_one_that_was_moved_away(store: Store, path: Path) -> None:
    store.close()
    path.rename(path.with_name("damaged.sqlite"))
    with closing(SqliteStore(path)) as new:
        sweep(new.perform)
    assert [each.read_bytes() for each in path.parent.glob("store.sqlite.values-*/*")] == [VALUE]


@pytest.mark.usefixtures("store")
def test_the_files_go_when_a_move_is_complete(path: Path) -> None:
    with moving(path):
        pass
    assert len(files(path)) == 1
    with moving(path) as close:
        close(Location(1, "set"))
    assert files(path) == []


def test_the_export_of_an_older_version_fails_while_there_are_files(store: Store, path: Path) -> None:
    with closing(sqlite3.connect(path)) as connection:
        with pytest.raises(sqlite3.OperationalError, match="upgrade this one"):
            connection.execute("SELECT run, key, data FROM blobs").fetchall()
        remove(store, RUN)
        assert connection.execute("SELECT run, key, data FROM blobs").fetchall() == []


@STRESS
def test_a_kill_at_any_point_leaves_the_whole_value_or_nothing(store: Store, path: Path) -> None:
    outcomes = set[object]()
    for calls in range(1, 200):
        store.perform([RemoveDocument(RUN)])
        command = [sys.executable, "-c", KILLED_WRITER, str(path), str(calls), RUN, KEY]
        code = subprocess.run(command, input=VALUE, check=False).returncode
        sweep(store.perform)
        assert (read(store), len(files(path))) in ((None, 0), (VALUE, 1))
        if code != -signal.SIGKILL:
            break
        outcomes.add(read(store))
    assert (code, read(store), outcomes) == (0, VALUE, {None, VALUE})


@pytest.mark.parametrize("is_complete", [True, False])
def test_a_draft_is_taken_without_a_copy_once_it_is_read_only(store: Store, path: Path, is_complete: bool) -> None:
    files = ValueFiles(path)
    draft = new_draft(files.folder, len(VALUE))
    os.pwrite(draft.fileno, VALUE, 0)
    value = MemoryFile(reopen(draft.fileno, os.O_RDONLY), len(VALUE)) if is_complete else draft
    name, file = files.write(value)
    files.collect(())
    assert store.perform([PutFile(OTHER, KEY, name), GetBlob(OTHER, KEY)]) == [True, VALUE]
    assert os.path.sameopenfile(file.fileno, draft.fileno) == is_complete
