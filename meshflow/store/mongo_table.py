"""The MongoDB operations that MeshFlow uses, so that only `mongo.py` depends on pymongo.

Every write changes a single document and is atomic. The operations named `…_all` are atomic for each document
separately.
"""

from collections.abc import Generator, Sequence
from typing import Any, Protocol

from meshflow.ids import RunId

Bson = dict[str, Any]
"""A document of MongoDB, or a part of one, a query or an update."""

TOUCH: Bson = {"$inc": {"writes": 1}}
"""An update that changes only a counter. When a majority has acknowledged it, the existing data is safe, too."""


class Table(Protocol):
    """A collection. `fields` are the fields of returned documents; none: only `_id`."""

    def insert(self, doc: Bson) -> bool:
        """Insert a document. Returns False if there is already one with this `_id`.

        Raises:
            Refusal: it is too large.
        """

    def insert_all(self, docs: Sequence[Bson]) -> int:
        """Insert documents in order, until an `_id` already exists. Returns the number of inserted documents."""

    def add_all(self, docs: Sequence[Bson]) -> None:
        """Insert the documents whose `_id` does not exist yet, and touch the others."""

    def put_all(self, docs: Sequence[Bson]) -> None:
        """Insert documents, or replace those with the same `_id`."""

    def put(self, doc: Bson, fields: Sequence[str] = ()) -> Bson | None:
        """Insert a document, or replace the one with the same `_id`. Returns the replaced one."""

    def change(self, query: Bson, update: Bson, fields: Sequence[str] = ()) -> Bson | None:
        """Update one document that matches the query. Returns its previous form; None if there is none.

        Raises:
            Refusal: the document would become too large.
        """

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
