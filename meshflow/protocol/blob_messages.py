"""Messages between the owner of a dag run and the nodes that have its large values (`inventory.py`)."""

from meshflow.ids import NO_NODE, NodeId, RunId
from meshflow.protocol.records import Value
from meshflow.protocol.structs import Struct


class BlobsDone(Struct, tag=30):
    """Owner to node: these blobs are no longer needed."""

    run: RunId
    keys: tuple[str, ...]
    """Empty: all blobs of the run."""


class BlobsNeeded(Struct, tag=37):
    """Owner to node: a job that you will probably get next needs these values. Fetch them while your slots work."""

    run: RunId
    values: tuple[Value, ...]


class BlobsWanted(Struct, tag=31):
    """To a node: save these blobs in the store, where others can read them. Answered by BlobsKept."""

    run: RunId
    keys: tuple[str, ...]


class BlobsKept(Struct, tag=32):
    """The answer to BlobsWanted: the store has these blobs, except those that the node did not have."""

    run: RunId
    keys: tuple[str, ...]


class AskBlob(Struct, tag=33):
    """To the holder of a blob: send it to me. Either may be a client. Answered by BlobAt. If both are on the same host,
    the answer comes through a local socket instead."""

    number: int
    """The answer repeats it."""
    run: RunId
    key: str
    is_for_store: bool
    """Whether the holder should save the blob in the store instead, because the sender cannot be reached in any other
    way."""
    is_offered: bool = False
    """Whether the sender has the blob, and cannot save it in the store itself. The receiver must first fetch it from
    the sender."""
    holder: NodeId = NO_NODE
    """The node that has the blob, if the sender cannot reach it. The receiver must first fetch it from there."""
    is_flexible: bool = False
    """Whether the sender may be told to wait, or to ask a node with a copy, and takes a small blob in the answer."""
    start: int = -1
    """From 0: the answer must contain the piece that begins here."""
    is_crawling: bool = False
    """Whether this only says that blobs from the receiver arrive very slowly. It gets no answer."""
    is_prefetch: bool = False
    """Whether the receiver may forward the blob while the blob arrives, and should not look for it in the store."""


class BlobAt(Struct, tag=34):
    """The answer to AskBlob: where the blob can be fetched, once."""

    number: int
    size_bytes: int = 0
    """0: it cannot be fetched here. It is in the store, or no longer exists."""
    port: int = 0
    ticket: bytes = b""
    """The ticket for that port."""
    key: bytes = b""
    """The key of the encryption. Secret."""
    is_stored: bool = False
    """Whether the store has it now, because the request asked for this."""
    data: bytes = b""
    """A piece of the blob, in place of a port."""
    start: int = 0
    """Where this piece begins; with `is_pending`, how much of an offered blob has arrived."""
    copy: NodeId = NO_NODE
    """A node with a copy, which should be asked instead."""
    is_pending: bool = False
    """Whether the real answer comes later."""
