"""The representation of MeshFlow's values in MongoDB: documents, queries and updates, as plain data.

Users read the document of a run with any MongoDB client, so native values are stored natively. Other values are marked
subdocuments:

    {"__meshflow_pickle__": bytes}                              a Pickled
    {"__meshflow_file__": id, "holds": "pickle" or "bytes"}     a large Pickled, or large bytes, in GridFS

Field names of MongoDB are more limited than the keys of a dict. If a name contains a dot, a NUL or a leading `$`, or is
one of these marks, this character becomes `%` and two digits. The same is done for a `%` that looks like such a code.
"""

import re
from collections.abc import Callable, Iterable
from typing import Any

from bson import ObjectId

from meshflow.protocol import wire
from meshflow.protocol.outcomes import RecordedFacts
from meshflow.protocol.records import RunRecord, State, Stop
from meshflow.protocol.requests import Pickled, UpdateRun
from meshflow.protocol.structs import replace
from meshflow.store.document import Path, Tree
from meshflow.store.mongo_collections import Bson
from meshflow.store.rules import LARGE_BYTES, PROGRESS, as_read, as_stored, escape_surrogates
from meshflow.store.values import LargeValueRef

PICKLE_MARK, FILE_MARK = "__meshflow_pickle__", "__meshflow_file__"

_TO_ESCAPE = re.compile(r"^\$|\.|\x00|%(?=25|24|2E|00|5F)|^_(?=_meshflow_(?:pickle|file)__$)")
_ESCAPED = re.compile(r"%(25|24|2E|00|5F)")


# --- names ---


def escape_field(name: str) -> str:
    """The field name for a key of a dict."""
    return _TO_ESCAPE.sub(lambda found: f"%{ord(found[0]):02X}", name)


def unescape_field(name: str) -> str:
    """The key of a dict for a field name."""
    return _ESCAPED.sub(lambda found: chr(int(found[1], 16)), name) if "%" in name else name


def field_path(section: str, path: Path) -> str:
    """The path of a value in the document, in the form for queries and updates."""
    return ".".join([section, *map(escape_field, path)])


# --- trees ---


def encode_tree(tree: object, put_file: Callable[[bytes | LargeValueRef], str]) -> Any:
    """The stored form of a tree. `put_file` stores a large value, or a copy of a stored one, and returns its id."""
    match tree:
        case dict():
            return {escape_field(name): encode_tree(item, put_file) for name, item in tree.items()}
        case list():
            return [encode_tree(item, put_file) for item in tree]
        case Pickled(data) if len(data) > LARGE_BYTES:
            return {FILE_MARK: put_file(data), "holds": "pickle"}
        case Pickled(data):
            return {PICKLE_MARK: data}
        case bytes() if len(tree) > LARGE_BYTES:
            return {FILE_MARK: put_file(tree), "holds": "bytes"}
        case LargeValueRef(is_pickled=is_pickled):
            return {FILE_MARK: put_file(tree), "holds": "pickle" if is_pickled else "bytes"}
        case _:
            return tree


def decode_tree(doc: Any) -> object:
    """The tree for a stored form, with a LargeValueRef for each value in GridFS."""
    match doc:
        case {"__meshflow_pickle__": data}:
            return Pickled(data)
        case {"__meshflow_file__": reference, "holds": holds}:
            return LargeValueRef(reference, is_pickled=holds == "pickle")
        case dict():
            return {unescape_field(name): decode_tree(item) for name, item in doc.items()}
        case list():
            return [decode_tree(item) for item in doc]
        case bool():
            return doc
        case int():
            return int(doc)  # 64-bit numbers are of a subclass.
        case ObjectId():  # Lightflow's reference to a pickle in GridFS.
            return LargeValueRef(doc, is_pickled=True)
        case _:
            return doc


def section_of(document: Bson, section: str) -> Tree:
    """The tree of a section, as far as the document was read."""
    tree = decode_tree(document.get(section, {}))
    return tree if isinstance(tree, dict) else {}


def references_in(tree: object) -> list[object]:
    """The references to the values in GridFS that belong to a tree."""
    match tree:
        case LargeValueRef(reference=reference):
            return [reference]
        case dict():
            return [reference for item in tree.values() for reference in references_in(item)]
        case list():
            return [reference for item in tree for reference in references_in(item)]
        case _:
            return []


# --- queries on documents ---


def path_conditions(section: str, paths: Iterable[Path]) -> list[Bson]:
    """Conditions that are true if every path leads through dicts only.

    Without them, an update would change lists by index and marked subdocuments by name, and fail for other values.
    """
    levels = {field_path(section, path[:depth]): None for path in paths for depth in range(1, len(path))}
    conditions: list[Bson] = []
    for level in levels:
        conditions += [
            {"$or": [{level: {"$exists": False}}, {level: {"$type": "object"}}]},
            {level: {"$not": {"$type": "array"}}},  # An array of objects also has the type "object".
            {f"{level}.{PICKLE_MARK}": {"$exists": False}},
            {f"{level}.{FILE_MARK}": {"$exists": False}},
        ]
    return conditions


def holds_no_file(field: str) -> Bson:
    """A condition that is false if the value of a field may refer to files."""
    is_pickle = {f"{field}.{PICKLE_MARK}": {"$exists": True}}
    is_tree = {field: {"$type": "object"}, "$nor": [is_pickle]}
    return {"$nor": [is_tree, {field: {"$type": "array"}}, {field: {"$type": "objectId"}}]}


# --- run records ---


def encode_run(record: RunRecord) -> Bson:
    """The stored form of a run record: the record as it was created, encoded, and separate fields for values that
    change, are displayed, or are used in searches."""
    doc: Bson = {"_id": record.run, "name": record.name, "queue": record.queue}
    doc |= {name: getattr(record, name) for name in ("workflow", "parent", "created_at", "start_at", *PROGRESS)}
    doc |= {"state": record.state.value, "stop": record.stop.value}
    doc |= {name: escape_surrogates(doc[name]) for name in ("name", "reason", "stop_reason")}
    if record.folders:
        doc["folders"] = [*map(escape_surrogates, record.folders)]
    return doc | {"created": wire.encode(as_stored(record))}


def decode_run(doc: Bson) -> RunRecord:
    """The run record for a stored form."""
    changes = {name: decode_tree(doc[name]) for name in PROGRESS}
    changes |= {"state": State(doc["state"]), "stop": Stop(doc["stop"])}
    if "stopped_by" in doc:
        changes["stopped_by"] = doc["stopped_by"]
    for name in ("_facts", "_stop_facts"):
        if name in doc:
            changes[name] = doc[name] and wire.decode(RecordedFacts, doc[name])
    return replace(as_read(wire.decode(RunRecord, doc["created"])), **changes)


def run_changes(request: UpdateRun) -> Bson:
    """The fields that an update sets, except `started_at`."""
    values = {name: getattr(request, name) for name in ("epoch", "owner", "ended_at", "total", "done")}
    values["state"] = request.state and request.state.value
    values["reason"] = request.reason and escape_surrogates(request.reason)
    values["_facts"] = request.facts and wire.encode(request.facts)
    return {name: value for name, value in values.items() if value is not None}
