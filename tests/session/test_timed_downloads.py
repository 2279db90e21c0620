"""The time limit of `result` for large values."""

import threading

import pytest

from meshflow.session.runs import timed_downloads
from meshflow.session.runs.timed_downloads import TimedDownloads
from meshflow.views.references import WaitTimeout


def nothing_prefetched(run, key):
    return None


def test_an_overdue_download_goes_on_and_is_not_repeated(monkeypatch):
    monkeypatch.setattr(timed_downloads, "_MIN_WAIT_S", 0.0)
    downloads = TimedDownloads("run")
    arrived = threading.Event()
    begun = []

    def read(prefetched):
        prefetched("run", "key")
        begun.append(True)
        arrived.wait()
        return "value"

    for _ in range(2):
        with pytest.raises(WaitTimeout, match="the download continues"):
            downloads.get("fit", read, nothing_prefetched, 0.0)
    arrived.set()
    assert downloads.get("fit", read, nothing_prefetched, None) == "value"
    assert len(begun) == 1


def test_values_in_the_log_are_read_by_the_caller_whatever_the_time():
    assert (
        TimedDownloads("run").get("fit", lambda _: threading.get_ident(), nothing_prefetched, 0.0)
        == threading.get_ident()
    )


def test_the_error_of_a_download_reaches_the_caller():
    def read(prefetched):
        prefetched("run", "key")
        raise MemoryError

    with pytest.raises(MemoryError):
        TimedDownloads("run").get("fit", read, nothing_prefetched, 0.0)
