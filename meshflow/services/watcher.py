"""The process that lists the folder of one watch for a node, and creates the runs (`node/side_processes.py`).

It unpickles nothing: the first task of each run makes the dags for its file (`client/load_task.py`). The rules are in
`core/upkeep/watches.py`.
"""

import time
from collections.abc import Iterator, Mapping, Sequence

from meshflow.core.upkeep.schedules import definition_keys, meta_of
from meshflow.core.upkeep.watches import (
    EXISTING,
    REPORT_S,
    SHARED,
    STATUS,
    Arrivals,
    Delivery,
    Sighting,
    Version,
    done_key,
    run_for,
)
from meshflow.errors import UsageError
from meshflow.ids import RunId
from meshflow.protocol import catalog, wire
from meshflow.protocol.catalog import SCHEDULES, Entry, Recurring, run_record
from meshflow.protocol.member import Member
from meshflow.protocol.messages import RunOpen
from meshflow.protocol.records import WatchStatus
from meshflow.protocol.requests import CreateRun, GetBlob, GetField, ListRuns, PutBlob, Refused
from meshflow.protocol.structs import replace
from meshflow.services.side_process import connect_to_node
from meshflow.services.watched_copy import check_copy
from meshflow.session.connection.mesh import Mesh
from meshflow.session.runs.stored_folders import stored_folders
from meshflow.volumes.watched_folder import WatchedFolder

_PAUSE_S = 1.0
"""The pause between two looks, unless they would take more than `_BUSY_SHARE` of the time."""
_BUSY_SHARE = 0.1
_LIMITED_PAUSE_S = 0.2
"""The pause while files wait for the end of other runs."""
_ASKED_COUNT = 500


def main() -> None:
    """Watch until the node ends this process."""
    with connect_to_node() as (mesh, setup):
        watcher = Watcher(mesh, RunId(setup.subject), setup.node)
        while True:
            time.sleep(watcher.turn())


class Watcher:
    """The watch with this id, on the node with this name.

    Its methods raise a MeshflowError if the mesh or its store does not answer, or if there is no such watch.
    """

    def __init__(self, mesh: Mesh, watch: RunId, node: str) -> None:
        self._mesh = mesh
        loaded, existing, status = mesh.perform([catalog.load(watch), GetBlob(watch, EXISTING), GetBlob(watch, STATUS)])
        entries = SCHEDULES.read(loaded)
        found = entries[0].value.schedule.watch if entries else None
        if found is None:
            raise UsageError(f"there is no watch {watch}")
        self._watch = found
        self._read_code(entries[0])
        self._existing = set(existing.decode().split()) if isinstance(existing, bytes) else set()
        self._folder, self._arrivals = WatchedFolder(found), Arrivals(found.quiet_s)
        self._last_run = wire.decode(WatchStatus, status).last_run if isinstance(status, bytes) else None
        self._status = WatchStatus(node, 0.0)

    def _read_code(self, entry: Entry[Recurring]) -> None:
        """Read what each run gets from this revision of the watch."""
        keys = definition_keys(entry)
        data, *blobs = self._mesh.perform([GetField(entry.id, "data", ""), *(GetBlob(entry.id, key) for key in keys)])
        if not isinstance(data, tuple):
            raise UsageError(f"there is no watch {entry.id}")
        self._entry = entry
        self._data = data[1]
        self._blobs = {key: blob for key, blob in zip(keys, blobs, strict=True) if isinstance(blob, bytes)}
        self._bound_folders = [*stored_folders(self._mesh, [entry.id])]
        self._may_overlap = False

    def turn(self) -> float:
        """Look at the folder, and start the runs that are due. Returns the seconds until the next turn."""
        copy = check_copy(self._entry, self._bound_folders, self._ask_living)
        if copy.must_wait:
            self._report(copy.problem, 0, 0)
            return _PAUSE_S
        began_at = time.monotonic()
        try:
            files = self._folder.look()
            ended_at = time.monotonic()
            self._without_done(self._arrivals.unknown(files), files)
            complete = self._arrivals.complete(files, began_at, ended_at)
            queued_count = self._start_runs(complete, files) if complete else 0
        except OSError as problem:
            self._report(f"{self._watch.folder} cannot be read ({problem.strerror}); the watch waits for it", 0, 0)
            return _PAUSE_S
        self._report(self._folder.problem or copy.problem, self._arrivals.count - queued_count, queued_count)
        return max(_LIMITED_PAUSE_S if queued_count else _PAUSE_S, (ended_at - began_at) / _BUSY_SHARE)

    def _ask_living(self) -> Sequence[Member]:
        self._mesh._request_status()
        return self._mesh.living()

    def _without_done(self, names: Sequence[str], files: Mapping[str, Sighting]) -> dict[str, Delivery | None]:
        """Those of the files of which the store knows no run, with the notes about files that they have replaced."""
        watch, left = self._entry.id, dict[str, Delivery | None]()
        for start in range(0, len(names), _ASKED_COUNT):
            runs = {name: run_for(watch, name, files[name].version) for name in names[start : start + _ASKED_COUNT]}
            asked = [name for name, run in runs.items() if run not in self._existing]
            notes = self._mesh.perform([GetBlob(watch, done_key(runs[name])) for name in asked])
            for name, note in zip(asked, notes, strict=True):
                last = Delivery.parse(note) if isinstance(note, bytes) else None
                if last is None or self._has_other_content(name, files[name].version, last):
                    left[name] = last
            for name in runs.keys() - left.keys():
                self._arrivals.note_done(name, files[name].version)
        return left

    def _has_other_content(self, name: str, version: Version, last: Delivery) -> bool:
        may_differ = bool(last.content) and last.changed_ns != version.changed_ns
        return may_differ and self._folder.content(name) not in ("", last.content)

    def _start_runs(self, names: Sequence[str], files: Mapping[str, Sighting]) -> int:
        """Start runs for as many of these files as the limit allows. Returns the number of the others."""
        watch = self._entry.id
        loaded, runs = self._mesh.perform(
            [catalog.load(watch), ListRuns(is_open=True, workflow=self._entry.value.workflow)]
        )
        entry = next((each for each in SCHEDULES.read(loaded) if each.is_active), None)
        if entry is None or not isinstance(runs, tuple):
            return 0
        if entry.value.schedule.revision != self._entry.value.schedule.revision:
            self._read_code(entry)
        own = [run for run in runs if run.scheduled_by == watch]
        if self._watch.is_batched:
            if own:
                return len(names)
            self._start_batch(names, files)
            return 0
        limit = self._limit([run.run for run in own])
        keys = [*self._folder.row(names[0])]
        busy = {tuple(run.arguments.get(key) for key in keys) for run in own}
        chosen: list[str] = []
        for name in names:
            if len(own) + len(chosen) >= limit:
                break
            if (values := tuple(self._folder.row(name).values())) not in busy:  # The later run must end last.
                busy.add(values)
                chosen.append(name)
        for name, run, note in self._deliveries(chosen, files):
            self._create_run(run, self._folder.row(name))
            self._note_done(name, files[name].version, note)
        return len(names) - len(chosen)

    def _start_batch(self, names: Sequence[str], files: Mapping[str, Sighting]) -> None:
        """Start one run for all these files."""
        is_started = False
        for name, run, note in [*self._deliveries(names, files)]:
            # A run that exists already may be older than the other files, so the next file starts one.
            is_started = is_started or self._create_run(run, {})
            self._note_done(name, files[name].version, note)

    def _deliveries(self, names: Sequence[str], files: Mapping[str, Sighting]) -> Iterator[tuple[str, RunId, PutBlob]]:
        """Those of the files that need a run, each with the id of this run and the note that it is done."""
        watch = self._entry.id
        for name, last in self._without_done(names, files).items():  # Another watcher may have been faster.
            content = self._folder.content(name)
            if self._folder.is_unchanged(name, version := files[name].version):
                first = run_for(watch, name, version)
                run = first if last is None else last.next_run(content)
                yield name, run, PutBlob(watch, done_key(first), bytes(Delivery(run, version.changed_ns, content)))

    def _note_done(self, name: str, version: Version, note: PutBlob) -> None:
        if isinstance(answer := self._mesh.perform([note])[0], Refused):
            raise UsageError(f"the store refuses the note about {name}: {answer.reason}")
        self._arrivals.note_done(name, version)

    def _limit(self, open_runs: Sequence[RunId]) -> int:
        """The number of runs that may be open, by what the latest ones have told (`SHARED`)."""
        asked = [GetBlob(run, SHARED) for run in {*open_runs[-1:], self._last_run} if run is not None]
        if notes := [note for note in (self._mesh.perform(asked) if asked else ()) if isinstance(note, bytes)]:
            self._may_overlap = not any(notes)
        return self._watch.max_parallel if self._may_overlap else 1

    def _create_run(self, run: RunId, row: Mapping[str, str]) -> bool:
        """Returns whether the run is new."""
        now = time.time()
        record = replace(run_record(self._entry, run, now), arguments={**self._entry.value.arguments, **row})
        document: dict[str, object] = {"meta": meta_of(record), "data": {**self._data, **row}}
        (answer,) = self._mesh.perform([CreateRun(record, self._blobs, document)])
        if isinstance(answer, Refused):
            raise UsageError(f"the store refuses the run for {row}: {answer.reason}")
        self._mesh.hint(RunOpen(run))
        self._last_run = run
        return answer is True

    def _report(self, problem: str, growing_count: int, queued_count: int) -> None:
        last, now = self._status, time.time()
        status = WatchStatus(
            last.node, last.at, problem, growing_count, queued_count, self._last_run, follows_updates=True
        )
        if problem and problem != last.problem:
            print(problem, flush=True)
        if status != last or not 0 <= now - last.at < REPORT_S:
            self._status = replace(status, at=now)
            self._mesh.perform([PutBlob(self._entry.id, STATUS, wire.encode(self._status))])
