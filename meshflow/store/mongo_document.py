"""The document of a run in MongoDB, in Lightflow's layout: `_id` is the run, with the sections `meta` and `data`, and
`lastModified`. In addition, `tokens` contains the tokens of the latest extensions.

Every change is one conditional update of one document. If its conditions are not met, the document is read to find the
reason, which is the answer. If the conditions are met by then, the update is tried again.
"""

from collections.abc import Callable, Sequence
from typing import Any, TypeVar

from meshflow.errors import StoreUnavailable
from meshflow.ids import RunId, workflow_of
from meshflow.protocol.requests import CopyDocument, CreateDocument, ExtendField, GetField, Pickled, SetFields
from meshflow.store.document import (
    SECTIONS,
    Path,
    Tree,
    extend,
    find,
    items_to_set,
    no_document,
    path_to_get,
    sections_to_create,
    values_to_add,
)
from meshflow.store.mongo_collections import Bson, Files, Table, Write, document_id
from meshflow.store.mongo_encoding import (
    encode_tree,
    field_path,
    holds_no_file,
    path_conditions,
    references_in,
    section_of,
)
from meshflow.store.rules import MAX_TOKENS
from meshflow.store.values import LargeValueRef, Refusal, copy_tree

T = TypeVar("T")

TABLE = "workflow-data"

_MODIFIED: Bson = {"$currentDate": {"lastModified": True}}

_MAX_ATTEMPTS = 5
"""The maximum number of attempts, if others change the document between an update and the search for the reason why it
had no effect."""


class MongoDocuments:
    """Performs the requests about documents."""

    def __init__(self, table: Table, files: Files) -> None:
        self._table = table
        self._files = files

    def create(self, run: RunId, sections: dict[str, Tree], tokens: Sequence[str] = ()) -> bool:
        """Create a document, unless there is one. Returns True.

        Raises:
            Refusal: it is too large, or the run cannot have one.
        """
        head = self._head(run, tokens)
        self._with_files(run, sections, lambda doc: self._table.insert(head | doc) or None)
        return True

    def plain_write(self, request: CreateDocument | SetFields | ExtendField) -> Write | None:
        """The one write that usually performs a request, whose answer is then True; None: there is none.

        Raises:
            Refusal: a value needs a file, or the request is refused.
        """
        if isinstance(request, CreateDocument):
            doc = self._head(request.run, request.tokens) | encode_tree(sections_to_create(request), _refuse_file)
            return Write(TABLE, "insert", {}, doc)
        run = workflow_of(request.run)
        if isinstance(request, ExtendField):
            path, values = values_to_add(request)
            query, update = self._extension(request, path, encode_tree(values, _refuse_file))
            return Write(TABLE, "update", query, update) if values else None
        items = items_to_set(request)
        fields = {field_path(request.section, path): encode_tree(value, _refuse_file) for path, value in items}
        conditions = [*path_conditions(request.section, [path for path, _ in items]), *map(holds_no_file, fields)]
        return Write(TABLE, "update", self._query(run, conditions), {"$set": fields} | _MODIFIED) if fields else None

    def export(self, run: RunId) -> CreateDocument | None:
        """A whole document; None if there is none.

        Raises:
            StoreUnavailable: its large values are replaced all the time, or are missing.
        """
        for _ in range(_MAX_ATTEMPTS):
            doc = self._table.read({"_id": document_id(run)}, [*SECTIONS, "tokens"])
            if doc is None:
                return None
            missing: list[object] = []
            sections = {name: self._load_large_values(section_of(doc, name), missing) for name in SECTIONS}
            if not missing:
                return CreateDocument(run, sections, tuple(doc.get("tokens", ())))
        raise StoreUnavailable(f"the data store of run {run!r} cannot be read: its file {missing[0]} is missing")

    def get(self, request: GetField) -> tuple[bool, object]:
        """Answer GetField.

        Raises:
            Refusal: see the description of the request.
        """
        path, run = path_to_get(request), workflow_of(request.run)
        for _ in range(_MAX_ATTEMPTS):
            tree = self._read(run, request.section, [path])
            if tree is None:
                raise no_document(run)
            exists, value = find(tree, path)
            missing: list[object] = []
            value = self._load_large_values(value, missing)
            if not missing:
                return exists, value
            # Between the two reads, another program has overwritten the value and removed its file.
        raise Refusal(f"a large value in {request.key!r} cannot be read: its file {missing[0]} is missing")

    def set(self, request: SetFields) -> bool:
        """Answer SetFields.

        Raises:
            Refusal: see the description of the request.
        """
        items, run = items_to_set(request), workflow_of(request.run)
        paths = [path for path, _ in items]
        field_paths = [field_path(request.section, path) for path in paths]

        def change(values: list[object]) -> Bson | None:
            update = {"$set": dict(zip(field_paths, values, strict=True))} if field_paths else {}
            query = self._query(run, path_conditions(request.section, paths))
            return self._table.change(query, update | _MODIFIED, field_paths)

        for _ in range(_MAX_ATTEMPTS):
            before = self._with_files(run, [value for _, value in items], change)
            if before is not None:
                self._files.delete(references_in(section_of(before, request.section)))
                return True
            tree = self._read(run, request.section, paths)
            if tree is None:
                return False
            for path in paths:
                find(tree, path)
        raise _busy(run)

    def extend(self, request: ExtendField) -> bool:
        """Answer ExtendField.

        Raises:
            Refusal: see the description of the request.
        """
        (path, values), run = values_to_add(request), workflow_of(request.run)

        def change(docs: list[object]) -> bool | None:
            return self._table.update(*self._extension(request, path, docs)) or None

        for _ in range(_MAX_ATTEMPTS):
            if values and self._with_files(run, values, change) is not None:
                return True
            if self._table.update(self._query(run, [{"tokens": request.token}]), _MODIFIED):
                return True
            tree = self._read(run, request.section, [path])
            if tree is None:
                return False
            extend(tree, path, [])
            if not values:
                return True
        raise _busy(run)

    def copy(self, request: CopyDocument) -> bool:
        """Answer CopyDocument. Large values are copied one by one.

        Raises:
            Refusal: a large value is missing.
        """
        tree = self._read(request.source, "data", [[]])
        if tree is None:
            return False
        if self._table.read({"_id": document_id(request.run)}) is None:
            self.create(request.run, {"meta": {}, "data": tree})
        return True

    def remove(self, run: RunId) -> bool:
        """Remove a document. The caller must remove its files."""
        return self._table.remove({"_id": document_id(run)}) > 0

    # --- parts ---

    def _head(self, run: RunId, tokens: Sequence[str]) -> Bson:
        if (own_id := document_id(run)) is None:
            raise Refusal(f"run {run!r} cannot have a data store in MongoDB; expected an id of 24 hex digits")
        return {"_id": own_id, "tokens": [*tokens]} if tokens else {"_id": own_id}

    def _query(self, run: RunId, conditions: list[Bson]) -> Bson:
        return {"$and": [{"_id": document_id(run)}, *conditions]}

    def _extension(self, request: ExtendField, path: Path, docs: list[object]) -> tuple[Bson, Bson]:
        """The query and the update that add values in their stored form."""
        target = field_path(request.section, path)
        is_list = {"$or": [{target: {"$exists": False}}, {target: {"$type": "array"}}]}
        conditions: list[Bson] = [
            {"tokens": {"$ne": request.token}},
            is_list,
            *path_conditions(request.section, [path]),
        ]
        push = {target: {"$each": docs}, "tokens": {"$each": [request.token], "$slice": -MAX_TOKENS}}
        return self._query(workflow_of(request.run), conditions), {"$push": push} | _MODIFIED

    def _read(self, run: RunId, section: str, paths: Sequence[Path]) -> Tree | None:
        """A section of a document, reduced to the given paths, without its large values; None if there is no
        document."""
        document = self._table.read({"_id": document_id(run)}, [field_path(section, path[:1]) for path in paths])
        return None if document is None else section_of(document, section)

    def _with_files(self, run: RunId, tree: object, write: Callable[[Any], T | None]) -> T | None:
        """Store the large values of a tree, including those of another document, and write its form. If this write has
        no effect, the files are removed again.

        If the outcome of the write is unknown, the files stay, because the written form may refer to them.
        """
        references: list[str] = []

        def put_file(value: bytes | LargeValueRef) -> str:
            data = self._files.get(value.reference) if isinstance(value, LargeValueRef) else value
            if data is None:
                raise Refusal(f"a large value cannot be copied: its file is missing ({value!r})")
            references.append(self._files.put(run, "document", data))
            return references[-1]

        try:
            outcome = write(encode_tree(tree, put_file))
        except Refusal:
            self._files.delete(references)
            raise
        if outcome is None:
            self._files.delete(references)
        return outcome

    def _load_large_values(self, tree: object, missing: list[object]) -> object:
        """The tree with all its large values. References to missing files are added to `missing`."""

        def load(large: LargeValueRef) -> Pickled | bytes | None:
            data = self._files.get(large.reference)
            if data is None:
                missing.append(large.reference)
                return None
            return Pickled(data) if large.is_pickled else data

        return copy_tree(tree, (LargeValueRef,), load)


def _refuse_file(_: object) -> str:
    raise Refusal("a value needs a file")


def _busy(run: RunId) -> StoreUnavailable:
    return StoreUnavailable(f"the data store of run {run!r} is being changed by too many at once")
