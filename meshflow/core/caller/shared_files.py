"""Arguments that many calls share are sent to a node on another host only once, not with each call.

The client puts them into one file (`pickling/buffer_reuse.py`). For a node, this file is part of the code of the
function: nodes and their processes keep code, and ask for it again if they no longer have it. So calls that share a
file have their own digest, and contain only the data that is not in the file.
"""

from collections.abc import Callable, Sequence

from meshflow.core.caller.call_batches import Call, SharedFile
from meshflow.protocol.structs import Struct

SINCE_BUILD = 1
"""Nodes with a lower `version.BUILD` get each call as a whole."""

_MARK = "+"
_LENGTH_BYTES = 8


class SerializedBatch(Struct):
    """The calls of a batch in the form in which a node gets them."""

    digest: str
    code: Callable[[], bytes]
    """The code for the digest. Each node needs it only once."""
    arguments: tuple[bytes, ...]


def serialize_batch(code: bytes, calls: Sequence[Call], max_bytes: int) -> SerializedBatch:
    """Calls of one function with this code. A file that all of them share is sent separately, if everything together
    takes at most `max_bytes`; 0: it is never sent separately."""
    digest = calls[0].function.digest
    if max_bytes and (found := _shared(calls)) is not None:
        file, arguments = found
        if len(file) + len(code) + sum(map(len, arguments)) <= max_bytes:
            return SerializedBatch(_shared_digest(digest, file), lambda: _join_code(code, file), arguments)
    flat = tuple([call.data if isinstance(call.data, bytes) else call.data.flatten() for call in calls])
    return SerializedBatch(digest, lambda: code, flat)


def split_code(digest: str, code: bytes) -> tuple[str, bytes, memoryview] | None:
    """The parts of the code that a node has received: the digest of the function itself, its code, and the shared file.
    None: there is no shared file."""
    name, at, folder = digest.partition("@")
    name, mark, _ = name.partition(_MARK)
    if not mark:
        return None
    end = _LENGTH_BYTES + int.from_bytes(code[:_LENGTH_BYTES], "big")
    return f"{name}{at}{folder}", code[_LENGTH_BYTES:end], memoryview(code)[end:]


def _shared(calls: Sequence[Call]) -> tuple[SharedFile, tuple[bytes, ...]] | None:
    found = [None if isinstance(call.data, bytes) else call.data.shared() for call in calls]
    files = [each[0] for each in found if each is not None]
    if len(files) < len(calls) or any(file is not files[0] for file in files):
        return None
    return files[0], tuple([each[1] for each in found if each is not None])


def _shared_digest(digest: str, file: SharedFile) -> str:
    name, at, folder = digest.partition("@")  # That of the program, see `packing.calls.with_current_folder`.
    return f"{name}{_MARK}{file.name}{at}{folder}"


def _join_code(code: bytes, file: SharedFile) -> bytes:
    return b"".join((len(code).to_bytes(_LENGTH_BYTES, "big"), code, file.flatten()))
