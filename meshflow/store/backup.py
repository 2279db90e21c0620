"""The file of a backup: an export (`export.py`), which is the same for all kinds of store.

    the line `meshflow backup 1`
    for each item: its size in 8 bytes, then the item as in `wire.py`
    a size of 0, then the SHA-256 of all bytes before it

Invariants:
1. A file appears under its name when it is complete and on the disk.
2. A backup restores data, never membership: the hosts that it knows may be gone, or work for another mesh.
"""

import hashlib
import os
import secrets
from collections.abc import Container, Iterable, Iterator
from pathlib import Path
from typing import BinaryIO

from meshflow.errors import PeerError, UsageError
from meshflow.ids import KEYSPACE
from meshflow.protocol import wire
from meshflow.protocol.catalog import POOLS
from meshflow.protocol.permits import LEDGER
from meshflow.protocol.requests import Append, CreateRun, RegisterNode
from meshflow.protocol.structs import replace
from meshflow.store.export import Item, is_workflow_run
from meshflow.system.durable_files import replacing

_NAME = b"meshflow backup "
_HEAD = _NAME + b"1\n"
_SIZE_BYTES = 8
_CHUNK_BYTES = 1024 * 1024
_DIGEST_BYTES = hashlib.sha256().digest_size


class BadBackup(UsageError):
    """A file cannot be read or written as a backup."""


def write_backup(path: Path, items: Iterable[Item]) -> int:
    """Write a backup that only this user can read. Returns its number of workflow runs.

    Raises:
        BadBackup: it cannot be written, or would replace a file that is no readable backup of this store.
        and all errors of `items`. An earlier backup with this name is then still there.
    """
    path = Path(os.path.realpath(path))
    try:
        _check_replaceable(path)
        with replacing(path) as file:
            return _write(file, _of_same_store(items, path))
    except OSError as problem:
        raise BadBackup(f"the backup {path} cannot be written: {problem.strerror}") from problem


def read_backup(path: Path) -> Iterator[Item]:
    """The items of a backup. The whole file is checked before the first one.

    Raises:
        BadBackup: it cannot be read, is no backup, is cut short, or is damaged.
    """
    try:
        with path.open("rb") as file:
            _check(file, path)
            file.seek(len(_HEAD))
            while size_bytes := int.from_bytes(file.read(_SIZE_BYTES)):
                item = wire.decode(Item, file.read(size_bytes))
                assert isinstance(item, Item), item
                yield item
    except OSError as problem:
        raise BadBackup(f"the backup {path} cannot be read: {problem.strerror or 'it is no regular file'}") from problem
    except PeerError as problem:
        raise BadBackup(f"the backup {path} is of a later MeshFlow ({problem}); upgrade this one") from problem


def without_members(items: Iterable[Item], known: Container[str]) -> Iterator[Item]:
    """The items for a store that has the `known` nodes. Runs keep their owners, and are taken over as after a crash."""
    for item in items:
        match item:
            case Append(batch=batch) if batch.run == KEYSPACE:
                pass  # It names the host that has founded the keyspace, whose vote every later keeper would need.
            case CreateRun(record=record) if record.run == LEDGER:
                pass  # Its permits belong to the former nodes.
            case RegisterNode(node=node):
                yield from () if node in known else [replace(item, address="")]  # Logs need its name.
            case CreateRun(record=record) if pools := POOLS.read(record):
                pool = pools[0].value
                pool = replace(pool, prefix=f"{pool.name}-{secrets.token_hex(3)}-", jobs=(), failures=(), problem="")
                yield replace(item, record=replace(record, **POOLS.fields_of(pool)))
            case _:
                yield item


def _check_replaceable(path: Path) -> None:
    if not path.exists():
        return
    if not path.is_file():
        raise BadBackup(f"{path} is no regular file; name a file, such as {path / 'mesh.backup'}")
    with path.open("rb") as file:
        if not _NAME.startswith(file.read(len(_NAME))):
            raise BadBackup(f"{path} exists and is no backup of MeshFlow, so it is not replaced; choose another name")


def _of_same_store(items: Iterable[Item], path: Path) -> Iterator[Item]:
    """The items, and then an error if the backup at `path` has runs, but no run or node in common with them. A wiped
    host or a mistyped URL must not cost the last good backup."""
    earlier, run_count = set[str](), 0
    try:
        for item in read_backup(path) if path.exists() and path.stat().st_size else ():
            earlier.update(_ids(item))
            run_count += is_workflow_run(item)
    except BadBackup as problem:
        reason = str(problem).rpartition("; ")[0] or problem
        raise BadBackup(f"{reason}, so it is not replaced; remove it, or choose another name") from problem
    is_related = not run_count
    for item in items:
        is_related = is_related or not earlier.isdisjoint(_ids(item))
        yield item
    if not is_related:
        raise BadBackup(
            f"{path} is a backup of another store, whose runs ({run_count}) this one lacks, so it is not replaced; "
            "restore it, or choose another name"
        )


def _ids(item: Item) -> tuple[str, ...]:
    if isinstance(item, RegisterNode):
        return (item.node,)
    return (f"{item.record.run} {item.record.created_at}",) if isinstance(item, CreateRun) else ()


def _write(file: BinaryIO, items: Iterable[Item]) -> int:
    checksum, run_count = hashlib.sha256(), 0

    def put(*parts: bytes) -> None:
        for part in parts:
            checksum.update(part)
            file.write(part)

    put(_HEAD)
    for item in items:
        data = wire.encode(item, is_sound=True)
        put(len(data).to_bytes(_SIZE_BYTES), data)
        run_count += is_workflow_run(item)
    put(bytes(_SIZE_BYTES))
    file.write(checksum.digest())
    return run_count


def _check(file: BinaryIO, path: Path) -> None:
    if not file.seekable():
        raise BadBackup(f"{path} is a pipe, but a backup is read twice; save it as a file first")
    head = file.read(len(_HEAD))
    if not _HEAD.startswith(head):
        if head.startswith(_NAME):
            raise BadBackup(f"the backup {path} is damaged, or of a later MeshFlow; nothing was changed")
        raise BadBackup(f"{path} is no file that `meshflow store backup` has written; if it is compressed, unpack it")
    checksum = hashlib.sha256(head)
    left_bytes = os.fstat(file.fileno()).st_size - len(head) - _DIGEST_BYTES
    while left_bytes > 0 and (chunk := file.read(min(left_bytes, _CHUNK_BYTES))):
        checksum.update(chunk)
        left_bytes -= len(chunk)
    if file.read() != checksum.digest():
        raise BadBackup(f"the backup {path} is cut short or damaged: its checksum is wrong; nothing was changed")
