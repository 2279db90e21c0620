"""A value that is too large for one blob is stored as many: its *parts*, and a small *head* under its own key.

Parts are ordinary blobs, so every store keeps them, each fits into a message, and other writers get their turn between
two of them. The functions here are generators, which yield requests and are sent the answers.

Invariants:
1. The head is written last. A value whose head or any part is missing does not exist.
2. The key of a part says how many bytes the value has from there on. So a store can refuse the first part if it has no
   room for all.
"""

from collections.abc import Callable, Generator, Sequence
from typing import TypeVar

from meshflow.ids import RunId, is_calls
from meshflow.protocol.requests import Answer, CopyBlob, GetBlob, PutBlob, Refused, Request
from meshflow.protocol.structs import Struct

MAX_WHOLE_BYTES = 512 * 1024 * 1024
"""The largest value that is stored as one blob. All versions can read such values."""

PART_BYTES = 8 * 1024 * 1024
"""The size of each part but the last. It belongs to the format of stores."""

SUFFIX = ".part"
"""The end of the keys of parts, and of no other keys."""

DATA = "data/"
"""The beginning of the keys of the data in a run's tasks and arguments (`pickling/run_data.py`)."""

DATA_KEYS = f"{DATA}keys"
"""The blob that lists all other such keys, also those of parts, one in each line."""

CALL_DATA = f"{DATA}call/"
"""The beginning of the keys of the data in called tasks, which `DATA_KEYS` does not list."""

PASSED_LISTS = "value/passed/"
"""The beginning of the keys of lists of further keys, whose blobs are removed with the document of their run."""

_MAGIC = b"\x01parts"
"""The beginning of a head. No pickle, large value or message begins like this. After it come the size of the value and
the size of the name, in `_SIZE_BYTES` each; the name; and the note."""
_SIZE_BYTES = 8

T = TypeVar("T")
Steps = Generator[Sequence[Request], Sequence[Answer], T]


class Head(Struct):
    """The description of a value in parts."""

    name: str
    """The beginning of the keys of the parts. Values with different content never have the same name."""
    size_bytes: int
    note: bytes = b""
    """Whatever the writer wants to keep with the value."""

    def encode(self) -> bytes:
        """The blob."""
        name = self.name.encode()
        sizes = (size.to_bytes(_SIZE_BYTES, "big") for size in (self.size_bytes, len(name)))
        return b"".join((_MAGIC, *sizes, name, self.note))

    def parts(self) -> Generator[tuple[str, int, int], None, None]:
        """The key, start and size of each part."""
        for start in range(0, self.size_bytes, PART_BYTES):
            left_bytes = self.size_bytes - start
            yield f"{self.name}/{left_bytes}{SUFFIX}", start, min(left_bytes, PART_BYTES)


def is_in_parts(run: RunId, key: str, size_bytes: int) -> bool:
    """Whether a value of this run is stored in parts. What clients write, and results of calls, must fit into
    messages."""
    return size_bytes > (PART_BYTES if key.startswith(DATA) else MAX_WHOLE_BYTES) or is_calls(run)


def parse_head(answer: Answer) -> Head | None:
    """The head in an answer to GetBlob; None: it is a whole value, or none."""
    if not isinstance(answer, bytes) or not answer.startswith(_MAGIC):
        return None
    middle, start = len(_MAGIC) + _SIZE_BYTES, len(_MAGIC) + 2 * _SIZE_BYTES
    end = start + int.from_bytes(answer[middle:start], "big")
    size_bytes = int.from_bytes(answer[len(_MAGIC) : middle], "big")
    return Head(answer[start:end].decode(errors="replace"), size_bytes, answer[end:])


def bytes_from(key: str) -> int:
    """The size of the part with this key and of all later parts; 0: it is not the key of a part."""
    count = key.removesuffix(SUFFIX).rpartition("/")[2] if key.endswith(SUFFIX) else ""
    return int(count) if count.isdecimal() else 0


def write(run: RunId, key: str, head: Head, piece: Callable[[int, int], bytes]) -> Steps[Refused | None]:
    """Save a value; `piece(start, size)` returns a part of it. Returns the reason if this is not possible. If the store
    refuses a part, the earlier ones are emptied."""
    for place, (part, start, size_bytes) in enumerate(head.parts()):
        (answer,) = yield (PutBlob(run, part, piece(start, size_bytes)),)
        if isinstance(answer, Refused):
            for (written, _, _), _ in zip(head.parts(), range(place), strict=False):
                yield (PutBlob(run, written, b""),)
        if answer is not True:
            return _refusal(answer)
    (answer,) = yield (PutBlob(run, key, head.encode()),)
    return None if answer is True else _refusal(answer)


def write_data(run: RunId, key: str, content: memoryview) -> Steps[Refused | None]:
    """Save data of a run, in parts if it is large. Returns the reason if this is not possible."""
    if is_in_parts(run, key, len(content)):
        head = Head(key, len(content))
        return (yield from write(run, key, head, lambda start, size: bytes(content[start : start + size])))
    (answer,) = yield (PutBlob(run, key, bytes(content)),)
    return answer if isinstance(answer, Refused) else None


def read(run: RunId, head: Head, consume: Callable[[bytes], object]) -> Steps[bool]:
    """Pass the parts of a value to `consume`, in order. Returns whether all were there."""
    for part, _, size_bytes in head.parts():
        (answer,) = yield (GetBlob(run, part),)
        if not isinstance(answer, bytes) or len(answer) != size_bytes:
            return False
        consume(answer)
    return True


def copy(run: RunId, source: RunId, keys: Sequence[str]) -> Steps[bool]:
    """Copy blobs to another run, one at a time. Returns whether all existed."""
    for key in keys:
        (answer,) = yield (CopyBlob(run, source, key),)
        if answer is not True:
            return False
    return True


def _refusal(answer: Answer) -> Refused:
    return answer if isinstance(answer, Refused) else Refused("the store does not answer")
