"""The large values of simulated nodes: they stay on the node that made them, other nodes fetch them, and they are lost
with their node.

The world records the content of each blob for the checks. A task gets only blobs that it could really have fetched.
"""

from collections.abc import Callable, Mapping, Sequence

from meshflow.ids import RunId, workflow_of
from meshflow.protocol.keys import part_of, whole_of
from meshflow.protocol.records import Value
from meshflow.protocol.requests import GetBlob, PutBlob
from meshflow.testing.sim.commits import Commits
from meshflow.testing.sim.world import Lifecycle, World

LARGE_BYTES = 8_000_000
"""The size that a large value counts as."""

_FETCH_S = 0.002
"""The seconds for the transfer of a blob from its holder."""


class Shelf:
    """The blobs of one node."""

    def __init__(self, world: World, life: Lifecycle, commits: Commits) -> None:
        self.blobs: dict[str, bytes] = {}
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

        self._world.clock.after(_FETCH_S if held else 0.0, lambda: self._life.do(arrive))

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
