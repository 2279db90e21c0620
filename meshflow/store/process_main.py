"""The program of a store process (`store_process.py`). Its standard input is the socket to its parent.

The first frame names the file, each further one is a transaction, and an empty one closes the file.

Invariant: no transaction is open while this process waits for its parent, whether to receive or to send.
"""

import gc
import os
import signal
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from socket import socket

from meshflow.errors import MeshflowError
from meshflow.protocol import wire
from meshflow.protocol.client_messages import StoreAnswers, StoreAsk
from meshflow.store import frames
from meshflow.store.sqlite import SqliteStore


def main() -> None:
    """Perform requests until the parent closes the store, or is gone."""
    # A service manager sends these to all processes of a node, which needs its store to leave in order.
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    gc.freeze()
    with suppress(EOFError, ConnectionError):
        _serve(socket(fileno=0))
    os._exit(0)  # If the parent was killed, the files stay as they are: another program may be removing them.


def _serve(channel: socket) -> None:
    read = channel.makefile("rb").read
    (busy_ms,), name = frames.receive(read)
    try:
        store = SqliteStore(Path(os.fsdecode(name)), busy_s=busy_ms / 1000)
    except MeshflowError as problem:
        frames.send(channel, *_failure(problem))
        return
    frames.send(channel, (), wire.encode(StoreAnswers(0, ())))
    while (frame := frames.receive(read))[1]:
        frames.send(channel, *_answers(store, *frame))
        del frame  # It may be large, and the next one may come much later.
    store.close()


def _answers(store: SqliteStore, counts: Sequence[int], body: bytes) -> frames.Frame:
    try:
        lists = frames.split_by_counts(wire.decode(StoreAsk, body).requests, counts)
        answers = store.perform_asks(list(zip(lists[::2], lists[1::2], strict=True)))
        combined = StoreAnswers(0, tuple([answer for each in answers for answer in each]))
        return [len(each) for each in answers], wire.encode(combined, is_sound=True)
    except MeshflowError as problem:
        return _failure(problem)


def _failure(problem: MeshflowError) -> frames.Frame:
    # What is left is a request that cannot be decoded. It would be the same each time.
    kind = next((kind for kind in frames.ERRORS if isinstance(problem, kind)), frames.ERRORS[1])
    return (), wire.encode(StoreAnswers(frames.ERRORS.index(kind), (), str(problem)))
