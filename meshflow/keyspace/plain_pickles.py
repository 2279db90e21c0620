"""Reads the content of a pickle without executing it: nothing is imported, and no code of others runs.

It supports plain values and plain objects, which are returned as their class name and their attributes. This is enough
for the requests of Lightflow's clients.
"""

import pickletools
from collections.abc import Callable
from typing import Any, NamedTuple

from meshflow.errors import PeerError

MAX_BYTES = 1024 * 1024


class PickledObject(NamedTuple):
    """An object in a pickle: its class or function, the arguments for its creation, and its attributes."""

    kind: str
    """The module and the name of the class or function."""
    arguments: tuple[Any, ...]
    attributes: dict[str, Any]


_MARK = object()


def read(data: bytes) -> Any:
    """The content of a pickle.

    Raises:
        PeerError: it is damaged, too large, or contains an unknown object.
    """
    if len(data) > MAX_BYTES:
        raise PeerError(f"a pickle of {len(data)} bytes; expected at most {MAX_BYTES}")
    stack: list[Any] = []
    memo: dict[Any, Any] = {}
    try:
        for opcode, argument, _ in pickletools.genops(data):
            _perform(opcode.name, argument, stack, memo)
        (value,) = stack
        if value is _MARK:
            raise ValueError("it ends too early")
    except (ValueError, IndexError, KeyError, TypeError, AttributeError) as problem:
        raise PeerError(f"a damaged pickle: {problem}") from problem
    return value


def _perform(opcode: str, argument: Any, stack: list[Any], memo: dict[Any, Any]) -> None:
    match opcode:
        case "PROTO" | "FRAME" | "STOP":
            pass
        case _ if opcode in _PLAIN:
            stack.append(argument)
        case _ if opcode in _VALUES:
            stack.append(_VALUES[opcode]())
        case "MEMOIZE":
            memo[len(memo)] = stack[-1]
        case "BINPUT" | "LONG_BINPUT" | "PUT":
            memo[argument] = stack[-1]
        case "BINGET" | "LONG_BINGET" | "GET":
            stack.append(memo[argument])
        case "GLOBAL":
            stack.append(str(argument).replace(" ", "."))
        case "STACK_GLOBAL":
            name, module = stack.pop(), stack.pop()
            stack.append(f"{_text(module)}.{_text(name)}")
        case "TUPLE":
            stack.append(tuple(_above_mark(stack)))
        case "TUPLE1" | "TUPLE2" | "TUPLE3":
            count = int(opcode[-1])
            if len(stack) < count:
                raise ValueError("a tuple with too little in it")
            stack[-count:] = [tuple(stack[-count:])]
        case "SETITEM":
            value, key = stack.pop(), stack.pop()
            stack[-1][_text(key)] = value
        case "SETITEMS":
            items = _above_mark(stack)
            stack[-1].update(zip(map(_text, items[::2]), items[1::2], strict=True))
        case "APPEND":
            value = stack.pop()
            stack[-1].append(value)
        case "APPENDS":
            items = _above_mark(stack)
            stack[-1].extend(items)
        case "NEWOBJ":
            arguments, kind = stack.pop(), stack.pop()
            stack.append(PickledObject(_text(kind), tuple(arguments), {}))
        case "BUILD":
            state = stack.pop()
            if not isinstance(state, dict):
                raise ValueError(f"attributes of type {type(state).__name__}")
            stack[-1].attributes.update(state)
        case _:
            raise PeerError(f"a pickle with {opcode}; only plain values and objects are read")


def _above_mark(stack: list[Any]) -> list[Any]:
    at = max(place for place, each in enumerate(stack) if each is _MARK)
    items = stack[at + 1 :]
    del stack[at:]
    return items


def _text(value: Any) -> str:
    """Check that a key or name is a text. Hashing or displaying a deeply nested value could end the process."""
    if not isinstance(value, str):
        raise ValueError(f"expected text, got {type(value).__name__}")
    return value


_PLAIN = frozenset(
    [
        "BINUNICODE",
        "SHORT_BINUNICODE",
        "BINUNICODE8",
        "UNICODE",
        "BININT",
        "BININT1",
        "BININT2",
        "LONG1",
        "LONG4",
        "LONG",
        "INT",
        "BINFLOAT",
        "FLOAT",
        "BINBYTES",
        "SHORT_BINBYTES",
        "BINBYTES8",
    ]
)
"""The opcodes that put their argument on the stack."""

_VALUES: dict[str, Callable[[], Any]] = {
    "NONE": lambda: None,
    "NEWTRUE": lambda: True,
    "NEWFALSE": lambda: False,
    "EMPTY_DICT": dict,
    "EMPTY_LIST": list,
    "EMPTY_TUPLE": tuple,
    "MARK": lambda: _MARK,
}
"""The opcodes that put another value on the stack."""


def write(value: Any) -> bytes:
    """A pickle (protocol 2) of plain values and `PickledObject`s."""
    return b"\x80\x02" + _encode(value) + b"."


def _encode(value: Any) -> bytes:
    match value:
        case None:
            return b"N"
        case bool():
            return b"\x88" if value else b"\x89"
        case int():
            size = value.bit_length() // 8 + 1
            return b"\x8a" + bytes([size]) + value.to_bytes(size, "little", signed=True)
        case str():
            data = value.encode("utf-8", "surrogatepass")
            return b"X" + len(data).to_bytes(4, "little") + data
        case PickledObject(kind, arguments, attributes):
            module, _, name = kind.rpartition(".")
            created = f"c{module}\n{name}\n".encode() + _encode(arguments) + b"\x81"
            return created + _encode(attributes) + b"b"
        case tuple():
            return b"(" + b"".join(map(_encode, value)) + b"t"
        case list():
            return b"](" + b"".join(map(_encode, value)) + b"e"
        case dict():
            return b"}(" + b"".join(_encode(key) + _encode(each) for key, each in value.items()) + b"u"
    raise TypeError(f"cannot write {value!r}")
