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
            if opcode.name in _IGNORED:
                continue
            if opcode.name in _PLAIN:
                stack.append(argument)
            elif opcode.name in _VALUES:
                stack.append(_VALUES[opcode.name]())
            elif opcode.name == "MEMOIZE":
                memo[len(memo)] = stack[-1]
            elif opcode.name in ("BINPUT", "LONG_BINPUT", "PUT"):
                memo[argument] = stack[-1]
            elif opcode.name in ("BINGET", "LONG_BINGET", "GET"):
                stack.append(memo[argument])
            elif opcode.name == "GLOBAL":
                stack.append(str(argument).replace(" ", "."))
            elif opcode.name in _CHANGES:
                _CHANGES[opcode.name](stack)
            else:
                raise PeerError(f"a pickle with {opcode.name}; only plain values and objects are read")
        (value,) = stack
        if value is _MARK:
            raise ValueError("it ends too early")
    except (ValueError, IndexError, KeyError, TypeError, AttributeError) as problem:
        raise PeerError(f"a damaged pickle: {problem}") from problem
    return value


def _above_mark(stack: list[Any]) -> list[Any]:
    at = max(place for place, each in enumerate(stack) if each is _MARK)
    items = stack[at + 1 :]
    del stack[at:]
    return items


def _tuple_of(count: int) -> Callable[[list[Any]], None]:
    def change(stack: list[Any]) -> None:
        if len(stack) < count:
            raise ValueError("a tuple with too little in it")
        stack[-count:] = [tuple(stack[-count:])]

    return change


def _text(value: Any) -> str:
    """Check that a key or name is a text. Hashing or displaying a deeply nested value could end the process."""
    if not isinstance(value, str):
        raise ValueError(f"expected text, got {type(value).__name__}")
    return value


def _set_items(stack: list[Any]) -> None:
    items = _above_mark(stack)
    stack[-1].update(zip(map(_text, items[::2]), items[1::2], strict=True))


def _set_item(stack: list[Any]) -> None:
    value, key = stack.pop(), stack.pop()
    stack[-1][_text(key)] = value


def _append(stack: list[Any]) -> None:
    value = stack.pop()
    stack[-1].append(value)


def _extend(stack: list[Any]) -> None:
    values = _above_mark(stack)
    stack[-1].extend(values)


def _make(stack: list[Any]) -> None:
    arguments, kind = stack.pop(), stack.pop()
    stack.append(PickledObject(_text(kind), tuple(arguments), {}))


def _build(stack: list[Any]) -> None:
    state = stack.pop()
    if not isinstance(state, dict):
        raise ValueError(f"attributes of type {type(state).__name__}")
    stack[-1].attributes.update(state)


def _import(stack: list[Any]) -> None:
    name, module = stack.pop(), stack.pop()
    stack.append(f"{_text(module)}.{_text(name)}")


_IGNORED = ("PROTO", "FRAME", "STOP")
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

_CHANGES: dict[str, Callable[[list[Any]], None]] = {
    "TUPLE1": _tuple_of(1),
    "TUPLE2": _tuple_of(2),
    "TUPLE3": _tuple_of(3),
    "TUPLE": lambda stack: stack.append(tuple(_above_mark(stack))),
    "SETITEMS": _set_items,
    "SETITEM": _set_item,
    "APPEND": _append,
    "APPENDS": _extend,
    "NEWOBJ": _make,
    "BUILD": _build,
    "STACK_GLOBAL": _import,
}
"""The opcodes that take values from the stack."""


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
