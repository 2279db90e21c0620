"""Documents in the embedded store: one row for each top-level key of a section, and separate rows for large values.

So `set("a.b", …)` rewrites only `a`, and a large value is written only once. Within a transaction, each key is read
once and written once at the end. So a batch with many pushes to one list rewrites it once.

In a stored tree, every Pickled starts with a byte for its meaning, so that pickles of users cannot be confused with
references to large values.
"""

import sqlite3
from collections.abc import Sequence
from functools import partial

from meshflow.errors import PeerError
from meshflow.ids import RunId, workflow_of
from meshflow.protocol import wire
from meshflow.protocol.requests import CopyDocument, CreateDocument, ExtendField, GetField, Pickled, SetFields
from meshflow.protocol.structs import Struct
from meshflow.store.document import (
    SECTIONS,
    Tree,
    assign,
    extend,
    find,
    items_to_set,
    no_document,
    path_to_get,
    values_to_add,
)
from meshflow.store.rules import LARGE_BYTES, MAX_TOKENS
from meshflow.store.sqlite_file import Statements
from meshflow.store.values import LargeValueRef, copy_tree

_INLINE, _LARGE_PICKLED, _LARGE_BYTES = b"p", b"P", b"B"
_REFERENCE_BYTES = 8


class _Field(Struct, frozen=False):
    """A top-level key in its current state within this transaction."""

    tree: Tree
    """`{key: value}`, or empty if the key is not set. This is the section, reduced to this key."""
    stored: dict[int, None]
    """The large values to which the row of this key refers."""
    is_changed: bool = False


class SqliteDocuments(Statements):
    """Performs the requests about documents, within the transaction that the owner of this object has begun.
    `write_back` must be called before the commit, and `clear_cache` after it."""

    def __init__(self, connection: sqlite3.Connection) -> None:
        self._connection = connection
        self._fields: dict[tuple[RunId, str, str], _Field] = {}

    def create(self, run: RunId, sections: dict[str, Tree], tokens: Sequence[str] = ()) -> bool:
        """Create a document, unless there is one. Returns True."""
        if self._change("INSERT INTO documents VALUES (?) ON CONFLICT DO NOTHING", run):
            for section, tree in sections.items():
                for key, value in tree.items():
                    self._fields[run, section, key] = _Field({key: value}, {}, is_changed=True)
            for token in tokens:
                self._record_token(run, token)
        return True

    def export(self, run: RunId) -> CreateDocument:
        """An existing document as it was committed."""
        sections = {section: self._load_large_values(self._section(run, section)) for section in SECTIONS}
        self.clear_cache()
        tokens = self._select("SELECT token FROM tokens WHERE run = ? ORDER BY number", run)
        return CreateDocument(run, sections, tuple(str(token) for (token,) in tokens))

    def get(self, request: GetField) -> tuple[bool, object]:
        """Answer GetField.

        Raises:
            Refusal: see the description of the request.
        """
        path, run = path_to_get(request), workflow_of(request.run)
        if not self._exists(run):
            raise no_document(run)
        if not path:
            return True, self._load_large_values(self._section(run, request.section))
        exists, value = find(self._field(run, request.section, path[0]).tree, path)
        return exists, self._load_large_values(value)

    def set(self, request: SetFields) -> bool:
        """Answer SetFields.

        Raises:
            Refusal: see the description of the request.
        """
        items, run = items_to_set(request), workflow_of(request.run)
        if not self._exists(run):
            return False
        fields = [self._field(run, request.section, path[0]) for path, _ in items]
        for (path, _), field in zip(items, fields, strict=True):
            find(field.tree, path)
        for (path, value), field in zip(items, fields, strict=True):
            assign(field.tree, path, value)
            field.is_changed = True
        return True

    def extend(self, request: ExtendField) -> bool:
        """Answer ExtendField.

        Raises:
            Refusal: see the description of the request.
        """
        (path, values), run = values_to_add(request), workflow_of(request.run)
        if not self._exists(run):
            return False
        if self._select("SELECT 1 FROM tokens WHERE run = ? AND token = ?", run, request.token):
            return True
        field = self._field(run, request.section, path[0])
        extend(field.tree, path, values)
        if values:
            field.is_changed = True
            self._record_token(run, request.token)
        return True

    def copy(self, request: CopyDocument) -> bool:
        """Answer CopyDocument. Large values are copied within the database, one by one."""
        run, source = request.run, request.source
        if not self._exists(source):
            return False
        if self._change("INSERT INTO documents VALUES (?) ON CONFLICT DO NOTHING", run):
            for key, value in self._section(source, "data").items():
                copied = copy_tree(value, (LargeValueRef,), partial(self._copy_large, run))
                self._fields[run, "data", key] = _Field({key: copied}, {}, is_changed=True)
        return True

    def remove(self, run: RunId) -> bool:
        """Remove a document with all its data."""
        existed = self.unlink(run)
        for table in ("fields", "large_values", "tokens"):
            self._connection.execute(f"DELETE FROM {table} WHERE run = ?", (run,))
        return existed

    def unlink(self, run: RunId) -> bool:
        """Make a document unreachable. The caller must remove its data."""
        for key in [key for key in self._fields if key[0] == run]:
            del self._fields[key]
        return self._change("DELETE FROM documents WHERE run = ?", run)

    def write_back(self) -> None:
        """Write the changed keys."""
        for (run, section, key), field in self._fields.items():
            if field.is_changed:
                self._write(run, section, key, field)

    def clear_cache(self) -> None:
        """Drop the cached data, because another process may change it from now on."""
        self._fields.clear()

    # --- rows ---

    def _exists(self, run: RunId) -> bool:
        return bool(self._select("SELECT 1 FROM documents WHERE run = ?", run))

    def _field(self, run: RunId, section: str, key: str) -> _Field:
        field = self._fields.get((run, section, key))
        if field is None:
            rows = self._select("SELECT value FROM fields WHERE run = ? AND section = ? AND key = ?", run, section, key)
            field = self._read(key, rows[0][0]) if rows else _Field({}, {})
            self._fields[run, section, key] = field
        return field

    def _section(self, run: RunId, section: str) -> Tree:
        rows = self._select("SELECT key FROM fields WHERE run = ? AND section = ? ORDER BY rowid", run, section)
        keys: dict[object, None] = dict.fromkeys(key for (key,) in rows)
        keys.update(
            dict.fromkeys(
                key for field_run, field_section, key in self._fields if (field_run, field_section) == (run, section)
            )
        )
        tree: Tree = {}
        for key in keys:
            tree.update(self._field(run, section, str(key)).tree)
        return tree

    def _read(self, key: str, row: object) -> _Field:
        assert isinstance(row, bytes), f"field {key!r} is {row!r}"
        stored: dict[int, None] = {}
        return _Field({key: copy_tree(wire.decode_value(row), (Pickled,), partial(_decode, stored))}, stored)

    def _write(self, run: RunId, section: str, key: str, field: _Field) -> None:
        used: dict[int, None] = {}
        tree = copy_tree(field.tree[key], (Pickled, bytes, LargeValueRef), partial(self._encode, run, used))
        self._connection.execute(
            "INSERT INTO fields VALUES (?, ?, ?, ?)"
            " ON CONFLICT (run, section, key) DO UPDATE SET value = excluded.value",
            (run, section, key, wire.encode_value(tree)),
        )
        unused = [(reference,) for reference in field.stored if reference not in used]
        self._connection.executemany("DELETE FROM large_values WHERE id = ?", unused)

    def _record_token(self, run: RunId, token: str) -> None:
        ((latest,),) = self._select("SELECT coalesce(max(number), 0) FROM tokens WHERE run = ?", run)
        self._connection.execute("INSERT INTO tokens VALUES (?, ?, ?)", (run, latest + 1, token))
        oldest = latest + 1 - MAX_TOKENS
        self._connection.execute("DELETE FROM tokens WHERE run = ? AND number <= ?", (run, oldest))

    # --- large values ---

    def _encode(self, run: RunId, used: dict[int, None], leaf: object) -> object:
        """The stored form of a leaf. A large value that is not in the store yet is added."""
        match leaf:
            case Pickled(data) if len(data) > LARGE_BYTES:
                return _reference(_LARGE_PICKLED, self._put_large(run, data), used)
            case Pickled(data):
                return Pickled(_INLINE + data)
            case bytes() if len(leaf) > LARGE_BYTES:
                return _reference(_LARGE_BYTES, self._put_large(run, leaf), used)
            case LargeValueRef(reference=int(reference), is_pickled=is_pickled):
                return _reference(_LARGE_PICKLED if is_pickled else _LARGE_BYTES, reference, used)
            case _:
                return leaf

    def _put_large(self, run: RunId, data: bytes) -> int:
        cursor = self._connection.execute("INSERT INTO large_values (run, data) VALUES (?, ?)", (run, data))
        assert cursor.lastrowid is not None
        return cursor.lastrowid

    def _copy_large(self, run: RunId, large: LargeValueRef) -> LargeValueRef:
        statement = "INSERT INTO large_values (run, data) SELECT ?, data FROM large_values WHERE id = ?"
        cursor = self._connection.execute(statement, (run, large.reference))
        if not cursor.rowcount:
            raise PeerError(f"a field names a large value that is not there: {large.reference!r}")
        return LargeValueRef(cursor.lastrowid, large.is_pickled)

    def _load_large(self, large: LargeValueRef) -> Pickled | bytes:
        for (data,) in self._select("SELECT data FROM large_values WHERE id = ?", large.reference):
            if isinstance(data, bytes):
                return Pickled(data) if large.is_pickled else data
        raise PeerError(f"a field names a large value that is not there: {large.reference!r}")

    def _load_large_values(self, tree: object) -> object:
        """A copy of the tree with all large values in it."""
        return copy_tree(tree, (LargeValueRef,), self._load_large)


def _reference(kind: bytes, reference: int, used: dict[int, None]) -> Pickled:
    used[reference] = None
    return Pickled(kind + reference.to_bytes(_REFERENCE_BYTES, "big"))


def _decode(stored: dict[int, None], leaf: Pickled) -> Pickled | LargeValueRef:
    """The leaf for a stored form. A large value is added to `stored`."""
    if leaf.data[:1] == _INLINE:
        return Pickled(leaf.data[1:])
    reference = int.from_bytes(leaf.data[1:], "big")
    stored[reference] = None
    return LargeValueRef(reference, is_pickled=leaf.data[:1] == _LARGE_PICKLED)
