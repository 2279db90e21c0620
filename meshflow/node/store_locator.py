"""Which store a node uses. Without a URL it follows the store when that moves (`store/location.py`), and looks after
a replica while the store has them (`replication/manager.py`).

Invariants:
1. A node gossips a generation only after that store has answered it. So the remains of another mesh mislead nobody.
2. A node that leaves an embedded store which is still open takes its runs along.
"""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from meshflow.core import replicas as rules
from meshflow.core.node import Node
from meshflow.errors import MeshflowError, StoreUnavailable
from meshflow.network.address import Address
from meshflow.network.key_ring import KeyRing
from meshflow.protocol.member import Member
from meshflow.protocol.replicas import SET_PREFIX
from meshflow.protocol.structs import Struct, replace
from meshflow.store.base import Store
from meshflow.store.host_file import history_mark, own_file
from meshflow.store.location import EMBEDDED_FILE, Location, is_automatic, note_location, read_location
from meshflow.store.open import is_mongo, open_store, sqlite_path, store_name
from meshflow.store.value_files import ValueFiles

if TYPE_CHECKING:
    from meshflow.core.membership.membership import MemberFields
    from meshflow.replication.manager import ReplicaManager

_POLL_S = 0.1


class GivenStore(Struct):
    """An open store that a node uses in place of its own, and the files of this store, if it has any."""

    store: Store
    files: ValueFiles | None
    is_mongo: bool = False


class StoreOptions(Struct):
    """The options of a node for its store."""

    url: str = ""
    is_joining: bool = False
    is_alone: bool = False
    """As in `NodeOptions`."""
    keeps_replica: bool = True
    bind: str = "127.0.0.1"
    replica_port: int = 0
    given: GivenStore | None = None


class StoreLocator:
    """The store of one node. `create_state` makes its state folder. `open` and `version` are called in the thread of
    the store, all else in the loop.

    Raises:
        StoreError: the note of the location cannot be read.
    """

    def __init__(self, options: StoreOptions, state: Path, create_state: Callable[[], Path], ring: KeyRing) -> None:
        self._create_state = create_state
        self._options, self._state, self._ring = options, state, ring
        self._is_automatic = is_automatic(options.url)
        self._location = read_location(state) if self._is_automatic else Location()
        self._opened_generation, self._answered_generation = self._location.generation, 0
        self._tidied_generation = 0
        self._is_failing = self._is_leaving = False
        self._opened_addresses: tuple[str, ...] = ()
        self._left: Path | None = None
        """The embedded store that this node has used, as long as its runs may be missing in the new one."""
        self._early: Store | None = None
        self._manager: ReplicaManager | None = None

    @property
    def is_borrowing(self) -> bool:
        """Whether the node uses the store through other nodes."""
        if self._location.generation:
            return not (self._location.replica_set or self._location.is_here)
        return self._options.is_joining and not self._options.url

    @property
    def seeds(self) -> tuple[str, ...]:
        """The nodes at which a moved embedded store was last seen."""
        return self._location.addresses if self.is_borrowing else ()

    def member_fields(self) -> "MemberFields":
        """What the node gossips about its store."""
        if self._location.replica_set:
            name = self._location.name
        else:
            name = "" if self.is_borrowing else store_name(self._options.url, self._state / EMBEDDED_FILE)
        generation = self._answered_generation if self._answered_generation == self._location.generation else 0
        offer = self._manager.offer if self._manager is not None and self._location.replica_set else None
        return {"store": name, "has_store": not self.is_borrowing, "store_generation": generation, "replica": offer}

    def value_files(self) -> ValueFiles | None:
        """The files of the store, if it is an SQLite file of this host."""
        if self._options.given is not None:
            return self._options.given.files
        url = self._options.url.strip()
        if not self._uses_embedded or is_mongo(url) or url == "memory:":
            return None
        return ValueFiles(sqlite_path(url, self._state / EMBEDDED_FILE))

    def uses_mongo(self) -> bool:
        """Whether the node sends its requests to a MongoDB."""
        if self._options.given is not None:
            return self._options.given.is_mongo
        return bool(self._location.replica_set) or is_mongo(self._options.url.strip())

    def open_early(self) -> Store | None:
        """Open the store of the URL, or the embedded one, for the first `open`; None: the node uses neither.

        Raises: as `open_store`.
        """
        self._early = self._open_own()
        self._opened_generation = self._location.generation
        return self._early

    def _open_own(self) -> Store | None:
        if self._options.given is not None:
            return self._options.given.store
        if self.is_borrowing or self._location.replica_set:
            return None
        if self._is_automatic:
            self._create_state()
            with suppress(OSError):
                history_mark(own_file(self._state / EMBEDDED_FILE)).unlink()
        try:
            return open_store(self._options.url, self._state / EMBEDDED_FILE, is_alone=self._options.is_alone)
        except StoreUnavailable:
            if not self._is_automatic or (moved := self._moved()) is None:
                raise
            self._location = moved
            return None

    def open(self, borrow: Callable[[], Store]) -> Store:
        """The store at its present location.

        Raises: as `open_store`.
        """
        if self._early is not None and self._opened_generation == self._location.generation:
            early, self._early = self._early, None
            return early
        own, location = self._open_own(), self._location
        self._opened_generation = location.generation
        if own is not None:
            return own
        if location.replica_set:
            from meshflow.replication.admin import open_replicated  # Importing pymongo takes a third of a second.
            from meshflow.replication.certificates import certificates

            store: Store = open_replicated(location, certificates(self._create_state(), self._ring.keys))
        else:
            store = borrow()
        try:
            self._take_runs_along(store, location)
        except BaseException:
            store.close()
            raise
        return store

    def version(self) -> object:
        """Changes when the store must be opened again."""
        if self._is_failing:  # Otherwise the driver follows the members by itself.
            self._opened_addresses = self._location.addresses
        if not self._location.replica_set:
            return self._location.generation
        return self._location.generation, self._opened_addresses, self._ring.keys

    def observe(self, on_state: Callable[[str], None]) -> Callable[[str], None]:
        """The `on_state` for the thread of the store."""

        def note(problem: str) -> None:
            self._is_failing = bool(problem)
            if not problem:
                self._answered_generation = self._opened_generation
            on_state(problem)

        return note

    def poll(self, node: Node) -> None:
        """Follow the store, and inform the manager of the replica. Must be called about once per second."""
        if not self._is_automatic:
            return
        if node.membership.me.via and self._options.is_joining:
            self._location = Location()  # It borrows the store, and holds no replica.
            return
        members = node.membership.nodes()
        with suppress(MeshflowError, OSError):  # The disk may be full for a while. The gossip knows the location too.
            self._follow(members)
        if not self._location.replica_set and self._manager is None:
            return
        from meshflow.replication.manager import ReplicaManager, Situation

        situation = Situation(self._location, members, self._ring.keys, self._is_failing, self._is_leaving)
        if self._manager is None:
            place = Address(self._options.bind, self._options.replica_port)
            self._manager = ReplicaManager(
                self._state, self._create_state, situation, place, is_wanted=self._options.keeps_replica
            )
        self._manager.inform(situation)
        node.replicas, node.replica_problem = (
            self._manager.replicas,
            self._manager.disk.problem or self._manager.problem,
        )

    async def hand_over(self, node: Node) -> None:
        """The node has drained. Wait until the others can do without its replica."""
        self._is_leaving, manager = True, self._manager
        while manager is not None and (offer := manager.offer) and manager.replicas:
            if rules.may_leave(offer.replica, manager.replicas, node.membership.nodes(), self._location.name):
                return
            await asyncio.sleep(_POLL_S)

    def close(self) -> None:
        """Stop the server of the replica. This blocks."""
        if self._early is not None:
            self._early.close()
        if self._manager is not None:
            self._manager.close()

    def _follow(self, members: Sequence[Member]) -> None:
        noted = read_location(self._state)
        latest = max(members, key=lambda each: each.store_generation, default=None)  # None: the last node has left.
        if noted.generation > self._location.generation:
            self._location = noted
        elif self._is_failing and self._uses_embedded and (moved := self._moved()):
            self._location = moved
        elif latest is not None and latest.store_generation > self._location.generation:
            self._left = own_file(self._state / EMBEDDED_FILE) if self._uses_embedded else self._left
            name = latest.store.removeprefix(SET_PREFIX) if latest.store.startswith(SET_PREFIX) else ""
            self._location = Location(latest.store_generation, name)
        if not self._location.generation:
            return
        self._location = replace(self._location, addresses=self._addresses(members) or self._location.addresses)
        # A host that has only joined, such as a laptop, may have a mesh of its own again.
        has_replica = self._manager is not None and self._manager.replicas
        if (
            self._left is None
            and noted != self._location
            and (noted.generation or has_replica or not self._options.is_joining)
        ):
            note_location(self._create_state(), self._location)

    def _addresses(self, members: Sequence[Member]) -> tuple[str, ...]:
        if not self._location.replica_set:
            return tuple(
                sorted({at for each in members if each.has_store and self.is_borrowing for at in each.addresses})
            )
        offers = rules.candidates(members, self._location.name)
        known = {each.id: each.address for each in self._manager.replicas} if self._manager is not None else {}
        ids = {*known, *(each for offer in offers for each in offer.admitted)}
        return tuple(sorted((known | {offer.id: offer.address for offer in offers if offer.id in ids}).values()))

    @property
    def _uses_embedded(self) -> bool:
        return not self.is_borrowing and not self._location.replica_set

    def _moved(self) -> Location | None:
        from meshflow.store.sqlite_move import moved_to  # A node starts without SQLite.

        found = moved_to(own_file(self._state / EMBEDDED_FILE))
        return found if found is not None and found.generation > self._location.generation else None

    def _take_runs_along(self, store: Store, location: Location) -> None:
        if self._left is None:
            if location.generation > self._tidied_generation:  # Only once, because the disk may hang by the next time.
                self._moved()  # Removes the files that a killed move has left.
                self._tidied_generation = location.generation
            return
        from meshflow.store.export import import_items
        from meshflow.store.sqlite_export import export_file
        from meshflow.store.sqlite_move import moved_to, moving

        if moved_to(self._left) is None:
            with moving(self._left) as close:
                import_items(store, export_file(self._left))
                close(location)
        self._left = None
