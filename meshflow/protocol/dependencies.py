"""The record of what an attempt has used and changed, besides its code and its inputs (`dependencies/`).

Nodes pass a record on as bytes, and the log keeps it with the end of the attempt. An attempt that has used nothing has
no record.
"""

import zlib
from collections.abc import Sequence
from datetime import UTC, datetime
from enum import StrEnum
from json import JSONEncoder, loads  # By name, because a task may have replaced them in their module.
from typing import NamedTuple

from meshflow.hashes import blake2b
from meshflow.protocol import wire
from meshflow.protocol.requests import Pickled

UNKNOWN = b"?"
"""The record of an attempt that was not observed to its end."""


ABSENT, FILE, FOLDER = "", "file", "folder"
"""The states of a path whose content does not matter."""

POSSIBLE = "possible"
"""The `detail` of a module that another Python, which the attempt has started, may have imported. And of the
current folder, if the attempt has only asked for its name."""
INCIDENTAL = "incidental"
"""The `detail` of the current folder, if only a library has looked there in vain for its settings, or if a loop
has built relative paths that lead to no file."""
POSSIBLE_OUTPUT = "output"
"""The `detail` of a file with its state after the attempt, whose scripts may have written it."""
MEASURED = "measured"
"""The `detail` of a file whose size or time was asked for."""
SAW_STOP = "stop"
"""The `detail` of an unknown dependency: the task has seen that its dag run was asked to stop."""

PROGRAM = "program in "
"""The `detail` of a program is this, and the folders in which it was looked for."""
SETTING = "setting"
"""The `detail` of the time zone or the locale of a command, which count as versions."""
WHOLE_FOLDER = "whole folder"
"""The `detail` of the folder where an untraced script has run, which counts as a version."""
POSSIBLE_INPUTS = "files "
"""The `detail` of a folder whose files count as a version is this, and what selects them if not all count."""
MODEL = "model "
"""The `detail` of a model that was loaded by name is this, and the file that names its revision."""

DIGITS = 24

_PLAIN_BYTES = 1024
"""Longer records are compressed."""
_INLINE_BYTES = 1024
"""Larger values of the data store are only known by their digests."""

_dumps = JSONEncoder(separators=(",", ":")).encode


class Kind(StrEnum):
    """The kinds of dependency, each with the meaning of its `state`."""

    MODULE = "module"
    """An imported module of the snapshot: a digest of its code, and of the values that the script has set in it."""
    READ = "read"
    """A file: a digest of its content, or its size and time, which a digest may follow."""
    EXISTS = "exists"
    """A path: `ABSENT`, `FILE` or `FOLDER`."""
    LINK = "link"
    """A symbolic link that was followed by hand: its target."""
    LISTED = "listed"
    """A folder: the names in it, one on each line. `detail` has the patterns that they match."""
    TREE = "tree"
    """A folder with too many files to name each: a digest of their names, sizes and times."""
    WROTE = "wrote"
    """A path that the attempt has written, made or removed: its state at the end."""
    APPENDED = "appended"
    """A log. It has no state."""
    CWD = "cwd"
    """The current folder, from which the attempt has used a relative path. It has no state."""
    VARIABLE = "variable"
    """An environment variable of the node: a digest of its value, or `ABSENT`."""
    INPUT = "input"
    """A file on the volume in `detail`: its checksum."""
    INPUTS = "inputs"
    """A folder on the volume in `detail`: the keys below it, one on each line. After `./`, the name is a pattern."""
    SAVED = "saved"
    """A file that the attempt has put on the volume in `detail`: its checksum."""
    GET = "get"
    """A key of the data store: the digest of the answer."""
    SET = "set"
    """The same: the digest of the new value. `detail` has the value itself, if it is small."""
    PUSH = "push"
    """The same, with the digests of the new elements one after the other."""
    STREAM = "stream"
    """The seeded stream of random numbers from which the attempt has drawn: a digest of the global seeds."""
    RUN = "run"
    """A run that the attempt has started as a part of its own. It has no state."""
    PACKAGE = "package"
    """A package or a program: its version, on which no result depends (`dependencies/versions.py`). For the package of
    another Python, `detail` is its path. Unless tasks have `cache`, a process notes their packages once for each
    bundle."""
    UNKNOWN = "unknown"
    """Something that cannot be checked. The name is the reason."""


_KINDS = {kind.value: kind for kind in Kind}


class Dependency(NamedTuple):
    """One thing that an attempt has used or changed."""

    kind: Kind
    name: str
    """A key, or a path. Relative paths are in the snapshot of the run."""
    state: str = ""
    detail: str = ""


TRACED = Dependency(Kind.EXISTS, "/", FOLDER, "traced")
"""Marks the record of a traced attempt. It always holds, so a task that is not traced accepts such a result too."""
TRIGGER = Dependency(Kind.EXISTS, "/", FOLDER, "trigger")
"""Marks the records of a task that reads `signal.is_stopped` and starts dags. It always holds too."""


class Record(NamedTuple):
    """All dependencies of an attempt. Changes of the data store are in their order."""

    host: str
    dependencies: tuple[Dependency, ...]


def encode(record: Record) -> bytes:
    """The record as bytes; empty if it has no dependencies."""
    data = _dumps(record).encode() if record.dependencies else b""
    return data if len(data) <= _PLAIN_BYTES else zlib.compress(data, 1)


def decode(data: bytes) -> Record:
    """The record that `encode` was given. Other bytes give one that never holds."""
    try:
        host, rows = loads(data if data[:1] == b"[" else zlib.decompress(data)) if data else ("", ())
        return Record(host, tuple([Dependency(_KINDS[kind], *rest) for kind, *rest in rows]))
    except (ValueError, TypeError, KeyError, zlib.error):
        return Record("", (Dependency(Kind.UNKNOWN, "it is not known what it has used"),))


def may_have(data: bytes, kind: Kind) -> bool:
    """A quick test for a record; False: it has no dependency of this kind."""
    return f'["{kind}",'.encode() in data or data[:1] not in b"["


def digest_of_native(value: object) -> str:
    """A digest of a value of the data store, which is the same before and after any store has kept it."""
    return blake2b(ascii(_canonical(value)).encode(), digest_size=DIGITS // 2).hexdigest()


def _canonical(value: object) -> object:
    match value:
        case dict():
            return {name: _canonical(value[name]) for name in sorted(value)}
        case list() | tuple():
            return list(map(_canonical, value))
        case Pickled(data=data) | (bytes() as data):
            return type(value).__name__, blake2b(data).digest()
        case datetime(tzinfo=zone) if zone is not None:
            return value.astimezone(UTC).replace(tzinfo=None)
    return value


def get_dependency(key: str, answer: object) -> Dependency:
    """The note that the data store gave this answer for a key."""
    return Dependency(Kind.GET, key, digest_of_native(answer if isinstance(answer, tuple) else None))


def set_dependency(key: str, value: object) -> Dependency:
    """The note that a key of the data store was set to this native value."""
    return Dependency(Kind.SET, key, digest_of_native(value), _inline([value]))


def push_dependency(key: str, values: Sequence[object]) -> Dependency:
    """The note that these native values were added to the list at a key."""
    return Dependency(Kind.PUSH, key, "".join(map(digest_of_native, values)), _inline(list(values)))


def _inline(values: list[object]) -> str:
    data = wire.encode_value(values)
    return data.hex() if len(data) <= _INLINE_BYTES else ""


def inline_values(change: Dependency) -> list[object]:
    """The values of a `set_dependency` or `push_dependency` that has a `detail`."""
    values = wire.decode_value(bytes.fromhex(change.detail))
    assert isinstance(values, list), values
    return values


def changed_entries(dependency: Dependency, state: str) -> list[str]:
    """The names of what has changed, if it has this other state: the entries of a listed folder that have come or gone,
    and otherwise its own."""
    if dependency.kind not in (Kind.LISTED, Kind.INPUTS) or state.startswith("?"):
        return [dependency.name]
    before, now = (dict.fromkeys(filter(None, each.split("\n"))) for each in (dependency.state, state))
    start = f"{dependency.name.rstrip('/')}/" if dependency.kind is Kind.LISTED else ""
    return [start + name for name in {**now, **before} if (name in before) != (name in now)]


def brief_state(state: str) -> str:
    """The state of a file without a digest after its size and time, which only some attempts have taken."""
    return " ".join(state.split(" ")[:2])


def reason_of(dependency: Dependency, state: str, entry: str = "") -> str:
    """Why a result no longer holds if the dependency has this state now. `entry` is one of `changed_entries`."""
    kind, name = dependency.kind, dependency.name
    if kind in (Kind.LISTED, Kind.INPUTS) and entry not in ("", name):
        is_new = entry.removeprefix(f"{name.rstrip('/')}/" if kind is Kind.LISTED else "") in state.split("\n")
        return f"{'its input ' * (kind is Kind.INPUTS)}{_display_name(kind, entry)} is {'new' if is_new else 'gone'}"
    if kind is Kind.VARIABLE and not state.startswith("?"):
        return f"the environment variable {name} has changed"
    if kind is Kind.GET:
        return f"the value {name} has changed"
    if kind is Kind.CWD:
        return "the current folder has changed"
    if kind is Kind.STREAM:
        return "its stream of random numbers has changed"
    if kind is Kind.RUN:
        return state
    if kind is Kind.UNKNOWN or state.startswith("?"):
        return name if kind is Kind.UNKNOWN else f"{_display_name(kind, name)} cannot be looked at: {state[1:]}"
    what = {Kind.INPUT: "its input ", Kind.SAVED: "its output ", Kind.WROTE: "its output ", Kind.TREE: "a file in "}
    how = "is gone" if state == ABSENT else "is new" if dependency.state == ABSENT else "has changed"
    return f"{what.get(kind, '')}{_display_name(kind, name)} {how}"


def _display_name(kind: Kind, name: str) -> str:
    is_in_snapshot = kind not in (Kind.INPUT, Kind.INPUTS, Kind.SAVED) and not name.startswith("/")
    return name.partition("/")[2] if is_in_snapshot else name
