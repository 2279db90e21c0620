"""What a retry offers to the callers that run again, and to the tasks that they call.

The calls are only known when the current code makes them. So each earlier result is saved in the new run under its
path. The called task looks for it there, and checks whether it holds (`attempts/earlier_calls.py`).
"""

from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import TypeVar

from meshflow.core.retry.call_archive import CallArchive
from meshflow.core.retry.changes import FORCED, NEW, NOT_COMPLETED, arguments_of, parents_of
from meshflow.core.retry.outdated_reviews import OutdatedReviews
from meshflow.core.retry.selection import OldDag
from meshflow.core.retry.undone_calls import RELEASED
from meshflow.core.run.call_paths import split_root
from meshflow.core.run.task_calls import translate
from meshflow.ids import RunId
from meshflow.protocol import dependencies, wire
from meshflow.protocol.dependencies import Kind
from meshflow.protocol.earlier_calls import EarlierCall, EarlierCalls, EarlierTask, archive_key, offer_key, order_key
from meshflow.protocol.outcome_adapter import read_outcome
from meshflow.protocol.outcomes import Cause
from meshflow.protocol.records import Value
from meshflow.protocol.requests import PutBlob
from meshflow.protocol.structs import replace

T = TypeVar("T")

_BATCH_COUNT, _BATCH_BYTES = 256, 4 * 1024 * 1024


class CallOffers:
    """For one dag run. All methods but `force` need its final selection of ends."""

    def __init__(self, dag: OldDag, archive: CallArchive) -> None:
        self._dag, self._archive = dag, archive
        self._roots = {path: task for task, path in archive.paths.items() if dag.history.root(task) == task}
        self._forced_waits: list[str] = []
        self.reviews = OutdatedReviews(dag, archive, self._roots)

    def force(self, names: Collection[str]) -> Iterator[tuple[str, int]]:
        """Let the called tasks with these names run again. The name of a function stands for all its calls. Yields each
        name that was found, with the old number of a task of the dag that must run again for it."""
        archive = self._archive
        logged = {task.name: task.path for _, task in archive.logged_tasks()}
        for task in [*archive.tasks.values()] if names else ():
            root = self._root(task.path)
            own = (task.name, task.name.rpartition("[")[0]) if logged.get(task.name, task.path) == task.path else ()
            for name in (task.defined_as, *own):
                if name in names and root is not None:
                    archive.tasks[task.path] = replace(archive.tasks[task.path], is_forced=True)
                    archive.discard(task.path)
                    archive.undone.repeat(task.path)
                    yield name, root
        for path, root in self._roots.items() if names else ():
            if self._dag.history.name(self._dag.history.place(root)[0]) in names:
                archive.undone.repeat(path)
        for caller, calls in archive.calls.items():
            for site, call in calls.items():
                if call.name in names and (root := self._root(caller)) is not None:
                    calls[site] = call.without_answer()
                    yield call.name, root
        for name, caller, site in archive.logged_waits() if names else ():
            if name in names and (root := self._root(caller)) is not None:
                archive.calls[caller][site] = archive.calls[caller][site].without_answer()
                yield name, root
        for name, caller in archive.waits_in_workflows() if names else ():
            if name in names and (root := self._root(caller)) is not None:
                self._forced_waits.append(name)
                archive.discard(caller)  # A retry with forced tasks repeats no value of such a wait.
                yield name, root

    def _root(self, path: str) -> int | None:
        """The old number of the root; None: the old run has not had this task."""
        return self._roots.get(split_root(path)[0])

    def _is_kept(self, path: str) -> bool:
        return (root := self._root(path)) is not None and self._dag.keeps(root)

    def _is_open(self, path: str) -> bool:
        """Whether the root may run in the new run."""
        root = self._root(path)
        return root is None or (not self._dag.keeps(root) and self._map_number(root) is not None)

    def _map_number(self, root: int) -> int | None:
        """The current number of a root, or of its map."""
        return self._dag.number(self._dag.history.place(root)[0])

    @property
    def count(self) -> int:
        """The number of results that are offered."""
        return sum(task.end is not None and self._is_open(task.path) for task in self._archive.tasks.values())

    @property
    def has_fresh_start(self) -> bool:
        """Whether a caller repeats its finished calls, although their results may be the same."""
        return any(map(self._is_open, self._archive.undone.voided))

    def _repeated(self) -> Iterator[EarlierTask]:
        archive, history = self._archive, self._dag.history
        failed = [task for number, task in archive.logged_tasks() if history.keepable_end(number) is None]
        forced = [task for task in archive.tasks.values() if task.is_forced]
        voided = [archive.tasks[path] for path in archive.undone.voided]
        for path, task in {task.path: task for task in (*failed, *forced, *voided)}.items():
            if self._is_open(path) and all(each.end is None for each in archive.with_callers(path)):
                yield task

    def reruns(self) -> Iterator[tuple[str, str]]:
        """The called tasks that are known to run again if they are called again, each with the reason."""
        for task in self._repeated():
            reason = self._archive.undone.voided.get(task.path, NOT_COMPLETED)
            yield task.name, FORCED if task.is_forced else reason

    def doubts(self) -> Iterator[str]:
        """Sentences for the plan."""
        yield from self.reviews.doubts()
        for caller, (setup, loop) in self._archive.undone.kept_loops.items():
            if self._is_open(caller):
                yield f"{setup} runs again, but finished calls of {loop} are kept; if it resets them, start a new run."
        for name, path in self._lost_lines():
            yield f"{path} may be written anew, without what kept calls have appended; if so, add --again {name}."
        for name in self._archive.unfinished_cleanups():
            yield f"The clean-up of {name} has not finished; check what it has left undone."
        in_blocks = [place for caller, place in self._archive.cleaning_blocks.items() if self._is_open(caller)]
        for place in dict.fromkeys([*self._archive.own_cleanups, *in_blocks]):
            yield f"A task may have cleaned up in its own code, at {place}; use --again for calls that this has undone."
        for task in self._archive.tasks.values():
            if _is_given_up(task) and self._is_open(task.path) and not self._has_changed_root(task.path):
                yield f"A call of {task.defined_as} stays cancelled; to repeat it, add --again {task.defined_as}."

    def notices(self) -> Iterator[str]:
        """Sentences for the plan that accompany correct retries too."""
        for name in self._edited_classes():
            yield f"A method of {name} has changed, so all finished calls that use this class run again."

    def _edited_classes(self) -> list[str]:
        """Those that the callers of offered results use."""
        offered = (task.path for task in self._archive.tasks.values() if task.end and self._is_open(task.path))
        roots = {self._root(path): None for path in offered} if self._dag.edited else {}
        numbers = (self._map_number(root) for root in roots if root is not None)
        changes = (self._dag.edited[number] for number in numbers if number in self._dag.edited)
        return [*{name: None for change in changes for name in change.classes}]

    def _lost_lines(self) -> Iterator[tuple[str, str]]:
        """The functions of kept calls, each with a file to which it has appended, and which its caller has written."""
        for task in self._archive.tasks.values():
            if task.end is not None and self._is_open(task.path):
                above = [*self._archive.with_callers(task.caller)]
                repeated = [split_root(task.path)[0], *(each.path for each in above)]
                if all(each.end is None for each in above):
                    yield from ((task.defined_as, path) for path in self._archive.rewritten.lost_by(task, repeated))

    def cleaning_roots(self) -> list[int]:
        """The old numbers of the tasks of the dag whose calls have cleaned up; a map stands for its instances."""
        roots = [self._root(path) for path, reason in self._archive.undone.voided.items() if reason != RELEASED]
        return [self._dag.history.place(root)[0] for root in roots if root is not None]

    def unanswered_waits(self) -> list[str]:
        """The names in the old run of the called waits whose answers are not offered."""
        calls = self._archive.calls
        names = [name for name, caller, site in self._archive.logged_waits() if calls[caller][site].wait is None]
        return [*names, *self._forced_waits]

    def _has_changed_root(self, path: str) -> bool:
        """Whether its callers may have other timeouts now."""
        root = self._root(path)
        number = None if root is None else self._map_number(root)
        if root is None or number is None:
            return True
        old = self._dag.old_spec.tasks[self._dag.history.place(root)[0]]
        return old.fingerprint != self._dag.spec.tasks[number].fingerprint

    def ran_at_most_once(self) -> list[str]:
        """The names of the unrepeatable tasks that would run again, or that might not find their earlier attempts."""
        once = [task for task in self._archive.tasks.values() if task.is_unrepeatable and not self._is_kept(task.path)]
        found = [task for task in self._repeated() if task.is_unrepeatable]
        changed, has_new = self._with_other_inputs() if once else {}, NEW in self._dag.rerun.values()
        for task in once:
            if (root := self._root(task.path)) is not None:
                mapped, index = self._dag.history.place(root)
                if mapped in changed and (index is not None or has_new):  # Another root may do its work now.
                    found.append(task)
        return [*{task.name: None for task in found}]

    def _with_other_inputs(self) -> dict[int, None]:
        """The old numbers of the tasks of the dag that are gone, or may get other arguments, lists or results."""
        dag, history = self._dag, self._dag.history
        lost = {history.place(task)[0] for task in self._roots.values() if self._loses_result(task)}
        found = {edge.child: None for edge in dag.old_spec.edges if edge.parent in lost}
        before, now = parents_of(dag.old_spec), parents_of(dag.spec)
        for task, old in enumerate(dag.old_spec.tasks):
            number = dag.number(task)
            if (
                number is None
                or before[task] != now[number]
                or arguments_of(dag.old_spec, old) != arguments_of(dag.spec, dag.spec.tasks[number])
            ):
                found[task] = None
        return found

    def _loses_result(self, task: int) -> bool:
        return self._dag.history.keepable_end(task) is not None and not self._dag.keeps(task)

    def blobs(self) -> list[Value]:
        """The large results, which the new run needs."""
        values = (task.end.value for task in self._archive.tasks.values() if task.end and task.end.value.blob)
        return [*{value.blob: value for value in values}.values()]

    def requests(self, run: RunId, gone: Collection[str], *, may_repeat: bool) -> Iterator[Sequence[PutBlob]]:
        """Batches that store the offers and the archive in the new run. `gone` are the keys of the `blobs` that no
        longer exist. `may_repeat`: the user allows unrepeatable tasks to run again."""
        return _batches((PutBlob(run, key, data), len(data)) for key, data in self._contents(gone, may_repeat))

    def _contents(self, gone: Collection[str], may_repeat: bool) -> Iterator[tuple[str, bytes]]:
        dag_run, history = self._dag.started.name, self._dag.history
        names = {history.name(number): task.name for number, task in enumerate(self._dag.old_spec.tasks)}
        tasks: list[tuple[EarlierTask, int]] = []
        calls: list[EarlierCall] = []
        for old in self._archive.tasks.values():
            task = replace(old, path=_renamed(old.path, names), caller=_renamed(old.caller, names))
            if task.end and (task.end.value.blob in gone or (task.path != old.path and _has_drawn(task))):
                task = replace(task, end=None)
            if _is_given_up(old) and self._has_changed_root(old.path):
                task = replace(task, end=None)
            offer = wire.encode(replace(task, is_unrepeatable=False) if may_repeat else task)
            tasks.append((task, len(offer)))
            if self._is_open(old.path):
                yield offer_key(dag_run, task.path), offer
        changed = self._with_other_inputs()
        for path, by_site in self._archive.calls.items():
            own = [replace(call, caller=_renamed(path, names)) for call in by_site.values()]
            if self._is_open(path):
                if (root := self._root(path)) is None or history.place(root)[0] in changed:
                    own = [call.without_answer() for call in own]
                own = [replace(call, is_unrepeatable=False) for call in own] if may_repeat else own
                yield order_key(dag_run, own[0].caller), wire.encode(EarlierCalls(tuple(own)))
            calls += own
        pages = [EarlierCalls(tasks=batch) for batch in _batches(tasks)]
        pages += map(EarlierCalls, _batches((call, 0) for call in calls))
        for number, page in enumerate(pages):
            yield archive_key(dag_run, number), wire.encode(page)


def _renamed(path: str, names: dict[str, str]) -> str:
    root, rest = split_root(path)
    return translate(root, names) + rest


def _is_given_up(task: EarlierTask) -> bool:
    """Whether its caller has cancelled it, and gets a timeout in its place."""
    return task.end is not None and read_outcome(task.end).cause is Cause.TIMEOUT


def _has_drawn(task: EarlierTask) -> bool:
    """Whether its result has seeded random numbers, which follow from its path."""
    recorded = dependencies.decode(task.end.dependencies if task.end else b"").dependencies
    return any(each.kind is Kind.STREAM for each in recorded)


def _batches(sized: Iterable[tuple[T, int]]) -> Iterator[tuple[T, ...]]:
    batch, batch_bytes = list[T](), 0
    for item, size_bytes in sized:
        batch.append(item)
        batch_bytes += size_bytes
        if len(batch) >= _BATCH_COUNT or batch_bytes >= _BATCH_BYTES:
            yield tuple(batch)
            batch, batch_bytes = [], 0
    if batch:
        yield tuple(batch)
