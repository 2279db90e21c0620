"""What the attempts of a run have used and changed, and what follows from it for a retry.

Invariants:
1. A result holds if its dependencies are as it has recorded them, or as a kept task has left them afterwards. So a task
   that removes the temporary file of another one does not make this run again.
2. A task that has read what another one has written, in a file or in the data store, runs again with it.
3. A task that runs again finds the dag runs that it has started only if its requests still hold, and if repeating what
   it has written before them does no harm.
4. The data store of the new run has the arguments, and what the kept tasks have written. Values are taken from the
   records, and large ones from the old data store. If one is in neither, its task runs again.
"""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence

from meshflow.protocol import dependencies
from meshflow.protocol.dependencies import (
    ABSENT,
    DIGITS,
    FOLDER,
    SAW_STOP,
    TRIGGER,
    Dependency,
    Kind,
    Record,
    digest_of_native,
)
from meshflow.protocol.structs import Struct, replace

STORE_GONE = "what it has written to the data store is gone"

_OF_VOLUMES = (Kind.INPUT, Kind.INPUTS, Kind.SAVED)
_WRITES = (Kind.WROTE, Kind.SAVED)
_CHANGES = (Kind.SET, Kind.PUSH)

Tree = dict[str, object]


class RecordedAttempt(Struct, eq=False):
    """An attempt of the old run that has a record, or has lost it."""

    dag_run: str
    task: int
    name: str
    started_at: float
    ended_at: float
    record: Record
    is_result: bool
    """Whether the task has its result from it."""
    is_unobserved: bool = False
    """Whether it was ended from outside, so that nobody knows what it has written."""
    started: str = ""
    """Set if this is only a *request*: the part of an attempt before it has started the dag run with this name."""


IsKept = Callable[[RecordedAttempt], bool]
"""Tells whether the task of an attempt keeps its result."""

Differences = Mapping[Dependency, str]
"""The current states of those dependencies that have changed."""


class Ledger:
    """The recorded attempts of all dag runs of a run."""

    def __init__(self) -> None:
        self.attempts: list[RecordedAttempt] = []
        self.unordered: dict[tuple[str, str], None] = {}
        """The names of readers and writers in one dag run that `outdated` has found, which no edge connects."""

    def _of(
        self, attempts: Sequence[RecordedAttempt], kinds: Collection[Kind]
    ) -> Iterator[tuple[RecordedAttempt, Dependency]]:
        return ((each, one) for each in attempts for one in each.record.dependencies if one.kind in kinds)

    def _dropped(self, is_kept: IsKept) -> list[RecordedAttempt]:
        """The attempts of tasks that run again, without what they have done for dag runs that are kept."""
        requests = [each for each in self.attempts if each.started and is_kept(each)]
        repeated = {(each.dag_run, each.task, one): None for each in requests for one in each.record.dependencies}

        def rest(each: RecordedAttempt) -> RecordedAttempt:
            found = tuple(one for one in each.record.dependencies if (each.dag_run, each.task, one) not in repeated)
            return replace(each, record=each.record._replace(dependencies=found))

        return [rest(each) if repeated else each for each in self.attempts if not each.started and not is_kept(each)]

    def outdated(
        self, is_kept: IsKept, differences: Differences, arguments: Collection[str]
    ) -> dict[RecordedAttempt, str]:
        """The kept results that do not hold, each with the reason. `arguments` are those that have changed."""
        kept = [each for each in self.attempts if is_kept(each)]
        dropped = self._dropped(is_kept)
        changers: dict[str, dict[tuple[str, int], None]] = {}
        for each, one in self._of(self.attempts, _CHANGES):
            changers.setdefault(_top(one.name), {})[each.dag_run, each.task] = None
        left = _FinalFiles(self._of(kept, _WRITES), self._of(self.attempts, (Kind.APPENDED,)), differences)
        files = {_version(one): each for each, one in self._of(dropped, _WRITES) if one.state != FOLDER}
        written, replaced = _Writers(self._of(dropped, _CHANGES)), _Writers(self._of(dropped, (Kind.SET,)))

        def reason(attempt: RecordedAttempt, one: Dependency) -> str:
            writer = None
            if one.kind is Kind.UNKNOWN and one.detail == SAW_STOP:  # See `returned_for_stop`.
                return ""
            if one in differences:
                return left.reason(attempt, one)
            if attempt.started and (
                one.kind is Kind.PUSH or (one.kind is Kind.SET and len(changers[_top(one.name)]) > 1)
            ):
                return f"writes {one.name} before it starts {attempt.started}"
            if one.kind is Kind.GET and _top(one.name) in arguments:
                return f"uses {_top(one.name)}"
            if one.kind in (Kind.GET, Kind.PUSH):
                writer = (written if one.kind is Kind.GET else replaced).first(one.name)
            elif one.kind in (Kind.READ, Kind.INPUT):
                writer = files.get(_version(one))
            if writer is None or writer.started_at > attempt.ended_at:
                return ""
            if writer.dag_run == attempt.dag_run and attempt.name and one.kind is not Kind.PUSH:
                self.unordered[attempt.name, writer.name] = None
            return f"uses {one.name} of {writer.name}"

        results = (each for each in kept if each.is_result)
        found = {
            each: next(filter(None, (reason(each, one) for one in each.record.dependencies)), "") for each in results
        }
        lost = {one.name: None for _, one in self._of(kept, (Kind.READ,)) if differences.get(one) == ABSENT}
        for each, one in self._of(kept, (Kind.APPENDED,)) if lost else ():
            if each.is_result and one.name in lost:  # It is no mere log, because a task has read it.
                found[each] = f"its output {one.name} is gone"
        return {each: why for each, why in found.items() if why}

    def returned_for_stop(self) -> list[RecordedAttempt]:
        """The results of tasks that have seen a request to stop, and so may be incomplete."""
        unknown = self._of([each for each in self.attempts if each.is_result and not each.started], (Kind.UNKNOWN,))
        return [each for each, one in unknown if one.detail == SAW_STOP]

    def triggers(self) -> dict[tuple[str, int], None]:
        """The dag runs and numbers of the tasks that have started dags for events."""
        return {(each.dag_run, each.task): None for each in self.attempts if TRIGGER in each.record.dependencies}

    def tainted(self, is_kept: IsKept, arguments: Collection[str]) -> Collection[str] | None:
        """The first names of the keys whose values must be made anew; None: all of them."""
        dropped = self._dropped(is_kept)
        if any(each.is_unobserved for each in dropped):
            return None
        written = (_top(one.name) for _, one in self._of(self.attempts, _CHANGES))
        names = [_top(one.name) for _, one in self._of(dropped, _CHANGES)]
        return dict.fromkeys([*names, *(name for name in written if name in arguments)])

    def has_written(self, name: str) -> bool:
        """Whether any attempt has changed a key that begins with this name."""
        return any(_top(one.name) == name for _, one in self._of(self.attempts, _CHANGES))

    def replay(
        self, is_kept: IsKept, arguments: Mapping[str, object], old: Tree, names: Collection[str] | None
    ) -> tuple[Tree, dict[RecordedAttempt, str]]:
        """The data store of the new run, and the attempts whose values are missing for it. The keys that begin with
        `names` are made anew; all others are as in `old`."""
        kept = sorted(filter(is_kept, self.attempts), key=lambda each: each.ended_at)
        changes = [each for each in self._of(kept, _CHANGES) if names is None or _top(each[1].name) in names]
        tree = {} if names is None else {name: value for name, value in old.items() if name not in names}
        tree |= {name: _copy(value) for name, value in arguments.items() if names is None or name in names}
        last_set = {one.name: place for place, (_, one) in enumerate(changes) if one.kind is Kind.SET}
        values = _Values(old)
        missing: dict[RecordedAttempt, str] = {}
        for place, (attempt, one) in enumerate(changes):
            is_replaced = any(last_set.get(key, -1) > place for key in _keys_to(one.name))
            if not is_replaced and not _apply(tree, one, values.of(one)):
                missing[attempt] = STORE_GONE
        return tree, missing


def _version(one: Dependency) -> tuple[str, ...]:
    return *_place(one), dependencies.brief_state(one.state)


def _place(dependency: Dependency) -> tuple[str, str]:
    return dependency.name, dependency.detail if dependency.kind in _OF_VOLUMES else ""


class _FinalFiles:
    """The files that are still as kept tasks have left them."""

    def __init__(
        self,
        writes: Iterator[tuple[RecordedAttempt, Dependency]],
        logs: Iterator[tuple[RecordedAttempt, Dependency]],
        differences: Differences,
    ) -> None:
        self._differences = differences
        self._at: dict[tuple[str, str], float] = {}
        """The time until which each was written."""
        for attempt, one in (*logs, *writes):
            if one not in differences:
                self._at[_place(one)] = max(attempt.ended_at, self._at.get(_place(one), 0.0))

    def reason(self, attempt: RecordedAttempt, dependency: Dependency) -> str:
        """Why a dependency that has changed makes its task run again; empty: the run itself has changed it."""
        state, (_, volume) = self._differences[dependency], _place(dependency)
        for each in dependencies.changed_entries(dependency, state):
            if self._at.get((each, volume), -1.0) < attempt.started_at:
                return dependencies.reason_of(dependency, state, each)
        return ""


class _Writers:
    """The first attempts that have changed keys of the data store."""

    def __init__(self, changes: Iterator[tuple[RecordedAttempt, Dependency]]) -> None:
        self._at: dict[str, RecordedAttempt] = {}
        self._below: dict[str, RecordedAttempt] = {}
        for attempt, one in sorted(changes, key=lambda each: each[0].started_at):
            self._at.setdefault(one.name, attempt)
            for key in _keys_to(one.name):
                self._below.setdefault(key, attempt)

    def first(self, key: str) -> RecordedAttempt | None:
        """The first that has changed the value at this key, a part of it, or one around it."""
        found = filter(None, (self._below.get(key), *map(self._at.get, _keys_to(key))))
        return min(found, key=lambda each: each.started_at, default=None)


class _Values:
    """Finds the values that a task has written."""

    def __init__(self, old: Tree) -> None:
        self._old = old
        self._elements: dict[str, dict[str, object]] = {}

    def of(self, change: Dependency) -> list[object] | None:
        """The value that was set, in a list, or the elements that were pushed. None: they are gone."""
        if change.detail:
            return dependencies.inline_values(change)
        found: object = self._old
        for name in change.name.split("."):
            found = found.get(name) if isinstance(found, dict) else None
        if change.kind is Kind.SET:
            return [_copy(found)] if digest_of_native(found) == change.state else None
        if change.name not in self._elements:
            self._elements[change.name] = (
                {digest_of_native(each): each for each in found} if type(found) is list else {}
            )
        elements = self._elements[change.name]
        digests = [change.state[start : start + DIGITS] for start in range(0, len(change.state), DIGITS)]
        return [elements[each] for each in digests] if all(each in elements for each in digests) else None


def _apply(tree: Tree, change: Dependency, values: list[object] | None) -> bool:
    """Repeat a change. False: it is not possible."""
    if not values:
        return values is not None
    *above, last = change.name.split(".")
    for name in above:
        level = tree.setdefault(name, {})
        if not isinstance(level, dict):
            return False
        tree = level
    if change.kind is Kind.SET:
        (tree[last],) = values
    elif isinstance(found := tree.setdefault(last, []), list):
        found += values
    else:
        return False
    return True


def _copy(value: object) -> object:
    if isinstance(value, dict):
        return {name: _copy(each) for name, each in value.items()}
    return list(value) if isinstance(value, list) else value


def _top(key: str) -> str:
    return key.partition(".")[0]


def _keys_to(key: str) -> list[str]:
    """`a`, `a.b` and `a.b.c` for `a.b.c`."""
    names = key.split(".")
    return [".".join(names[:count]) for count in range(1, len(names) + 1)]
