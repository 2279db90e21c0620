"""Finds the dag run that an earlier attempt of a task has started for the same `start_dag`.

Invariants:
1. A request gets an earlier dag run only if its task, its dag and its data are equal (`keys.start_key`).
2. Equal requests of one attempt get different dag runs.

Up to version 0.3.0, a key had only the position of the request in its task. Such a dag run is found by the pickle of
its data. Equal data may have different pickles, and large data is not in the log; in both cases the dag runs again.
"""

from collections import Counter

from meshflow.ids import short_digest
from meshflow.protocol.keys import StartKey, parse_start_key
from meshflow.protocol.records import DagStarted, Value


class DagRequests:
    """The requests in the log of one workflow run."""

    def __init__(self) -> None:
        self.by_key: dict[str, str] = {}
        """The names of the dag runs."""
        self._by_pickle: dict[tuple[str, str, str], list[str]] = {}
        """The names of the dag runs whose keys have no content, by task, dag and digest of the pickle."""
        self._counts: Counter[tuple[str, str]] = Counter()
        """The number of dag runs, by task and dag."""

    def add(self, started: DagStarted) -> None:
        """Record a new dag run."""
        self.by_key[started.key] = started.name
        start = parse_start_key(started.key)
        if start is None:
            return
        self._counts[start.task, started.dag] += 1
        if not start.content and (pickle_key := _pickle_key(start, started.dag, started.data)):
            self._by_pickle.setdefault(pickle_key, []).append(started.name)

    def find(self, key: str, dag: str, data: Value | None) -> str | None:
        """The name of the dag run for a request; None: the request is new."""
        if key in self.by_key:
            return self.by_key[key]
        start = parse_start_key(key)
        if start is None or not start.content or not self._by_pickle:
            return None
        pickle_key = _pickle_key(start, dag, data)
        names = self._by_pickle.get(pickle_key, []) if pickle_key else []
        return names[start.number - 1] if 0 < start.number <= len(names) else None

    def has_diverged(self, key: str, dag: str, position: int | None) -> bool:
        """Whether an earlier attempt has started a run of this dag which the attempt with this new request has not
        asked for. `position` counts the requests of the attempt for this dag from 1; None: the position is in the key.
        """
        start = parse_start_key(key)
        return start is not None and (position or start.number) <= self._counts[start.task, dag]


def _pickle_key(start: StartKey, dag: str, data: Value | None) -> tuple[str, str, str] | None:
    if data is None:
        return start.task, dag, ""
    return None if data.blob else (start.task, dag, short_digest(data.inline))
