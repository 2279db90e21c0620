"""What the plan of a retry says of triggers, whose events do not come again (`processes/runner/triggers.py`)."""

from collections import Counter
from collections.abc import Collection, Iterator

from meshflow.core.retry.selection import Selection


def trigger_doubts(
    selection: Selection, stopped: Collection[tuple[str, int]], failed: Collection[str]
) -> Iterator[str]:
    """`stopped` are the tasks that have returned for a stop, by their dag runs and old numbers. `failed` are the names
    of the failed dag runs."""
    discarded: Counter[str] = Counter()
    for started in selection.started:
        dag, task = selection.requester(started)
        if dag is None or task is None or started.name in selection.dags:
            continue
        requester = dag.started.name, task
        if started.name in failed and requester in stopped:
            yield f"The failed {started.name} is dropped unless its task starts it again; check its work."
        elif requester in selection.triggers or requester in stopped:
            discarded[dag.history.name(task)] += 1
    for name, count in discarded.items():
        yield (
            f"The retry discards {count} sub-dag{'s' * (count > 1)} of {name}, with their stored data. If their events "
            "do not come again, cancel it, and retry the old run with --same-code."
        )


def spared_triggers(selection: Selection) -> Iterator[str]:
    """The notices for the triggers that are kept beside changed dags."""
    for dag_run, task in selection.spared_triggers:
        if dag_run in selection.dags and selection.dags[dag_run].keeps(task):
            name = selection.dags[dag_run].history.name(task)
            yield f"{name} is kept, but its sub-dags have changed; if it has used their results, add --again {name}."
