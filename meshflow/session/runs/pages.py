"""Reads a long list of runs in pages, for conditions that the store cannot check."""

import math
from collections.abc import Iterator
from typing import TYPE_CHECKING

from meshflow.ids import RunId
from meshflow.protocol.records import RunRecord
from meshflow.protocol.requests import ListRuns
from meshflow.protocol.structs import replace

if TYPE_CHECKING:
    from meshflow.session.runs.session import Session

_FIRST_PAGE, _LAST_PAGE = 64, 2048
"""The number of records in a request grows, because most searches end among the newest runs."""


def run_pages(client: "Session", request: ListRuns) -> Iterator[list[RunRecord]]:
    """All runs that match the request, newest first. The limit of the request is ignored."""
    known: set[RunId] = set()
    before, count = request.before, _FIRST_PAGE
    while True:
        found = client.ask(replace(request, limit=count + len(known), before=before))
        assert isinstance(found, tuple)
        yield [record for record in found if record.run not in known]
        if len(found) < count + len(known):
            return
        last_at = found[-1].created_at  # Several runs may have this time, so the next request includes it.
        known = {record.run for record in found if record.created_at == last_at}
        before, count = math.nextafter(last_at, math.inf), min(2 * count, _LAST_PAGE)
