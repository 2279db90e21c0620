"""The I/O for `core/mesh_health.py`: measures a node's disks, saves the health record, and sends the notifications.

Invariant: after the start, only a thread uses the disks, so that a node whose disk hangs can still report.
"""

import os
import threading
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from pathlib import Path

from meshflow.core.mesh_health import Diagnose, MeshHealth, bare_status
from meshflow.core.node import Node
from meshflow.core.notices import Notice, incident_notice
from meshflow.errors import MeshflowError
from meshflow.protocol import wire
from meshflow.protocol.client_messages import DiskSpace, HealthRecord
from meshflow.protocol.effects import Send
from meshflow.protocol.structs import replace
from meshflow.system.durable_files import replace_file

_MEASURE_S = 3.0
_LOW_SHARE, _LOW_BYTES = 0.1, 5 << 30
"""A disk is low if its free space is below both limits."""
_RECOVERY_FACTOR = 1.25
"""A low disk must exceed the limit by this factor, so that a disk near the limit causes one notification."""


class HealthService:
    """Gives `node` its `MeshHealth`, which is saved in `path`. `folders` returns where the node writes."""

    def __init__(
        self,
        node: Node,
        diagnose: Diagnose,
        path: Path,
        folders: Callable[[], Iterable[Path]],
        notify: Callable[[Notice], None],
    ) -> None:
        self._node, self._path, self._folders, self._notify = node, path, folders, notify
        self._saved = HealthRecord()
        with suppress(OSError, MeshflowError):  # The other nodes have copies.
            self._saved = wire.decode(HealthRecord, path.read_bytes())
        self._health = node.health = MeshHealth(node.membership, diagnose, self._saved)
        self._current = self._saved
        self._wake, self._is_closed = threading.Event(), False
        self._thread = threading.Thread(target=self._run, name="meshflow-health", daemon=True)
        self._thread.start()

    def poll(self) -> list[Send]:
        """To be called once a second. Returns the messages to send."""
        node, healthy = self._node, bare_status(self._node.membership.me)
        status = replace(
            healthy,
            store_error=node.store_error,
            replicas=node.replicas,
            replica_problem=node.replica_problem,
            hindrances=node.hindrances(time.monotonic()),
            disks=tuple(disk for disk in node.disks if disk.is_low),
        )
        sends, incidents = self._health.poll(None if status == healthy else status, time.time())
        for incident in incidents:
            self._notify(incident_notice(incident, is_dismissed=self._health.is_dismissed(incident)))
        self._current = self._health.saved_record
        if self._current != self._saved:
            self._wake.set()
        return sends

    def close(self) -> None:
        """Save the record, and end the thread."""
        self._current, self._is_closed = self._health.saved_record, True
        self._wake.set()
        self._thread.join(1.0)

    def _run(self) -> None:
        while not self._is_closed:
            with suppress(OSError, MeshflowError):
                self._node.disks = measure_disks(self._folders(), self._node.disks)
            self._wake.wait(_MEASURE_S)
            self._wake.clear()
            if (record := self._current) != self._saved:
                with suppress(OSError):  # The disk may be full.
                    self._path.parent.mkdir(0o700, parents=True, exist_ok=True)
                    replace_file(self._path, wire.encode(record))
                    self._saved = record


def measure_disks(folders: Iterable[Path], before: Sequence[DiskSpace] = ()) -> tuple[DiskSpace, ...]:
    """The writable file systems of these folders, which need not exist yet. `before` is the previous result."""
    disks: dict[int, DiskSpace] = {}
    for folder in folders:
        with suppress(OSError):
            mount = os.path.realpath(folder)
            while not os.path.ismount(mount):
                mount = os.path.dirname(mount)
            usage = os.statvfs(folder if folder.exists() else mount)
            free, total = usage.f_bavail * usage.f_frsize, usage.f_blocks * usage.f_frsize
            was_low = any(each.is_low and each.mount == _printable(mount) for each in before)
            limit = min(total * _LOW_SHARE, _LOW_BYTES) * (_RECOVERY_FACTOR if was_low else 1)
            if total and not usage.f_flag & os.ST_RDONLY:
                disks.setdefault(os.stat(mount).st_dev, DiskSpace(_printable(mount), free, total, free < limit))
    return tuple(disks.values())


def _printable(path: str) -> str:
    return path.encode(errors="backslashreplace").decode()
