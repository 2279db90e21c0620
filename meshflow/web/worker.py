"""Has a request answered by a new process (`cli/web_worker.py`), so that the server runs no code of users.

The request goes to the process on its stdin, where it may have any size and content, and no other user sees it. The
process writes the body of the answer into a file without a name, and then the status and the headers to its stdout.
"""

import asyncio
import json
import os
import signal
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, suppress
from typing import IO

from starlette.responses import Response, StreamingResponse

from meshflow.errors import MeshflowError, UsageError
from meshflow.node.side_process import side_process

_PIECE_BYTES = 1024 * 1024
_MAX_STDERR_CHARS = 2000


async def answer_of_worker(options: Sequence[str], request: Mapping[str, object], timeout_s: float) -> Response:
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
