"""Passes the requests of one connection on to the client that has the folder (`node/client_folders.py`).

Invariants:
1. A content that fits the `file_cache` crosses the line to the client once, however many hosts and runs need it. So
   does an output that a later step reads.
2. A transfer that has broken continues where it has ended, although the step repeats its whole request.
3. Nothing depends on the cache: a step verifies each input, and the client each resumed output.
"""

import hashlib
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from queue import Queue
from typing import IO, Any
from weakref import WeakValueDictionary

from meshflow.protocol.folders import Ticket
from meshflow.values.channel import Channel, ChannelBroken
from meshflow.volumes import file_cache
from meshflow.volumes.checksums import LARGE_BYTES, SHA256
from meshflow.volumes.server_link import CONFIRM, RESULT

_PIECE_BYTES = 120 * 1024

_CONFIRMED = frozenset(("publish_all", "restore", "remove_others"))
"""The requests that replace files, for which the client asks the step again."""

_locks: "WeakValueDictionary[str, threading.Lock]" = WeakValueDictionary()
_locks_lock = threading.Lock()


class FolderRelay:
    """`upstream` leads to the client."""

    _client: Channel

    def __init__(self, step: Channel, upstream: Ticket) -> None:
        self._step = step
        self._upstream = upstream
        self._awaited: Queue[bool] = Queue()
        """True for each simple request whose answer is still to come, and False at the end."""

    def serve(self) -> None:
        """Relay until one of the connections ends."""
        with ExitStack() as stack, suppress(ChannelBroken):
            stack.callback(self._step.close)
            self._client = Channel.connect(self._upstream)
            stack.callback(self._client.close)
            answers = threading.Thread(target=self._pass_answers, daemon=True)
            answers.start()
            stack.callback(answers.join)
            stack.callback(self._awaited.put, False)
            stack.callback(self._interrupt)
            while True:
                self._pass_request(self._step.receive())

    def _interrupt(self) -> None:
        self._step.interrupt()
        self._client.interrupt()

    def _pass_answers(self) -> None:
        while self._awaited.get():
            try:
                self._step.send(self._client.receive())
            except ChannelBroken:
                self._interrupt()
            self._awaited.task_done()

    def _pass_request(self, request: dict[str, Any]) -> None:
        """Many simple requests may be on their way. The others wait for their answers."""
        method = request["method"]
        if method == "send_file":
            self._awaited.join()
            self._download(request)
        elif method == "receive_draft":
            self._awaited.join()
            self._upload(request)
        elif method in _CONFIRMED:
            self._awaited.join()
            self._client.send(request)
            self._pass_answer()
        else:
            self._client.send(request)
            self._awaited.put(True)

    def _pass_answer(self) -> None:
        while (answer := self._client.receive())[0] == CONFIRM:
            self._step.send(answer)
            self._client.send(self._step.receive())
        self._step.send(answer)

    def _download(self, request: dict[str, Any]) -> None:
        size, sha256 = request.get("size", -1), request.get("sha256", "")
        digest = hashlib.sha256()
        with _cache_file(sha256, size, waits=True) as path:
            start = 0
            for piece in _pieces_of(path):
                digest.update(piece)
                self._step.send_piece(piece)
                start += len(piece)
            is_complete = start == size and digest.hexdigest() == sha256
            if not is_complete:
                self._client.send(request | {"arguments": [request["arguments"][0], start]})
                with _writing(path, "ab") as write:
                    for piece in self._client.pieces():
                        write(piece)
                        digest.update(piece)
                        self._step.send_piece(piece)
                if path is not None and digest.hexdigest() != sha256:
                    path.unlink(missing_ok=True)
        self._step.end_pieces()
        if is_complete:
            self._step.send((RESULT, None))
        else:
            self._pass_answer()

    def _upload(self, request: dict[str, Any]) -> None:
        _, size, sha256, _ = request["arguments"][0]
        skipped = 0
        if size >= LARGE_BYTES:
            self._client.send(request | {"method": "resume_draft", "arguments": [sha256]})
            kind, kept_bytes = self._client.receive()
            skipped = kept_bytes if kind == RESULT else 0
        self._client.send(request)
        with _cache_file(sha256, size, waits=False) as path, _writing(path, "wb") as write:
            for piece in self._step.pieces():
                write(piece)
                self._client.send_piece(piece[skipped:])
                skipped = max(0, skipped - len(piece))
        self._client.end_pieces()
        self._pass_answer()


@contextmanager
def _cache_file(sha256: str, size: int, *, waits: bool) -> Iterator[Path | None]:
    """The file for a content, which only this thread uses meanwhile. None: the content is not cached."""
    with _locks_lock:
        lock = _locks.setdefault(sha256, threading.Lock())
    if not SHA256.fullmatch(sha256) or not lock.acquire(blocking=waits):
        yield None
        return
    try:
        yield file_cache.relayed_file(sha256, size)
    finally:
        lock.release()


def _pieces_of(path: Path | None) -> Iterator[bytes]:
    if path is not None:
        with suppress(OSError), path.open("rb") as file:
            while piece := file.read(_PIECE_BYTES):
                yield piece


@contextmanager
def _writing(path: Path | None, mode: str) -> Iterator[Callable[[bytes], None]]:
    """After an error nothing more is written, so the file is always the beginning of its content."""
    file: IO[bytes] | None = None

    def write(piece: bytes) -> None:
        nonlocal file
        with suppress(OSError):
            if file is not None and file.write(piece) == len(piece):
                return
        file = None

    with ExitStack() as stack:
        if path is not None:
            with suppress(OSError):
                file = stack.enter_context(open(path, mode, buffering=0))
        yield write
