"""The marker: the one document that says which store a MongoDB database is, and whether it is open.

    store           {_id: "store", id, fence: {mover, reason}, writes}

The first batch that writes creates it, also in a database of Lightflow or of a MeshFlow that knows no markers.

Invariants:
1. A handle keeps the first id that it reads. It reads only what a majority has, so no election takes an id back.
2. A commit succeeds only while there is no fence. Setting one ends with a second write, which thus follows all writes
   of committed batches. So whoever has set a fence reads them all.
"""

import secrets
from typing import NoReturn

from pymongo.read_concern import ReadConcern

from meshflow.errors import StoreError, StoreUnavailable
from meshflow.protocol.structs import Struct
from meshflow.store.mongo_collections import TOUCH, Bson, Table, Write
from meshflow.store.mongo_connection import MAJORITY_MS, Connection

_KEY: Bson = {"_id": "store"}
_IS_OPEN: Bson = {"fence": None}


class Fence(Struct):
    """The note that the content of a store is being moved to another one, or has been."""

    mover: str
    reason: str


class Marker:
    """The marker of a database. `keeps_id`: the store is not accepted under another id than the first."""

    def __init__(self, connection: Connection, *, keeps_id: bool) -> None:
        self.id = ""
        """Empty as long as no marker was seen."""
        self._name, self._keeps_id = connection.name, keeps_id
        self._collection = connection.durable["store"]
        self._table = Table(self._collection, connection.check_pin, None)

    def catch_up(self) -> None:
        """Wait until the primary of a set knows all that a majority has. Just after its election it does not."""
        self._collection.with_options(read_concern=ReadConcern("linearizable")).find_one(_KEY, max_time_ms=MAJORITY_MS)

    def check(self, *, creates: bool = False) -> None:
        """Make sure that this is the same store, and that it is open. `creates`: a store without an id gets one.

        Raises:
            StoreError: the database was emptied or replaced.
            StoreUnavailable: it has a fence.
        """
        doc = self._table.read(_KEY, ["id", "fence"]) or {}
        if self._keeps_id and self.id not in ("", doc.get("id")):
            raise StoreError(
                f"{self._name} is not the store that was in use: the database was {'replaced' if doc else 'emptied'}, "
                "so nothing is read or written; bring its data back, or restart the nodes to go on with what it has now"
            )
        self.id = doc.get("id", "")
        if doc.get("fence"):
            raise StoreUnavailable(doc["fence"]["reason"])
        if creates and not doc:
            self._create()
            self.check()

    def commit(self) -> None:
        """Wait until a majority has all earlier writes of the primary on disk. Raises as `check`."""
        condition = self.condition()
        if not self._table.update(condition.query, condition.doc):
            self.refuse_batch()

    def condition(self) -> Write:
        """A write that succeeds only if this is the same store, and if it is open."""
        # A write that changes nothing waits for all earlier ones, and the handles do not contend for the document.
        return Write(self._collection.name, "update", {**_KEY, "id": self.id, **_IS_OPEN}, {"$set": {"id": self.id}})

    def refuse_batch(self) -> NoReturn:
        """Raise the reason why the condition has failed after the writes of a batch, as `check` does."""
        self.check()
        raise StoreUnavailable(f"{self._name} was closed or replaced in the middle of a batch")

    def fence(self) -> Fence | None:
        """The fence; None: the store is open."""
        doc = self._table.read(_KEY, ["fence"])
        return Fence(**doc["fence"]) if doc and doc.get("fence") else None

    def set_fence(self, fence: Fence) -> bool:
        """Close the store. False: another mover has done so."""
        self._create()
        is_free = {"$or": [_IS_OPEN, {"fence.mover": fence.mover}]}
        change = {"$set": {"fence": {"mover": fence.mover, "reason": fence.reason}}}
        return self._table.update(_KEY | is_free, change) and self._table.update(_KEY, TOUCH)

    def remove_fence(self, mover: str) -> None:
        """Open the store, if this mover has closed it."""
        self._table.update({**_KEY, "fence.mover": mover}, {"$set": _IS_OPEN})

    def _create(self) -> None:
        self._table.add({**_KEY, "id": secrets.token_hex(8)})
