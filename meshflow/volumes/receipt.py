"""A receipt: what a step was given, what else it has used, and what it has made. It is kept beside the data.

Others may write to a shared volume, so a receipt is JSON, and names no volume, class or module to load.

Invariant: whatever the bytes are, `decode` returns a well-formed receipt or None.
"""

from collections.abc import Mapping
from json import JSONEncoder, loads  # By name, because a task may have replaced them in their module.
from stat import S_IXUSR
from typing import Any, NamedTuple

from meshflow.dependencies.check import ON_DISK
from meshflow.errors import UsageError
from meshflow.ids import short_digest
from meshflow.protocol.dependencies import Dependency, Kind
from meshflow.protocol.outcomes import Topic
from meshflow.volumes.checksums import SHA256, FileState
from meshflow.volumes.keys import format_keys, is_outside, is_tree, validate_key

KINDS = frozenset((*ON_DISK, Kind.APPENDED, Kind.CWD, Kind.GET, Kind.STREAM))
"""The dependencies that a receipt may have. Those on volumes contain pickles."""

_FORMAT = 1
_dumps = JSONEncoder(separators=(",", ":")).encode


class File(NamedTuple):
    """An input or output."""

    state: FileState
    mode: int | None = None

    @property
    def content(self) -> tuple[str, bool]:
        """Its checksum, and whether it can be executed. Who may read or write it changes no result."""
        return self.state.sha256, bool((self.mode or 0) & S_IXUSR)


class Receipt(NamedTuple):
    """One completed attempt at a step."""

    parts: Mapping[str, str]
    """The digests of its command and its values, by names for users."""
    inputs: Mapping[str, File]
    outputs: Mapping[str, File] = {}
    """By their keys; also the files that it has saved without declaring them."""
    declared: Mapping[str, list[str]] = {}
    """The keys of the outputs, by their declared names; none for an optional one that was not written."""
    dependencies: tuple[Dependency, ...] = ()
    places: tuple[str, ...] = ()
    """The folders of the volume and of the script at that time."""
    result: object = None
    """In the form of `plain_results.py`. None: only the cache of a mesh has it."""
    origin: str = ""
    """Where it comes from, for people."""
    log: Mapping[str, File] = {}
    """Its log, if it has one. The step does not run again for it."""
    versions: tuple[Dependency, ...] = ()
    """Its packages and programs. Nor does it run again for these."""
    notes: tuple[tuple[Topic, str], ...] = ()
    """What the user was told of files that the step wrote or removed in vain. This stays true while it is kept."""
    scratch: tuple[str, ...] = ()
    """The option of the step, if there are `notes`."""

    @property
    def key(self) -> str:
        """A digest of its command, values and inputs."""
        inputs = [(key, file.state.sha256) for key, file in sorted(self.inputs.items())]
        return short_digest(ascii((sorted(self.parts.items()), inputs)).encode())

    def difference(self, now: "Receipt") -> str:
        """Why it is not for this command, these values and these inputs; empty: it is."""
        if self.parts == now.parts and self.inputs == now.inputs:
            return ""
        reasons = [
            f"{name} has changed" for name in {**now.parts, **self.parts} if now.parts.get(name) != self.parts.get(name)
        ]
        before, after = self.inputs, now.inputs
        changed = [key for key, file in after.items() if key in before and before[key].content != file.content]
        for keys, one, many in (
            (changed, "has changed", "have changed"),
            (after.keys() - before.keys(), "is new", "are new"),
            (before.keys() - after.keys(), "is gone", "are gone"),
        ):
            if keys:
                reasons.append(
                    f"its input{'s' * (len(keys) > 1)} {format_keys(keys, 3)} {many if len(keys) > 1 else one}"
                )
        return "; ".join(reasons)


def encode(receipt: Receipt) -> bytes:
    """A line with the digest of the rest, which shows damage, and a line of JSON."""
    files = {
        name: {key: [*file.state, file.mode] for key, file in getattr(receipt, name).items()}
        for name in ("inputs", "outputs", "log")
    }
    notes = [(topic.value, detail) for topic, detail in receipt.notes]
    body = _dumps({"format": _FORMAT, **receipt._asdict(), **files, "notes": notes}).encode() + b"\n"
    return f"{short_digest(body)}\n".encode() + body


def decode(data: bytes) -> Receipt | None:
    """The receipt that `encode` was given. None: it is damaged, or of another format."""
    check, _, body = data.partition(b"\n")
    if check != short_digest(body).encode():
        return None
    try:
        found = loads(body.decode())
        outputs = _files(found["outputs"])
        declared = {validate_key(name): [*keys] for name, keys in found["declared"].items()}
        dependencies = tuple([Dependency(Kind(kind), *map(_text, rest)) for kind, *rest in found["dependencies"]])
        is_sound = (
            found["format"] == _FORMAT
            and all(each.kind in KINDS for each in dependencies)
            and all(outputs.keys() >= {*keys} for keys in declared.values())
            and all(is_tree(name) or keys in ([], [name]) for name, keys in declared.items())
            and all(key.startswith(name) for name, keys in declared.items() for key in keys)
        )
        rest = dependencies, tuple(map(_text, found["places"])), found["result"], _text(found["origin"])
        versions = tuple([Dependency(Kind.PACKAGE, *map(_text, each)) for _, *each in found.get("versions", ())])
        inputs, log = _files(found["inputs"], may_be_outside=True), _files(found.get("log", {}))
        notes = tuple([(Topic(topic), _text(detail)) for topic, detail in found.get("notes", ())])
        scratch = tuple(map(_text, found.get("scratch", ())))
        receipt = Receipt(dict(found["parts"]), inputs, outputs, declared, *rest, log, versions, notes, scratch)
    except (ValueError, TypeError, LookupError, AttributeError, RecursionError, UsageError):
        return None
    return receipt if is_sound and receipt.origin.isprintable() else None


def _files(found: Any, *, may_be_outside: bool = False) -> dict[str, File]:
    files = {}
    for key, (size, sha256, stamp, mode) in found.items():
        if not (may_be_outside and is_outside(key)):
            validate_key(key)
        if is_tree(key) or not SHA256.fullmatch(sha256):
            raise ValueError(key)
        files[key] = File(FileState(int(size), sha256, _text(stamp)), None if mode is None else mode & 0o777)
    return files


def _text(value: object) -> str:
    if not isinstance(value, str):
        raise TypeError(value)
    return value
