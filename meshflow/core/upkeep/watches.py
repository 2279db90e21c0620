"""Watches: schedules with files instead of times. Which node looks at the folder, and when a file gets its run.

A watch is stored like any schedule (`schedules.py`). A process beside one node lists its folder, and creates the runs
(`services/watcher.py`). Its blobs say which files are done: `EXISTING`, and `done_key` for each run.

Invariants:
1. Each version of a file has one run. The id of the run follows from the watch, the name and the version, and the store
   creates a run only once. So several watchers at a time do no harm. In a batched watch, the files that are complete
   together share the run of the oldest one.
2. A run is created before it is noted as done, so none is missed. The note outlives the run, so none is repeated.
3. Only the watcher's own timer says how long a file has been unchanged: the clock of a file server may be wrong.
4. A copy may keep size and time. The time of the inode shows this, but also changes with a `chmod`, or differs between
   hosts. So it only makes the watcher compare the content with that in the note (`Delivery`).
"""

import hashlib
from collections.abc import Mapping, Sequence
from typing import NamedTuple, Self

from meshflow.core.dispatch.placement import owner_of
from meshflow.core.reasons import Reason
from meshflow.ids import NodeId, RunId
from meshflow.protocol.catalog import Entry, Recurring
from meshflow.protocol.folders import server_of
from meshflow.protocol.member import HostPath, Member, with_fallback_queues
from meshflow.protocol.records import WatchStatus

EXISTING = "watch/existing"
"""The key of the blob with the run ids, as lines, of the files that were there before the watch and get no run."""

STATUS = "watch/status"
"""The key of the blob with the `WatchStatus`."""

SHARED = "watch/shared"
"""The key of a blob of each of its runs, with the name of a merged file that all of them write; empty: there is none.
With such a file, or until a run has told, one run is open at a time, so that the latest one writes last."""

REPORT_S = 20.0
"""A watcher writes its status at least this often."""


class Version(NamedTuple):
    """What changes when a file is written."""

    size_bytes: int
    modified_ns: int
    changed_ns: int = 0
    """The time of its inode."""


class Delivery(NamedTuple):
    """The note about the last run for a name with one size and time."""

    run: str = ""
    changed_ns: int = 0
    content: str = ""
    """A digest; empty: it is unknown, so no other content counts as a change."""

    @classmethod
    def parse(cls, note: bytes) -> Self:
        """The opposite of `bytes`."""
        match note.decode().split():
            case [run, changed_ns, content]:
                return cls(run, int(changed_ns), content)
        return cls()

    def __bytes__(self) -> bytes:
        return f"{self.run} {self.changed_ns} {self.content}".encode()

    def next_run(self, content: str) -> RunId:
        """The id of the run for this other content."""
        return RunId(hashlib.blake2b(f"{self.run}/{content}".encode(), digest_size=12).hexdigest())


class Sighting(NamedTuple):
    """A file in the folder."""

    version: Version
    is_marked: bool = False
    """Whether it has a marker that is not older than the file itself."""


def run_for(watch: RunId, name: str, version: Version) -> RunId:
    """The id of the run that a watch starts for the first file with this name, size and time."""
    text = f"{watch}/{version.size_bytes}/{version.modified_ns}/{name}"
    return RunId(hashlib.blake2b(text.encode(errors="surrogatepass"), digest_size=12).hexdigest())


def done_key(run: RunId) -> str:
    """The key of the blob of a watch which says that this run was created. It contains a `Delivery`."""
    return f"watch/done/{run}"


def watcher_of(entry: Entry[Recurring], alive: Sequence[Member]) -> NodeId | None:
    """The node that looks for the files of a watch: one that serves its queue, if possible on the host where it was
    added. None: there is no such node, or this is no active watch."""
    watch = entry.value.schedule.watch
    if watch is None or not entry.is_active:
        return None
    able = [each for each in with_fallback_queues(alive) if entry.value.queue in each.queues and each.may_own]
    near = server_of(HostPath(watch.host, watch.folder), alive).nodes(able)
    return owner_of(entry.id, [each.id for each in near or able]) if able else None


class Arrivals:
    """The files of a folder that have no run yet. It remembers only files that are still there."""

    def __init__(self, quiet_s: float) -> None:
        self._quiet_s = quiet_s
        self._done: dict[str, Version] = {}
        self._since: dict[str, tuple[Version, float]] = {}

    @property
    def count(self) -> int:
        """The number of files without a run at the last look, complete or not."""
        return len(self._since)

    def unknown(self, files: Mapping[str, Sighting]) -> list[str]:
        """The files that are new or changed since the last look. They may have had their runs before."""
        done, since = self._done, self._since
        return [
            name
            for name, (version, _) in files.items()
            if done.get(name) != version and (name not in since or since[name][0] != version)
        ]

    def note_done(self, name: str, version: Version) -> None:
        """This version of a file has its run."""
        self._done[name] = version
        self._since.pop(name, None)

    def complete(self, files: Mapping[str, Sighting], began_at: float, ended_at: float) -> list[str]:
        """The files that should get runs after a look between these times, the oldest first."""
        self._done = {name: version for name, version in self._done.items() if name in files}
        before, self._since = self._since, {}
        for name, (version, _) in files.items():
            if self._done.get(name) != version:
                known = before.get(name)
                self._since[name] = known if known is not None and known[0] == version else (version, ended_at)
        found = [
            (version.modified_ns, name)
            for name, (version, since) in self._since.items()
            if files[name].is_marked or began_at - since >= self._quiet_s
        ]
        return [name for _, name in sorted(found)]


def reason_of(entry: Entry[Recurring], status: WatchStatus | None, now: float) -> Reason:
    """What a watch is doing, or why it starts no run. `status` is the last report of its watcher."""
    watch = entry.value.schedule.watch
    assert watch is not None, entry
    subject = f"watch of {entry.name!r}"
    if not entry.is_active:
        return Reason("paused_run", subject, "is paused", fix=f"meshflow schedule resume {entry.id}")
    since = entry.created_at if status is None else status.at
    if now - since > 3 * REPORT_S:
        text = f"waits: no node looks at {watch.folder}; none serves the queue {entry.value.queue!r}, or the disk hangs"
        return Reason("no_node_for_queue", subject, text, since, fix=f"meshflow node --queues {entry.value.queue}")
    if status is None:
        return Reason("starting", subject, "is about to be taken by a node", since)
    if status.problem:
        return Reason("watch_problem", subject, f"has a problem on node {status.node}: {status.problem}", since)
    if status.queued_count:
        text = f"waits: limit reached: files that wait for the end of its other runs: {status.queued_count}"
        return Reason("limit_reached", subject, text, since)
    growing = f"; files that are not complete yet: {status.growing_count}" if status.growing_count else ""
    return Reason("watching", subject, f"waits for files, on node {status.node}{growing}", since)
