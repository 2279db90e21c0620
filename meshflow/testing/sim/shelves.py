"""The large values of simulated nodes: they stay on the node that made them, other nodes fetch them, and they are lost
with their node.

The world records the content of each blob for the checks. A task gets only blobs that it could really have fetched.
"""

from collections.abc import Callable, Mapping, Sequence

from meshflow.core.node import Node
from meshflow.ids import NodeId, RunId, workflow_of
from meshflow.protocol.keys import part_of, whole_of
from meshflow.protocol.records import Value
from meshflow.protocol.requests import GetBlob, PutBlob
from meshflow.testing.sim.commits import Commits
from meshflow.testing.sim.world import Lifecycle, World

LARGE_BYTES = 8_000_000
"""The size that a large value counts as."""


class Shelf:
    """The blobs of one node."""

    def __init__(self, world: World, life: Lifecycle, commits: Commits, core: Node) -> None:
        self._core = core
        self.blobs: dict[str, bytes] = {}
        self._arrivals: dict[str, float] = {}
        """The time at which each copy that is on its way will be here."""
        self._world = world
        self._life = life
        self._commits = commits

    def fetch(self, values: Sequence[Value], then: Callable[[dict[str, bytes]], None]) -> None:
        """Search for blobs here, at their holders, and in the store. `then` is called with the contents of those that
        were found."""
        wanted = {value.blob: value for value in values if value.blob and not _find(self.blobs, value.blob)}
        held = [value for value in wanted.values() if value.holder in self._world.shelves]

        def arrive() -> None:
            for value in held:
                if data := _find(self._world.shelves.get(value.holder, {}), value.blob):
                    self.blobs[value.blob] = data
                    del wanted[value.blob]
            if wanted:
                requests = [GetBlob(workflow_of(_run_of(key)), whole_of(key)) for key in wanted]
                self._commits.ask_for_task(requests, stored)
            else:
                stored(())

        def stored(answers: Sequence[object]) -> None:
            found = {whole_of(key): data for key, data in zip(wanted, answers, strict=True) if isinstance(data, bytes)}
            available = self.blobs | found
            then({value.blob: data for value in values if (data := _find(available, value.blob))})

        self._world.clock.after(self._copy(held), lambda: self._life.do(arrive))

    def _copy(self, values: Sequence[Value]) -> float:
        """The seconds until these values are here."""
        now = self._world.clock.now
        arrivals = self._arrivals = {key: at for key, at in self._arrivals.items() if at > now}
        for value in [value for value in values if value.blob not in arrivals]:
            arrivals[value.blob] = max(arrivals.values(), default=now) + self._copy_s(value.holder)
            self._world.copy_count += 1
        return max((arrivals[value.blob] - now for value in values), default=0.0)

    def _copy_s(self, holder: NodeId) -> float:
        """The time for one value. The node learns it when the value has arrived."""
        lines = [line for node in (self._core.id, holder) if (line := self._world.network.lines.get(node))]
        source = self._core.membership.members.get(holder)
        if not lines or source is None:
            return self._world.copy_s
        clock = self._world.clock
        took_s = max(line.round_trip_s + LARGE_BYTES / line.bytes_per_s for line in lines)
        clock.after(took_s, lambda: self._core.membership.note_download(source.host, LARGE_BYTES, took_s, clock.now))
        return took_s

    def save(self, keys: Sequence[str], then: Callable[[], None]) -> None:
        """Copy the blobs that are here to the store."""
        requests = [PutBlob(workflow_of(_run_of(key)), key, self.blobs[key]) for key in keys if key in self.blobs]
        if requests:
            self._commits.ask_for_task(requests, lambda _: then())
        else:
            then()

    def drop(self, run: RunId, keys: Sequence[str]) -> None:
        """Remove these blobs; if no keys are given, all blobs of the run."""
        for key in keys or [key for key in self.blobs if _run_of(key) == run]:
            self.blobs.pop(key, None)


def _find(blobs: Mapping[str, bytes], key: str) -> bytes:
    """A blob, or a part of one; empty: it is not among these."""
    part = part_of(key)
    if key in blobs or part is None:
        return blobs.get(key, b"")
    return blobs.get(part.key, b"")[part.offset : part.offset + part.size_bytes]


def _run_of(key: str) -> RunId:
    """The dag run in the key of a value. It is between the kind and the task with its attempt."""
    return RunId(key.partition("/")[2].rsplit("/", 2)[0])
