"""The implementation of each request in MongoDB.

    runs            by run; the original record, and separately the fields that are searched, shown or changed
    log             by {run, seq}; a batch, encoded
    blobs           by {run, key}
    output          by {run, task, attempt, stream, offset}
    workflow-data   by run, as an ObjectId: the documents (`mongo_document.py`)
    nodes           by node
    store           one document (`mongo_marker.py`)
    removals        by run: removed runs whose data still exists, and notes about orphans (`mongo_removals.py`)

An `_id` with several fields is compared field by field, in this order. So MongoDB's own index on `_id` is enough for
all searches except those for runs. Large contents are in `data`, or in a GridFS file that `file` names.

Most requests usually need one *plain write*, and consecutive ones are sent together. If such a write fails, it has
changed nothing and the later ones are not performed. Then its request is performed in full, and the others follow.
"""

import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, suppress
from itertools import chain, groupby, islice, pairwise
from typing import Any, assert_never

from meshflow.errors import StoreError, StoreUnavailable
from meshflow.ids import NodeId, RunId, workflow_of
from meshflow.protocol import wire
from meshflow.protocol.catalog import GENERATIONS
from meshflow.protocol.records import Batch, RunRecord, Stop
from meshflow.protocol.requests import (
    Answer,
    Append,
    AskStop,
    CopyBlob,
    CopyDocument,
    CreateDocument,
    CreateRun,
    CreateScheduled,
    ExtendField,
    FindFile,
    ForgetNode,
    GetBlob,
    GetField,
    ListNodes,
    ListRuns,
    LoadRun,
    PauseRun,
    PutBlob,
    PutFile,
    Reach,
    ReadLog,
    ReadOutput,
    Refused,
    RegisterNode,
    RemoveDocument,
    RemoveNodes,
    RemoveOrphans,
    RemoveRun,
    Request,
    SetFields,
    Sweep,
    UpdateRun,
    WriteOutput,
)
from meshflow.protocol.structs import replace
from meshflow.store.base import Asks, perform_with_follow_ups
from meshflow.store.document import items_to_set, new_section, sections_to_create
from meshflow.store.mongo_collections import TOUCH, Bson, Files, Table, Write
from meshflow.store.mongo_document import MongoDocuments
from meshflow.store.mongo_encoding import decode_run, encode_run, run_changes
from meshflow.store.mongo_pipeline import MongoPipeline
from meshflow.store.mongo_removals import MongoRemovals, ids_of
from meshflow.store.rules import (
    CALL_BLOBS,
    LIST_BLOBS,
    OPEN_STATES,
    SWEEP_ROWS,
    VALUE_BLOBS,
    code_fields,
    escape_surrogates,
    listed_keys,
    log_answer,
    order_of_output,
    outranked_by,
    with_pause,
)
from meshflow.store.values import Refusal, check_blob

_MAX_WRITES = 128
"""In one command. A server that is slow at a longer one would be taken for unreachable, each time that it is sent."""

_INLINE_BYTES = 8 * 1024 * 1024
"""Larger bodies are stored in GridFS, because MongoDB's documents are limited to 16 MB."""

_MAX_SEQ = 2**63 - 1

_BlobName = tuple[RunId, str]
"""The workflow run and the key."""

_READS = (LoadRun, ListRuns, ReadLog, GetBlob, GetField, ReadOutput, ListNodes)


def is_read(request: Request) -> bool:
    """Whether a request writes nothing."""
    return isinstance(request, _READS) or (isinstance(request, CopyBlob) and request.run == request.source)


class MongoRequests:
    """Performs requests on collections and files."""

    def __init__(self, tables: Mapping[str, Table], files: Files, pipeline: MongoPipeline) -> None:
        self.tables = tables
        self.pipeline = pipeline
        self._runs, self._log, self._blobs = tables["runs"], tables["log"], tables["blobs"]
        self._output, self._nodes = tables["output"], tables["nodes"]
        self._files = files
        self.documents = MongoDocuments(tables["workflow-data"], files)
        """Performs the requests about documents. It is also used for documents without runs."""
        self._removals = MongoRemovals(tables, files, self.documents)

    def perform(self, requests: Sequence[Request]) -> list[Answer]:
        """Perform `requests` in order, and return the answers."""
        repeated = _repeated_creations(requests)
        answers = self._answers([request for index, request in enumerate(requests) if index not in repeated])
        return [False if index in repeated else next(answers) for index in range(len(requests))]

    def perform_asks(self, asks: Asks) -> list[list[Answer]]:
        """The same for several lists of requests, each with the requests that may follow it."""
        answers: list[list[Answer]] = []
        for has_follow_ups, group in groupby(asks, key=lambda ask: bool(ask[1])):
            if has_follow_ups:
                answers += [self._perform_ask(*ask) for ask in group]
            else:
                lists = [requests for requests, _ in group]
                together = iter(self.perform([request for requests in lists for request in requests]))
                answers += [list(islice(together, len(requests))) for requests in lists]
        return answers

    def plain_writes(self, requests: Sequence[Request]) -> list[Write] | None:
        """A plain write for each request, if one command is likely to perform them all; otherwise None. A run often
        exists already, and the fields of a section are better set together."""
        may_merge = any(first == second for first, second in pairwise(map(_kind, requests)))
        if len(requests) > _MAX_WRITES or may_merge or any(isinstance(each, CreateRun) for each in requests):
            return None
        writes = []
        for request in requests:
            if (write := self._plain_write(request)) is None:
                return None
            writes.append(write)
        return writes

    def _perform_ask(self, requests: Sequence[Request], then: Sequence[Request]) -> list[Answer]:
        answers = chain(self._answers(requests), self._answers(then))
        return perform_with_follow_ups(lambda _: next(answers), requests, then)

    def _answers(self, requests: Sequence[Request]) -> Iterator[Answer]:
        """The answers. After an append or a creation that is not True, nothing happens until the next one is taken."""
        waiting: list[Request] = []
        for _, found in groupby(requests, key=_kind):
            group: list[Any] = list(found)
            if len(group) > 1:
                yield from self._pipelined(waiting)
                yield from self._merged(group)
                waiting = []
            else:
                waiting += group
        yield from self._pipelined(waiting)

    def _merged(self, requests: Sequence[Any]) -> Sequence[Answer]:
        """The answers to requests of one `_kind`."""
        match requests[0]:
            case SetFields():
                return self._set_all(requests)
            case GetBlob():
                return self._get_blobs(requests)
            case _:
                return self._have_blobs(requests)

    def _pipelined(self, requests: Sequence[Request]) -> Iterator[Answer]:
        planned = [(request, self._plain_write(request)) for request in requests]
        for is_plain, found in groupby(planned, key=lambda pair: pair[1] is not None):
            group = list(found)
            writes = [write for _, write in group if write is not None]
            done, window = 0, len(writes)
            while done < len(group):
                sent = writes[done : done + min(window, _MAX_WRITES)]
                count = self.pipeline.write(sent) if is_plain else 0
                yield from [True] * count
                done += count
                window = 2 * count + 1  # So that many failures do not send the rest again and again.
                if count < len(sent) or not is_plain:
                    yield self._perform(group[done][0])
                    done += 1

    def _plain_write(self, request: Request) -> Write | None:
        """The one write that usually performs a request, whose answer is then True; None: there is none."""
        with suppress(Refusal):
            match request:
                case Append(batch) if len(data := wire.encode(batch, is_sound=True)) <= _INLINE_BYTES:
                    return Write("log", "insert", {}, self._entry(batch, data))
                case UpdateRun(code=None):
                    return Write("runs", "update", *_run_update(request, request.started_at))
                case CreateDocument() | SetFields() | ExtendField():
                    return self.documents.plain_write(request)
                case WriteOutput(data=data) if len(data) <= _INLINE_BYTES:
                    return Write("output", "insert", {}, self._output_doc(request))
                case PutBlob(run, key, data) if len(data) <= _INLINE_BYTES:
                    check_blob(key, data)
                    doc = self._blob(workflow_of(run), key, data)
                    return Write("blobs", "put", {"_id": doc["_id"], "file": {"$exists": False}}, doc)
                case CreateRun(record, blobs, None) if not blobs and not _creates_generation(request):
                    return Write("runs", "insert", {}, encode_run(_checked(record)))
                case RegisterNode(node):
                    return Write("nodes", "put", {"_id": node}, _node_doc(request))
        return None

    def _set_all(self, requests: Sequence[SetFields]) -> list[Answer]:
        """Set the fields of one section with a single write, unless a request is refused or their keys overlap."""
        items = {key: value for request in requests for key, value in request.items.items()}
        with suppress(Refusal):
            for request in requests:
                if any(items[key] is not value for key, value in request.items.items()):
                    items_to_set(request)  # A value that a later one replaces may be invalid.
            return [self.documents.set(replace(requests[0], items=items))] * len(requests)
        return list(self._pipelined(requests))

    def _perform(self, request: Request) -> Answer:
        try:
            return self._answer(request)
        except Refusal as problem:
            return Refused(str(problem))

    def _answer(self, request: Request) -> Answer:
        match request:
            case UpdateRun():
                return self._update(request)
            case LoadRun(run):
                return next((decode_run(doc) for doc in self._runs.find({"_id": run})), None)
            case ReadLog():
                return self._read_log(request)
            case GetBlob():
                return self._get_blobs([request])[0]
            case Append(batch):
                return self._append(batch)
            case WriteOutput():
                self._output.add(self._output_doc(request))
                return True
            case PutBlob(run, key, data):
                return self._put_blob(workflow_of(run), key, data)
            case CopyBlob() if is_read(request):
                return self._have_blobs([request])[0]
            case CopyBlob(run, source, key):
                (blob,) = self._get_blobs([GetBlob(source, key)])
                return isinstance(blob, bytes) and self._put_blob(run, key, blob)
            case CopyDocument():
                return self.documents.copy(request)
            case CreateDocument(run, tokens=tokens):
                return self.documents.create(run, sections_to_create(request) or {}, tokens)
            case GetField():
                return self.documents.get(request)
            case SetFields():
                return self.documents.set(request)
            case ExtendField():
                return self.documents.extend(request)
            case CreateRun():
                return self._create(request)
            case CreateScheduled():
                return self._create_scheduled(request)
            case ListRuns():
                return self._list(request)
            case AskStop():
                return self._ask_stop(request)
            case PauseRun():
                return self._pause(request)
            case RemoveDocument(run):
                return self._remove_document(run)
            case ReadOutput():
                return self._read_output(request)
            case RegisterNode():
                self._nodes.put(_node_doc(request))
                return True
            case ForgetNode(node):
                self._nodes.update({"_id": node}, {"$set": {"address": ""}})
                return True
            case ListNodes(since):
                found = self._nodes.find({"seen_at": {"$gte": since}}, [("_id", 1)])
                return tuple(_node_of(doc) for doc in found)
            case RemoveRun(run, output_only, ended_at):
                return self._removals.remove_output(run) if output_only else self._removals.remove(run, ended_at)
            case RemoveOrphans():
                return self._removals.remove_orphans(request)
            case RemoveNodes(before):
                return self._nodes.remove({"seen_at": {"$lt": before}})
            case Sweep():
                return self._removals.sweep()
            case PutFile() | FindFile():
                return False
            case _:
                assert_never(request)

    # --- runs ---

    def _create(self, request: CreateRun) -> bool:
        sections = sections_to_create(request)
        record = _checked(request.record)
        for key, data in request.blobs.items():
            check_blob(key, data)
        if self._runs.update({"_id": record.run}, TOUCH):
            return False
        run = workflow_of(record.run)
        self.perform([PutBlob(run, key, data) for key, data in request.blobs.items()])
        if sections is not None:
            self.documents.create(run, sections)
        if self._runs.insert(encode_run(record)):
            return True
        self._runs.update({"_id": record.run}, TOUCH)
        return False

    def _create_scheduled(self, request: CreateScheduled) -> bool:
        """Create the run of a schedule, and then update the schedule. If a node dies in between, the next one finds the
        existing run. The run is only created twice if a node pauses in between until the run has ended and was
        removed."""
        if not self._runs.update({"_id": request.schedule, "epoch": {"$lt": request.at}}, TOUCH):
            return False
        is_new = self._create(CreateRun(request.record, {}))
        self._update(UpdateRun(request.schedule, request.at, ended_at=float(request.at)))
        return is_new

    def _list(self, request: ListRuns) -> tuple[RunRecord, ...]:
        conditions: list[Bson] = []
        if request.is_open is not None:
            conditions.append({"state": {"$in" if request.is_open else "$nin": list(OPEN_STATES)}})
        if request.workflows_only:
            conditions.append({"parent": None})
        if request.before is not None:
            conditions.append({"created_at": {"$lt": request.before}})
        if request.starts_before is not None:
            is_due = [{"start_at": None}, {"start_at": {"$lt": request.starts_before}}]
            conditions.append({"$or": [*is_due, {"stop": {"$ne": Stop.NONE.value}}, {"owner": {"$ne": None}}]})
        if request.begins is not None:
            conditions.append({"_id": {"$gte": request.begins, "$lt": request.begins + chr(sys.maxunicode)}})
        if request.folders is not None:
            conditions.append({"folders": {"$in": [*map(escape_surrogates, request.folders)]}})
        for name, wanted in (("parent", request.parent), ("workflow", request.workflow)):
            if wanted is not None:
                conditions.append({name: wanted})
        if request.limit == 0:  # For MongoDB, 0 means no limit.
            return ()
        query = {"$and": conditions} if conditions else {}
        found = self._runs.find(query, [("created_at", -1), ("_id", -1)], request.limit or 0)
        return tuple(decode_run(doc) for doc in found)

    def _update(self, request: UpdateRun) -> bool:
        if request.code is not None and (doc := self._runs.read({"_id": request.run}, ["created"])):
            query, update = _run_update(request, None)
            record = replace(wire.decode(RunRecord, doc["created"]), **code_fields(request.code))
            update["$set"]["created"] = wire.encode(record)
            return self._runs.update(query, update)
        is_started = request.started_at is not None and self._runs.update(*_run_update(request, request.started_at))
        return is_started or self._runs.update(*_run_update(request, None))

    def _pause(self, request: PauseRun) -> bool:
        query = {"_id": request.run, "state": {"$in": list(OPEN_STATES)}}
        doc = self._runs.read(query, ["created"])
        if doc is None:
            return False
        changed = wire.encode(with_pause(wire.decode(RunRecord, doc["created"]), request))
        return self._runs.update(query, {"$set": {"created": changed}, **TOUCH})

    def _ask_stop(self, request: AskStop) -> bool:
        query = {"_id": request.run, "state": {"$in": list(OPEN_STATES)}}
        lower = {"stop": {"$in": list(outranked_by(request.stop))}}
        stop_fields: Bson = {"stop": request.stop.value, "stop_reason": escape_surrogates(request.reason)}
        stop_fields["stopped_by"] = escape_surrogates(request.user)
        stop_fields["_stop_facts"] = request.facts and wire.encode(request.facts)
        if self._runs.update({**query, **lower}, {"$set": stop_fields, **TOUCH}):
            return True
        return self._runs.update(query, TOUCH)

    def _remove_document(self, run: RunId) -> bool:
        is_removed = self.documents.remove(run)
        self._files.delete_all(run, "document")
        values, arguments, lists = (
            {"_id": {"$gte": {"run": run, "key": low}, "$lt": {"run": run, "key": high}}}
            for low, high in (VALUE_BLOBS, CALL_BLOBS, LIST_BLOBS)
        )
        listed = [{"run": run, "key": key} for doc in self._blobs.find(lists) for key in listed_keys(self.data_of(doc))]
        queries: list[Bson] = [
            {"_id": {"$in": listed[at : at + SWEEP_ROWS]}} for at in range(0, len(listed), SWEEP_ROWS)
        ]
        queries.append({"$or": [values, arguments]})  # The lists go last, so that a repeated request finds them.
        for query in queries:
            self._files.delete([doc["file"] for doc in self._blobs.find({**query, "file": {"$exists": True}})])
            self._blobs.remove(query)
        return is_removed

    # --- log ---

    def _append(self, batch: Batch) -> bool:
        doc = self._entry(batch, wire.encode(batch, is_sound=True))
        return self._log.insert(doc) or self._is_same_entry(doc)

    def _entry(self, batch: Batch, data: bytes) -> Bson:
        head = {"_id": {"run": batch.run, "seq": batch.seq}, "token": batch.token, "at": batch.at}
        return head | self._body(workflow_of(batch.run), "log", data)

    def _is_same_entry(self, doc: Bson) -> bool:
        """Whether the existing entry at this position is the same one. This happens if the answer to an earlier attempt
        was lost."""
        existing = self._log.change({"_id": doc["_id"]}, TOUCH, ["token", "file"])
        if existing is None:
            raise StoreUnavailable(f"the log entry {doc['_id']} was there and is not; its run is being removed")
        if "file" in doc:
            self._files.delete([doc["file"]])
        return bool(existing["token"] == doc["token"])

    def _read_log(self, request: ReadLog) -> tuple[Batch, ...]:
        since, end = ({"run": request.run, "seq": seq} for seq in (request.since, _MAX_SEQ))
        with closing(self._log.find({"_id": {"$gte": since, "$lt": end}}, [("_id", 1)])) as docs:
            return log_answer(((wire.decode(Batch, data), len(data)) for data in map(self.data_of, docs)), request)

    # --- blobs and output ---

    def _get_blobs(self, requests: Sequence[GetBlob]) -> list[Answer]:
        """For blobs with a limit, the sizes are read first."""
        limited = [_blob_name(each) for each in requests if each.max_bytes is not None]
        sizes = {name: doc["bytes"] for name, doc in self._read_blobs(limited, ["bytes"]).items()}
        unread: dict[GetBlob, Answer] = {}
        for request in requests:
            size_bytes = sizes.get(_blob_name(request))
            if request.max_bytes is None:
                continue
            if size_bytes is None:
                unread[request] = None
            elif size_bytes > request.max_bytes:
                unread[request] = Refused(f"the blob has {size_bytes} bytes, more than {request.max_bytes}")
        docs = self._read_blobs([_blob_name(each) for each in requests if each not in unread], ["data", "file"])
        found = {name: self.data_of(doc) for name, doc in docs.items()}
        return [unread[each] if each in unread else found.get(_blob_name(each)) for each in requests]

    def _read_blobs(self, names: Sequence[_BlobName], fields: Sequence[str] = ()) -> dict[_BlobName, Bson]:
        docs = self._blobs.read_all([{"run": run, "key": key} for run, key in names], fields)
        return {(doc["_id"]["run"], doc["_id"]["key"]): doc for doc in docs}

    def _put_blob(self, run: RunId, key: str, data: bytes) -> bool:
        check_blob(key, data)
        before = self._blobs.put(self._blob(run, key, data), ["file"])
        if before is not None and "file" in before:
            self._files.delete([before["file"]])
        return True

    def _have_blobs(self, requests: Sequence[CopyBlob]) -> list[bool]:
        found = self._read_blobs([(each.run, each.key) for each in requests])
        return [(each.run, each.key) in found for each in requests]

    def _blob(self, run: RunId, key: str, data: bytes) -> Bson:
        return {"_id": {"run": run, "key": key}, **self._body(run, "blob", data)}

    def _output_doc(self, chunk: WriteOutput) -> Bson:
        key = {"run": chunk.run, "task": escape_surrogates(chunk.task), "attempt": chunk.attempt}
        key |= {"stream": chunk.stream, "offset": chunk.offset}
        return {"_id": key, "at": chunk.at, **self._body(workflow_of(chunk.run), "output", chunk.data)}

    def _read_output(self, request: ReadOutput) -> tuple[WriteOutput, ...]:
        query: Bson = {"_id": ids_of(request.run)}
        if request.task is not None:
            query["_id.task"] = escape_surrogates(request.task)
        if request.attempt is not None:
            query["_id.attempt"] = request.attempt
        found = [chunk_of(doc, self.data_of(doc)) for doc in self._output.find(query)]
        return tuple(sorted(found, key=order_of_output))

    def _body(self, run: RunId, kind: str, data: bytes) -> Bson:
        """The stored form of bytes that may be too large for a document."""
        body: Bson = {"data": data} if len(data) <= _INLINE_BYTES else {"file": self._files.put(run, kind, data)}
        return {"bytes": len(data), **body}

    def data_of(self, doc: Bson) -> bytes:
        """The bytes of a log entry, blob or output. Raises StoreError if their file is missing."""
        if "data" in doc:
            return bytes(doc["data"])
        data = self._files.get(doc["file"])
        if data is None:
            raise StoreError(f"the file {doc['file']} of {doc['_id']} is missing; was it removed by another program?")
        return data


def _kind(request: Request) -> object:
    """The same for requests that can become one: those that set fields of a section, those that read blobs, and those
    that look for blobs."""
    if isinstance(request, SetFields):
        return workflow_of(request.run), request.section
    if isinstance(request, GetBlob):
        return GetBlob
    return CopyBlob if isinstance(request, CopyBlob) and is_read(request) else object()


def _blob_name(request: GetBlob) -> _BlobName:
    return workflow_of(request.run), request.key


def _creates_generation(request: CreateRun) -> bool:
    """Each result for the cache comes with such a request, and its generation nearly always exists."""
    return request.record.parent == GENERATIONS.parent


def _repeated_creations(requests: Sequence[Request]) -> set[int]:
    """The positions of the requests that create a generation which exists after an earlier one of them."""
    existing: set[RunId] = set()
    repeated = set()
    for index, request in enumerate(requests):
        if isinstance(request, RemoveRun):
            existing.clear()
        elif isinstance(request, CreateRun) and _creates_generation(request):
            if request.record.run in existing:
                repeated.add(index)
            existing.add(request.record.run)
    return repeated


def _run_update(request: UpdateRun, started_at: float | None) -> tuple[Bson, Bson]:
    """The query and the update. With `started_at`, they are for a run that has not started."""
    query: Bson = {"_id": request.run, "epoch": {"$lte": request.epoch}}
    changes = run_changes(request)
    if started_at is not None:
        query["started_at"], changes["started_at"] = None, started_at
    return query, {"$set": changes, **TOUCH}


def _checked(record: RunRecord) -> RunRecord:
    return replace(record, arguments=new_section(record.arguments, "arguments"))


def chunk_of(doc: Bson, data: bytes) -> WriteOutput:
    """The output in a document with these bytes."""
    key = doc["_id"]
    return WriteOutput(key["run"], key["task"], int(key["attempt"]), key["stream"], int(key["offset"]), data, doc["at"])


def _node_doc(request: RegisterNode) -> Bson:
    fields = {"address": request.address, "seen_at": request.seen_at, "name": escape_surrogates(request.name)}
    return {"_id": request.node, **fields, "reach": int(request.reach)}


def _node_of(doc: Bson) -> RegisterNode:
    reach = Reach(doc.get("reach", Reach.MESH))
    return RegisterNode(NodeId(doc["_id"]), doc["address"], doc["seen_at"], doc.get("name", ""), reach)
