"""Moves the store of a mesh: from an embedded store to a replica set, and back.

Invariants:
1. The old store answers nothing from before it is copied. The new one is announced after it was compared with it.
2. A move that ends before the announcement leaves the old store in use. Nobody uses the copy.
"""

import fcntl
import os
import secrets
import shutil
import socket
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import TextIO

from meshflow.core import replicas as rules
from meshflow.errors import StoreError, StoreUnavailable, UsageError
from meshflow.network.mesh_key import MeshKey
from meshflow.protocol.replicas import Replica, ReplicaState
from meshflow.protocol.structs import replace
from meshflow.replication.admin import Admin, SetView, open_replicated
from meshflow.replication.certificates import certificates
from meshflow.replication.folder import ReplicaFolder
from meshflow.replication.mongod import Server, find_program, free_port
from meshflow.store.base import Store
from meshflow.store.export import Item, digest, import_items
from meshflow.store.host_file import check_host, mark_of
from meshflow.store.location import EMBEDDED_FILE, Location, note_location, read_location
from meshflow.store.mongo import Fence, check_fits
from meshflow.store.sqlite import SqliteStore
from meshflow.store.sqlite_export import export_file
from meshflow.store.sqlite_move import moved_to, moving
from meshflow.store.value_files import ValueFiles
from meshflow.system.durable_files import sync_folder
from meshflow.system.file_systems import network_file_system

_START_S = 90.0
"""The time for a server to start and to become primary, on a busy host."""
_POLL_S = 0.1

_LOOPBACK = "127.0.0.1"


def replicate(state: Path, keys: Sequence[MeshKey], on_step: Callable[[str], None]) -> int:
    """Move the embedded store of this host into a new replica set with one member. The next node of this host starts
    it. Returns the number of workflow runs.

    Raises:
        UsageError: this host can keep no replica, or another move is going on.
        StoreError: a store fails or refuses; nothing has changed.
    """
    path, folder = state / EMBEDDED_FILE, ReplicaFolder(state)
    try:
        program = find_program(state)
    except UsageError as problem:
        raise UsageError(f"this host cannot keep a replica: {problem}") from None
    with ExitStack() as stack:
        stack.enter_context(_move_lock(state))
        if not folder.acquire():
            raise UsageError("a server of an earlier replica still runs on this host; try again in some seconds")
        stack.callback(folder.release)
        for item in export_file(path):
            check_fits(item)
        on_step("starting mongod")
        identity = replace(folder.renew(secrets.token_hex(6)), port=free_port(_LOOPBACK, 0))
        files = certificates(state, keys)
        server = Server(program, folder, identity, _LOOPBACK, files)
        stack.callback(server.stop)
        admin = stack.enter_context(closing(Admin(identity.address, files)))
        _await(lambda: admin.view() is None, server)
        admin.found(identity.replica_set, Replica(identity.id, identity.address, socket.gethostname(), has_vote=True))
        _await(lambda: _has_primary(admin.view()), server)
        _await(lambda: admin.admit_oldest_version() is None, server)  # type: ignore[func-returns-value]
        location = Location(read_location(state).generation + 1, identity.replica_set)
        target = stack.enter_context(closing(open_replicated(replace(location, addresses=(identity.address,)), files)))
        on_step("copying the store; runs pause meanwhile")
        with moving(path) as close:
            run_count = _copy(export_file(path), target, target.export)
            folder.note(replace(identity, port=0, has_data=True))
            close(location)
        note_location(state, location)
    return run_count


def embed(state: Path, location: Location, keys: Sequence[MeshKey], on_step: Callable[[str], None]) -> int:
    """Move a replicated store into the embedded store of this host. Returns the number of workflow runs.

    Raises: as `replicate`.
    """
    if kind := network_file_system(state):
        raise UsageError(f"the state folder {state} is on {kind}; do this on a host where it is on a local disk")
    path, draft, host = state / EMBEDDED_FILE, state / f"new-{EMBEDDED_FILE}", socket.gethostname()
    check_host(path)
    with _move_lock(state) as lock, closing(open_replicated(location, certificates(state, keys))) as source:
        mover = lock.read() or secrets.token_hex(8)
        _write(lock, mover)
        reason = f"the store is moving to host {host}; if that host is gone for good: meshflow store lead --accept-loss"
        try:
            if not source.set_fence(Fence(mover, reason)):
                raise UsageError(f"nothing was changed: {(source.fence() or Fence('', 'try again')).reason}")
            on_step("copying the store; runs pause meanwhile")
            _remove(draft)
            with closing(SqliteStore(draft)) as target:
                run_count = _copy(source.export(), target, lambda: export_file(draft))
            _set_aside(path)
            ValueFiles(path).set_aside()
            ValueFiles(draft).folder.rename(ValueFiles(path).folder)  # The export has made it.
            draft.rename(path)
            sync_folder(state)
            if (source.fence() or Fence("", "")).mover != mover:
                raise UsageError("another command has opened the store meanwhile; nothing was changed")
            note_location(state, Location(location.generation + 1, is_here=True))
        finally:
            _remove(draft)
            mark_of(draft).unlink(missing_ok=True)
            with suppress(StoreError):  # A node of this host does it later.
                if read_location(state).generation <= location.generation:
                    source.remove_fence(mover)
                _write(lock, "")
    return run_count


def undo_broken_move(state: Path, location: Location, keys: Sequence[MeshKey]) -> None:
    """Open the replicated store again if `embed` was killed on this host before its announcement.

    Raises:
        StoreUnavailable: the set does not answer.
    """
    with suppress(UsageError), _move_lock(state) as lock:
        if (mover := lock.read()) and read_location(state).generation <= location.generation:
            with closing(open_replicated(location, certificates(state, keys))) as store:
                store.remove_fence(mover)
            _write(lock, "")


def lead(state: Path, keys: Sequence[MeshKey], *, accepts_loss: bool) -> None:
    """Let the replica of this host go on without the others, or without a host that was lost during `embed`.

    Raises:
        UsageError: this is needless or impossible, or answered writes might be lost.
        StoreUnavailable: its server does not answer.
    """
    identity, files = ReplicaFolder(state).identity(), certificates(state, keys)
    if identity is None or not identity.has_data:
        raise UsageError("this host has no replica; `meshflow status` names the hosts that have one")
    location = Location(0, identity.replica_set, addresses=(identity.address,))
    with closing(Admin(identity.address, files)) as admin:
        view = admin.view()
        own = next((each for each in view.replicas if each.id == identity.id), None) if view else None
        if view is None or own is None:
            raise UsageError("the replica of this host is no member of the set; `meshflow status` names the members")
        if _has_primary(view):
            with closing(open_replicated(location, files)) as store:
                if (fence := store.fence()) is None or not accepts_loss:
                    raise UsageError(fence.reason if fence else "the store has a primary, so there is nothing to do")
                store.remove_fence(fence.mover)
            return
        if not accepts_loss and not rules.has_all_writes(identity.id, view.replicas):
            raise UsageError(
                "the other replicas may have writes that this one lacks, and would lose them; start one of their "
                "hosts, or add --accept-loss if they are gone for good; if they are only cut off and still work, all "
                "that they do until they meet this one again is lost too"
            )
        admin.change(
            view, rules.alone(view.replicas, own.id, own.address if view.is_member else identity.address), force=True
        )
        _await(lambda: _has_primary(admin.view()))


def _copy(source: Iterable[Item], target: Store, copied: Callable[[], Iterable[Item]]) -> int:
    """Import the source, and compare it with what `copied` then reads."""
    expected = 0

    def items() -> Iterator[Item]:
        nonlocal expected
        for item in source:
            expected += digest([item])
            yield item

    run_count = import_items(target, items()).added_count
    if digest(copied()) != expected:
        raise StoreError("the copy of the store differs from the original, so it is not used; nothing was changed")
    return run_count


def _has_primary(view: SetView | None) -> bool:
    return view is not None and any(each.state is ReplicaState.PRIMARY for each in view.replicas)


def _await(condition: Callable[[], bool], server: Server | None = None) -> None:
    give_up_at, reason = time.monotonic() + _START_S, "it is not primary"
    while time.monotonic() < give_up_at:
        if server is not None and (failure := server.failure()):
            raise StoreError(f"nothing was changed: {failure}")
        try:
            if condition():
                return
        except StoreUnavailable as problem:
            reason = str(problem)
        time.sleep(_POLL_S)
    raise StoreUnavailable(f"mongod is not ready after {_START_S:g} s: {reason}")


@contextmanager
def _move_lock(state: Path) -> Iterator[TextIO]:
    """The file of the one move on this host. It names the mover while that may have a fence in the store."""
    with open(os.open(state / "move.lock", os.O_RDWR | os.O_CREAT, 0o600), "r+", encoding="ascii") as file:
        for _ in range(20):  # Nodes hold it for a moment.
            with suppress(BlockingIOError):
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                break
            time.sleep(_POLL_S)
        else:
            raise UsageError("another command is moving the store on this host; wait for its end")
        yield file


def _write(file: TextIO, text: str) -> None:
    file.seek(0)
    file.write(text)
    file.truncate()
    os.fsync(file.fileno())


def _files_of(path: Path) -> list[Path]:
    return [path.with_name(path.name + suffix) for suffix in ("", "-wal", "-shm", ".reserve")]


def _remove(path: Path) -> None:
    for file in (*_files_of(path), path.with_name(f"{path.name}.lock")):
        file.unlink(missing_ok=True)
    shutil.rmtree(ValueFiles(path).folder, ignore_errors=True)


def _set_aside(path: Path) -> None:
    """Make room for a new embedded store. One that is still open has runs of its own, and is kept."""
    if moved_to(path) is not None:
        for file in _files_of(path):
            file.unlink(missing_ok=True)
        return
    aside = path.with_stem(f"store-{time.time():.0f}")
    folders = ValueFiles(path).folder, ValueFiles(aside).folder
    for file, kept in (folders, *zip(_files_of(path), _files_of(aside), strict=True)):
        with suppress(FileNotFoundError):
            file.rename(kept)
