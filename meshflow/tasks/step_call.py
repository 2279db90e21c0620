"""Steps that are called or mapped in a workflow function: what they get from their parents, and what they pass on.

A step passes on its row, with the paths of its named outputs and its results, and its files.

Invariants:
1. An instance passes on only its own files and those of the instances that it has followed; a merge passes on none of
   the rows that it has merged. So the size of a result does not depend on the number of rows.
2. Values are searched in the keyword arguments, in the row, in the merged rows, and in the arguments of the workflow
   functions from the inside out, in this order.
"""

import logging
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, ClassVar

from meshflow.errors import StopTask, UsageError
from meshflow.models import task_notes
from meshflow.models.action import Action
from meshflow.models.task_data import RETURNED, MultiTaskData, TaskData
from meshflow.packing.rows import Element
from meshflow.protocol.older_fields import reads_older_fields
from meshflow.protocol.outcomes import Note, Topic
from meshflow.tasks.file_names import FileName, FileNames, anchored
from meshflow.tasks.foresight import PLACEHOLDER, Late, foreseen
from meshflow.tasks.mapping import Mappable, Split
from meshflow.tasks.output_check import written_twice
from meshflow.tasks.row_files import MergedMap, without_rejected
from meshflow.tasks.step_files import FileSearch, StepFiles
from meshflow.tasks.step_rows import Rows, RowsWithFiles, RowWithFiles, join_rows
from meshflow.tasks.variables import UnresolvedName
from meshflow.volumes.keys import ALL
from meshflow.volumes.output_files import OUTPUTS_KEY, TEMPORARY_KEY, Entries, OutputFiles, entries_of
from meshflow.volumes.patterns import Pattern
from meshflow.volumes.volume import Volume

if TYPE_CHECKING:
    from meshflow.tasks.checkpoint_inputs import Inheritance, SearchedFiles
    from meshflow.volumes.storage import Storage

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class UniqueOutputs:
    """The outputs of a mapped step, which must differ between its rows."""

    task: str
    names: tuple[FileName, ...]
    constants: tuple[str, ...]
    """The names whose values are the same for all rows."""
    is_closed: bool
    """Whether this also holds for the names that the rows lack. Otherwise they may come from other lists."""

    def check(self, rows: Mapping[int, Mapping[str, Any]]) -> None:
        """Raises:
        UsageError: two rows give the same output.
        """
        first: dict[str, int] = {}
        for name in self.names:
            varying = [each for each in name.placeholders if each not in self.constants]
            for index, row in rows.items():
                values = {each: row[each] for each in varying if each in row}
                for key in name.patterns(values) if self.is_closed or len(values) == len(varying) else ():
                    if (other := first.setdefault(key, index)) == index:
                        continue
                    advice = f"put a placeholder for what tells them apart into {name.text!r}"
                    if lacking := [each for each in varying if each not in row]:
                        raise UsageError(
                            f"the rows of task {self.task!r} have no value {lacking[0]!r}, only "
                            f"{', '.join(map(str, row))}; so rows {other} and {index} would both write {key!r}"
                        )
                    raise UsageError(
                        f"rows {other} ({rows[other]!r:.200}) and {index} ({row!r:.200}) of task {self.task!r} "
                        f"would both write {key!r}; {advice}"
                    )


@reads_older_fields()
@dataclass(frozen=True, slots=True)
class StepCall:
    """What is known of the steps around a call (`step_wiring.py`). Nodes that lack this class refuse the step."""

    follows: tuple[str, ...] = ()
    """As `BaseTask.follows`."""
    carried: tuple[str, ...] = ()
    """The parents whose files it passes on."""
    picks: Mapping[str, str] = field(default_factory=dict)
    """`{keyword: name}`: the keyword argument is the row of a step, and stands for the value of this name in it."""
    unique: tuple[UniqueOutputs, ...] = ()
    """What its split checks: its own outputs, and those of the maps that follow it, whose rows come later."""
    merged: tuple[MergedMap, ...] = ()
    """The maps of whose files it searches only those of its rows."""
    rivals: tuple[str, ...] = ()
    """Earlier steps that may write the same file in no order."""
    awaited: tuple[str, ...] = ()
    """Names that it must find in its rows, because the workflow function has results of tasks for them."""
    inheritance: "Inheritance | None" = None
    searched: "SearchedFiles | None" = None
    """Both are only set behind a checkpoint."""


@dataclass(slots=True)
class BoundCall:
    """What one attempt has got from its parents."""

    arguments: tuple[Any, ...]
    keywords: dict[str, Any]
    rows: Rows
    carried: Entries
    files: StepFiles | None = None
    """None: they were not needed yet."""
    results: dict[str, Any] = field(default_factory=dict)
    """What the step itself has given for its `result_names`, if it has `cache`."""
    outputs: Entries = field(default_factory=dict)
    search: FileSearch | None = None
    storage: "Storage | None" = None
    """Its volume, if this is a folder that was opened for its receipt."""


class CallableStep(Mappable):
    """The part of a `Step` that connects it with the calls around it. It does nothing in a `Dag` that is defined by a
    schema, where a step passes on all data."""

    _takes_values: ClassVar[bool] = True
    """Whether it takes values by name, and passes on a row. A function takes and returns anything."""

    # Most steps have no files.
    _inputs = FileNames(())
    _outputs = FileNames(())
    _volume: Volume | None = None
    _temporary: tuple[str, ...] = ()
    """Those of its outputs, as they are written, that are marked with `temp`."""
    _earlier_temporary: tuple[str, ...] = ()
    """Those of the steps whose temporary outputs it may read."""
    _call: StepCall | None = None
    _bound: BoundCall | None = None
    _workflow_values: Mapping[str, Any] = MappingProxyType({})
    """What it uses of the arguments of the inner workflow functions in which it was called."""
    _chosen: Mapping[str, Any] = MappingProxyType({})
    """What it names of `Wiring.chosen`."""

    @property
    def result_names(self) -> tuple[str, ...]:
        """The names of the values that it adds to the data."""
        return ()

    @property
    def value_names(self) -> tuple[str, ...] | None:
        """The names of all values that it uses. None: they are unknown."""
        return None

    @property
    def _bound_names(self) -> Collection[str] | None:
        """The names of the values that it takes from rows. None: all."""
        return None

    @property
    def returns_result(self) -> bool:
        """The row of a step that no other task uses is a result of the run."""
        return self._call is not None

    @property
    def follows(self) -> tuple[str, ...]:
        """Those of its lists of which an instance needs only one row."""
        return () if self._call is None else self._call.follows

    def rows(self, data: MultiTaskData, counts: Mapping[str, int]) -> list[tuple[Any, ...]]:
        """As for all maps. Each row gets the files of earlier steps that its instance needs.

        Raises:
            UsageError: also if an element is no row, or two rows give the same output.
        """
        assert self._call is not None
        rows = super().rows(data, counts)
        names = {name for each in self._call.unique for file in each.names for name in file.placeholders}
        names = (names | {*self._inputs.placeholders}) - self._keywords.keys()
        joined = (self._join_cells([None if cell is Element else cell for cell in row]) for row in rows)
        known = [each.row | each.values(self.name, names) for each in joined]
        present = {index: row for index, row in enumerate(known) if not self._lacks_row(rows[index])}
        for unique in self._call.unique:
            unique.check(present)
        if self._call.rivals:
            _refuse_collisions(entries_of(data), self._call.rivals)
        earlier = OutputFiles(_datasets_of(data, self._splits or ()))
        if not earlier or not self._inputs or (counts and self._call.searched):
            return rows
        return [
            _with_files(cells, self._needed_files(self._inputs, row, earlier))
            for row, cells in zip(known, rows, strict=True)
        ]

    def _split(self, data: MultiTaskData, counts: Mapping[str, int], numbers: Mapping[str, Sequence[int]]) -> Split:
        """Behind a checkpoint, each row may get a further cell with its files."""
        split = super()._split(data, counts, numbers)
        if self._call is None or self._call.searched is None or not counts:
            return split
        earlier, rows = OutputFiles(_datasets_of(data, self._splits or ())), []
        expected, is_sure = self._expected_cells(split.rows, data, counts)
        for cells, row in zip(split.rows, (self._join_cells(each).row for each in expected), strict=True):
            inputs = self._call.searched.inputs(self._inputs, {**row, **self._keywords}, is_sure=is_sure)
            known, cell = {name: value for name, value in row.items() if value is not Late}, RowWithFiles()
            cell.files = {} if PLACEHOLDER in row else self._needed_files(inputs, known, earlier)
            rows.append((*cells, cell))
        return split._replace(rows=rows)

    def _join_cells(self, cells: Sequence[Any]) -> Rows:
        inheritance = self._call and self._call.inheritance
        return self._join(inheritance.resolve(cells) if inheritance else cells, {})[0]

    def _foresee(self, cells: Sequence[Any]) -> dict[str, Any]:
        rows = self._join_cells(cells)
        unsure = [name for name, values in rows.conflicts.items() if any(each is Late for each in values)]
        return foreseen(
            rows.row, (*unsure, *self._outputs.labels, *(each for each in self.result_names if each != RETURNED))
        )

    def _needed_files(self, inputs: Iterable[FileName], row: Mapping[str, Any], earlier: OutputFiles) -> Entries:
        values = {name: value for name, value in row.items() if name not in self._keywords}
        found: Entries = {}
        texts = [anchored(text, self._volume) for name in inputs for text in name.patterns(values)]
        for pattern in map(Pattern, texts):
            keys = earlier.matching(pattern) if pattern.wildcards else pattern.literals
            for key in (*keys, *earlier.unwritten(pattern)):
                files, is_complete = earlier.find(key)
                whole = {key: tuple(files.values())} if is_complete else {own: (file,) for own, file in files.items()}
                found |= {(0, "", own): each for own, each in whole.items()}
        return found

    def bind_inputs(self, data: MultiTaskData) -> MultiTaskData:
        """The data of a call, from the results of its parents: its values by name, and the files of earlier steps.

        Raises:
            UsageError: an argument is no row, or rows contradict each other.
        """
        if self._call is None:
            return data
        files = entries_of(data)
        _refuse_collisions(files, self._call.rivals)
        carried = {**self._row_files, **entries_of(_datasets_of(data, self._call.carried))}
        arguments, keywords = self._fill_arguments(data)
        for cell in self._row:
            files |= cell.files if isinstance(cell, RowWithFiles | RowsWithFiles) else {}
        arguments = tuple(map(_without_files, arguments))
        if self._call.merged:
            files = without_rejected(files, self._call.merged, arguments, keywords)
        inheritance = self._call.inheritance
        rows, values = self._join(inheritance.resolve(arguments) if inheritance else arguments, keywords)
        names = self._bound_names
        found = rows.values(self.name, None if names is None else [name for name in names if name not in values])
        if rows.conflicts and self._row:
            _warn_of_pairing(self.name, rows, {key for _, _, key in files | carried})
        for name in self._call.awaited:
            if name not in found and name not in values:
                raise result_argument(self.name, name)
        for name in self._chosen.keys() & found.keys():
            _note_override(self.name, name, found[name], self._chosen[name])
        if self._workflow_values:
            found = {**self._workflow_values, **found}
        self._bound = BoundCall(arguments, keywords, rows, carried)
        return MultiTaskData(dataset=TaskData({**found, **values, OUTPUTS_KEY: files | carried}), aliases=[self.name])

    def _join(self, arguments: Sequence[Any], keywords: Mapping[str, Any]) -> tuple[Rows, dict[str, Any]]:
        """The rows among the arguments, and the values that precede them."""
        picks = {} if self._call is None else self._call.picks
        values = {name: _pick(value, picks[name]) if name in picks else value for name, value in keywords.items()}
        return join_rows(self.name, arguments), values

    def _lacks_row(self, cells: Sequence[Any]) -> bool:
        return any(cell is None for cell in cells)

    def _attempt(self, arguments: Any) -> tuple[Action | None, BaseException | None]:
        if self._lacks_row(self._row):
            return None, StopTask("the task before it has made no row")
        action, raised = super()._attempt(arguments)
        if isinstance(raised, UnresolvedName) and self._bound is not None and self._bound.rows.row:
            raised.add_note(f"its row has {', '.join(map(str, self._bound.rows.row))}")
        return action, raised

    @property
    def _temporary_names(self) -> list[str]:
        """Its temporary outputs with their values, once it has looked at its files."""
        files = self._bound and self._bound.files
        return [str(name) for text in self._temporary for name in files.by_output[text]] if files else []

    def _finalize_result(self, action: Action) -> Action:
        """A call passes on its row and its files. One that was stopped has no row."""
        if (bound := self._bound) is None:
            return super()._finalize_result(action)
        data = action.data
        own = bound.outputs = {entry: files for entry, files in entries_of(data).items() if entry[1] == self.name}
        result = {name: data[name] for name in self.result_names if name in data}
        bound.results = dict(result) if self.job_options.cache else {}
        paths = {} if bound.files is None else bound.files.output_paths
        if unwritten := {key for (_, _, key), files in own.items() if not files}:
            paths = {label: _without(path, unwritten) for label, path in paths.items()}
        outputs = [name.text for name in self._outputs] if bound.files is None else bound.files.outputs
        is_done = len(result) == len(self.result_names) and bool(own or {*outputs} <= {ALL})
        if is_done and not self._lacks_row(self._row) and result.get(RETURNED, (None,))[0] is None:
            values = {name: value for name, value in result.items() if name != RETURNED}
            result[RETURNED] = (bound.rows.row | paths | values,)
        if files := bound.carried | own:
            result[OUTPUTS_KEY] = files
        if temporary := {*self._temporary_names}:
            result[TEMPORARY_KEY] = {name: files for (_, _, name), files in own.items() if name in temporary}
        return super()._finalize_result(Action(MultiTaskData(dataset=TaskData(result)), limit=action.limit))


def result_argument(task: str, name: str) -> UsageError:
    """The error for a placeholder that stands for an argument of an inner workflow function, which is a handle."""
    return UsageError(
        f"task {task!r} uses {name!r}, and the workflow function that calls it has the result of a task for this; pass "
        f"it on to the step: {name}={name}"
    )


def _warn_of_pairing(task: str, rows: Rows, paths: Collection[str]) -> None:
    """Rows may differ on purpose, as a tumour and its control do. But one missing file also shifts all later pairs."""
    for name, (first, second) in rows.conflicts.items():
        if isinstance(first, str | int) and isinstance(second, str | int) and first not in paths:
            _log.warning(
                "task %r joins rows that differ: %r is %.80r in one and %.80r in the other. Rows are joined by "
                "position; if this pair is meant, give the two values different names",
                *(task, name, first, second),
            )
            return


def _note_override(task: str, name: str, value: object, argument: object) -> None:
    from meshflow.tasks.table_operations import means  # Few steps need it.

    if not all(means(str(each), argument) for each in (value if type(value) is list else [value])):
        task_notes.add(Note(Topic.OVERRIDDEN, f"${name} of task {task.partition('[')[0]!r}"))


def _datasets_of(data: MultiTaskData, parents: Collection[str]) -> Iterator[TaskData]:
    """The datasets of those of these parents that were not skipped."""
    return (data(parent) for parent in parents if data.has_alias(parent))


def _with_files(cells: tuple[Any, ...], files: Entries) -> tuple[Any, ...]:
    at = next((index for index, cell in enumerate(cells) if type(cell) in (dict, list)), None)
    if at is None or not files:
        return cells
    row: Any = (RowWithFiles if type(cells[at]) is dict else RowsWithFiles)(cells[at])
    row.files = files
    return (*cells[:at], row, *cells[at + 1 :])


def _without_files(cell: Any) -> Any:
    return dict(cell) if type(cell) is RowWithFiles else list(cell) if type(cell) is RowsWithFiles else cell


def _without(path: str | list[str], unwritten: Collection[str]) -> str | list[str]:
    if isinstance(path, list):
        return [each for each in path if each not in unwritten]
    return [] if path in unwritten else path


def _pick(value: Any, name: str) -> Any:
    if isinstance(value, list):
        return [row[name] for row in value if row is not None]
    return None if value is None else value[name]


def _refuse_collisions(files: Entries, rivals: Collection[str]) -> None:
    """A split cannot foresee the names that a function computes, nor those of other maps."""
    writers: dict[tuple[str, str], str] = {}
    for _, task, key in files:
        step = task.rpartition("[")[0] if task.endswith("]") else task
        if (other := writers.setdefault(("" if step in rivals else step, key), task)) != task and task and other:
            raise written_twice(other, task, key)
