"""The large data of a program's calls, as blobs that nodes fetch from it (`packing/references.py`).

Invariants:
1. A blob can be fetched as long as a call that was sent with it is open.
2. Nodes keep their copies while the program has the data in a file, as for a kept value. Of the others they keep the
   latest, because a program often passes the same array again after its calls have ended.
"""

from collections.abc import Sequence
from weakref import WeakKeyDictionary

from meshflow.core.caller.call_batches import Call, SerializedBatch
from meshflow.ids import NodeId, calls_of
from meshflow.packing.references import INLINE_BYTES, Section, dump_references
from meshflow.protocol.blob_messages import BlobsDone
from meshflow.protocol.effects import Send
from meshflow.protocol.records import Value
from meshflow.protocol.structs import Struct, field
from meshflow.system.memory_file import MemoryFile

PREFIX = "argument/"

_UNUSED_BYTES = 256 * 1024 * 1024
"""The limit for copies of data that the program no longer has in a file, beside the latest one."""


class _Upload(Struct, frozen=False):
    size_bytes: int
    offsets: "WeakKeyDictionary[MemoryFile, int]" = field(default_factory=WeakKeyDictionary)
    """The files with this content."""
    nodes: set[NodeId] = field(default_factory=set)


class Uploads:
    """The blobs of the client `me`."""

    def __init__(self, me: NodeId) -> None:
        self._me = me
        self._uploads: dict[str, _Upload] = {}
        """The last used one is at the end."""
        self._new_bytes = 0

    @property
    def is_used(self) -> bool:
        """Whether nodes have copies of data that is still in a file here."""
        return any(each.offsets for each in reversed(self._uploads.values()))

    def serialize(self, calls: Sequence[Call], node: NodeId) -> SerializedBatch:
        """The calls for a node. Raises OSError."""
        blobs: dict[str, Value] = {}
        files: list[MemoryFile] = []

        def name(section: Section) -> str:
            key = f"{PREFIX}{self._me}/{section.digest}"
            self._new_bytes += 0 if key in self._uploads else section.size_bytes
            upload = self._uploads[key] = self._uploads.pop(key, _Upload(section.size_bytes))
            upload.offsets[section.file] = section.offset
            upload.nodes.add(node)
            blobs[key] = Value(b"", key, section.size_bytes, self._me)
            files.append(section.file)
            return key

        def dump(call: Call) -> bytes:
            if not call.inputs and type(call.data) is bytes and len(call.data) <= INLINE_BYTES:
                return call.data
            values = [each.reference.sent_to(node) for each in call.inputs]
            blobs.update({value.blob: value for value in values})
            call.sent_files = files
            return dump_references(call.data, name, [value.blob for value in values])  # type: ignore[arg-type]

        arguments, code_data = tuple(map(dump, calls)), b""
        if (data := calls[0].code_data) is not None:
            calls[0].sent_files, code_data = files, dump_references(data.value, name)
        return SerializedBatch(arguments, code_data, tuple(blobs.values()))

    def find(self, key: str) -> MemoryFile | None:
        """The blob with this key; None: its calls have ended."""
        upload = self._uploads.get(key) or _Upload(0)
        return next((file.part(file.offset + at, upload.size_bytes) for file, at in upload.offsets.items()), None)

    def sweep(self) -> list[Send]:
        """Tell nodes which copies they can drop, if there are many new ones."""
        if self._new_bytes < _UNUSED_BYTES // 4:
            return []
        self._new_bytes, unused_bytes = 0, 0
        keys: dict[NodeId, list[str]] = {}
        for key in [key for key, upload in reversed(self._uploads.items()) if not upload.offsets]:
            size_bytes = self._uploads[key].size_bytes
            for node in self._uploads.pop(key).nodes if unused_bytes > _UNUSED_BYTES else ():
                keys.setdefault(node, []).append(key)
            unused_bytes += size_bytes
        return [Send(node, BlobsDone(calls_of(self._me), tuple(dropped))) for node, dropped in keys.items()]
