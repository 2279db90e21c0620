"""Values in parts: they come back whole or not at all, and a store without room refuses them at once."""

import random
import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from meshflow.ids import RunId
from meshflow.protocol import parts
from meshflow.protocol.parts import PART_BYTES, Head
from meshflow.protocol.requests import GetBlob, PutBlob, Refused
from meshflow.store.base import Store, perform_steps
from meshflow.store.sqlite import SqliteStore

RUN = RunId("0123456789abcdef01234567")
KEY = "value/one"


@pytest.fixture
def store(tmp_path: Path) -> Iterator[Store]:
    with closing(SqliteStore(tmp_path / "store.sqlite")) as store:
        yield store


def written(store: Store, value: bytes) -> Head:
    head = Head(KEY, len(value), b"note")
    assert perform_steps(store, parts.write(RUN, KEY, head, lambda start, size: value[start : start + size])) is None
    return head


@pytest.mark.parametrize("size_bytes", [PART_BYTES, PART_BYTES + 1])
def test_value_stored_in_parts_round_trips(store: Store, size_bytes: int) -> None:
    value, found = random.Random(1).randbytes(size_bytes), list[bytes]()
    head = written(store, value)
    assert parts.parse_head(store.perform([GetBlob(RUN, KEY)])[0]) == head
    assert perform_steps(store, parts.read(RUN, head, found.append))
    assert b"".join(found) == value


def test_a_value_that_lacks_a_part_does_not_exist(store: Store) -> None:
    head = written(store, bytes(PART_BYTES + 5))
    store.perform([PutBlob(RUN, list(head.parts())[-1][0], b"")])
    assert not perform_steps(store, parts.read(RUN, head, len))


def test_ordinary_blob_is_not_mistaken_for_head_of_parts() -> None:
    assert [parts.parse_head(each) for each in (None, b"", b"\x80\x05.", b"\x00\x00", Refused("no"))] == [None] * 5


def test_a_value_that_is_larger_than_the_disk_is_refused_at_its_first_part(store: Store, tmp_path: Path) -> None:
    starts: list[int] = []

    def piece(start: int, size_bytes: int) -> bytes:
        starts.append(start)
        return bytes(size_bytes)

    refused = perform_steps(store, parts.write(RUN, KEY, Head(KEY, shutil.disk_usage(tmp_path).total), piece))
    assert refused is not None
    assert "whose disk has room for" in refused.reason
    assert starts == [0]
    assert store.perform([GetBlob(RUN, KEY), PutBlob(RUN, "other", b"x")]) == [None, True]


def test_the_parts_of_a_value_that_is_refused_later_are_emptied() -> None:
    head = Head(KEY, 3 * PART_BYTES)
    steps = parts.write(RUN, KEY, head, lambda start, size: b"x")
    next(steps)
    steps.send([True])
    assert steps.send([Refused("full")]) == (PutBlob(RUN, next(head.parts())[0], b""),)
    with pytest.raises(StopIteration) as end:
        steps.send([True])
    assert end.value.value == Refused("full")
