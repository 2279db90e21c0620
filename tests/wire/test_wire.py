"""Bytes of messages and records: versions, limits, what is refused and how it is said."""

import dataclasses
import pickle
import struct
from collections import OrderedDict
from datetime import datetime, timedelta, timezone
from enum import IntEnum

import msgpack
import pytest

from meshflow.errors import PeerError, UsageError
from meshflow.ids import NodeId, RunId
from meshflow.protocol import native, wire
from meshflow.protocol.client_messages import StoreAnswers, Watch
from meshflow.protocol.graph import DagSpec, TaskSpec
from meshflow.protocol.member import Member, Status
from meshflow.protocol.messages import Demand, Holding, Message, Probe, Reports, SignalAnswer
from meshflow.protocol.records import Claimed, Entry, Noted, RunEnded, RunRecord, State, Value
from meshflow.protocol.requests import GetBlob, Pickled, Refused

MAX_BYTES = 1 << 20


def framed(plain: object) -> bytes:
    """A message of this protocol version whose body is `plain`."""
    body: bytes = msgpack.packb(plain)
    return bytes([wire.PROTOCOL_VERSION]) + body


def refusal(data: bytes) -> str:
    """The text of the PeerError that `data` meets."""
    with pytest.raises(PeerError) as caught:
        wire.decode_message(data, MAX_BYTES)
    return str(caught.value)


def through(answer: object) -> object:
    """`answer` as it arrives in StoreAnswers."""
    message = wire.decode_message(wire.encode_message(StoreAnswers(1, (answer,))), MAX_BYTES)
    assert isinstance(message, StoreAnswers)
    return message.answers[0]


# --- versions and limits ---


def test_a_message_begins_with_the_protocol_version() -> None:
    assert wire.encode_message(Probe(7))[0] == wire.PROTOCOL_VERSION


def test_protocol_mismatch_is_reported_regardless_of_body() -> None:
    theirs = wire.PROTOCOL_VERSION + 1
    with pytest.raises(wire.ProtocolMismatch) as caught:
        wire.decode_message(bytes([theirs]) + b"\xc1 not msgpack", MAX_BYTES)
    assert (caught.value.ours, caught.value.theirs) == (wire.PROTOCOL_VERSION, theirs)
    assert f"version {theirs}" in str(caught.value)
    assert f"version {wire.PROTOCOL_VERSION}" in str(caught.value)


def test_an_empty_message_is_refused() -> None:
    assert "empty message" in refusal(b"")


def test_a_version_without_a_body_is_refused() -> None:
    assert "truncated" in refusal(bytes([wire.PROTOCOL_VERSION]))


def test_a_message_of_just_the_allowed_size_passes_and_one_byte_more_does_not() -> None:
    data = wire.encode_message(Probe(7))
    assert wire.decode_message(data, len(data)) == Probe(7)
    with pytest.raises(PeerError, match=f"message of {len(data)} bytes; this node accepts {len(data) - 1}"):
        wire.decode_message(data, len(data) - 1)


def test_bytes_after_the_message_are_refused() -> None:
    assert "trailing characters" in refusal(wire.encode_message(Probe(7)) + b"\x00")


def test_a_header_that_promises_more_than_the_message_holds_is_refused() -> None:
    version = bytes([wire.PROTOCOL_VERSION])
    for header in (b"\xdd", b"\xdf", b"\xdb", b"\xc6", b"\xc9"):  # array, map, text, bytes, extension of 32 bit length
        assert refusal(version + header + struct.pack(">I", 2**32 - 1))


def test_deeply_nested_arrays_are_rejected() -> None:
    assert refusal(bytes([wire.PROTOCOL_VERSION]) + b"\x91" * 100_000)
    assert refusal(bytes([wire.PROTOCOL_VERSION]) + (b"\xdd" + struct.pack(">I", 5_000)) * 1_000)


def test_the_error_about_a_large_value_is_short() -> None:
    assert len(refusal(framed([1, ["x" * 100_000, []]]))) < 300


# --- growing classes ---


def test_missing_fields_at_the_end_get_their_defaults() -> None:
    assert wire.decode_message(framed([18, ["key", None]]), MAX_BYTES) == SignalAnswer("key", None, "")
    record = wire.decode(RunRecord, msgpack.packb([69, ["r", "n", "w", "q"]]))
    assert record == RunRecord(RunId("r"), "n", "w", "q")


def test_two_decoded_values_do_not_share_a_default() -> None:
    data = msgpack.packb([69, ["r", "n", "w", "q"]])
    wire.decode(RunRecord, data).arguments["x"] = 1
    assert wire.decode(RunRecord, data).arguments == {}


def test_a_missing_field_without_a_default_is_refused() -> None:
    assert "Demand: Expected `array` of at least length 2, got 1" in refusal(framed([8, [1]]))


def test_surplus_fields_of_a_later_version_are_ignored() -> None:
    assert wire.decode_message(framed([8, [1, 2, False, {"new": "field"}]]), MAX_BYTES) == Demand(1, 2)


# --- what is refused, and how it is said ---


@pytest.mark.parametrize(
    ("plain", "text"),
    [
        (None, "Expected `array`, got `None`"),
        ([8], "Expected `array` of length 2, got 1"),
        ([0, []], "expected the tag of one of"),
        ([60, ["n", 1]], "expected the tag of one of"),
        ([True, [7]], "Expected `int`, got `bool`"),
        ([8, {}], "Demand: Expected `array`"),
        ([8, [1, "2"]], "Demand.received: Expected `int`, got `str`"),
        ([8, [1, True]], "Demand.received: Expected `int`, got `bool`"),
        ([8, [1, 2.0]], "Demand.received: Expected `int`, got `float`"),
        ([8, [1, 2**63]], "Demand.received: Expected `int` <= 9223372036854775807"),
        ([12, [{}, 1, 2]], "Holding.attempts: Expected `array`"),
        ([12, [[None], 1, 2]], "Holding.attempts: Expected `array`, got `None`"),
        ([12, [[["r", 1, 1]], 1, 2]], "Holding.attempts: Expected `array` of length 4, got 3"),
        ([7, [{"q": "1"}]], "Offer.queues: Expected `int`"),
        ([7, [{b"q": 1}]], "Offer.queues: Expected `str`, got `bytes`"),
        ([7, [[]]], "Offer.queues: Expected `object`, got `array`"),
        ([10, ["r", 1, 1, [[60, ["n", 1]]], 1, 1]], "Reports.reports: Invalid value 60"),
        ([10, ["r", 1, 1, [[42, [["r", 1, 1, 1], 1]]], 1, 1]], "Reports.reports: Expected `bool`, got `int`"),
        ([21, ["r", float("nan")]], "Watch.seconds: Expected `float` >= "),
        ([21, ["r", float("inf")]], "Watch.seconds: Expected `float` <= "),
        ([21, [b"r", 1.0]], "Watch.run: Expected `str`, got `bytes`"),
        ([18, ["k", {1: 2}]], "SignalAnswer.result: expected a native value"),
        ([18, ["k", {b"x": 2}]], "SignalAnswer.result: expected a native value"),
        ([18, ["k", [2**64 - 1]]], "SignalAnswer.result: expected a native value"),
        ([18, ["k", msgpack.ExtType(9, b"")]], "extension type 9"),
        ([18, ["k", msgpack.ExtType(1, b"short")]], "extension type 1 of 5 bytes"),
        ([18, ["k", msgpack.ExtType(1, b"\x7f" * 8)]], "SignalAnswer: Python int too large"),
        ([18, ["k", msgpack.Timestamp(0)]], "SignalAnswer.result: expected a native value"),
        ([20, [1, [[True, [[True, []]]]]]], "StoreAnswers.answers: expected the tag of one of 6 classes"),
        ([20, [1, [[60, ["n", 1]]]]], "StoreAnswers.answers: expected the tag"),
        ([20, [1, [[None]]]], "StoreAnswers.answers: expected an array of tag and fields"),
    ],
)
def test_malformed_message_is_rejected_with_reason(plain: object, text: str) -> None:
    assert text in refusal(framed(plain))


@pytest.mark.parametrize("status", [4, True, 0.0, "ALIVE", None, [], {}])
def test_invalid_enum_value_is_rejected(status: object) -> None:
    with pytest.raises(PeerError, match=r"Member.status: (Expected `int`|Invalid enum value)"):
        wire.decode(Member, msgpack.packb([46, ["id", "address", 0, status]]))


@pytest.mark.parametrize(
    ("message", "text"),
    [
        (Probe("x"), "cannot encode Probe.seq: Expected `int`, got `str`"),  # type: ignore[arg-type]
        (Probe(True), "Probe.seq: Expected `int`, got `bool`"),
        (Probe(2**63), "Probe.seq: Expected `int` <= 9223372036854775807"),
        (Watch(RunId("r"), float("inf")), "Watch.seconds: Expected `float` <= "),
        (Holding((None,), 1, 2), "Holding.attempts: Expected `array`, got `None`"),  # type: ignore[arg-type]
        (Reports(RunId("r"), 1, 1, (None,), 1, 1), "Reports.reports: expected one of 4 classes, got None"),
        (SignalAnswer("k", {1: 2}), "SignalAnswer.result: expected a native value"),
        (SignalAnswer("k", {1, 2}), "SignalAnswer.result: expected a native value"),
        (SignalAnswer("k", (1, 2)), "SignalAnswer.result: expected a native value"),
        (SignalAnswer("k", -(2**63) - 1), "SignalAnswer.result: expected a native value"),
        (SignalAnswer("k", Refused("no")), "SignalAnswer.result: expected a native value"),
        (StoreAnswers(1, (Member(NodeId("n"), "a"),)), "StoreAnswers.answers: expected a native value"),
        (StoreAnswers(1, (((),),)), "StoreAnswers.answers: expected a native value"),
    ],
)
def test_unencodable_message_raises_on_encode(message: Message, text: str) -> None:
    with pytest.raises(UsageError) as caught:
        wire.encode_message(message)
    assert text in str(caught.value)


def test_trusted_message_skips_validation_except_for_native_values(monkeypatch: pytest.MonkeyPatch) -> None:
    message = Watch(RunId("r"), 5.0)
    data = wire.encode_message(message)
    monkeypatch.delattr(wire, "decode")
    assert wire.encode_message(message, is_sound=True) == data
    with pytest.raises(UsageError, match="expected a native value"):
        wire.encode_message(SignalAnswer("k", {1: 2}), is_sound=True)


# --- records and values, as stores keep them ---


def test_a_class_of_a_union_is_found_by_its_tag() -> None:
    assert wire.decode(Entry, wire.encode(RunEnded(State.COMPLETED))) == RunEnded(State.COMPLETED)
    with pytest.raises(PeerError, match="expected the tag of one of 14 classes, got 70"):
        wire.decode(Entry, wire.encode(Value(b"x")))


def test_bytes_of_another_class_are_refused() -> None:
    with pytest.raises(PeerError, match="expected the tag of Claimed, got 67"):
        wire.decode(Claimed, wire.encode(Noted("x")))


def test_damaged_records_are_refused() -> None:
    data = wire.encode(Claimed(NodeId("n"), 1))
    for end in range(len(data)):
        with pytest.raises(PeerError):
            wire.decode(Claimed, data[:end])


def test_whole_numbers_are_taken_for_floats() -> None:
    watch = wire.decode_message(wire.encode_message(Watch(RunId("r"), 5)), MAX_BYTES)
    assert isinstance(watch, Watch)
    assert type(watch.seconds) is float


def test_enums_travel_as_their_values() -> None:
    assert wire.encode(RunEnded(State.FAILED)) == msgpack.packb([66, ["failed", "", None]])
    tag, fields = msgpack.unpackb(wire.encode(Member(NodeId("n"), "a", 0, Status.LEFT)))
    assert (tag, fields[:4]) == (46, ["n", "a", 0, 3])


def test_lone_surrogates_in_text_are_escaped() -> None:
    assert wire.decode(Noted, wire.encode(Noted("caf\udce9"))) == Noted("caf\\udce9")


def test_subclasses_of_native_types_decode_as_base_type() -> None:
    class Colour(IntEnum):
        RED = 1

    class Name(str):
        pass

    found = wire.decode_value(wire.encode_value(OrderedDict(colour=Colour.RED, names=[Name("x")])))
    assert found == {"colour": 1, "names": ["x"]}
    assert type(found) is dict


def test_an_aware_datetime_arrives_in_utc_and_without_microseconds() -> None:
    at = datetime(2024, 3, 1, 12, 0, 0, 123_999, tzinfo=timezone(timedelta(hours=2)))
    assert wire.decode_value(wire.encode_value(at)) == datetime(2024, 3, 1, 10, 0, 0, 123_000)


def test_native_values_may_be_nested_to_the_limit_and_no_deeper() -> None:
    value: object = 1
    for _ in range(native.MAX_DEPTH):
        value = [value]
    assert wire.decode_value(wire.encode_value(value)) == value
    with pytest.raises(UsageError, match="at most 100 levels"):
        wire.encode_value([value])
    with pytest.raises(PeerError, match="at most 100 levels"):
        wire.decode_value(msgpack.packb([value]))


def test_self_referencing_list_is_rejected() -> None:
    endless: list[object] = []
    endless.append(endless)
    with pytest.raises(UsageError, match="at most 100 levels"):
        wire.encode_value(endless)


@pytest.mark.parametrize(
    "answer",
    [
        None,
        True,
        b"blob",
        (),
        (True, {"a": [1, Pickled(b"p"), None]}),
        (False, None),
        Refused("a list stands there"),
        RunRecord(RunId("r"), "n", "w", "q", arguments={"x": [1.5]}),
        (RunRecord(RunId("r"), "n", "w", "q"), RunRecord(RunId("s"), "n", "w", "q")),
        [1, [2]],
        [None, True],
        [True, []],
    ],
)
def test_store_answers_round_trip(answer: object) -> None:
    assert through(answer) == answer
    assert type(through(answer)) is type(answer)


def test_request_is_rejected_as_store_answer() -> None:
    with pytest.raises(UsageError, match="expected a native value"):
        wire.encode_message(StoreAnswers(1, (GetBlob(RunId("r"), "k"),)))


def test_repeated_strings_are_shared_after_decoding() -> None:
    tasks = tuple(TaskSpec(f"t{number}", "gpu queue", "digest of code") for number in range(2))
    spec = wire.decode(DagSpec, wire.encode(DagSpec("d", True, "dag", tasks, ())))
    assert spec.tasks[0].queue is spec.tasks[1].queue
    assert spec.tasks[0].payload is spec.tasks[1].payload


def test_records_work_with_dataclasses_functions_and_pickle() -> None:
    record = RunRecord(RunId("r"), "n", "w", "q", start_at=1.5)
    assert [field.name for field in dataclasses.fields(record)] == list(dataclasses.asdict(record))
    assert dataclasses.asdict(record)["start_at"] == 1.5
    assert dataclasses.replace(record, name="m") == RunRecord(RunId("r"), "m", "w", "q", start_at=1.5)
    assert pickle.loads(pickle.dumps(record)) == record
