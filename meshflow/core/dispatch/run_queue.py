"""The waiting tasks of one dag run with one priority, and which of them a node gets.

Tasks that were put *first* leave before the others, the latest of them first. Otherwise the higher *rank* goes first,
which is the seconds from the start of a task to the end of its run, and then the earlier arrival.

A task may have a *home*: the node that has its large inputs, or on which it is planned to meet others. Elsewhere it
*costs* the seconds in which these bytes are moved.

Invariants:
1. A node gets its own tasks and those without a home, unless the rank of another task is higher by more than its cost,
   that task was passed over `_WINDOW` times, or more than `_WINDOW` tasks that were put first wait at one home.
2. A node without such tasks takes over the later half of those that came together to the home with the most.
3. A slot stays idle for a home no longer than moving the inputs would take, and at most `_MAX_PATIENCE_S`. A node
   that only asks in advance waits all of this time, because its running tasks will probably bring it own ones.
4. Behind `_FRONT` tasks, further ones wait in *blocks*, so a million need almost no memory. These can only be removed
   all together, so the owner must check whether a task that it gets is still needed.

Source: stealing half of the work (Hendler and Shavit 2002); delay scheduling (Zaharia et al. 2010).
"""

import heapq
import math
from bisect import bisect_left, insort
from collections import Counter, deque
from collections.abc import Callable, Sequence

from meshflow.ids import NO_NODE, NodeId, RunId

Ranks = Callable[[Sequence[int]], list[float]]
"""The rank of each of these tasks."""

Free = Callable[[NodeId], int]
"""The number of slots of a node that seem to be free."""

PLANNED = -1
"""In place of the bytes that a task has at its home: it has none yet, but its result will be needed there."""

_WINDOW = 32

_FRONT = 4096

_BYTES_PER_S = 125e6
"""The speed between hosts without a slow link (`slow_links.py`)."""

_MAX_PATIENCE_S = 1.0

_LEAST_COST_S = 0.0015
"""The cost of a planned task while the run has shown no large value."""

_OVERDUE_COSTS = 10
"""A task that is passed over again and again is moved when it has waited this many times its cost."""

_Entry = tuple[int, float, int, int, int]
"""When it was put first (0: it was not) and its rank, both negated; its arrival; the task; its bytes at its home."""

_Block = tuple[float, int, Sequence[int], NodeId, int]
"""The highest rank, negated; the arrival; the tasks; their home, and the bytes of each there."""

_FEW = 8


def _by_rank(entry: _Entry) -> tuple[float, int]:
    return entry[1], entry[2]


def _tasks_of(entries: Sequence[_Entry]) -> list[int]:
    return [entry[3] for entry in entries]


def _insert(entries: list[_Entry], more: list[_Entry], key: Callable[[_Entry], tuple[float, int]] | None) -> None:
    if len(more) > _FEW:
        entries += more
        entries.sort(key=key)
        return
    for entry in more:
        insort(entries, entry, key=key)


class RunQueue:
    """The waiting tasks of the dag run `run` with this priority."""

    def __init__(self, run: RunId, priority: int) -> None:
        self.run = run
        self.priority = priority
        self.front: dict[int, _Entry] = {}
        """The tasks that are not in blocks."""
        self.ranks: Ranks | None = None
        """None: all have the rank 0."""
        self.waits_until = math.inf
        """When the node that `take` has left without a task gets one."""
        self._at: dict[NodeId, list[_Entry]] = {}
        """The tasks of each home, and of NO_NODE, in their order. No list is empty."""
        self._homes: dict[int, NodeId] = {}
        self._with_home: list[_Entry] = []
        """In the order of their ranks."""
        self._blocks: list[_Block] = []
        self._block_count = 0
        self._last_arrival = 0
        self._planned_cost_s = _LEAST_COST_S
        self._crowded: dict[NodeId, None] = {}
        """The homes at which more than `_WINDOW` tasks wait that were put first."""
        self._passed = (0, 0, 0.0)
        """The arrival of the first task with a home, how often it was passed over, and since when."""
        self._idle_since: dict[NodeId, float] = {}
        self._changed: dict[NodeId, None] = {}
        """The nodes whose next tasks may have changed since the last `upcoming`."""
        self._announced: dict[int, NodeId] = {}
        self._foreign: dict[int, None] = {}
        """The tasks that their homes have taken over."""

    def __len__(self) -> int:
        return len(self.front) + self._block_count

    @property
    def tasks(self) -> list[int]:
        """All tasks, in their order if homes are left aside."""
        blocks = sorted(self._blocks)
        return [*_tasks_of(sorted(self.front.values())), *(task for block in blocks for task in block[2])]

    @property
    def homes(self) -> dict[NodeId, None]:
        """The nodes that are the home of a task."""
        return {home: None for home in self._at if home}

    @property
    def first(self) -> int:
        """The task that is next if homes are left aside. `front` must not be empty."""
        return min(entries[0] for entries in self._at.values())[3]

    def next_for(self, taker: NodeId) -> tuple[int, NodeId, int]:
        """The next task of a node that takes over none: the task, the node with its large inputs, and their bytes."""
        heads = [self._at[home][0] for home in (taker, NO_NODE) if home in self._at]
        _, _, _, task, size_bytes = heads[0] if heads else self.front[self.first]
        is_held = size_bytes > 0 and task not in self._foreign
        return task, self._homes.get(task, NO_NODE) if is_held else NO_NODE, max(0, size_bytes)

    def leading(self, count: int) -> list[int]:
        """Up to this number of tasks that are next for any node; none if homes decide that."""
        return [] if self._homes else _tasks_of(self._at[NO_NODE][:count])

    @property
    def urgency(self) -> tuple[bool, float]:
        """Whether a task waits that was put first, and the highest rank of the next tasks."""
        heads = [entries[0] for entries in (*self._at.values(), self._with_home) if entries]
        return any(head[0] for head in heads), -min(head[1] for head in heads)

    # --- adding and removing ---

    def add(self, tasks: Sequence[int], home: NodeId, home_bytes: int, *, is_first: bool) -> None:
        """Add tasks. Those that are put first may wait already, and keep homes that are worth bytes."""
        if home_bytes > 0:
            self._planned_cost_s = max(_LEAST_COST_S, home_bytes / _BYTES_PER_S)
        if is_first:
            stamp = -self._arrive(1)[0]
            places: dict[tuple[NodeId, int], list[int]] = {}
            for task in tasks:
                keeps = task in self._homes and (not home or self.front[task][4])
                place = (self._homes[task], self.front[task][4]) if keeps else (home, home_bytes)
                places.setdefault(place, []).append(task)
                self.remove(task)
            for place, together in places.items():
                self._admit(together, *place, stamp)
            return
        room = 0 if self._blocks else max(0, _FRONT - len(self.front))
        self._admit(tasks[:room], home, home_bytes)
        for start in range(room, len(tasks), _FRONT):
            part = list(tasks[start : start + _FRONT])
            row = range(part[0], part[0] + len(part))
            block = (self._top(part), self._arrive(1)[0], row if part == [*row] else part, home, home_bytes)
            heapq.heappush(self._blocks, block)
            self._block_count += len(part)

    def _arrive(self, count: int) -> range:
        self._last_arrival += count
        return range(self._last_arrival - count + 1, self._last_arrival + 1)

    def _top(self, tasks: Sequence[int]) -> float:
        return 0.0 if self.ranks is None else -max(self.ranks(tasks))

    def _admit(self, tasks: Sequence[int], home: NodeId, home_bytes: int, stamp: int = 0) -> None:
        tasks = [task for task in dict.fromkeys(tasks) if task not in self.front]
        if not tasks:
            return
        count = len(tasks)
        ranks = [0.0] * count if self.ranks is None else [-rank for rank in self.ranks(tasks)]
        entries = list(zip([stamp] * count, ranks, self._arrive(count), tasks, [home_bytes] * count, strict=True))
        self.front.update(zip(tasks, entries, strict=True))
        self._settle(entries, home)
        if home:
            _insert(self._with_home, entries, _by_rank)

    def _settle(self, entries: list[_Entry], home: NodeId) -> None:
        _insert(self._at.setdefault(home, []), entries, None)
        if home:
            self._homes.update(dict.fromkeys(_tasks_of(entries), home))
            self._note_change(home)

    def _note_change(self, home: NodeId) -> None:
        entries = self._at[home]
        if not entries:
            del self._at[home]
        if home and len(entries) > _WINDOW and entries[_WINDOW][0]:
            self._crowded[home] = None
        else:
            self._crowded.pop(home, None)
        if home and entries:
            self._changed[home] = None

    def remove(self, task: int) -> None:
        """Remove a task, unless it is in a block."""
        if (entry := self.front.pop(task, None)) is None:
            return
        if home := self._homes.pop(task, NO_NODE):
            del self._with_home[bisect_left(self._with_home, _by_rank(entry), key=_by_rank)]
            self._announced.pop(task, None)
            self._foreign.pop(task, None)
        del self._at[home][bisect_left(self._at[home], entry)]
        self._note_change(home)

    def drop_blocks(self) -> None:
        """Remove the tasks in blocks."""
        self._blocks, self._block_count = [], 0

    def refill(self) -> None:
        """Move the blocks to the front whose turn has come."""
        while self._blocks:
            free = self._at.get(NO_NODE, [])
            plain = bisect_left(free, (0,))
            if any(entry[1] <= self._blocks[0][0] for entry in (*free[plain : plain + 1], *self._with_home[:1])):
                return
            _, _, tasks, home, home_bytes = heapq.heappop(self._blocks)
            self._block_count -= len(tasks)
            self._admit(tasks, home, home_bytes)

    def rerank(self, ranks: Ranks) -> None:
        """The ranks have changed."""
        self.ranks = ranks
        old = zip(self.front.values(), ranks([*self.front]), strict=True)
        self.front = {task: (stamp, -rank, arrival, task, size) for (stamp, _, arrival, task, size), rank in old}
        self._at = {home: sorted([self.front[entry[3]] for entry in entries]) for home, entries in self._at.items()}
        self._with_home = sorted(map(self.front.__getitem__, self._homes), key=_by_rank)
        self._blocks = sorted((self._top(block[2]), *block[1:]) for block in self._blocks)

    # --- taking ---

    def take(self, takers: Sequence[NodeId], now: float, free_slots: Free | None) -> list[int]:
        """A task for each of the first takers. With `free_slots`, they end before a node that should leave the tasks to
        their homes for now."""
        free = self._at.get(NO_NODE, [])
        if not self._homes and not free[0][4]:
            tasks = _tasks_of(free[: len(takers)])
            del free[: len(takers)]
            deque(map(self.front.__delitem__, tasks), maxlen=0)
            self._note_change(NO_NODE)
            return tasks
        tasks = []
        counts: Counter[NodeId] = Counter()
        for taker in takers[: len(self.front)]:
            room = None if free_slots is None else free_slots(taker) - counts[taker]
            counts[taker] += 1
            entry = self._choose(taker, now) or self._steal(taker, now, room)
            if entry is None:
                break
            if entry[4] > 0 and (entry[3] in self._foreign or self._homes.get(entry[3]) != taker):
                self._changed[taker] = None
            self._idle_since.pop(taker, None)
            self.remove(entry[3])
            tasks.append(entry[3])
        return tasks

    def _cost_s(self, entry: _Entry) -> float:
        return self._planned_cost_s if entry[4] == PLANNED else entry[4] / _BYTES_PER_S

    def _choose(self, taker: NodeId, now: float) -> _Entry | None:
        """The task of invariant 1; None: the node has to take over some."""
        heads = [self._at[home][0] for home in (taker, NO_NODE) if home in self._at]
        if not heads:
            return None
        near = next((head for head in heads if head[0]), None)  # Its own ones have inputs that can then be deleted.
        near = near or min(heads, key=lambda head: head[1] - self._cost_s(head) * (head[3] in self._homes))
        if not self._with_home or self._homes.get(near[3]) == taker == self._homes[self._with_home[0][3]]:
            return near
        best = self._with_home[0]
        arrival, passed_count, since = self._passed if self._passed[0] == best[2] else (best[2], 0, now)
        self._passed = arrival, passed_count + 1, since
        if near[0]:
            return near
        if self._crowded:
            return self._at[next(iter(self._crowded))][_WINDOW]
        is_overdue = passed_count >= _WINDOW and now >= since + _OVERDUE_COSTS * self._cost_s(best)
        return best if best[1] + self._cost_s(best) < near[1] or (is_overdue and best[1] <= near[1]) else near

    def _steal(self, taker: NodeId, now: float, room: int | None) -> _Entry | None:
        """The task for a node without own ones, and with so many free slots (invariants 2 and 3). None: no waiting."""
        home, start = self._surplus()
        entry, best = self._at[home][start], self._with_home[0]
        if not best[4] or best[1] + self._cost_s(best) < entry[1]:
            entry = best
        if room is not None and (entry[4] > 0 or (entry[4] and room <= 0)):
            rivals = len(self._at[self._homes[entry[3]]]) if room > 0 else 1
            patience_s = min(_MAX_PATIENCE_S, self._cost_s(entry) / rivals)
            self.waits_until = self._idle_since.setdefault(taker, now) + patience_s
            if now < self.waits_until:
                return None
        if entry is not best and entry[4]:
            self._move(home, slice(start, None), taker)
        return entry

    def _surplus(self) -> tuple[NodeId, int]:
        """The home with the most tasks, and the first place of those that it can spare."""
        home = max(self._at, key=lambda each: len(self._at[each]))
        entries = self._at[home]
        return home, (bisect_left(entries, entries[-1][:1]) + len(entries)) // 2

    def _move(self, home: NodeId, places: slice, to: NodeId) -> None:
        entries = self._at[home][places]
        del self._at[home][places]
        self._note_change(home)
        self._settle(entries, to)
        self._foreign.update(dict.fromkeys(_tasks_of(entries)))
        if not home:
            _insert(self._with_home, entries, _by_rank)

    def upcoming(self, slots: Callable[[NodeId], int]) -> list[tuple[NodeId, int]]:
        """The tasks with large inputs that nodes will probably get next, each once. A node that has just got such a
        task from elsewhere, and has no own ones, becomes the home of another."""
        found: list[tuple[NodeId, int]] = []
        for node in [node for node in self._changed if node not in self._at and self.front]:
            home, start = (NO_NODE, 0) if NO_NODE in self._at else self._surplus()
            if self._at[home][start][4] > 0 and (not home or len(self._at[home]) > 2 * slots(home)):
                self._move(home, slice(start, None if home else 1), node)
        for node in self._changed:
            for _, _, _, task, size_bytes in self._at.get(node, [])[: slots(node)]:
                if size_bytes > 0 and self._announced.get(task) != node:
                    self._announced[task] = node
                    found.append((node, task))
        self._changed = {}
        return found
