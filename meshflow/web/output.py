"""All the output of a run: as a file, and as server-sent events for programs."""

import asyncio
import time
from collections.abc import AsyncIterator, Iterable, Iterator
from contextlib import closing
from itertools import islice
from typing import TYPE_CHECKING

from starlette.concurrency import iterate_in_threadpool, run_in_threadpool

from meshflow.client.documents import Document, line_document, listing
from meshflow.errors import MeshflowError
from meshflow.strict_json import dumps
from meshflow.views.output import Line
from meshflow.web.problems import describe_error

if TYPE_CHECKING:
    from meshflow.session.runs.handle import RunHandle

_BATCH_LINES = 1000
_PAUSE_S = 0.2
_KEEPALIVE_S = 15.0
"""The longest time between two events, so that no proxy ends the connection."""


def as_file(lines: Iterable[Line], task: str | None) -> Iterator[bytes]:
    """The lines as `meshflow logs` prints them."""
    for batch in _batches(lines):
        yield "".join(f"{line.labelled(task)}\n" for line in batch).encode(errors="surrogateescape")


async def stored_events(run: "RunHandle", lines: Iterable[Line]) -> AsyncIterator[str]:
    """Events with lists of these lines. The last one has `is_last`."""
    async for event in iterate_in_threadpool(_lines_event(run, batch) for batch in _batches(lines)):
        yield event
    yield _lines_event(run, [], is_last=True)


async def followed_events(run: "RunHandle", task: str | None, attempt: int | None) -> AsyncIterator[str]:
    """As `stored_events`, until the run ends. No thread waits meanwhile."""
    with closing(run.session.mesh.clone()) as mesh:
        subscription, sent_at = run.follow(with_events=False, mesh=mesh), 0.0
        try:
            while not subscription.is_done:
                updates = await run_in_threadpool(subscription.step, 0.0)
                lines = [each for each in updates if isinstance(each, Line) and each.is_of(task, attempt)]
                for batch in _batches(lines) if lines else [[]] * (time.monotonic() - sent_at > _KEEPALIVE_S):
                    yield _lines_event(run, batch)
                    sent_at = time.monotonic()
                if not subscription.is_reading:
                    await asyncio.sleep(_PAUSE_S)
        except MeshflowError as problem:
            yield _event(describe_error(problem)[0])
        else:
            yield _lines_event(run, [], is_last=True)


def _batches(lines: Iterable[Line]) -> Iterator[list[Line]]:
    rest = iter(lines)
    while batch := list(islice(rest, _BATCH_LINES)):
        yield batch


def _lines_event(run: "RunHandle", lines: list[Line], *, is_last: bool = False) -> str:
    items = [line_document(run.id, line) | {"flow": line.flow or None, "exact": line.exact or None} for line in lines]
    return _event(listing("lines", items, is_last=is_last))


def _event(content: Document) -> str:
    return f"data: {dumps(content, ascii_only=True)}\n\n"
