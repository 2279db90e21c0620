"""The JSON that leaves MeshFlow: the output of commands, the API, reports, events and notices.

Invariants:
1. Any value gives valid JSON (RFC 8259) that UTF-8 can encode. `jsonable.py` lists the forms of values.
2. JSON has no numbers for NaN and infinity. They are written as the texts "NaN", "Infinity" and "-Infinity", which
   `float` of Python and `Number` of JavaScript read.
3. A real text with these letters is written with an escape: "\\u004eaN". Every parser reads it as the text that it is,
   and `loads` can tell it from the number.
"""

import json
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from meshflow.jsonable import jsonable
from meshflow.protocol.structs import msgspec

MEDIA_TYPE = "application/vnd.meshflow+json"
"""Says of the body of a request that it comes from `dumps`."""

_ESCAPED = {"NaN": r"\u004eaN", "Infinity": r"\u0049nfinity", "-Infinity": r"-\u0049nfinity"}


def dumps(value: object, *, indent: bool = False, ascii_only: bool = False) -> str:
    """The value as JSON. Pass a user's value through `jsonable` first, which also keeps the keys 1 and "1" apart.

    Raises:
        UsageError: it is nested too deeply.
    """
    try:
        text = json.dumps(value, default=jsonable, ensure_ascii=ascii_only)
    except (TypeError, ValueError, RecursionError):  # A key that is no text, a circle, or a huge integer.
        text = json.dumps(value := jsonable(value), ensure_ascii=ascii_only)
    if not indent:
        return _strict(text)
    try:
        return msgspec.json.format(_strict(text))  # With `indent`, `json.dumps` is several times as slow.
    except msgspec.DecodeError:  # Half a character, as in the name of a file that is not UTF-8.
        return _strict(json.dumps(value, default=jsonable, ensure_ascii=ascii_only, indent=2))


def dumps_large(document: Mapping[str, object], key: str, *, indent: bool = False, ascii_only: bool = False) -> str:
    """As `dumps`, but several times as fast for a document whose bulk is under `key`. This part must have only the
    types of JSON and finite numbers, as the documents of tasks do."""
    with suppress(UnicodeError, msgspec.DecodeError):
        if not ascii_only:
            parts = {name: msgspec.Raw(dumps(each)) for name, each in document.items() if name != key}
            data = msgspec.json.encode(document[key])
            if b'NaN"' not in data and b'Infinity"' not in data:
                data = msgspec.json.encode({**document, **parts, key: msgspec.Raw(data)})
                return (msgspec.json.format(data) if indent else data).decode()
    return dumps(document, indent=indent, ascii_only=ascii_only)


def loads(text: str) -> Any:
    """Read what `dumps` has written, with NaN and infinity as floats.

    Raises:
        ValueError: it is not JSON.
    """
    if "NaN" in text or "Infinity" in text:
        text = _mask_escapes(text)
        for word in _ESCAPED:
            text = text.replace(f'"{word}"', word)
        text = _unmask_escapes(text)
    return json.loads(text)


def _strict(text: str) -> str:
    """The output of `json.dumps`, without the constants and the halves of characters that it may have."""
    if "NaN" in text or "Infinity" in text:
        pieces = _mask_escapes(text).split('"')
        outside = "\0".join(pieces[::2]).replace("NaN", '"NaN"').replace("Infinity", '"Infinity"').replace('-"', '"-')
        pieces[::2] = outside.split("\0")
        pieces[1::2] = [_ESCAPED.get(each, each) for each in pieces[1::2]]
        text = _unmask_escapes('"'.join(pieces))
    return text if text.isascii() else text.encode(errors="backslashreplace").decode()


def _mask_escapes(text: str) -> str:
    """JSON in which each quote begins or ends a text. It has no control characters of its own but white space."""
    return text.replace("\\\\", "\1").replace('\\"', "\2")


def _unmask_escapes(text: str) -> str:
    return text.replace("\2", '\\"').replace("\1", "\\\\")
