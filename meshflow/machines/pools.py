"""Pools in the store of a mesh: save, change and remove them (`protocol/pools.py`).

Invariant: a pool has one writer, the last one that has claimed it with a higher epoch. A command that changes a pool
takes it from its process, which then ends. The node starts another one.
"""

import random
import socket
import time
from collections.abc import Callable
from contextlib import suppress
from hashlib import blake2b
from pathlib import Path

from meshflow.core.pools import submitter_of
from meshflow.ids import RunId
from meshflow.machines import batch
from meshflow.network.folder import ADDRESSES_FILE
from meshflow.protocol import catalog
from meshflow.protocol.catalog import POOLS, change_pool, pools_in
from meshflow.protocol.client_messages import NodeStatus
from meshflow.protocol.member import Member
from meshflow.protocol.pools import Pool
from meshflow.protocol.structs import replace
from meshflow.session.connection.mesh import Mesh, NoMesh
from meshflow.store.base import Store

_CLOSE_S = 20.0
"""Another host has this time to close its pool. Its node reads the pools every five seconds."""
_POLL_S = 0.2


def new_prefix(name: str) -> str:
    """The beginning of the names of a new pool's jobs."""
    return f"{name}-{random.SystemRandom().randbytes(3).hex()}-"


def read_pools(store: Store) -> list[Pool]:
    """All pools, from the oldest."""
    return [each.value for each in pools_in(store.perform([POOLS.all()])[0])]


def _id_of(name: str) -> RunId:
    return RunId(blake2b(f"pool/{name}".encode(), digest_size=12).hexdigest())


def claim(store: Store, name: str) -> tuple[int, Pool] | None:
    """Become the writer of a pool. Returns the epoch for `save`, and the pool; None: there is none."""
    run, epoch = _id_of(name), -1
    found = pools_in(store.perform([catalog.load(run)])[0])
    while found and found[0].epoch != epoch:
        # Rivals choose different epochs, and a pool that is made again does not repeat those of its predecessor.
        epoch = max(found[0].epoch, time.time_ns() // 1000) + random.SystemRandom().randrange(1, 1 << 24)
        found = pools_in(store.perform([change_pool(run, epoch), catalog.load(run)])[1])
    return (epoch, found[0].value) if found else None


def save(store: Store, epoch: int, pool: Pool) -> bool:
    """Write a pool. Returns False if it has another writer by now, or is removed."""
    return store.perform([change_pool(_id_of(pool.name), epoch, pool)])[0] is True


def _change(store: Store, name: str, change: Callable[[Pool], Pool]) -> Pool | None:
    while claimed := claim(store, name):
        if save(store, claimed[0], changed := change(claimed[1])):
            return changed
    return None


def put_pool(store: Store, pool: Pool) -> Pool:
    """Save a new pool. If there is one of this name, it keeps its jobs. Returns what was saved."""
    creation = POOLS.put(_id_of(pool.name), pool.name, pool, time.time(), epoch=time.time_ns() // 1000)
    if store.perform([creation])[0] is True:
        return pool
    return _change(store, pool.name, lambda old: updated(old, pool)) or put_pool(store, pool)


def updated(old: Pool, new: Pool) -> Pool:
    """A pool with other options. If they change its jobs, it begins with a trial again."""
    if old.mesh != new.mesh:  # It has come with a backup, and its jobs belong to the other mesh.
        return new
    new = replace(new, prefix=old.prefix, jobs=old.jobs, next_number=old.next_number, first_number=old.next_number)
    if (old.template, old.folder) != (new.template, new.folder) or old.is_closed:
        return new
    return replace(new, first_number=old.first_number, measured=old.measured)


class PoolCloser:
    """Removes pools from a `store`. `mesh` None: no node is up. The nodes of the pools drain, and their other jobs are
    cancelled; with `at_once`, all are."""

    def __init__(self, store: Store, mesh: Mesh | None, *, at_once: bool = False) -> None:
        self._store = store
        self._mesh, self._at_once = mesh, at_once
        self._closed: list[Pool] = []

    def stop(self, name: str, mesh_name: str) -> str:
        """Remove a pool, from any host. Returns what is left for the user to do, if anything.

        Raises:
            BatchFailed: the pool starts no more jobs, and its node goes on trying to cancel them.
        """
        if (pool := _change(self._store, name, lambda pool: replace(pool, is_closed=True))) is None:
            return ""
        self._closed.append(pool)
        if (pool.host, pool.mesh) == (socket.gethostname(), mesh_name):
            self.close(pool)
            return ""
        give_up_at = time.monotonic() + _CLOSE_S * (submitter_of(pool, self._living()) is not None)
        while any(each.name == name for each in read_pools(self._store)):
            if time.monotonic() >= give_up_at:
                self._drain(pool)
                self._store.perform([catalog.remove(_id_of(name))])
                is_left = pool.jobs and pool.mesh == mesh_name
                return f"on {pool.host}, cancel its pending jobs, named {pool.prefix}NUMBER" if is_left else ""
            time.sleep(_POLL_S)
        return ""

    def close(self, pool: Pool) -> None:
        """On the host of a closed pool: end its jobs, and remove it. A job that slips through finds no addresses.

        Raises:
            BatchFailed: the pool is still there.
        """
        _remove_folder(pool)
        draining = self._drain(pool)  # Also if they are cancelled, so that `wait` knows that they will leave.
        jobs = [job for job in (batch.list_jobs(pool) if pool.jobs else ()) if pool.number_of(job.name) is not None]
        batch.cancel(pool, [job.id for job in jobs if self._at_once or job.name not in draining])
        self._store.perform([catalog.remove(_id_of(pool.name))])

    def wait(self, notify: Callable[[str], None]) -> None:
        """Wait until the nodes of the stopped pools have left, because they need the others to hand over their work."""
        is_announced = False
        with suppress(NoMesh):
            while self._mesh is not None and (left := [each for pool in self._closed for each in self._nodes(pool)]):
                if not is_announced and (count := sum(len(each.running) for each in left)):
                    fate = "the batch system is ending them" if self._at_once else "after Ctrl-C, they go on"
                    notify(f"waiting for running tasks in batch jobs ({count}); {fate}")
                    is_announced = True
                if not any(each.member.is_draining for each in left):
                    return
                time.sleep(_POLL_S)

    def _living(self) -> list[Member]:
        return [each.member for each in (self._mesh.nodes() if self._mesh else ()) if each.status is not None]

    def _nodes(self, pool: Pool) -> list[NodeStatus]:
        reports = self._mesh.nodes() if self._mesh else ()
        return [each.status for each in reports if each.status and pool.number_of(each.member.name) is not None]

    def _drain(self, pool: Pool) -> list[str]:
        """Returns the names of the nodes that have agreed."""
        return [each.member.name for each in self._nodes(pool) if self._mesh and self._mesh.drain(each.member)]


def _remove_folder(pool: Pool) -> None:
    folder = Path(pool.folder)
    with suppress(OSError):
        (folder / ADDRESSES_FILE).unlink(missing_ok=True)
        for path in folder.glob("*.out"):
            path.unlink()
        folder.rmdir()
        folder.parent.rmdir()
