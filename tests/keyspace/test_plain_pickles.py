"""Pickles of strangers: what they say is read, and what they would have done is never done."""

import io
import os
import pickle
import pickletools
import subprocess
import sys
import uuid
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from meshflow.errors import PeerError
from meshflow.keyspace.plain_pickles import MAX_BYTES, PickledObject, read, write
from meshflow.models.signal import Request

PROTOCOLS = range(2, pickle.HIGHEST_PROTOCOL + 1)


class OfLightflow:
    """Made like the requests of Lightflow."""

    def __init__(self, action: str, payload: dict[str, Any]) -> None:
        self.action = action
        self.payload = payload
        self.uid = uuid.UUID(int=7)


PLAIN = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.text(), inner, max_size=4) | st.tuples(inner, inner),
    max_leaves=8,
)


# --- what is read ---


@settings(max_examples=40, deadline=None, derandomize=True)
@given(PLAIN, st.sampled_from(PROTOCOLS))
def test_plain_values_are_read_and_written_as_pickle_does_it(value: object, protocol: int) -> None:
    assert read(pickle.dumps(value, protocol)) == value
    assert pickle.loads(write(value)) == value
    assert read(write(value)) == value


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_floats_and_shared_values_are_read_too(protocol: int) -> None:
    shared = ["x" * 300, 0.5, -(1 << 70), ()]
    assert read(pickle.dumps([shared, shared, {"a": shared}], protocol)) == [shared, shared, {"a": shared}]


def test_bytes_are_read_where_pickles_have_them() -> None:
    assert read(pickle.dumps([b"x", b"x" * 300], 4)) == [b"x", b"x" * 300]


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_lightflow_request_is_read_as_class_name_and_attributes(protocol: int) -> None:
    payload = {"name": "sub_dag", "data": None}

    found = read(pickle.dumps(OfLightflow("start_dag", payload), protocol))

    uid = PickledObject("uuid.UUID", (), {"int": 7})
    attributes = {"action": "start_dag", "payload": payload, "uid": uid}
    assert found == PickledObject(f"{OfLightflow.__module__}.OfLightflow", (), attributes)


def test_rewritten_object_is_loadable_by_pickle() -> None:
    request = Request("join_dags", payload={"names": ["a:1", "b:2"]})
    loaded = pickle.loads(write(read(pickle.dumps(request))))
    assert (type(loaded), vars(loaded)) == (Request, vars(request))


# --- what is refused ---


class Canary:
    """Leaves a file behind when it is unpickled."""

    def __init__(self, path: Path, how: str) -> None:
        self.path = str(path)
        self.how = how

    def __reduce__(self) -> tuple[Any, ...]:
        return (eval, (f"open({self.path!r}, 'w').close()",)) if self.how == "eval" else (os.mkdir, (self.path,))


@pytest.mark.parametrize("protocol", range(pickle.HIGHEST_PROTOCOL + 1))
@pytest.mark.parametrize("how", ["eval", "mkdir"])
def test_malicious_pickle_is_rejected_without_running_code(tmp_path: Path, protocol: int, how: str) -> None:
    canary = tmp_path / "canary"
    data = pickle.dumps({"a": [Canary(canary, how)]}, protocol)

    with pytest.raises(PeerError, match="only plain values"):
        read(data)

    assert not canary.exists()
    pickle.loads(data)
    assert canary.exists()


def test_reading_pickle_imports_no_module() -> None:
    name = "antigravity"  # It opens a browser.
    for data in (f"c{name}\nfly\n.".encode(), b"\x80\x04\x8c\x0bantigravity\x8c\x03fly\x93."):
        assert read(data) == f"{name}.fly"
    assert name not in sys.modules


CALLS = [
    b"(S'x'\nios\nmkdir\n.",  # INST
    b"(cos\nmkdir\nX\x01\x00\x00\x00xo.",  # OBJ
    b"cos\nmkdir\n(X\x01\x00\x00\x00xtR.",  # REDUCE
    b"\x80\x04cos\nmkdir\n(X\x01\x00\x00\x00xt}\x92.",  # NEWOBJ_EX
    b"\x82\x01.",  # EXT1
    b"Px\n.",  # PERSID
    b"X\x01\x00\x00\x00xQ.",  # BINPERSID
    b"\x80\x05\x97.",  # NEXT_BUFFER
]


@pytest.mark.parametrize("data", CALLS)
def test_pickle_with_calls_or_unsupported_opcodes_is_rejected(data: bytes) -> None:
    with pytest.raises(PeerError, match="only plain values"):
        read(data)


@pytest.mark.parametrize(
    "data",
    [b"", b"x", b".", b"N", b"NN.", b"u.", b"}(Nu.", b"Ns.", b"h\x05.", b"N}b.", b"]](N.", b"(.", b"N\x86.", b"q\x01."],
)
def test_damaged_pickles_are_refused(data: bytes) -> None:
    with pytest.raises(PeerError):
        read(data)


def test_pickles_that_are_too_large_are_refused() -> None:
    assert read(pickle.dumps("x" * (MAX_BYTES - 100))) == "x" * (MAX_BYTES - 100)
    with pytest.raises(PeerError, match="at most"):
        read(pickle.dumps("x" * MAX_BYTES))


@pytest.mark.slow
def test_deeply_nested_pickle_is_rejected_without_crash() -> None:
    """To hash or to show a tuple in a tuple in a tuple... takes more stack than there is."""
    program = """if True:
        from meshflow.errors import PeerError
        from meshflow.keyspace.plain_pickles import read
        deep = b"N" + b"\\x85" * 100_000
        made = b"ca\\nb\\n)\\x81"
        pairs = b"](" + deep + b"N\\x86e"
        for data in (b"}" + deep + b"Ns.", b"}(" + deep + b"Nu.", made + pairs + b"b.", deep + b")\\x81."):
            try:
                read(data)
            except PeerError:
                print("refused")
    """
    ended = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert (ended.returncode, ended.stdout, ended.stderr) == (0, "refused\n" * 4, "")


@settings(max_examples=80, deadline=None, derandomize=True)
@given(st.data())
def test_any_bytes_are_read_or_refused(data: st.DataObject) -> None:
    whole = pickle.dumps(OfLightflow("stop_dag", {"name": "a", "x": [1, (2, "three")]}))
    at = data.draw(st.integers(0, len(whole) - 1))
    harmed = whole[:at] + data.draw(st.binary(max_size=6)) + whole[at + data.draw(st.integers(0, 6)) :]
    try:
        read(harmed)
    except PeerError:
        return
    pickletools.dis(harmed, io.StringIO())  # What was read is a pickle indeed.
