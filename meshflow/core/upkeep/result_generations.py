"""Storage for the results of tasks and calls with `cache=True`, which are kept after their run.

Results are blobs of *generations*. A generation contains all results that were saved or used in one period. A result
that is found in the previous generation is copied to the current one, so used results stay. Generations are entries
of `protocol/catalog.py`, and are removed as a whole (`cleaner.py`). So results that were not used for one to
two periods are removed, without storing when each was used.

Invariant: a result is found only by exactly the inputs that it was made from (`fingerprints/fingerprint.py`). A lost
result costs only time, so nothing waits for the cache, and nothing fails because of it.
"""

from collections.abc import Sequence

from meshflow.ids import RunId
from meshflow.protocol.catalog import GENERATIONS
from meshflow.protocol.requests import CreateRun, GetBlob, PutBlob
from meshflow.protocol.stored_blobs import ANSWER_S as ANSWER_S
from meshflow.protocol.stored_blobs import MAX_RESULT_BYTES as MAX_RESULT_BYTES

PERIOD_S = 15 * 86400.0
"""The time during which one generation gets new results. Results that were not used for 15 to 30 days are removed."""


_PREFIX = "cac4e00000000000"
"""The beginning of the ids of generations. The ids of runs are random, and do not begin like this."""


def generation(wall_at: float) -> RunId:
    """The generation that gets new results at that time."""
    return RunId(f"{_PREFIX}{max(1, int(wall_at / PERIOD_S)):08d}")


def is_generation(run: RunId) -> bool:
    """Whether this is the id of a generation."""
    return run.startswith(_PREFIX)


def lookup_requests(key: str, wall_at: float) -> tuple[GetBlob, GetBlob]:
    """The requests that look for the result with a key. The second one is for the previous generation."""
    return GetBlob(generation(wall_at), key), GetBlob(generation(wall_at - PERIOD_S), key)


def newest(answers: Sequence[object]) -> tuple[bytes | None, bool]:
    """The result in the answers to `lookup_requests`, and whether it must be saved again to stay."""
    now, before = answers
    if isinstance(now, bytes) and now:
        return now, False
    return (before, True) if isinstance(before, bytes) and before else (None, False)


def save_requests(key: str, data: bytes, wall_at: float) -> tuple[CreateRun, PutBlob]:
    """The requests that save a result. They may be repeated."""
    run = generation(wall_at)
    return GENERATIONS.put(run, "cache", None, wall_at), PutBlob(run, key, data)


def forget_request(run: RunId, key: str) -> PutBlob:
    """The request that removes one blob of a generation. An empty blob counts as missing."""
    return PutBlob(run, key, b"")


def outdated(answer: object, wall_at: float, *, is_all: bool) -> list[RunId]:
    """The generations in an answer of the store that must be removed. `is_all`: all of them."""
    current = generation(wall_at - PERIOD_S)
    return [each.id for each in GENERATIONS.read(answer) if is_all or each.id < current]
