"""Converts the values of `meshflow send` and `run.send`."""

import json
from typing import Any

from meshflow.errors import UsageError
from meshflow.protocol.inbox import SentValue

TYPES = {
    "bool": "yes or no",
    "int": "a whole number",
    "float": "a number",
    "str": "a text",
    "list": "a JSON list",
    "dict": "a JSON object",
}
"""The types that a wait may demand, in words."""

_MAX_BYTES = 64 * 1024

_WORDS = {
    **dict.fromkeys(("yes", "y", "true", "on"), True),
    **dict.fromkeys(("no", "n", "false", "off"), False),
    **dict.fromkeys(("null", "none")),
}


class TypedText(str):
    """A value as a person has typed it, in a terminal or a form."""

    __slots__ = ()


def check_name(name: object) -> None:
    """Raises:
    UsageError: a person could not type this name in `meshflow send`.
    """
    if not (isinstance(name, str) and name and name.isprintable() and name == name.strip() and name[0] != "-"):
        raise UsageError(f"the name of a value is {name!r:.80}, but must be a plain text such as 'approval'")


def pack_value(name: str, value: object) -> SentValue:
    """Raises:
    UsageError: JSON would change the value, or the value is too large.
    """
    check_name(name)
    try:
        is_typed = isinstance(value, TypedText)
        text = str(value) if is_typed else json.dumps(_plain(value), ensure_ascii=False)
        size_bytes = len(text.encode())
    except (ValueError, RecursionError) as problem:
        raise UsageError(f"the value for {name!r} cannot be sent: {problem}") from None
    if size_bytes > _MAX_BYTES:
        raise UsageError(f"the value for {name!r} has {size_bytes} bytes, of at most {_MAX_BYTES}; send a file's name")
    return SentValue(name[:], text, not is_typed)


def _plain(value: Any) -> object:
    if value is None or isinstance(value, str | int | float):
        return value
    if isinstance(value, list | tuple):
        return [_plain(each) for each in value]
    if isinstance(value, dict) and all(isinstance(key, str) for key in value):
        return {key: _plain(each) for key, each in value.items()}
    if getattr(value, "shape", None) == () and getattr(value.dtype, "kind", "") in ("b", "i", "u", "f"):  # NumPy
        return _plain(value.item())
    raise ValueError(f"JSON has no {value!r:.80}; use numbers, texts, lists, and dictionaries with texts as keys")


def unpack_value(sent: SentValue, type_name: str = "") -> Any:
    """The value that a wait for one of the `TYPES` gets; empty: any type.

    Raises:
        UsageError: the value is not of this type, or is invalid JSON.
    """
    value = json.loads(sent.text) if sent.is_json else sent.text
    if isinstance(value, str) and type_name != "str" and (type_name or not sent.is_json):
        value = _parse(sent.name, value)
    if type(value) is int and type_name == "float":
        return float(str(value))
    if type(value) is int and type_name == "bool" and value in (0, 1):
        return bool(value)
    if type_name and type(value).__name__ != type_name:
        raise UsageError(f"the value for {sent.name!r} is {value!r:.80}, but must be {TYPES[type_name]}")
    return value


def _parse(name: str, text: str) -> object:
    bare = text.strip()
    if bare.lower() in _WORDS:
        return _WORDS[bare.lower()]
    try:
        return json.loads(bare)
    except (ValueError, RecursionError) as problem:
        if bare.startswith(("{", "[")):
            raise UsageError(
                f"the value for {name!r} is invalid JSON: {problem}; write '{{\"ok\": true}}', or '\"[a text]\"'"
            ) from None
    unsigned = bare[1:] if bare.startswith(("+", "-")) else bare
    is_number = unsigned.replace(".", "", 1).isdecimal() and (bare[0] == "+" or unsigned[0] == "." or bare[-1] == ".")
    return (float(bare) if "." in bare else int(bare)) if is_number else text  # JSON lacks +3 and .5; 007 is a text.
