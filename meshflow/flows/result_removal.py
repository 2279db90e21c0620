"""Removes saved results from the store, with the same rules as `meshflow gc` for runs.

The entry is removed first, but only if the result was not saved again in the meantime, and then its content. If the
process is killed in between, the content has no entry. The next removal deletes it if it is old enough, because a new
one may belong to a result that is just being saved.
"""

import time
from collections import Counter
from collections.abc import Callable, Sequence

from meshflow.config.amounts import read
from meshflow.config.durations import Duration, seconds_with_unit
from meshflow.core.upkeep.cleaner import ORPHAN_S
from meshflow.errors import UsageError
from meshflow.flows.clients import check_blocking
from meshflow.flows.saved_result import ResultRef
from meshflow.ids import RunId
from meshflow.protocol import catalog
from meshflow.protocol.catalog import CONTENTS, RESULTS, Entry
from meshflow.protocol.requests import Answer, Request
from meshflow.session.runs.gc import sweep
from meshflow.session.runs.session import Session


def remove_results(
    flow: str | None = None, *, client: Session, older_than: Duration | None = None, keep: int | None = None
) -> list[ResultRef]:
    """Permanently remove saved results of this flow; None: of all flows. Returns the removed results.

    Args:
        older_than: remove only results that were last saved at least this long ago.
        keep: keep this number of the newest results of each flow. 0: keep none.

    Raises:
        UsageError: neither `older_than` nor `keep` is given.
        NoMesh, StoreUnavailable: the mesh or its store did not answer. Some results may have been removed.
    """
    check_blocking(client)
    if older_than is None and keep is None:
        raise UsageError("say which results: older_than='30d', keep=N, or both; keep=0 removes all")
    now = time.time()
    saved_before = None if older_than is None else now - read("older_than", seconds_with_unit, older_than)
    removed = remove_result_records(client.mesh.perform, flow, saved_before, keep, now)
    sweep(client.mesh.perform)
    return [ResultRef(each.name, each.id) for each in removed]


def remove_result_records(
    perform: Callable[[Sequence[Request]], list[Answer]],
    flow: str | None,
    saved_before: float | None,
    keep: int | None,
    wall_at: float,
    *,
    is_dry: bool = False,
) -> list[Entry[RunId]]:
    """Remove results from the store that `perform` uses, and return their entries. The next sweeps remove their
    contents. `saved_before` and `wall_at` (the current time) are wall clock. `is_dry`: only find them."""
    answers = perform([RESULTS.all(), CONTENTS.all()])
    results, contents = RESULTS.read(answers[0]), CONTENTS.read(answers[1])
    seen: Counter[str] = Counter()
    expired = []
    for each in results:
        seen[each.name] += 1
        is_old = saved_before is None or each.used_at < saved_before
        if flow in (None, each.name) and is_old and (keep is None or seen[each.name] > keep):
            expired.append(each)
    if is_dry:
        return expired
    answers = perform([catalog.remove(each.id, each.used_at) for each in expired])
    removed = [each for each, is_removed in zip(expired, answers, strict=True) if is_removed is True]
    used = {each.value for each in results}
    orphans = [each.id for each in contents if each.id not in used and each.created_at < wall_at - ORPHAN_S]
    perform([catalog.remove(content) for content in (*(each.value for each in removed), *orphans)])
    return removed
