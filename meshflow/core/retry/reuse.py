"""The results of one ended dag run that a retry keeps, and the tasks that must run again because their values are
needed.

Invariants:
1. A task keeps its end if it completed, unless it was refused a dag run, or was not split because the run was stopping.
   It also keeps its end if it ended itself early (StopTask) before anything stopped the run, or if it was skipped and
   all its parents keep their ends. All other tasks are open again.
2. The inputs of an open task must be readable. If the value of a parent is lost, this parent is open again too,
   whatever its end was. Then its own inputs must be readable, and so on. Its other children keep their ends.
3. If the rows of a mapped task are lost, the task splits its lists again. Until then it has no instances, so none of
   them keeps its end. The same is true for the mapped tasks whose instances follow these.
4. Time and memory are linear in the number of tasks and edges. The values themselves are not stored here.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence

from meshflow.core.retry.history import History
from meshflow.core.run.rows import whole
from meshflow.protocol.graph import DagSpec, instance_name
from meshflow.protocol.records import Links, State, Value


class Numbering:
    """The numbers of the tasks of a dag run. Instances get the next free ones when their task is split."""

    def __init__(self, spec: DagSpec) -> None:
        self.spec = spec
        self.total_count = len(spec.tasks)
        """The number of tasks, including instances."""
        self.instances: dict[int, range] = {}
        """Those of each mapped task."""
        self._mapped: dict[int, int] = {}
        """`{instance: its mapped task}`."""

    def split(self, task: int, count: int) -> range:
        """Add the instances of a mapped task."""
        added = self.instances[task] = range(self.total_count, self.total_count + count)
        self.total_count += count
        self._mapped.update(dict.fromkeys(added, task))
        return added

    def place(self, task: int) -> tuple[int, int | None]:
        """The task and None; for an instance, its mapped task and the number of the instance."""
        mapped = self._mapped.get(task)
        return (task, None) if mapped is None else (mapped, task - self.instances[mapped].start)

    def name(self, task: int) -> str:
        """The name of a task or instance."""
        mapped, index = self.place(task)
        name = self.spec.tasks[mapped].name
        return name if index is None else instance_name(name, index)


class PreviousDag(Numbering):
    """One dag run that has ended, in the numbers of the current version of its dag. Call `take_over` first."""

    def __init__(self, spec: DagSpec) -> None:
        super().__init__(spec)
        self._kept: dict[int, State] = {}
        """The final states of the tasks that keep their ends."""
        self._blobs: dict[int, Value] = {}
        self._row_blobs: dict[int, Value] = {}
        """The values that instances get from the split lists, if they are in blobs."""
        self._followed: dict[int, list[int]] = {}
        """`{mapped task: the parents whose instances its own follow}`."""
        self._links: dict[int, Links] = {}
        self._ran: dict[int, None] = {}
        self._spread_count = 0
        """The number of open tasks whose consequences for other tasks were already checked."""
        self._open: list[int] = []
        self.unstored: dict[int, None] = {}
        """The tasks that are open because their values are gone."""
        self.discarded: dict[int, None] = {}
        """The completed tasks that are open again: those in `unstored`, and those of invariant 3."""
        self.lost: dict[int, None] = {}
        """The tasks whose results were lost during the old run."""
        self._parents: dict[int, list[int]] = {}
        self._children: dict[int, list[int]] = {}
        for edge in spec.edges:
            self._parents.setdefault(edge.child, []).append(edge.parent)
            self._children.setdefault(edge.parent, []).append(edge.child)

    # --- reading ---

    def take_over(
        self, history: History, numbers: Mapping[int, int], rerun: Collection[int] = (), stale: Collection[int] = ()
    ) -> None:
        """Keep the ends of the old run. `numbers` is `Translation.numbers`. The tasks in `rerun` (current numbers) and
        the instances in `stale` (old numbers) run again in any case."""
        for old, task in numbers.items():
            if history.may_have_run(old):
                self._ran[task] = None
            if old in history.row_blobs:
                self._row_blobs[task] = history.row_blobs[old]
            if history.has_lost_result(old):
                self.lost[task] = None
            end = history.keepable_end(old)
            if end is not None and task not in rerun and old not in stale:
                self._kept[task] = end.state
                if end.blob is not None:
                    self._blobs[task] = end.blob
        for old, instances in history.instances.items():
            if numbers.get(old) not in self._kept:
                continue
            task = numbers[old]
            self.split(task, len(instances))
            if old in history.linked:
                self._links[task] = history.linked[old]
            if old in history.following or history.linked.get(old):
                names, parents = self.spec.tasks[task].follows, self._parents.get(task, ())
                self._followed[task] = [
                    each for each in parents if self.instances.get(each) and self.spec.tasks[each].name in names
                ]

    def refuse(self, task: int) -> None:
        """The task was refused a dag run that it had requested, so it runs again. Must be called after `take_over`."""
        self._kept.pop(task, None)

    # --- what follows ---

    @property
    def kept(self) -> Collection[int]:
        """The tasks that keep their ends."""
        return self._kept.keys()

    @property
    def kept_count(self) -> int:
        """The number of these, in which a mapped task counts as its instances."""
        return sum(not self.instances.get(task) for task in self.kept)

    @property
    def other_blobs(self) -> tuple[Value, ...]:
        """The values in blobs of tasks that keep their ends, except the values that `open` has returned."""
        return tuple(value for task, value in self._blobs.items() if task in self._kept)

    @property
    def has_open_root(self) -> bool:
        """Whether a task without parents runs again."""
        return any(task not in self._parents and task not in self._mapped for task in self._open)

    @property
    def ran_at_most_once(self) -> tuple[str, ...]:
        """The names of open tasks that may run at most once, and may have run. Splitting a list does not count as
        running."""
        names = []
        for task in sorted(self._open):
            spec = self.spec.tasks[self._mapped.get(task, task)]
            if task in self._ran and spec.at_most_once and (task in self._mapped or spec.splits is None):
                names.append(self.name(task))
        return tuple(names)

    def kept_users(self, task: int) -> list[int]:
        """The children of a task, or of the mapped task of an instance, that keep results which it has led to."""
        children = self._children.get(self._mapped.get(task, task), ())
        return [child for child in children if self._kept.get(child) is State.COMPLETED and child not in self._followed]

    def open(self, gone: Collection[int] | None = None) -> dict[str, tuple[int, Value]]:
        """Mark the tasks whose values are `gone` to run again; None, for the first call: all tasks that did not end
        successfully. Returns the values that these tasks need, by their keys, each with the task that made it. Values
        that were returned before are left out."""
        if gone is None:
            self._open += [task for task in range(self.total_count) if task not in self._kept]
        else:
            self.unstored |= dict.fromkeys(gone)
            self._reopen(gone)
        needed: dict[str, tuple[int, Value]] = {}
        while self._spread_count < len(self._open):
            task = self._open[self._spread_count]
            self._spread_count += 1
            mapped = self._mapped.get(task, task)
            self._reopen(child for child in self._children.get(mapped, ()) if self._kept.get(child) is State.SKIPPED)
            if task not in self._mapped:
                self._need(self._parents.get(task, ()), needed)
            elif mapped in self._kept:
                row = self._row_blobs.pop(task, None)
                if row is not None:
                    blob = whole(row)  # It may also be the result of a parent.
                    needed[row.blob if blob is row else f"{blob.blob} of {mapped}"] = mapped, blob
                self._need(self._elements(mapped, task - self.instances[mapped].start), needed)
                splits = self.spec.tasks[mapped].splits or ()
                shared = [each for each in self._parents.get(mapped, ()) if self.spec.tasks[each].name not in splits]
                self._need(shared, needed)
        return needed

    def _elements(self, mapped: int, index: int) -> list[int]:
        """The instances that an instance follows."""
        found: list[int] = []
        for parent in self._followed.get(mapped, ()):
            rows = self._links[mapped].get(self.spec.tasks[parent].name) if mapped in self._links else None
            numbers = (index,) if mapped not in self._links else rows[index] if rows else ()
            found += [self.instances[parent][number] for number in numbers]
        return found

    def _need(self, parents: Sequence[int], needed: dict[str, tuple[int, Value]]) -> None:
        for parent in parents:
            for each in (parent, *self.instances.get(parent, ())):
                if each in self._kept and each in self._blobs:
                    value = self._blobs.pop(each)
                    needed[value.blob] = (each, value)

    def _reopen(self, tasks: Iterable[int]) -> None:
        for task in tasks:
            if (state := self._kept.pop(task, None)) is not None:
                if state is State.COMPLETED:
                    self.discarded[task] = None
                self._open.append(task)
                self._reopen(self.instances.get(task, ()))
                self._reopen(child for child in self._children.get(task, ()) if task in self._followed.get(child, ()))
