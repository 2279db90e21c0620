"""The removal of runs from MongoDB: a few writes make a run invisible, and its data is removed in small steps.

First an entry is added to `removals`, then the record is removed, then the document. So if the process is killed in
between, either nothing was removed, or the next sweep finds the entry and continues. Sweeps remove the rest in parts of
a few writes.

Invariants:
1. The record of an open workflow run is never removed. A record is also kept if its run has ended at a different time
   than the entry says: then a run was created again, or a submission took unusually long. In these cases the entry is a
   mistake and is removed.
2. An entry is removed from `removals` after the last document of its run.
3. The log of a run is removed from its end, so a program that is still reading it sees a shortened log, not a log with
   gaps.
4. Documents without a run are not orphans, because Lightflow has left such documents, and programs may store their own
   (`datastore.py`).

Kinds of entries: `all` and `output` say what must be removed; `orphan` notes that there was data without a record.
"""

from collections.abc import Mapping

from meshflow.ids import KEYSPACE, RunId, workflow_of
from meshflow.protocol.requests import RemoveOrphans, Swept
from meshflow.store.mongo_collections import Bson, Files, Table
from meshflow.store.mongo_document import MongoDocuments
from meshflow.store.rules import OPEN_STATES, SWEEP_BYTES, SWEEP_ROWS, dag_runs_of, first_bytes

_SCAN_BATCH = 100
"""The number of runs that one search for orphans checks. Each needs about six short reads."""

_SWEEP_BATCH = 10
"""The maximum number of runs that one sweep removes. Each needs about ten writes."""

_CHUNKS = "chunks:"
"""The `after` value of a search begins with this text when all runs have been checked. No run id begins with it."""

_IS_OPEN: Bson = {"$in": list(OPEN_STATES)}
_HAS_ENDED: Bson = {"$nin": list(OPEN_STATES)}


class MongoRemovals:
    """Performs the requests that remove runs."""

    def __init__(self, tables: Mapping[str, Table], files: Files, documents: MongoDocuments) -> None:
        self._runs, self._removals = tables["runs"], tables["removals"]
        self._output = tables["output"]
        self._bodies = (tables["log"], self._output, tables["blobs"])
        self._files = files
        self._documents = documents

    def remove(self, run: RunId, ended_at: float | None) -> bool:
        """Answer RemoveRun."""
        if run != workflow_of(run):
            return False
        found = self._runs.read({"_id": run, "state": _HAS_ENDED}, ["ended_at"])
        if found is None:
            if self._removals.read({"_id": run, "kind": "all"}) is not None:
                self._unlink(run, None)  # An earlier attempt may have been interrupted.
            return False
        if ended_at not in (None, found["ended_at"]):
            return False
        self._removals.put({"_id": run, "kind": "all", "ended_at": found["ended_at"]})
        return self._unlink(run, found["ended_at"])

    def remove_output(self, run: RunId) -> bool:
        """Answer RemoveRun for a request to remove only the output."""
        if run != workflow_of(run) or self._runs.read({"_id": run, "state": _HAS_ENDED}) is None:
            return False
        if self._output.read({"_id": ids_of(run)}) is None:
            return False
        self._removals.insert({"_id": run, "kind": "output"})
        return True

    def remove_orphans(self, request: RemoveOrphans) -> str:
        """Answer RemoveOrphans."""
        position = request.after
        if position.startswith(_CHUNKS):
            last = self._files.delete_unfinished(request.noted_before, position.removeprefix(_CHUNKS))
            return _CHUNKS + last if last else ""
        for _ in range(_SCAN_BATCH):
            next_runs = [doc["_id"]["run"] for table in self._bodies for doc in _next(table, {"run": position})]
            next_runs += [doc["_id"] for doc in _next(self._runs, position)]
            if not next_runs:
                return _CHUNKS
            run = workflow_of(min(next_runs))
            position = dag_runs_of(run)[1]
            if run != KEYSPACE:
                self._check_orphan(run, request)
        return position

    def sweep(self) -> Swept:
        """Answer Sweep."""
        row_count = size_bytes = 0
        entries = list(self._removals.find({"kind": {"$ne": "orphan"}}, limit=_SWEEP_BATCH))
        for entry in entries:
            run, kind = RunId(entry["_id"]), entry["kind"]
            has_more = kind == "output" or self._unlink(run, entry.get("ended_at"))
            while has_more:
                if row_count >= SWEEP_ROWS or size_bytes >= SWEEP_BYTES:
                    return Swept(row_count, size_bytes, is_done=False)
                sizes = self._remove_part(run, kind, SWEEP_ROWS - row_count, SWEEP_BYTES - size_bytes)
                row_count += len(sizes)
                size_bytes += sum(sizes)
                has_more = bool(sizes)
            self._removals.remove({"_id": run, "kind": kind, "ended_at": entry.get("ended_at")})
        return Swept(row_count, size_bytes, is_done=not entries)

    # --- parts ---

    def _unlink(self, run: RunId, ended_at: float | None) -> bool:
        """Remove the record of the run that ended at this time, and its document. False: another run has this id."""
        self._runs.remove({"_id": run, "state": _HAS_ENDED, "ended_at": ended_at})
        if self._runs.read({"_id": run}) is not None:
            return False
        low, high = dag_runs_of(run)
        # Sweeps remove the records of dag runs, but open ones must go now, because a node might claim them.
        self._runs.remove({"_id": {"$gte": low, "$lt": high}, "state": _IS_OPEN})
        self._documents.remove(run)
        return True

    def _check_orphan(self, run: RunId, request: RemoveOrphans) -> None:
        """Note a run without a record. If it was noted long enough ago, remove it."""
        entry = self._removals.read({"_id": run}, ["kind", "noted_at"])
        is_noted = entry is not None and entry["kind"] == "orphan"
        if self._runs.read({"_id": run}) is not None:
            if is_noted:
                self._removals.remove({"_id": run, "kind": "orphan"})
        elif entry is not None and is_noted and entry["noted_at"] < request.noted_before:
            self._removals.put({"_id": run, "kind": "all", "ended_at": None})
        elif entry is None:
            self._removals.insert({"_id": run, "kind": "orphan", "noted_at": request.at})

    def _remove_part(self, run: RunId, kind: str, max_rows: int, max_bytes: int) -> list[int]:
        """Remove documents of one collection. Returns their sizes; empty if no documents of the run are left."""
        for table in (self._output,) if kind == "output" else self._bodies:
            found = table.find({"_id": ids_of(run)}, [("_id", -1)], max_rows, ["bytes", "file"])
            part, sizes = first_bytes([(doc, doc.get("bytes", 0)) for doc in found], max_bytes)
            if part:
                table.remove({"_id": {"$in": [doc["_id"] for doc in part]}})
                self._files.delete([doc["file"] for doc in part if "file" in doc])
                return sizes
        if kind == "output":
            return []
        low, high = dag_runs_of(run)
        records = list(self._runs.find({"_id": {"$gte": low, "$lt": high}}, limit=max_rows, fields=["_id"]))
        if records:
            self._runs.remove({"_id": {"$in": [doc["_id"] for doc in records]}})
            return [0] * len(records)
        return self._files.delete_some(run, max_bytes)


def ids_of(run: RunId) -> Bson:
    """A query for every `_id` that begins with this run or, for a workflow run, with one of its dag runs."""
    after = dag_runs_of(run)[1] if run == workflow_of(run) else run + "\0"
    return {"$gte": {"run": run}, "$lt": {"run": after}}


def _next(table: Table, position: object) -> list[Bson]:
    return list(table.find({"_id": {"$gte": position}}, [("_id", 1)], 1, ["_id"]))
