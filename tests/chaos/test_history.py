"""A history comes back from its file as it was written."""

from pathlib import Path

import pytest

from meshflow.testing.chaos.history import Applied, BrokenOff, Ended, Event, Repaired, from_line, read, to_line, write
from tests.chaos.test_checker import RUN, good, with_writes


def test_every_event_round_trips_through_history_file(tmp_path: Path) -> None:
    broken_off = BrokenOff(2.0, 2, "no disk", ("a" * 24,))
    events: list[Event] = [*with_writes(), Applied(1.0, 2, "loss", "store", ("store",)), broken_off]
    events += [Ended(3.0, RUN), Repaired(4.0, 1, is_whole=True)]
    write(tmp_path / "history.jsonl", events)
    assert read(tmp_path / "history.jsonl") == events


def test_history_line_of_unknown_kind_raises() -> None:
    line = to_line(good()[0]).replace('"submit"', '"sumbit"')
    with pytest.raises(KeyError, match="sumbit"):
        from_line(line)
