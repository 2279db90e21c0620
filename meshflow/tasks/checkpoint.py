"""A *checkpoint*: `find_files` behind maps that write an unknown number of files. It consists of two tasks.

`CheckpointSearch` (`file_finder.py`) runs when the instances of the maps have ended in any way, and finds their files.
`CheckpointRows` is a map with an instance for each file, which later maps follow.

Invariants:
1. An instance without a result gets one *placeholder row* for its unknown files. The row is linked to the instance,
   so the run blocks the row, and every group or merge that would contain the row.
2. The row of a file is not linked to its instance, whose result lists all files of the sample. So the data grows with
   the number of files, and not with its square. Later steps get these files from the search (`checkpoint_inputs.py`).
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from meshflow.models.task_data import RETURNED, MultiTaskData, TaskData, returned_by
from meshflow.tasks.foresight import FORESIGHT_KEY, INSTANCES_KEY, PLACEHOLDER, Foresight, Late, RowsUnknown
from meshflow.tasks.mapping import Split
from meshflow.tasks.step_rows import join_rows
from meshflow.tasks.table_operations import Concat, Row
from meshflow.tasks.table_task import Sources, TableTask
from meshflow.volumes.output_files import OutputFiles
from meshflow.volumes.patterns import Pattern

_Instance = tuple[str, int]
"""The name of a map, and the number of one of its rows."""


@dataclass(frozen=True, slots=True)
class Found:
    """The result of a search."""

    rows: list[dict[str, Any]]
    blockers: list[list[_Instance]]
    """For each row: the instances without a result that the row needs."""
    counts: dict[str, int]
    """The number of instances of each map that the search has considered."""
    is_sure: bool
    """As in `Foresight`, for the placeholder rows."""
    problem: str = ""
    """The error if nothing was found. `CheckpointRows` raises it, because the search also runs in a failed run."""


class MapResults:
    """What the instances of some maps have made. `maps` are their datasets in the input of a search."""

    def __init__(self, maps: Mapping[str, TaskData], pattern: Pattern) -> None:
        self._names = [*dict.fromkeys(filter(None, pattern.wildcards))]
        self._foresights: dict[str, Foresight] = {}
        self._done: dict[_Instance, Row] = {}
        self.missing: dict[_Instance, dict[str, Any]] = {}
        """The foreseen rows of the instances without a result."""
        self._writers: dict[str, list[_Instance]] = {}
        """The instances whose results have each file."""
        for name, dataset in maps.items():
            results = {int(task.rpartition("[")[2][:-1]): each for task, each in dataset.get(INSTANCES_KEY, {}).items()}
            # A retry may have kept a split that has foretold nothing.
            foresight = dataset.get(FORESIGHT_KEY) or Foresight([{}] * (max(results, default=-1) + 1), False)
            self._foresights[name] = foresight
            for number, row in enumerate(foresight.rows):
                if number in results:
                    self._add_result((name, number), row, results[number], pattern)
                else:
                    self.missing[name, number] = row

    def _add_result(self, instance: _Instance, foreseen: Row, result: MultiTaskData, pattern: Pattern) -> None:
        returned = returned_by(result)
        known = {column: value for column, value in foreseen.items() if value is not Late}
        self._done[instance] = {**known, **returned} if isinstance(returned, Mapping) else known
        for key in OutputFiles(result).matching(pattern):
            self._writers.setdefault(key, []).append(instance)

    def found(
        self, matches: Mapping[tuple[str, ...], Sequence[str]], with_columns: Collection[str], skipping: Collection[str]
    ) -> Found:
        """A row for each match, and then the placeholders. The arguments are explained in `CheckpointSearch`."""
        rows, blockers, done = [], [], self._done
        redefined: set[str] = set()  # These names mean something else in the pattern than in the rows of the maps.
        gaps = [_Gaps(name, self.missing) for name in self._foresights if name not in skipping]
        for values, keys in matches.items():
            own: dict[str, Any] = dict(zip(self._names, values, strict=True))
            instances = dict.fromkeys(each for key in keys for each in self._writers.get(key, ()))
            redefined |= {name for each in instances for name in own if str(done[each].get(name)) != own[name]}
            inherited = join_rows("find_files", [done[each] for each in instances if each[0] in with_columns]).row
            rows.append(row := own | inherited | own)
            others = [each for each in gaps if all(each.name != name for name, _ in instances)]
            blockers.append([instance for each in others for instance in each.blocking(row)])
        for instance, row in self.missing.items():
            own = {name: Late if name in redefined else row.get(name, Late) for name in self._names}
            rows.append(own | (row if instance[0] in with_columns else {}) | own | {PLACEHOLDER: Late})
            blockers.append([instance])
        counts = {name: len(each.rows) for name, each in self._foresights.items()}
        return Found(rows, blockers, counts, all(self._foresights[name].is_sure for name, _ in self.missing))


class _Gaps:
    """The instances of one map that have no result. They also block the files that others have made for their rows."""

    def __init__(self, name: str, missing: Mapping[_Instance, Row]) -> None:
        self.name = name
        self._rows = {instance: row for instance, row in missing.items() if instance[0] == name}
        known = [
            {column for column, value in row.items() if isinstance(value, str | int)} for row in self._rows.values()
        ]
        self._columns = sorted(set.intersection(*known)) if known else []
        self._indexes: dict[tuple[str, ...], dict[tuple[str, ...], _Instance]] = {}

    def blocking(self, row: Row) -> Iterator[_Instance]:
        """One of the instances that agree with the row in all shared columns, if there is one."""
        shared = tuple(column for column in self._columns if isinstance(row.get(column), str | int))
        if shared not in self._indexes:
            self._indexes[shared] = {_texts(own, shared): instance for instance, own in self._rows.items()}
        if instance := self._indexes[shared].get(_texts(row, shared)):
            yield instance


def _texts(row: Row, columns: Collection[str]) -> tuple[str, ...]:
    return tuple([str(row[column]) for column in columns])


class CheckpointRows(TableTask):
    """Each instance returns one row of the task `search`."""

    def __init__(self, name: str, search: str, queue: str) -> None:
        super().__init__(name, Concat(()), [""], queue)
        self._search_name = search

    def _split(self, data: MultiTaskData, counts: Mapping[str, int], numbers: Mapping[str, Sequence[int]]) -> Split:
        from meshflow.volumes.storage import MissingFile  # Submissions do not need it.

        found: Found = data(self._search_name)[RETURNED][0]
        if any(count != found.counts.get(parent) for parent, count in counts.items()):
            raise RowsUnknown
        if found.problem:
            raise MissingFile(found.problem)
        self._check_outputs(found.rows, is_sure=True)
        links = {
            parent: tuple(tuple(number for name, number in own if name == parent) for own in found.blockers)
            for parent in counts
        }
        # No instance gets the result of the search, so a placeholder fails if it should ever start.
        cells = [(Sources(([self._search_name if PLACEHOLDER in row else row],), ()),) for row in found.rows]
        split = self._split_with(cells, Foresight(found.rows, found.is_sure), links)
        return split._replace(results=[row for row in found.rows if PLACEHOLDER not in row])
