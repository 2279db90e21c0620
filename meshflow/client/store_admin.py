"""What `meshflow store` does: finds the store of the mesh from this host, and copies or moves it."""

import os
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, suppress
from pathlib import Path
from typing import TYPE_CHECKING

from meshflow.config.config import Config, store_url
from meshflow.core.replicas import candidates
from meshflow.errors import StoreUnavailable, UsageError
from meshflow.ids import KEYSPACE
from meshflow.network.folder import find_key, runtime_folder, state_folder
from meshflow.network.mesh_key import MeshKey
from meshflow.network.remote_host import is_added
from meshflow.protocol.catalog import FLOWS
from meshflow.protocol.member import Member
from meshflow.protocol.replicas import SET_PREFIX
from meshflow.protocol.requests import CreateRun, ListNodes, ListRuns, PutBlob, ReadLog, RegisterNode
from meshflow.session.connection.connect import open_mesh
from meshflow.session.connection.mesh import NoMesh
from meshflow.store.backup import read_backup, without_members, write_backup
from meshflow.store.base import Store, through_election
from meshflow.store.export import Imported, Item, import_items
from meshflow.store.host_file import history_mark, own_file
from meshflow.store.location import EMBEDDED_FILE, Location, is_automatic, read_location
from meshflow.store.open import is_mongo, open_store, sqlite_path, store_name
from meshflow.store.sqlite_export import export_file
from meshflow.store.sqlite_move import moved_to
from meshflow.views.nodes import FIND_STORE

if TYPE_CHECKING:
    from meshflow.store.mongo import MongoStore

_FOLLOW_S = 60.0
"""The time for the nodes to use a store that has moved."""
_POLL_S = 0.2


class StoreAdmin:
    """The store at `url`; empty: the one in the settings, or else that of the mesh.

    Raises:
        UsageError: it is an embedded store of another host, or nodes were given one that the settings lack.
    """

    def __init__(self, config: Config, url: str = "", environ: Mapping[str, str] = os.environ) -> None:
        self._settings, self._environ = config.settings, environ
        self._state = state_folder(self._settings.mesh.name, environ)
        self._embedded = self._state / EMBEDDED_FILE
        self._url = (url or store_url(self._settings.store)).strip()
        self._members = [] if url else self._living()
        self._location = self._locate() if is_automatic(self._url) else Location()

    @property
    def is_replicated(self) -> bool:
        """Whether the nodes keep its replicas."""
        return bool(self._location.replica_set)

    def backup(self, file: Path) -> int:
        """Write a backup. Returns its number of workflow runs.

        Raises:
            UsageError: there is no store, or the file cannot be written.
            StoreUnavailable, StoreError: the store cannot be read.
        """
        return write_backup(file, self._export())

    def restore(self, file: Path) -> Imported:
        """Add what the store lacks of a backup.

        Raises:
            BadBackup, StoreRefusal: the file is damaged, or does not fit into this store; nothing was changed.
            StoreUnavailable, StoreError: the store has failed. Whole runs were added, and a repetition adds the rest.
        """
        registered, has_keys = [], False
        for item in read_backup(file):
            if isinstance(item, CreateRun):
                registered += FLOWS.read(item.record)
            has_keys |= isinstance(item, PutBlob) and item.run == KEYSPACE
            if self.is_replicated or is_mongo(self._url):
                from meshflow.store.mongo import check_fits

                check_fits(item)
        with closing(self._open()) as store:
            nodes, founding = through_election(lambda: store.perform([ListNodes(), ReadLog(KEYSPACE)]))
            assert isinstance(nodes, tuple), nodes
            known = {each.node for each in nodes if isinstance(each, RegisterNode)}
            imported = import_items(store, without_members(read_backup(file), known), registered)
        if is_automatic(self._url):
            history_mark(own_file(self._embedded)).unlink(missing_ok=True)
        imported.has_left_keys = has_keys and bool(founding)
        return imported

    def replicate(self, on_step: Callable[[str], None]) -> int:
        """As `moves.replicate`."""
        from meshflow.replication.moves import replicate

        self._check_movable()
        if not self._settings.store.copy:
            raise UsageError("store.copy is false on this host, which would have the first replica; leave it out")
        return replicate(self._state, self._keys(), on_step)

    def embed(self, on_step: Callable[[str], None]) -> int:
        """As `moves.embed`."""
        from meshflow.replication.moves import embed

        self._check_movable()
        return embed(self._state, self._location, self._keys(), on_step)

    def lead(self, *, accepts_loss: bool) -> None:
        """As `moves.lead`."""
        from meshflow.replication.moves import lead

        lead(self._state, self._keys(), accepts_loss=accepts_loss)

    def await_nodes(self) -> bool:
        """Wait until the nodes of this host use the store that it has moved. False: no node runs here.

        Raises:
            StoreUnavailable: they do not.
        """
        runtime, give_up_at = runtime_folder(self._settings.mesh.name, self._environ), time.monotonic() + _FOLLOW_S
        generation, reason = read_location(self._state).generation, "their log says why"
        while own := {peer.id for peer in runtime.peers()}:
            try:
                with closing(open_mesh(self._settings, environ=self._environ)) as mesh:
                    mesh.perform([ListRuns(limit=1)])
                    if any(each.store_generation == generation for each in mesh.living() if each.id in own):
                        return True
            except (NoMesh, StoreUnavailable) as problem:
                reason = str(problem)
            if time.monotonic() > give_up_at:
                raise StoreUnavailable(f"the store has moved, but the nodes do not use it yet: {reason}")
            time.sleep(_POLL_S)
        return False

    def _living(self) -> list[Member]:
        if self._settings.mesh.is_over_ssh:
            raise UsageError(f"a store is not copied or moved through {self._settings.mesh.connect}; type this there")
        with suppress(NoMesh), closing(open_mesh(self._settings, environ=self._environ)) as mesh:
            mesh.connect()
            return list(mesh.living())
        if self._settings.mesh.connect:
            raise NoMesh(f"no node answers at {self._settings.mesh.connect}")
        return []

    def _locate(self) -> Location:
        holders = sorted((each for each in self._members if each.has_store), key=lambda each: -each.store_generation)
        location = read_location(self._state)
        if not location.replica_set and (moved := moved_to(self._embedded)) and moved.generation > location.generation:
            location = moved
        if (
            holders
            and holders[0].store.startswith(SET_PREFIX)
            and not (location.is_here and location.generation > holders[0].store_generation)
        ):
            offers = candidates(holders, holders[0].store)
            admitted = {each for offer in offers for each in offer.admitted}
            addresses = tuple(offer.address for offer in offers if offer.id in admitted or not admitted)
            generation = max(holders[0].store_generation, location.generation)
            return Location(generation, holders[0].store.removeprefix(SET_PREFIX), addresses=addresses)
        if not location.replica_set:
            self._check_is_here(holders, location)
        return location

    def _check_is_here(self, holders: list[Member], location: Location) -> None:
        if any(each.store == store_name("", self._embedded) for each in holders) or location.is_here:
            return
        if holders:
            raise UsageError(
                f"the nodes use the store {holders[0].store}; type this on host {holders[0].host}, with the same "
                "settings or --store as its node"
            )
        if self._members:
            raise UsageError(f"no node that is up has the store of this mesh; {FIND_STORE}")
        if location.generation or self._settings.mesh.join or is_added(self._state):
            raise UsageError("the store of this mesh is on another host; type this there")

    def _check_movable(self) -> None:
        if not is_automatic(self._url):
            raise UsageError(
                "the settings name a store, and only the embedded one is replicated by the nodes; to move this one "
                "there: `meshflow store backup FILE`, remove the section 'store', and `meshflow store restore FILE`"
            )

    def _keys(self) -> tuple[MeshKey, ...]:
        mesh = self._settings.mesh
        return find_key(runtime_folder(mesh.name, self._environ), self._state, mesh.key_file).keys

    def _open(self) -> Store:
        return self._open_mongo() if self.is_replicated else open_store(self._url, self._embedded)

    def _open_mongo(self) -> "MongoStore":
        from meshflow.replication.admin import open_replicated
        from meshflow.replication.certificates import certificates
        from meshflow.store.mongo import MongoStore

        if self.is_replicated and not self._members:
            raise NoMesh("the nodes run the replicas of the store, and none is up; start them: meshflow node")
        if self.is_replicated:
            return open_replicated(self._location, certificates(self._state, self._keys()))
        return MongoStore(self._url)

    def _export(self) -> Iterator[Item]:
        if self.is_replicated or is_mongo(self._url):
            with closing(self._open_mongo()) as store:
                yield from store.export()
        elif (path := sqlite_path(self._url, self._embedded)).exists():
            yield from export_file(path)
        else:
            raise UsageError(f"there is no store at {path}, so there is nothing to back up")
