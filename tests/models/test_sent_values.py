"""Sent values arrive as their senders mean them, or are refused."""

import pytest

from meshflow.errors import UsageError
from meshflow.models.sent_values import TypedText, pack_value, unpack_value


@pytest.mark.parametrize(
    ("text", "type_name", "value"),
    [
        *((word, "", False) for word in ("no", "No", " false\r\n", "False", "n", "OFF")),
        *(("yes", "", True), ("None", "", None), ("0", "", 0), ("-3", "", -3), (".5", "", 0.5), ("1e3", "", 1000.0)),
        *(("007", "", "007"), ("", "", ""), ("go on", "", "go on"), ('"no"', "", "no"), ('{"a": [1]}', "", {"a": [1]})),
        *(("no", "str", "no"), ("1.10", "str", "1.10"), ("3", "float", 3.0), ("0", "bool", False)),
    ],
)
def test_typed_text(text: str, type_name: str, value: object) -> None:
    assert repr(unpack_value(pack_value("ok", TypedText(text)), type_name)) == repr(value)


def test_a_text_from_a_program_stays_text_unless_the_wait_has_a_type() -> None:
    assert [unpack_value(pack_value("ok", "no"), each) for each in ("", "bool")] == ["no", False]


@pytest.mark.parametrize(
    ("value", "type_name", "message"),
    [
        (TypedText("rejected"), "bool", "must be yes or no"),
        (TypedText("{'ok': False}"), "", "invalid JSON"),
        (True, "int", "a whole number"),
        ({1: 2}, "", "texts as keys"),
        ([b""], "", "JSON has no b''"),
        ([0] * 30_000, "", "at most 65536"),
    ],
)
def test_refused_values(value: object, type_name: str, message: str) -> None:
    with pytest.raises(UsageError, match=message):
        unpack_value(pack_value("ok", value), type_name)
