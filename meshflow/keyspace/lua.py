"""Lua scripts: the functions that they can use, and the conversion of their results. Needs `lupa`, which is in the
extra `redis`."""

import hashlib
import json
import math
from collections.abc import Callable
from functools import reduce
from importlib.resources import files
from typing import Any, NamedTuple

import msgpack

from meshflow.keyspace import struct_library
from meshflow.keyspace.numbers import format_float
from meshflow.keyspace.replies import CommandError, NullArray, Pairs, Reply
from meshflow.keyspace.version import REDIS_VERSION

MAX_MEMORY_BYTES = 256 * 1024 * 1024
"""The memory limit for all data that scripts keep while they run."""

_INSTRUCTIONS, _CALLS = 10_000, 50
"""The number of Lua instructions and of calls between two checks whether a script must be stopped."""

_FLAGS = b"no-writes", b"allow-oom", b"allow-stale", b"no-cluster", b"allow-cross-slot-keys"
"""The flags that the first line of a script may contain. Only `no-writes` has an effect here."""

Call = Callable[[list[bytes]], Reply]
ScriptCheck = Callable[[bool], bool]
"""Called at intervals while a script runs. The argument says whether this is the first call. The result says whether
the script must end."""


class Scripts:
    """Scripts by the SHA-1 of their text, and the Lua state in which they run.

    Args:
        call: runs a command for the current script.

    Raises:
        CommandError: `lupa` is not installed.
    """

    def __init__(self, call: Call, check: ScriptCheck) -> None:
        try:
            from lupa import lua51
        except ImportError:
            from meshflow.system.extras import install_advice

            raise CommandError(
                f"ERR scripts need the package lupa where the node runs; there, {install_advice('redis')}"
            ) from None
        self._call = call
        self._null = object()
        self._lua: Any = lua51.LuaRuntime(
            encoding=None,
            source_encoding="latin-1",
            attribute_filter=_no_attributes,
            unpack_returned_tuples=True,
            register_eval=False,
            register_builtins=False,
            max_memory=MAX_MEMORY_BYTES,
        )
        prelude = self._lua.compile(files("meshflow.keyspace").joinpath("prelude.lua").read_text("latin-1"))
        table = self._lua.table_from
        config = {
            b"version": REDIS_VERSION,
            b"number": int("".join(f"{int(part):02x}" for part in REDIS_VERSION.split(b".")), 16),
            b"null": self._null,
            b"instructions": _INSTRUCTIONS,
            b"calls": _CALLS,
        }
        self._compile, self._run, self._load_library = prelude(
            table({b"call": self._call_command, b"check": check, b"sha1hex": lambda text: sha1(text)}),
            table({name.encode(): _guarded(function) for name, function in _BITS.items()}),
            table({b"encode": _guarded(self._to_json), b"decode": _guarded(self._from_json)}),
            table({b"pack": _guarded(self._to_messagepack), b"unpack": _guarded(self._from_messagepack)}),
            table(
                {
                    b"pack": _guarded(struct_library.pack),
                    b"unpack": _guarded(lambda *given: self._several(struct_library.unpack(*given))),
                    b"size": _guarded(struct_library.size),
                }
            ),
            table(config),
        )
        self._compiled: dict[bytes, Any] = {}
        self._flags: dict[bytes, list[bytes]] = {}
        """The flags of scripts that have a first line with flags."""
        self._libraries: dict[bytes, tuple[bytes, dict[bytes, Function]]] = {}
        """The text of each loaded library, and its functions."""

    def load(self, text: bytes) -> bytes:
        """Store a script. Returns its SHA-1.

        Raises:
            CommandError: the text is not Lua.
        """
        digest = sha1(text)
        if digest not in self._compiled:
            if text.startswith(b"#!"):
                head, end, _ = text.partition(b"\n")
                if not end:
                    raise CommandError("ERR Invalid script shebang")
                self._flags[digest] = _flags_in(head)
                text = text[len(head) :]  # The line end remains, so that the line numbers do not change.
            compiled, problem = self._compile(text)
            if compiled is None:
                reason = problem.decode(errors="surrogateescape")
                raise CommandError(f"ERR Error compiling script (new function): {reason}")
            self._compiled[digest] = compiled
        return digest

    def only_reads(self, digest: bytes) -> bool | None:
        """Whether the flags of a script say that it writes nothing; None if it has no flags."""
        return b"no-writes" in self._flags[digest] if digest in self._flags else None

    def __contains__(self, digest: bytes) -> bool:
        return digest in self._compiled

    def clear(self) -> None:
        """Forget all scripts."""
        self._compiled.clear()
        self._flags.clear()

    def run(self, digest: bytes, keys: list[bytes], arguments: list[bytes]) -> Reply:
        """Run a stored script.

        Raises:
            CommandError: the script has failed. Its changes remain.
        """
        return self._result_of(self._compiled[digest], digest, keys, arguments)

    def functions_in(self, name: bytes, text: bytes) -> "dict[bytes, Function]":
        """The functions of a library, by name.

        Raises:
            CommandError: the text is not Lua, or fails.
        """
        known = self._libraries.get(name)
        if known is not None and known[0] == text:
            return known[1]
        registered, problem = _pair(self._load_library(text.partition(b"\n")[2]))
        if registered is None:
            raise CommandError(f"ERR Error compiling function: {problem.decode(errors='surrogateescape')}")
        functions = {each[b"function_name"]: _function(each) for each in registered.values()}
        if not functions:
            raise CommandError("ERR No functions registered")
        self._libraries[name] = text, functions
        return functions

    def run_function(self, function: "Function", keys: list[bytes], arguments: list[bytes]) -> Reply:
        """Run a function of a library.

        Raises:
            CommandError: the function has failed. Its changes remain.
        """
        return self._result_of(function.callback, function.name, keys, arguments)

    def _result_of(self, code: Any, name: bytes, keys: list[bytes], arguments: list[bytes]) -> Reply:
        is_ok, result = self._run(code, self._lua.table_from(keys), self._lua.table_from(arguments))
        if is_ok:
            return self._reply(result)
        text, place = (result[part].decode(errors="surrogateescape") for part in (b"err", b"place"))
        raise CommandError(f"{text} script: {name.decode()}, on {place}.")

    # --- between Lua and commands ---

    def _call_command(self, *parts: bytes | float) -> object:
        return self._value(self._call([each if isinstance(each, bytes) else format_float(each) for each in parts]))

    def _value(self, reply: Reply) -> object:
        """Convert a reply to the form for scripts."""
        if reply is None or isinstance(reply, NullArray):
            return False
        if isinstance(reply, str | CommandError):
            name = b"ok" if isinstance(reply, str) else b"err"
            return self._lua.table_from({name: str(reply).encode(errors="surrogateescape")})
        if isinstance(reply, bytes | bytearray):
            return bytes(reply)
        if isinstance(reply, float):
            return format_float(reply)
        if isinstance(reply, int):
            return int(reply)
        pairs = reply.items() if isinstance(reply, dict) else reply if isinstance(reply, Pairs) else None
        values = reply if pairs is None else [each for pair in pairs for each in pair]
        return self._lua.table_from([self._value(each) for each in values])

    def _reply(self, value: Any) -> Reply:
        """The result of a script as a reply."""
        if value is None or value is False:
            return None
        if value is True:
            return 1
        if isinstance(value, float):
            return int(value) if math.isfinite(value) else -(2**63)
        if isinstance(value, int | bytes):
            return value
        if not _is_table(value):
            return None
        if (error := value[b"err"]) is not None:
            return CommandError(error.decode(errors="surrogateescape"))
        if (status := value[b"ok"]) is not None:
            return str(status.decode(errors="surrogateescape"))
        found, at = [], 1
        while (each := value[at]) is not None:
            found.append(self._reply(each))
            at += 1
        return found

    def _several(self, values: list[Any]) -> object:
        """The form in which a function returns several results to Lua."""
        return self._lua.table_from({b"values": self._lua.table_from(values), b"count": len(values)})

    # --- cmsgpack ---

    def _to_messagepack(self, *values: Any) -> bytes:
        return b"".join([bytes(msgpack.packb(self._packable(value), use_bin_type=False)) for value in values])

    def _packable(self, value: Any) -> Any:
        if _is_table(value):
            items = dict(value.items())
            if items.keys() == set(range(1, len(items) + 1)):
                return [self._packable(items[at]) for at in range(1, len(items) + 1)]
            return {self._packable(key): self._packable(each) for key, each in items.items()}
        return int(value) if isinstance(value, float) and value.is_integer() else value

    def _from_messagepack(self, data: bytes) -> object:
        unpacker = msgpack.Unpacker(raw=True, strict_map_key=False, max_buffer_size=len(data) + 1)
        unpacker.feed(data)
        return self._several([self._unpacked(value) for value in unpacker])

    def _unpacked(self, value: Any) -> Any:
        if isinstance(value, list):
            return self._lua.table_from([self._unpacked(each) for each in value])
        if isinstance(value, dict):
            return self._lua.table_from({key: self._unpacked(each) for key, each in value.items()})
        return value

    # --- cjson ---

    def _to_json(self, value: Any) -> bytes:
        return json.dumps(self._plain(value), separators=(",", ":"), ensure_ascii=False).encode("latin-1", "replace")

    def _plain(self, value: Any) -> Any:
        if value is self._null or value is None:
            return None
        if isinstance(value, bytes):
            return value.decode("latin-1")
        if not _is_table(value):
            return value
        items = list(value.items())
        if items and all(isinstance(key, int) and key > 0 for key, _ in items):
            filled = dict(items)
            return [self._plain(filled.get(at)) for at in range(1, max(filled) + 1)]
        return {key.decode("latin-1") if isinstance(key, bytes) else str(key): self._plain(each) for key, each in items}

    def _from_json(self, text: bytes) -> Any:
        return self._lua_value(json.loads(text.decode("latin-1")))

    def _lua_value(self, value: Any) -> Any:
        if value is None:
            return self._null
        if isinstance(value, str):
            return value.encode("latin-1", "surrogatepass") if value.isascii() else value.encode(errors="surrogatepass")
        if isinstance(value, list):
            return self._lua.table_from([self._lua_value(each) for each in value])
        if isinstance(value, dict):
            return self._lua.table_from({key.encode("latin-1"): self._lua_value(each) for key, each in value.items()})
        return value


def _flags_in(head: bytes) -> list[bytes]:
    """The flags in the first line of a script, such as `#!lua flags=no-writes`."""
    engine, *options = head.split()
    if engine != b"#!lua":
        raise CommandError(f"ERR Unexpected engine in script shebang: {engine.decode(errors='surrogateescape')}")
    found: list[bytes] = []
    for option in options:
        if not option.startswith(b"flags="):
            raise CommandError(f"ERR Unknown lua shebang option: {option.decode(errors='surrogateescape')}")
        flags = option.removeprefix(b"flags=")
        found += flags.split(b",") if flags else []
    for flag in found:
        if flag not in _FLAGS:
            raise CommandError(f"ERR Unexpected flag in script shebang: {flag.decode(errors='surrogateescape')}")
    return found


class Function(NamedTuple):
    """A registered function of a library."""

    name: bytes
    description: bytes | None
    flags: list[bytes]
    callback: Any


def _function(given: Any) -> Function:
    flags = given[b"flags"]
    return Function(
        given[b"function_name"], given[b"description"], list(flags.values()) if flags else [], given[b"callback"]
    )


def _pair(result: Any) -> tuple[Any, Any]:
    """The result of a Lua function that may return one value or two."""
    return result if isinstance(result, tuple) else (result, None)


def sha1(text: bytes) -> bytes:
    """The name of a script."""
    return hashlib.sha1(text, usedforsecurity=False).hexdigest().encode()


def _is_table(value: object) -> bool:
    return type(value).__name__ == "_LuaTable"


def _no_attributes(thing: object, name: object, is_setting: bool) -> str:
    """Refuse access to the attributes of Python objects from scripts."""
    raise AttributeError(f"no attribute {name!r}")


def _guarded(function: Callable[..., object]) -> Callable[..., tuple[object, object]]:
    """Wrap a function so that it returns an error text, or None and the result. An exception would bring Python objects
    into Lua."""

    def call(*arguments: object) -> tuple[object, object]:
        try:
            return None, function(*arguments)
        except (TypeError, ValueError, ArithmeticError, RecursionError) as error:
            return str(error).encode(), None

    return call


def _signed(number: float) -> int:
    """The lowest 32 bits, as a signed number."""
    number = int(number) & 0xFFFFFFFF
    return number - (1 << 32) if number >> 31 else number


def _unsigned(number: float) -> int:
    return int(number) & 0xFFFFFFFF


def _fold(operation: Callable[[int, int], int]) -> Callable[..., int]:
    def apply(first: float, *others: float) -> int:
        return _signed(reduce(operation, map(int, others), int(first)))

    return apply


def _rotated(number: float, by: int) -> int:
    bits, by = _unsigned(number), int(by) % 32
    return _signed(bits << by | bits >> 32 - by)


_BITS: dict[str, Callable[..., object]] = {
    "tobit": _signed,
    "bnot": lambda x: _signed(~int(x)),
    "band": _fold(lambda x, y: x & y),
    "bor": _fold(lambda x, y: x | y),
    "bxor": _fold(lambda x, y: x ^ y),
    "lshift": lambda x, n: _signed(int(x) << int(n) % 32),
    "rshift": lambda x, n: _signed(_unsigned(x) >> int(n) % 32),
    "arshift": lambda x, n: _signed(_signed(x) >> int(n) % 32),
    "rol": _rotated,
    "ror": lambda x, n: _rotated(x, -int(n)),
    "bswap": lambda x: _signed(int.from_bytes(_unsigned(x).to_bytes(4), "little")),
    "tohex": lambda x, n=8: (b"%08x" if n > 0 else b"%08X") % _unsigned(x),
}
"""The functions of the library `bit` (https://bitop.luajit.org/api.html)."""
