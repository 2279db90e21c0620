"""Reads all of a store in MongoDB (`export.py`).

A replica set shows a snapshot. A single server has none, so its tables are read in an order in which nothing refers to
what is missing: records, logs, and then the rest. Only the end and the removal of a run delete data, so runs that end
meanwhile are read again, and those that are removed are left out.
"""

from collections.abc import Iterator

from meshflow.errors import StoreError
from meshflow.ids import RunId, workflow_of
from meshflow.protocol import wire
from meshflow.protocol.records import Batch, RunEnded, RunRecord
from meshflow.protocol.requests import Append, ListNodes, PutBlob, RegisterNode, RemoveDocument
from meshflow.store.export import Item, creations
from meshflow.store.mongo_collections import Bson
from meshflow.store.mongo_encoding import decode_run
from meshflow.store.mongo_removals import ids_of
from meshflow.store.mongo_requests import MongoRequests, chunk_of


class MongoExport:
    """An export of the tables on which `requests` are performed."""

    def __init__(self, requests: MongoRequests) -> None:
        self._tables = requests.tables
        self._requests = requests
        self._removed: set[RunId] = set()

    def items(self, *, is_snapshot: bool) -> Iterator[Item]:
        """All items."""
        records = self._records({})
        self._removed = {doc["_id"] for doc in self._tables["removals"].find({"kind": "all"})} - records.keys()
        yield from self._data(None)
        for run in [run for run, record in records.items() if record.parent is None and not record.state.is_final]:
            if not is_snapshot and any(
                isinstance(entry, RunEnded) for batch in self._log(run) for entry in batch.entries
            ):
                records |= self._records({"_id": {"$gte": run, "$lt": f"{run}0"}})
                yield RemoveDocument(run)
                yield from self._data(run)
        (nodes,) = self._requests.perform([ListNodes()])
        assert isinstance(nodes, tuple), nodes
        # Whom a node has reached is in no export, and a move compares two of them.
        yield from (RegisterNode(each.node, each.address, each.seen_at, each.name) for each in nodes)
        left = {doc["_id"] for doc in self._tables["runs"].find({}, fields=())}
        yield from creations(record for run, record in records.items() if workflow_of(run) in left)

    def _records(self, query: Bson) -> dict[RunId, RunRecord]:
        return {doc["_id"]: decode_run(doc) for doc in self._tables["runs"].find(query)}

    def _log(self, run: RunId) -> Iterator[Batch]:
        for doc, data in self._bodies("log", {"_id": {"$gte": {"run": run}, "$lt": {"run": f"{run}/"}}}):
            assert doc["_id"]["run"] == run, doc["_id"]
            yield wire.decode(Batch, data)

    def _data(self, run: RunId | None) -> Iterator[Item]:
        """All but the records, of one workflow run or of all."""
        query: Bson = {} if run is None else {"_id": ids_of(run)}
        yield from (Append(wire.decode(Batch, data)) for _, data in self._bodies("log", query))
        yield from (PutBlob(doc["_id"]["run"], doc["_id"]["key"], data) for doc, data in self._bodies("blobs", query))
        documents = self._tables["workflow-data"].find({}, fields=())
        for each in [run] if run else [RunId(str(doc["_id"])) for doc in documents]:
            if each not in self._removed and (document := self._requests.documents.export(each)):
                yield document
        yield from (chunk_of(doc, data) for doc, data in self._bodies("output", query))

    def _bodies(self, name: str, query: Bson) -> Iterator[tuple[Bson, bytes]]:
        table = self._tables[name]
        for doc in table.find(query, [("_id", 1)]):
            if workflow_of(doc["_id"]["run"]) in self._removed:
                continue
            try:
                yield doc, self._requests.data_of(doc)
            except StoreError:  # Its file is gone: it was replaced or removed meanwhile.
                yield from ((now, self._requests.data_of(now)) for now in table.find({"_id": doc["_id"]}))
