"""The metrics of a mesh for Prometheus. They are read from the nodes and the store for each request.

Invariant: if the mesh or its store does not answer, this is a metric too, not an error.
"""

import math
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING
from weakref import WeakKeyDictionary

from prometheus_client import CollectorRegistry
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.exposition import choose_encoder

from meshflow.client.pools import pools_of
from meshflow.errors import MeshflowError, StoreError
from meshflow.ids import RunId
from meshflow.protocol.client_messages import NodeStatus
from meshflow.protocol.member import with_fallback_queues
from meshflow.protocol.records import RunRecord, State
from meshflow.protocol.requests import ListRuns, LoadRun
from meshflow.session.runs.explanation import store_error_of
from meshflow.views.nodes import NodeReport, Problem, find_problems, lost_members, waiting_by_queue

if TYPE_CHECKING:
    from meshflow.client.client import Client

_UP = ("alive", "draining", "suspect")

_RECENT_COUNT = 1000
"""The number of the newest ended runs that `recent_runs` counts."""

_OF_NODES: dict[str, tuple[str, Callable[[NodeStatus], float]]] = {
    "slots": ("Tasks that a node runs at a time", lambda status: status.member.slots),
    "running_tasks": ("Tasks that run on a node", lambda status: len(status.running)),
    "ended_tasks_total": ("Attempts that have ended on a node since its start", lambda status: status.done_count),
    "store_errors": ("1 if a node cannot use its store", lambda status: bool(status.store_error)),
    "managed_runs": ("Workflow runs and dag runs that a node manages", lambda status: len(status.owned)),
    "draining": ("1 if a node is draining", lambda status: status.member.is_draining),
    "uptime_seconds": ("Time since the start of a node", lambda status: status.uptime_s),
    "longest_task_seconds": (
        "Running time so far of the oldest task on a node",
        lambda status: max((seconds for *_, seconds in status.running), default=0.0),
    ),
}

_Values = dict[tuple[str, ...], float]


def exposition(client: "Client", accept: str = "") -> tuple[bytes, str]:
    """The metrics in a format that the header `Accept` allows, and its content type."""
    registry = CollectorRegistry(auto_describe=False)
    registry.register(MeshCollector(client))
    encode, content_type = choose_encoder(accept)
    return encode(registry), content_type


class MeshCollector:
    """A collector for `prometheus_client`: the metrics of the client's mesh."""

    def __init__(self, client: "Client") -> None:
        self._client = client

    def collect(self) -> Iterator[Metric]:
        """The metrics at this moment."""
        reports: list[NodeReport] = []
        jobs: list[RunRecord] = []
        of_pools: list[Problem] = []
        ended = None
        try:
            reports = self._client.nodes()
            if not (store_error := store_error_of(reports)):  # Otherwise a request could outlast the scrape.
                jobs = self._client.open_jobs()
                of_pools = pools_of(self._client.mesh, reports)[1]
                ended = _ENDED.setdefault(self._client, _EndedRuns()).read(self._client, jobs)
        except MeshflowError as problem:
            store_error = store_error_of(reports, problem) if reports else ""
        yield from _of_nodes(reports)
        yield _of_problems([*find_problems(reports, jobs, store_error), *of_pools])
        yield _family("store_up", "1 if the store answers", (), {(): ended is not None})
        if ended is not None:
            yield from _of_jobs(reports, jobs, time.time())
            yield from _of_workflows(*ended)


class _EndedRuns:
    """The last run of each workflow in each state. All runs of the store are read once, and later only the new ones."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._last: dict[tuple[str, State], RunRecord] = {}
        self._open: set[RunId] = set()
        self._read_until = -math.inf
        """Runs that were created before this time are known, or `_open`."""

    def read(self, client: "Client", jobs: Sequence[RunRecord]) -> tuple[list[RunRecord], list[RunRecord]]:
        """The newest ended runs, and the last ones. `jobs` are those that were open just now."""
        with self._lock:
            self._note(recent := _ended(client, None))
            page = recent
            while len(page) == _RECENT_COUNT and (oldest := page[-1].created_at) >= self._read_until:
                # Runs with the same time may be on both pages.
                before = math.nextafter(oldest, math.inf) if oldest < page[0].created_at else oldest
                self._note(page := _ended(client, before))
            still_open = {job.run for job in jobs if job.parent is None}
            closed = self._open - still_open - {run.run for run in recent}
            self._note(client.mesh.perform([LoadRun(run) for run in closed]) if closed else ())
            self._open, self._read_until = still_open, min(recent[0].created_at, time.time()) if recent else -math.inf
            return recent, list(self._last.values())

    def _note(self, runs: Iterable[object]) -> None:
        for run in runs:
            if isinstance(run, RunRecord) and run.state.is_final:
                known = self._last.setdefault((run.workflow, run.state), run)
                if (known.ended_at or 0.0) < (run.ended_at or 0.0):
                    self._last[run.workflow, run.state] = run


_ENDED: "WeakKeyDictionary[Client, _EndedRuns]" = WeakKeyDictionary()


def _ended(client: "Client", before: float | None) -> list[RunRecord]:
    found = client.ask(ListRuns(is_open=False, workflows_only=True, limit=_RECENT_COUNT, before=before))
    if not isinstance(found, tuple):
        raise StoreError(f"the store does not list its runs: {found}")
    return list(found)


def _family(name: str, text: str, labels: Sequence[str], values: _Values) -> Metric:
    kind = CounterMetricFamily if name.endswith("_total") else GaugeMetricFamily
    family = kind(f"meshflow_{name}", text, labels=labels)
    for key, value in values.items():
        family.add_metric(key, float(value))
    return family


def _of_nodes(reports: Sequence[NodeReport]) -> Iterator[Metric]:
    up = [report for report in reports if report.state in _UP]
    yield _family("nodes", "Nodes that are up", (), {(): len(up)})
    statuses = [report.status for report in up if report.status is not None]
    names = Counter(status.member.name for status in statuses)
    # Prometheus refuses two series with the same labels.
    by_name = {
        each.member.name + (f"#{each.member.id}" if names[each.member.name] > 1 else ""): each for each in statuses
    }
    for name, (text, read) in _OF_NODES.items():
        yield _family(name, text, ["node"], {(node,): read(status) for node, status in by_name.items()})
    lost: _Values = {(each.name,): 0 for each in lost_members(statuses)}
    yield _family("node_up", "1 if a node answers, 0 if it is lost", ["node"], {(node,): 1 for node in by_name} | lost)
    free: _Values = {(each.member.host, disk.mount): disk.free_bytes for each in statuses for disk in each.disks}
    yield _family("disk_free_bytes", "Free space on a disk that a node writes to", ["host", "mount"], free)


def _of_jobs(reports: Sequence[NodeReport], jobs: Sequence[RunRecord], now: float) -> Iterator[Metric]:
    runs = [job for job in jobs if job.parent is None]
    due = [run for run in runs if (run.start_at or 0.0) <= now]
    yield _family("open_runs", "Workflow runs that have not ended", (), {(): len(runs)})
    yield _family("paused_runs", "Runs that are paused", (), {(): sum(run.paused_at is not None for run in runs)})
    oldest_s = max((now - max(run.created_at, run.start_at or 0.0) for run in due), default=0.0)
    yield _family("oldest_open_run_seconds", "Time since the oldest open run was due", (), {(): oldest_s})
    members = with_fallback_queues([report.member for report in reports if report.state in _UP])
    waiting = waiting_by_queue(reports, jobs)
    queues = sorted({*waiting, *(queue for member in members for queue in member.queues)})
    yield _family("waiting_jobs", "Jobs that wait, by queue", ["queue"], {(q,): waiting.get(q, 0) for q in queues})
    serving = Counter(queue for member in members if not member.is_draining for queue in member.queues)
    yield _family("queue_nodes", "Nodes that take jobs from a queue", ["queue"], {(q,): serving[q] for q in queues})


def _of_problems(problems: Sequence[Problem]) -> Metric:
    codes = Counter(problem.code for problem in problems)
    return _family("warnings", "Warnings of meshflow status", ["code"], {(code,): n for code, n in codes.items()})


def _of_workflows(recent: Sequence[RunRecord], last: Sequence[RunRecord]) -> Iterator[Metric]:
    counts: _Values = dict(Counter((run.workflow, run.state.value) for run in recent))
    times: _Values = {(run.workflow, run.state.value): run.ended_at or 0.0 for run in last}
    durations: _Values = {
        (run.workflow,): max(0.0, run.ended_at - run.started_at)
        for run in last
        if run.state is State.COMPLETED and run.started_at is not None and run.ended_at is not None
    }
    labels = ["workflow", "state"]
    yield _family("recent_runs", f"Runs among the newest {_RECENT_COUNT} that have ended", labels, counts)
    yield _family("last_run_end_timestamp_seconds", "End of the last run with this state", labels, times)
    yield _family("last_run_duration_seconds", "Duration of the last completed run", ["workflow"], durations)
