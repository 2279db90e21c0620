"""Performs a batch of reads and plain writes (`mongo_requests.py`) without a separate check and commit.

Consecutive writes are one command that waits for the majority. Its first and its last write are the condition of the
marker (`mongo_marker.py`). So an append to a log costs one round trip. This needs MongoDB 8.

Invariants:
1. Nothing is written to another store or behind a fence, because a command ends at its first write that fails.
2. A write is answered only if the store was the same and open after it. The same holds for a read.
3. Every command is durable by itself, and reads see only what a majority has. So no answer depends on a write that an
   election could take back, and the term need not be confirmed.
"""

from collections.abc import Sequence
from itertools import groupby

from meshflow.protocol.requests import Answer, Request
from meshflow.protocol.structs import Struct
from meshflow.store.mongo_collections import Write
from meshflow.store.mongo_marker import Marker
from meshflow.store.mongo_requests import MongoRequests, is_read

_MAX_COMMANDS = 2
"""The number of writing commands in a batch. Each waits for the majority, so for more a single commit is cheaper."""


class _Step(Struct):
    requests: Sequence[Request]
    writes: Sequence[Write]
    """One for each request. Empty: the requests are reads."""


def autocommit(requests: Sequence[Request], durable: MongoRequests, marker: Marker) -> list[Answer]:
    """The answers to a beginning of `requests`, which is empty if the batch does not suit. It ends before the first
    write that fails, so each write in it is answered with True. The caller must perform the rest with a commit.

    Raises: as `Marker.check`, and the errors of pymongo.
    """
    steps = _steps_of(requests, durable) if marker.id and durable.pipeline.spans_collections else []
    answers: list[Answer] = []
    for step in steps:
        if not step.writes:
            answers += durable.perform(step.requests)
            continue
        count = _write(step.writes, durable, marker)
        answers += [True] * count
        if count < len(step.writes):
            return answers
    if steps and not steps[-1].writes:
        marker.check()
    return answers


def _steps_of(requests: Sequence[Request], durable: MongoRequests) -> list[_Step]:
    """Empty if a request is neither a read nor a plain write, or if there would be too many commands."""
    steps = []
    for are_reads, found in groupby(requests, key=is_read):
        group = list(found)
        writes = [] if are_reads else durable.plain_writes(group)
        if writes is None:
            return []
        steps.append(_Step(group, writes))
    return steps if sum(bool(step.writes) for step in steps) <= _MAX_COMMANDS else []


def _write(writes: Sequence[Write], durable: MongoRequests, marker: Marker) -> int:
    """Returns the number of writes before the first that has failed."""
    condition = marker.condition()
    count = durable.pipeline.write_at_once([condition, *writes, condition])
    if count == 1 + len(writes):
        marker.refuse_batch()
    return min(max(0, count - 1), len(writes))
