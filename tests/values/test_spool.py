"""Reports on disk: they come back as they were, take no name and no space for longer than needed, and no memory."""

import os
import tracemalloc
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from meshflow.core.worker.backlog import Backlog
from meshflow.core.worker.outbox import Outbox
from meshflow.protocol.messages import Output, Report, Returned
from meshflow.protocol.records import State, Value
from meshflow.protocol.requests import WriteOutput
from meshflow.values import spool as module
from meshflow.values.spool import FileSpool
from tests.core.builders import ANN, RUN, attempt, finished, typed


@pytest.fixture
def spool(tmp_path: Path) -> Iterator[FileSpool]:
    """An empty spool."""
    spool = FileSpool(lambda: tmp_path)
    yield spool
    spool.close()


def refuse(*_: object) -> bytes:
    """What a broken disk says."""
    raise OSError(5, "Input/output error")


def result(number: int, size_bytes: int = 10_000) -> Report:
    """An attempt that ended with so many bytes."""
    return finished(attempt(number), value=Value(bytes([number % 251]) * size_bytes))


def descriptors(folder: Path) -> int:
    """How many files of this folder are open."""
    opened = (os.readlink(each.path) for each in os.scandir("/proc/self/fd") if os.path.lexists(each.path))
    return sum(path.startswith(str(folder)) for path in opened)


def test_spooled_reports_of_every_kind_round_trip(spool: FileSpool, tmp_path: Path) -> None:
    reports = [
        result(1),
        Output(attempt(2), WriteOutput(RUN, "a", 1, "stdout", 0, bytes(5000), 2.0)),
        Returned(attempt(3), lacks_code=True),
    ]
    numbers = [spool.put(report) for report in reports]
    assert [spool.get(number or 0) for number in numbers] == reports
    assert list(tmp_path.iterdir()) == [], "files without a name go with their process"


def test_files_are_closed_when_nothing_in_them_is_needed(
    spool: FileSpool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "_FILE_BYTES", 50_000)
    numbers = [spool.put(result(number)) or 0 for number in range(20)]
    assert descriptors(tmp_path) == 4
    for number in numbers[:10]:
        spool.drop(number)
    assert descriptors(tmp_path) == 2
    assert [spool.get(number) for number in numbers[10:]] == [result(number) for number in range(10, 20)]
    for number in numbers[10:]:
        spool.drop(number)
    assert descriptors(tmp_path) == 0
    assert spool.get(spool.put(result(7)) or 0) == result(7)


def test_unwritable_spool_folder_is_logged_once_and_put_returns_none(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    folder = tmp_path / "missing"
    spool = FileSpool(lambda: folder)
    assert [spool.put(result(number)) for number in range(3)] == [None, None, None]
    assert len(caplog.records) == 1
    assert "stay in memory" in caplog.text
    folder.mkdir()
    assert spool.get(spool.put(result(1)) or 0) == result(1)
    spool.close()


def test_full_disk_does_not_corrupt_spooled_reports(spool: FileSpool, monkeypatch: pytest.MonkeyPatch) -> None:
    first = spool.put(result(1)) or 0
    with monkeypatch.context() as patch:
        pwrite, calls = os.pwrite, [0]

        def full(descriptor: int, data: bytes, offset: int) -> int:
            calls[0] += 1
            if calls[0] == 2:
                raise OSError(28, "No space left on device")
            return pwrite(descriptor, data[:100], offset)

        patch.setattr(os, "pwrite", full)
        assert spool.put(result(2)) is None
    third = spool.put(result(3)) or 0
    assert (spool.get(first), spool.get(third)) == (result(1), result(3))


def test_unreadable_spooled_result_becomes_failure_with_reason(
    spool: FileSpool, monkeypatch: pytest.MonkeyPatch
) -> None:
    number = spool.put(result(1)) or 0
    monkeypatch.setattr(os, "pread", lambda *_: b"")
    report = spool.get(number)
    assert report.attempt == attempt(1)
    assert report == typed(
        finished(
            attempt(1),
            state=State.FAILED,
            value=Value(),
            reason="its result was on the disk of its node, and cannot be read back",
        )
    )


def test_taking_spooled_value_frees_its_space(spool: FileSpool, tmp_path: Path) -> None:
    values = [os.urandom(100_000), b"", bytes(20_000_000)]
    numbers = [spool.put_value(value) or 0 for value in values]
    assert descriptors(tmp_path) > 0
    assert [spool.take_value(number) for number in numbers] == values
    assert descriptors(tmp_path) == 0


def test_failed_value_write_leaves_no_partial_data(spool: FileSpool, monkeypatch: pytest.MonkeyPatch) -> None:
    kept = spool.put(result(1)) or 0
    (file,) = (place.file for place in spool._places.values())
    pwrite, calls = os.pwrite, [0]

    def full(descriptor: int, data: bytes, offset: int) -> int:
        calls[0] += 1
        if calls[0] == 2:
            raise OSError(28, "No space left on device")
        return pwrite(descriptor, data[:1_000_000], offset)

    monkeypatch.setattr(os, "pwrite", full)
    assert spool.put_value(bytes(2_000_000)) is None
    assert os.fstat(file.data.fileno()).st_size == file.size_bytes < 20_000
    assert spool.get(kept) == result(1)


@pytest.mark.parametrize("trouble", [lambda *_: b"short", refuse])
def test_unreadable_spooled_value_returns_none_and_is_logged(
    spool: FileSpool, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, trouble: Callable[..., bytes]
) -> None:
    number = spool.put_value(bytes(10_000)) or 0
    with monkeypatch.context() as patch:
        patch.setattr(os, "pread", trouble)
        assert spool.take_value(number) is None
    assert "cannot be read back" in caplog.text


@pytest.mark.slow
def test_20000_results_whose_owner_is_gone_take_no_more_memory_than_allowed(spool: FileSpool) -> None:
    """200 MB of results; 64 MB without the spool would be all that fits."""
    outbox = Outbox(RUN, ANN, 1, 1, backlog=Backlog(spool, 8 * 1024 * 1024))
    tracemalloc.start()
    for number in range(20_000):
        outbox.add(result(number))
        if number % 1000 == 0:
            outbox.due(float(number))
    used, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert used < 30_000_000, used
    assert peak < 60_000_000, peak
    delivered = 0
    while not outbox.is_empty:
        for first, reports in outbox.due(1e9 + delivered):
            assert list(reports) == [result(number) for number in range(first - 1, first - 1 + len(reports))]
            delivered += len(reports)
            outbox.acknowledge(first + len(reports))
    assert delivered == 20_000
