"""Encodes messages and records as bytes (msgpack), and decodes them. `fields.py` explains the fields of each class.

    message     byte PROTOCOL_VERSION, then `[tag, fields]`
    record      `[tag, fields]`, as stores keep them

Invariants:
1. Every encoded value can be decoded to an equal value, with two exceptions: a datetime is converted to the form that
   all stores use (naive, UTC, whole milliseconds), and lone surrogates in text are escaped.
2. Decoding raises only PeerError, whatever the bytes are, and the memory that it needs is proportional to their number.
3. The version comes first and separately, so that a node with another protocol version can be distinguished from a
   broken one.
"""

import functools
import types
import typing
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, TypeVar, overload

from meshflow.errors import PeerError, UsageError
from meshflow.protocol.fields import class_of, describe_error, read_placeholder, register, tagged
from meshflow.protocol.graph import DagDefinition, WorkflowSpec
from meshflow.protocol.native import from_extension, from_native, to_native
from meshflow.protocol.structs import msgspec

if TYPE_CHECKING:
    from meshflow.protocol.messages import Message

PROTOCOL_VERSION = 1
"""The first byte of every message."""

TAGGED = msgspec.msgpack.Decoder(tuple[int, msgspec.Raw])
"""Reads a tag, or another number, and does not decode the data after it."""

T = TypeVar("T")


class ProtocolMismatch(PeerError):
    """A message of another protocol version: its sender runs another MeshFlow."""

    def __init__(self, theirs: int) -> None:
        super().__init__(
            f"a message of protocol version {theirs}; this node speaks version {PROTOCOL_VERSION}; "
            "run the same release of MeshFlow on every node"
        )
        self.theirs = theirs
        self.ours = PROTOCOL_VERSION


def encode_message(message: "Message", *, is_sound: bool = False) -> bytes:
    """The bytes of a message, ready for the transport. `is_sound` as in `encode`.

    Raises:
        UsageError: a field contains a value that cannot be sent; the message names the field.
    """
    return bytes((PROTOCOL_VERSION,)) + encode(message, is_sound=is_sound)


def decode_message(data: bytes | memoryview, max_bytes: int) -> "Message":
    """The message in `data`. It is complete, and all its fields have the right types.

    Raises:
        ProtocolMismatch: the sender speaks another protocol version.
        PeerError: the message is invalid in another way.
    """
    if len(data) > max_bytes:
        raise PeerError(f"a message of {len(data)} bytes; this node accepts {max_bytes} (`max_message_bytes`)")
    if not data:
        raise PeerError("an empty message; expected a protocol version and a body")
    if data[0] != PROTOCOL_VERSION:
        raise ProtocolMismatch(data[0])
    message: Message = _decode(_message_classes(), memoryview(data)[1:])
    return message


def encode(value: object, *, is_sound: bool = False) -> bytes:
    """The bytes of a value of any class in `structs.TAGS`, as stores keep them.

    The bytes are decoded again to check the types of all fields, which takes several times as long as writing them.
    `is_sound`: this check is not necessary, because the value consists of decoded objects and not of a user's objects.
    Native values in it are checked in any case.

    Raises:
        UsageError: a field contains a value that cannot be sent; the message names the field.
    """
    data = _serialize(lambda: tagged(value, (type(value),)))
    if is_sound:
        return data
    try:
        decode(type(value), data)
    except PeerError as problem:
        raise UsageError(str(problem).replace("decode", "encode", 1)) from None
    return data


@overload
def decode(kind: type[T], data: bytes | memoryview) -> T: ...
@overload
def decode(kind: types.UnionType, data: bytes | memoryview) -> object: ...
def decode(kind: Any, data: bytes | memoryview) -> object:
    """The value that was passed to `encode`. `kind` is its class, or a union that contains its class (for example
    `Entry`).

    Raises:
        PeerError: the bytes are damaged, or contain another class.
    """
    return _decode(_classes(kind), data)


def encode_value(value: object) -> bytes:
    """The bytes of a native value.

    Raises:
        UsageError: it is not native, or nested deeper than `native.MAX_DEPTH`.
    """
    return _serialize(lambda: from_native(value))


def decode_value(data: bytes | memoryview) -> object:
    """The native value that was passed to `encode_value`.

    Raises:
        PeerError: the bytes are damaged, or contain something else.
    """
    try:
        return to_native(_VALUE.decode(data))
    except _UNREADABLE as problem:
        raise PeerError(f"cannot decode a value: {problem}") from None


@functools.cache
def _classes(kind: object) -> tuple[type, ...]:
    return typing.get_args(kind) or (typing.cast(type, kind),)


@functools.cache
def _message_classes() -> tuple[type, ...]:
    from meshflow.protocol.messages import Message  # Task processes do not need it.

    return _classes(Message)


_ENCODER = msgspec.msgpack.Encoder()
_VALUE = msgspec.msgpack.Decoder(ext_hook=from_extension)
# MemoryError: a header may announce more elements than fit into memory, before any of them is read.
_UNREADABLE = (msgspec.MsgspecError, ValueError, TypeError, OverflowError, RecursionError, MemoryError)


@functools.cache
def reader(cls: Any) -> msgspec.msgpack.Decoder[Any]:
    """Reads the fields of a Struct. Raises all exceptions of msgspec."""
    return msgspec.msgpack.Decoder(register(cls), dec_hook=read_placeholder, ext_hook=from_extension)


def _decode(classes: tuple[type, ...], data: bytes | memoryview) -> Any:
    cls = None
    try:
        tag, row = TAGGED.decode(data)
        cls = class_of(tag, classes)
        return reader(cls).decode(row)
    except _UNREADABLE as problem:
        raise PeerError(f"cannot decode {describe_error(cls, problem)}") from None


def _serialize(pack: Callable[[], object]) -> bytes:
    try:
        return write(pack())
    except (ValueError, TypeError, OverflowError, RecursionError) as problem:
        raise UsageError(f"cannot encode {problem}") from None


def write(plain: object) -> bytes:
    """The bytes of a value that msgspec can write, including lone surrogates in it."""
    try:
        return _ENCODER.encode(plain)
    except UnicodeEncodeError:
        return _ENCODER.encode(_escape_surrogates(plain))


def _escape_surrogates(plain: Any) -> Any:
    """The same value without lone surrogates, which UTF-8 cannot encode. Text from bytes of another encoding may
    contain some, such as a file name in an error, and a result must not be lost because of them."""
    match plain:
        case str():
            return plain.encode(errors="backslashreplace").decode()
        case dict():
            return {_escape_surrogates(key): _escape_surrogates(value) for key, value in plain.items()}
        case list() | tuple():
            return [_escape_surrogates(each) for each in plain]
        case msgspec.Struct():
            row = [_escape_surrogates(getattr(plain, name)) for name in plain.__struct_fields__]
            return row if (kind := plain.__struct_config__.tag) is None else [kind, *row]
    return plain


class StoredDefinitions:
    """Reads the definitions that were stored when the run was submitted (`core/owner/definitions.py`)."""

    def workflow(self, data: bytes) -> WorkflowSpec:
        """The blueprint of a workflow.

        Raises:
            PeerError: the bytes are invalid.
        """
        return decode(WorkflowSpec, data)

    def dag(self, data: bytes) -> DagDefinition:
        """The definition of a dag.

        Raises:
            PeerError: the bytes are invalid.
        """
        return decode(DagDefinition, data)
