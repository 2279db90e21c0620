"""Has a request answered by a new process (`cli/web_worker.py`), so that the server runs no code of users.

The request goes to the process on its stdin, where it may have any size and content, and no other user sees it. The
process writes the body of the answer into a file without a name, and then the status and the headers to its stdout.
Answers that cannot change are kept as bytes (`AnswerCache`), because a new process takes seconds.
"""

import asyncio
import json
import os
import signal
import tempfile
from collections import OrderedDict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, suppress
from typing import IO

from starlette.responses import Response, StreamingResponse

from meshflow.errors import MeshflowError, UsageError
from meshflow.node.side_process import side_process

_PIECE_BYTES = 1024 * 1024
_MAX_STDERR_CHARS = 2000
_ENTRY_BYTES = 1024
"""About what a kept answer takes besides its key and its body."""


class AnswerCache:
    """The latest answers, up to `max_bytes` in all. No answer takes more than half of that."""

    def __init__(self, max_bytes: int = 64 * 1024 * 1024) -> None:
        self._max_bytes = max_bytes
        self._size_bytes = 0
        self._answers: OrderedDict[str, tuple[bytes, Mapping[str, str]]] = OrderedDict()

    def get(self, key: str) -> Response | None:
        """The answer with this key; None: it is not kept."""
        if key not in self._answers:
            return None
        self._answers.move_to_end(key)
        body, headers = self._answers[key]
        return Response(body, headers=headers)

    async def keep(self, key: str, answer: StreamingResponse) -> Response:
        """Keep an answer of `answer_of_worker`, unless it is an error, too large, or may change. Returns the same
        answer, to be sent in its place."""
        headers = dict(answer.headers)
        is_large = int(headers["content-length"]) > self._max_bytes // 2
        if answer.status_code != 200 or is_large or headers.get("cache-control") == "no-store":
            return answer
        body = b"".join([piece async for piece in answer.body_iterator if isinstance(piece, bytes)])
        if key not in self._answers:
            self._answers[key] = body, headers
            self._size_bytes += _ENTRY_BYTES + len(key) + len(body)
        while self._size_bytes > self._max_bytes:
            oldest, (removed, _) = self._answers.popitem(last=False)
            self._size_bytes -= _ENTRY_BYTES + len(oldest) + len(removed)
        return Response(body, headers=headers)


async def answer_of_worker(
    options: Sequence[str], request: Mapping[str, object], timeout_s: float
) -> StreamingResponse:
    """The answer to `request`. `options` of the command line connect the process to the mesh.

    Raises:
        MeshflowError: the time is over, or the process has ended without an answer.
    """
    with ExitStack() as stack:
        body = stack.enter_context(tempfile.TemporaryFile(buffering=0))
        with tempfile.TemporaryFile() as errors:
            number = body.fileno()
            async with side_process("cli.web_worker", *options, str(number), stderr=errors, pass_fds=[number]) as side:
                process = side.process
                try:
                    head, _ = await asyncio.wait_for(process.communicate(json.dumps(request).encode()), timeout_s)
                except (TimeoutError, asyncio.CancelledError):
                    with suppress(ProcessLookupError):  # With the processes that code of users has started.
                        os.killpg(process.pid, signal.SIGKILL)
                    raise UsageError(f"'meshflow {request['action']}' was not done within {timeout_s:g} s") from None
            try:
                status, headers = json.loads(head.splitlines()[-1])
            except (ValueError, IndexError):
                errors.seek(max(0, errors.seek(0, os.SEEK_END) - _MAX_STDERR_CHARS))
                words = errors.read().decode(errors="replace").strip()
                ended = f"'meshflow {request['action']}' has ended with code {process.returncode} and no answer"
                raise MeshflowError(f"{ended}: {words}" if words else ended) from None
        headers["Content-Length"] = str(os.fstat(body.fileno()).st_size)
        stack.pop_all()
    return StreamingResponse(_pieces(body), status, headers)


def _pieces(file: IO[bytes]) -> Iterator[bytes]:
    with file:
        file.seek(0)
        while piece := file.read(_PIECE_BYTES):
            yield piece
