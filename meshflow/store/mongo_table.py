"""The MongoDB operations that MeshFlow uses, so that the requests do not depend on pymongo.

Every write changes a single document and is atomic.
"""

from collections.abc import Generator, Sequence
from typing import Any, Literal, NamedTuple, Protocol

from meshflow.ids import RunId

Bson = dict[str, Any]
"""A document of MongoDB, or a part of one, a query or an update."""

TOUCH: Bson = {"$inc": {"writes": 1}}
"""An update that changes only a counter. When a majority has acknowledged it, the existing data is safe, too."""


class Write(NamedTuple):
    """A write that can be sent with others. It fails if it would insert an `_id` that exists, or update nothing."""

    table: str
    kind: Literal["insert", "put", "update"]
    """`put` replaces the document that matches the query, or else inserts."""
    query: Bson
    doc: Bson


class Pipeline(Protocol):
    """Sends many writes in few commands."""

    def write(self, writes: Sequence[Write]) -> int:
        """Perform writes in order, until one fails or is too large. Returns the number of those before it."""


class Table(Protocol):
    """A collection. `fields` are the fields of returned documents; none: only `_id`."""

    def insert(self, doc: Bson) -> bool:
        """Insert a document. Returns False if there is already one with this `_id`.

        Raises:
            Refusal: it is too large.
        """

    def add(self, doc: Bson) -> None:
        """Insert a document if its `_id` does not exist yet, and otherwise touch the existing one."""

    def put(self, doc: Bson, fields: Sequence[str] = ()) -> Bson | None:
        """Insert a document, or replace the one with the same `_id`. Returns the replaced one."""

    def update(self, query: Bson, update: Bson) -> bool:
        """Update one document that matches the query. Returns whether there is one.

        Raises:
            Refusal: the document would become too large.
        """

    def change(self, query: Bson, update: Bson, fields: Sequence[str] = ()) -> Bson | None:
        """As `update`, but returns the previous form of the document; None if there is none."""

    def read(self, query: Bson, fields: Sequence[str] = ()) -> Bson | None:
        """One document that matches the query."""

    def find(
        self, query: Bson, sort: Sequence[tuple[str, int]] = (), limit: int = 0, fields: Sequence[str] | None = None
    ) -> Generator[Bson, None, None]:
        """All documents that match the query, in order. With `limit` 0, there is no limit. Without `fields`, the
        documents are complete."""

    def remove(self, query: Bson) -> int:
        """Remove all documents that match the query. Returns their number."""


class Files(Protocol):
    """Large values in GridFS. Each belongs to a workflow run. Its kind says which data refers to it."""

    def put(self, run: RunId, kind: str, data: bytes) -> str:
        """Store a file. Returns its id."""

    def get(self, reference: object) -> bytes | None:
        """The content of a file; None if it no longer exists."""

    def delete(self, references: Sequence[object]) -> None:
        """Remove files."""

    def delete_all(self, run: RunId, kind: str) -> None:
        """Remove the files of one kind of a workflow run, including incomplete ones."""

    def delete_some(self, run: RunId, max_bytes: int) -> list[int]:
        """Remove files of a workflow run with a total size of about `max_bytes`. Returns their sizes. If no files are
        left, this also removes the remains of incomplete files, and returns an empty list."""

    def delete_unfinished(self, before: float, after: str) -> str:
        """Remove incomplete files whose writing began before this time. A limited number of files is checked, beginning
        after the id `after`. Returns the last id, or an empty one if there was none."""

    def is_reference(self, value: object) -> bool:
        """Whether a value is an id of a pickle from Lightflow."""
