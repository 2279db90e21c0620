"""The large values of one dag run on nodes, as its owner knows them: where they are, when they can be deleted, and
which of them must survive the run. Also which node has the files of a task.

Invariants:
1. A node is told to delete a blob only when the log shows that nobody needs it any more. A blob that was only
   passed on within a chain does not wait for the log: its node keeps the report of the reader for any later owner.
2. At the end of the run, every node that has had its blobs is told to delete the remaining ones.
3. If a run ends without completing, the values that a retry needs are first saved in the store. No node delays this for
   longer than `keep_s` and the time to write the values in parts, and dead nodes do not delay it.
"""

import math
from collections import Counter
from collections.abc import Container, Iterable, Mapping, Sequence

from meshflow.core.run.dagrun import DagRun
from meshflow.core.run.lineage import values_to_save
from meshflow.ids import NO_NODE, NodeId, RunId
from meshflow.protocol.blob_messages import BlobsDone, BlobsWanted
from meshflow.protocol.effects import Effect, Send
from meshflow.protocol.graph import AFTER_SLOT
from meshflow.protocol.jobs import Input
from meshflow.protocol.parts import MAX_WHOLE_BYTES
from meshflow.protocol.records import State, Value
from meshflow.protocol.structs import replace

_MAX_KEYS = 4096
"""The maximum number of blobs in one message."""

_ASK_S = 3.0
"""Seconds after which a node that has not answered is asked again."""

_SLOW_BYTES_PER_S = 10_000_000
"""The speed at which a slow store takes a value."""

_FEW = 32
"""A run with at most this number of tasks stays on one node if possible, because each further node needs a process for
it."""

_MEETING_FACTOR = 1.25
"""The inputs count more on a node with a value that the task's result will meet. Otherwise one task that has run
elsewhere would draw all later ones there, each with a copy."""

_MAX_PARTNERS = 8

_MAX_AHEAD = 64
"""The number of inputs of a task that a node is told to fetch before it gets the job."""

_MAX_FILES = 1000
"""The number of files that are remembered. The last ones are sufficient, because a task that needs a file usually
starts soon after the file exists."""


class BlobTracker:
    """The blobs of the dag run `run`, whose state is `fold`."""

    def __init__(self, run: RunId, fold: DagRun, keep_s: float) -> None:
        self.files = HeldFiles()
        self.freed = NO_NODE
        """The node on which the last attempt has ended. It has a free slot, so it is the best of equal homes."""
        self._run = run
        self._fold = fold
        self._keep_s = keep_s
        self._discarded: list[Value] = []
        """Results of invalid attempts. Their nodes must still be told to delete them."""
        self._nodes: dict[NodeId, None] = {}
        """Every node that has had blobs of the run."""
        self._copies: dict[str, dict[NodeId, None]] = {}
        """Further places of a blob: the nodes that have received jobs that need it."""
        self._wanted: dict[NodeId, dict[str, None]] | None = None
        """The blobs that are being saved in the store, because the run is ending; None: it is not."""
        self._until = self._ask_at = math.inf
        self._last = NO_NODE
        """The node that has received the last job."""

    def inputs(self, task: int, members: Container[NodeId], previous: int | None = None) -> tuple[Input, ...]:
        """The inputs of the task. If the node with a value is gone, one of the `members` with a copy is named.
        `previous` is as in `DagRun.inputs`."""
        inputs = self._fold.inputs(task, previous=previous)
        return tuple(self._from_copy(item, members) for item in inputs) if self._copies else inputs

    def _from_copy(self, item: Input, members: Container[NodeId]) -> Input:
        if not item.value.holder or item.value.holder in members:
            return item
        holders = [node for node in self._copies.get(item.value.blob, ()) if node in members]
        return replace(item, value=replace(item.value, holder=holders[0])) if holders else item

    def note_sent(self, inputs: Iterable[Input], to: NodeId) -> None:
        """A job with these inputs was sent to a node, which fetches their blobs."""
        self._last = to
        self._note_copies(inputs, to)

    def _note_copies(self, inputs: Iterable[Input], to: NodeId) -> None:
        for item in inputs:
            if item.value.holder:
                self._nodes[item.value.holder] = self._nodes[to] = None
                self._copies.setdefault(item.value.blob, {})[to] = None

    def lacking(self, task: int, node: NodeId, members: Container[NodeId]) -> tuple[Value, ...]:
        """The large inputs of a task that this node would have to fetch from others. It is told to, and so it must
        later be told to delete them."""
        inputs = [item for item in self.inputs(task, members) if item.value.holder not in (NO_NODE, node)]
        inputs = [item for item in inputs if node not in self._copies.get(item.value.blob, ())][:_MAX_AHEAD]
        self._note_copies(inputs, node)
        return tuple([item.value for item in inputs])

    @property
    def has_homes(self) -> bool:
        """Whether tasks of the same shape may have different homes."""
        return bool(self._fold.held) or self._fold.total_count <= _FEW

    def home(self, task: int, node_count: int) -> tuple[NodeId, int]:
        """The node that has most of the task's large inputs and files, and their bytes there. If there are none, a
        small run stays on the node with its last job. NO_NODE: any node. This also applies to a task that has already
        been started, because it may have failed due to its node.

        A value with more consumers than there are nodes will be copied anyway, so each has only its share of it.
        """
        files = self._fold.tasks.shapes[task].files
        if not self._fold.held and not files:
            return self._last if self._fold.total_count <= _FEW and not self._fold.attempts[task] else NO_NODE, 0
        sizes = self.files.sizes(files)
        for producer in self._fold.producers(task) if self._fold.held else ():
            value = self._fold.ends[producer].value
            if value.holder:
                count = self._fold.consumer_count(producer)
                for node in {value.holder: None} | self._copies.get(value.blob, {}):
                    sizes[node] += value.size_bytes // (count if count > node_count else 1)
        partners = self._fold.partners(task, _MAX_PARTNERS) if len(sizes) > 1 else ()
        awaited = [self._fold.held[partner].holder for partner in partners if partner in self._fold.held]
        worth = {node: size * (_MEETING_FACTOR if node in awaited else 1.0) for node, size in sizes.items()}
        home = max(worth, key=lambda node: (worth[node], node == self.freed), default=NO_NODE)
        return home, sizes[home]

    def discard(self, task: int, value: Value) -> None:
        """Delete this value, which comes from an invalid attempt, unless it is the result of the task that was reported
        twice."""
        if value.holder and self._fold.held.get(task) != value:
            self._discarded.append(value)

    def is_at(self, value: Value, node: NodeId) -> bool:
        """Whether a node needs no other node to get a value."""
        return value.holder in (NO_NODE, node) or node in self._copies.get(value.blob, ())

    def passed_to(self, task: int) -> Value | None:
        """The large input that a task has got within its chain, and that was in no job; None: there is none."""
        for parent, slot in self._fold.parents(task):
            value = self._fold.held.get(parent)
            if value is not None and slot != AFTER_SLOT and value.blob not in self._copies:
                return value
        return None

    def drop_passed(self, value: Value, node: NodeId) -> list[Effect]:
        """The reader of such a value has completed on this node. The task process can fill the file of the value again
        as soon as the node has deleted the value."""
        if value.holder != node or not self._fold.take_if_unneeded(value):
            return []
        self._nodes[node] = None
        return [Send(node, BlobsDone(self._run, (value.blob,)))]

    def drop(self) -> list[Effect]:
        """The messages to nodes about blobs that are no longer needed. They are sent after the log contains everything
        that has happened."""
        keys: dict[NodeId, list[str]] = {}
        discarded, self._discarded = self._discarded, []
        for value in (*discarded, *self._fold.take_unneeded()):
            self._nodes[value.holder] = None
            for node in {value.holder: None} | self._copies.pop(value.blob, {}):
                keys.setdefault(node, []).append(value.blob)
        return [Send(node, BlobsDone(self._run, part)) for node, of in keys.items() for part in _parts(of)]

    def drop_all(self) -> list[Effect]:
        """The messages that are sent after the log contains the end of the run."""
        held = (*self._fold.held.values(), *self._fold.rows.needed())
        self._nodes.update(dict.fromkeys(value.holder for value in held))
        return [Send(node, BlobsDone(self._run, ())) for node in self._nodes]

    # --- before a run ends that did not complete ---

    def save_needed(self, members: Container[NodeId], now: float) -> list[Effect]:
        """All tasks have ended. Save the values in the store that must be there before the run ends, if living
        `members` have them. Must be called until `is_saved`."""
        if self._wanted is None:
            self._wanted = {}
            self._until = now + self._keep_s
            for value in values_to_save(self._fold) if self._fold.end_state is not State.COMPLETED else ():
                self._wanted.setdefault(value.holder, {})[value.blob] = None
                if value.size_bytes > MAX_WHOLE_BYTES:
                    self._until += value.size_bytes / _SLOW_BYTES_PER_S
            self._ask_at = now
        is_late = now >= self._until
        self._wanted = {node: keys for node, keys in self._wanted.items() if node in members and not is_late}
        if now < self._ask_at:
            return []
        self._ask_at = now + _ASK_S
        return [
            Send(node, BlobsWanted(self._run, part)) for node, keys in self._wanted.items() for part in _parts([*keys])
        ]

    @property
    def is_saved(self) -> bool:
        """Whether the store contains all values that `save_needed` had to save, except unavailable ones."""
        return not self._wanted

    def note_saved(self, node: NodeId, keys: Iterable[str]) -> None:
        """The node has saved these blobs in the store, or does not have them."""
        if self._wanted and node in self._wanted:
            for key in keys:
                self._wanted[node].pop(key, None)
            if not self._wanted[node]:
                del self._wanted[node]

    def deadline(self) -> float:
        """The next time at which `save_needed` must be called."""
        return min(self._until, self._ask_at) if self._wanted else math.inf


def _parts(keys: Sequence[str]) -> list[tuple[str, ...]]:
    return [tuple(keys[start : start + _MAX_KEYS]) for start in range(0, len(keys), _MAX_KEYS)]


class HeldFiles:
    """The node that has last used each file, as far as the owner of a dag run knows. A task that needs the file starts
    fastest on this node.

    Files are identified by the names that tasks declare, exactly as written, including `docs/` for all files below. The
    same name may mean a different file elsewhere, and a node may have deleted its copy. Then a task runs on a less
    suitable node, which does no harm.
    """

    def __init__(self) -> None:
        self._held: dict[str, tuple[NodeId, int]] = {}
        """The node and the size in bytes, by name. The latest files are at the end."""

    def note(self, node: NodeId, files: Mapping[str, int]) -> None:
        """The node had these files, with their sizes in bytes, for a task that has ended."""
        for name, size_bytes in files.items():
            self._held.pop(name, None)
            self._held[name] = node, size_bytes
        for name in list(self._held)[:-_MAX_FILES]:
            del self._held[name]

    def sizes(self, names: Sequence[str]) -> Counter[NodeId]:
        """The number of bytes that each node has of the files with these names."""
        sizes: Counter[NodeId] = Counter()
        for name in names:
            for held in self._found(name):
                node, size_bytes = self._held[held]
                sizes[node] += size_bytes
        return sizes

    def _found(self, name: str) -> list[str]:
        if name.endswith("/"):
            return [held for held in self._held if held.startswith(name)]
        folders = [name[: place + 1] for place, letter in enumerate(name) if letter == "/"]
        return [held for held in (name, *folders) if held in self._held]
