"""Reads the ends of tasks from the logs of many runs, with few requests."""

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING

from meshflow.ids import RunId
from meshflow.protocol.records import PackEnded, RunEnded, TaskEnded
from meshflow.protocol.requests import ReadLog

if TYPE_CHECKING:
    from meshflow.session.runs.session import Session

_TOGETHER = 64
_TOGETHER_BYTES = 8 * 1024 * 1024


def task_ends(client: "Session", dag_runs: Iterable[RunId]) -> Iterator[tuple[RunId, TaskEnded | PackEnded]]:
    """The ends of all attempts in these dag runs. Those of one dag run are in their order.

    Raises:
        NoMesh, StoreUnavailable: the mesh or its store did not answer.
    """
    unread = [(run, 0) for run in dag_runs]
    while unread:
        asked, unread[-_TOGETHER:] = unread[-_TOGETHER:], []
        answers = client.mesh.perform([ReadLog(run, since, _TOGETHER_BYTES // len(asked)) for run, since in asked])
        for (run, _), batches in zip(asked, answers, strict=True):
            assert isinstance(batches, tuple)
            entries = [entry for batch in batches for entry in batch.entries]
            yield from ((run, entry) for entry in entries if isinstance(entry, TaskEnded | PackEnded))
            if batches and not (entries and isinstance(entries[-1], RunEnded)):
                unread.append((run, batches[-1].seq + 1))
