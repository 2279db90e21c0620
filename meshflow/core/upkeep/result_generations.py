"""Storage for the results of tasks and calls with `cache=True`, which are kept after their run.

Results are blobs of *generations*. A generation contains all results that were saved or used in one period. A result
that is found in the previous generation is copied to the current one, so used results stay. Generations have a record
like ended runs, and are removed from the store in the same way (`cleaner.py`). So results that were not used for one to
two periods are removed, without storing when each was used.

Invariants:
1. A result is found only by exactly the inputs that it was made from (`fingerprints/fingerprint.py`). A lost result
   costs only time, so nothing waits for the cache, and nothing fails because of it.
2. No list of runs shows a generation, because it is not a workflow run, not part of one, and never open.
"""

from collections.abc import Sequence

from meshflow.ids import RunId
from meshflow.protocol.records import RunRecord, State
from meshflow.protocol.requests import CreateRun, GetBlob, PutBlob

PERIOD_S = 15 * 86400.0
"""The time during which one generation gets new results. Results that were not used for 15 to 30 days are removed."""

MAX_RESULT_BYTES = 64 * 1024 * 1024
"""Larger results are kept in parts (`protocol/parts.py`), because they do not fit into a message."""

ANSWER_S = 10.0
"""If there is no answer within this time, the task or call runs without it. The time is longer than a busy host needs,
and short compared to the work that a result may save."""

_PREFIX = "cac4e00000000000"
"""The beginning of the ids of generations. The ids of runs are random, and do not begin like this."""

GENERATIONS = RunId(f"{_PREFIX}{0:08d}")
"""The parent in the records of generations. No run has this id."""


def generation(wall_at: float) -> RunId:
    """The generation that gets new results at that time."""
    return RunId(f"{_PREFIX}{max(1, int(wall_at / PERIOD_S)):08d}")


def is_generation(run: RunId) -> bool:
    """Whether this id belongs to a generation and not to a run."""
    return run.startswith(_PREFIX)


def lookup_requests(key: str, wall_at: float) -> tuple[GetBlob, GetBlob]:
    """The requests that look for the result with a key. The second one is for the previous generation."""
    return GetBlob(generation(wall_at), key), GetBlob(generation(wall_at - PERIOD_S), key)


def newest(answers: Sequence[object]) -> tuple[bytes | None, bool]:
    """The result in the answers to `lookup_requests`, and whether it must be saved again to stay."""
    now, before = answers
    if isinstance(now, bytes):
        return now, False
    return (before, True) if isinstance(before, bytes) else (None, False)


def save_requests(key: str, data: bytes, wall_at: float) -> tuple[CreateRun, PutBlob]:
    """The requests that save a result. They may be repeated."""
    run = generation(wall_at)
    ended = RunRecord(run, "cache", "", "", GENERATIONS, State.COMPLETED, created_at=wall_at, ended_at=wall_at)
    return CreateRun(ended, {}), PutBlob(run, key, data)


def outdated(records: Sequence[object], wall_at: float, *, is_all: bool) -> list[RunId]:
    """The generations that must be removed. `is_all`: all of them."""
    current = generation(wall_at - PERIOD_S)
    runs = [record.run for record in records if isinstance(record, RunRecord)]
    return [run for run in runs if is_all or run < current]
