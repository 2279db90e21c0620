"""The files of a step: their names with the values of an attempt, and the working folder that has them."""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import lru_cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO, TypeVar

from meshflow.config.spelling import unspelled
from meshflow.dependencies.observer import observer
from meshflow.dependencies.recording import StepPaths
from meshflow.errors import UsageError
from meshflow.models.datastore import DataStoreDocument
from meshflow.models.task_data import MultiTaskData, TaskData
from meshflow.system import lookup_watch
from meshflow.tasks.file_names import EmptyValue, FileName
from meshflow.tasks.output_marks import (
    OptionalInputs,
    OptionalOutputs,
    OwnedOutputs,
)
from meshflow.tasks.step_call import CallableStep
from meshflow.tasks.step_files import FileSearch, StepFiles, render_files, render_log, respelt_values, staged_paths
from meshflow.tasks.step_log import Log, writing_log
from meshflow.tasks.variables import Variables
from meshflow.volumes.errors import RepeatStep
from meshflow.volumes.fence import fence
from meshflow.volumes.file_ref import FileRef
from meshflow.volumes.keys import ALL, covers, is_tree
from meshflow.volumes.patterns import Pattern
from meshflow.volumes.places import folder_of

if TYPE_CHECKING:
    from meshflow.dependencies.mentions import Mentions
    from meshflow.tasks.project_environments import ProjectEnvironments
    from meshflow.tasks.step_scripts import StepScripts
    from meshflow.volumes.implicit_inputs import ImplicitInputs
    from meshflow.volumes.path_values import Lookup
    from meshflow.volumes.project_staging import ProjectStaging
    from meshflow.volumes.staging import Staging

T = TypeVar("T")
S = TypeVar("S", bound="Staging")

_MAX_REPEATS = 6
"""A step that fails for each missing file reveals only one in each attempt."""


class StagedStep(CallableStep):
    """The part of a `Step` that finds its inputs, and keeps its outputs."""

    _log: Log | None = None
    _copy_inputs = True
    _optional_inputs: OptionalInputs | None = None
    _optional: OptionalOutputs | None = None
    _owned: OwnedOutputs | None = None
    _scratch: Sequence[str] = ()
    _earlier_written: tuple[str, ...] = ()
    """The `_written` of earlier steps, if it searches files. `./` if one of them has this output."""
    _earlier_read: tuple[str, ...] = ()
    """The inputs of those with `./`."""
    _earlier_logs: tuple[tuple[str, ...], ...] = ()
    """For each of these steps with a log: its `_written`, of which the log is the last."""
    _scripts: tuple[str, int, tuple[str, ...]] | None = None
    """The fields of `StepScripts`; None: no script was submitted for the step."""
    _named_scripts: tuple[str, ...] = ()
    """Those of them that each attempt uses, whatever its values are."""
    _wanted: tuple[tuple[str, ...], ...] = ()
    """The fields of `Wanted`; empty: its code asks for no undeclared file."""
    _project_files: tuple[str, ...] = ()
    """Those of them whose absence no attempt records. They are in its fingerprint, so that a retry notices new ones."""
    _project_outputs: tuple[str, ...] | None = None
    """Patterns for the outputs of all steps of its workflow; None: its volume is not the project folder."""
    _asked_by_others: tuple[tuple[str, str], ...] = ()
    """If it has the output `./`: patterns for the undeclared files of other steps, each with the name of a step."""
    _folder_name: str = ""
    """That of the project, if its code asks for it. Its result depends on it."""
    _started_scripts: tuple[str, ...] = ()
    """The scripts that its command starts, and that were not submitted."""
    _environments: tuple[Any, ...] = ()
    """The fields of `ProjectEnvironments`; empty: it uses no environment in the project."""

    @property
    def _used_environments(self) -> "ProjectEnvironments | None":
        if not self._environments:
            return None
        from meshflow.tasks.project_environments import ProjectEnvironments  # Few steps need it.

        return ProjectEnvironments(*self._environments)

    @property
    def _may_start_in_subfolder(self) -> bool:
        """Whether `_choose_start_folder` decides where it starts, even if it has no files."""
        return False

    @property
    def _start_tree(self) -> str:
        """The subfolder of its working directory in which its code starts; empty: the top."""
        return ""

    def _take_wanted(self, **fields: Sequence[str]) -> None:
        """Called at the submission, with fields of `Wanted`."""
        vars(self).pop("_wanted", None)
        if any(fields.values()):
            from meshflow.volumes.implicit_inputs import Wanted  # Few steps need it.

            self._wanted = tuple(Wanted(**{name: tuple(texts) for name, texts in fields.items()}))

    def _take_asked_by_others(self, steps: Mapping[str, str]) -> None:
        """Called at the submission."""
        vars(self).pop("_asked_by_others", None)
        if steps:
            self._asked_by_others = tuple(sorted(steps.items()))

    def _take_started_scripts(self, keys: Sequence[str]) -> None:
        """Called at the submission."""
        vars(self).pop("_started_scripts", None)
        if keys:
            self._started_scripts = tuple(keys)

    def _add_own_mentions(self, mentions: "Mentions") -> None:
        """Called at the submission: add what only this kind of step knows of its code."""

    def _choose_start_folder(self, mentions: "Mentions", values: Mapping[str, object]) -> None:
        """Called at the submission: decide in which folder its code starts."""

    def _located_mentions(self, mentions: "Mentions") -> "Mentions":
        """Called at the submission: the paths in its code, from the top of its working folder."""
        return mentions

    def _implicit_search(
        self, files: StepFiles, data: MultiTaskData, store: DataStoreDocument
    ) -> "Callable[[Staging], ImplicitInputs] | None":
        """For `Staging.find_implicit`."""
        return partial(self._implicit_inputs, files, self._value_lookup(data, store)) if self._wanted else None

    def _value_lookup(self, data: MultiTaskData, store: DataStoreDocument) -> "Lookup":
        """Finds the values that its code gets."""
        return Variables(unspelled(self._vars), data, store).get

    def _implicit_inputs(self, files: StepFiles, lookup: "Lookup", staging: "Staging") -> "ImplicitInputs":
        from meshflow.volumes.implicit_inputs import ImplicitInputs, Wanted  # Few steps need these.
        from meshflow.volumes.path_values import PathValues

        wanted = Wanted(*self._wanted)
        inputs = [*map(str, files.inputs), *(name.text for name in self._inputs if not name.is_one_placeholder)]
        outputs = [*files.outputs, *filter(None, [files.log])]
        scripts = self._submitted_scripts().keys if self._scripts else ()
        in_file_names = [each for name in (*self._inputs, *self._written_names) for each in name.placeholders]
        values = PathValues(lookup, wanted.columns, in_file_names, has_word_paths=self._job_role == "command")
        declared = {*inputs, *outputs}
        paths = [path for path in values.paths(wanted.templates, inputs) if path not in declared]
        storage = staging.storage if paths or wanted.needs_volume else None
        found = ImplicitInputs(self.name, wanted, storage, inputs, outputs, scripts, paths)
        searched = [] if self._is_row else [each for each in map(Pattern, wanted.required) if each.top]
        if not self._is_row or self.name.endswith("[0]"):  # If each row listed a folder, the cost would be quadratic.
            searched += values.patterns(wanted.templates)
        if searched:
            found.withhold_other_matches(staging.storage, searched, inputs)
        return found

    @property
    def _is_row(self) -> bool:
        return "[" in self.name

    def _take_scripts(self, scripts: tuple[str, int, tuple[str, ...]], folder: str) -> None:
        """Called at the submission, during which the scripts are in `folder`."""
        self._scripts = scripts

    def _submitted_scripts(self) -> "StepScripts":
        from meshflow.tasks.step_scripts import StepScripts  # Few steps need it.

        assert self._scripts is not None
        return StepScripts(*self._scripts)

    @property
    def _saved_names(self) -> list[FileName]:
        """All files that the step is known to save."""
        return self._written_names

    @property
    def _vars(self) -> dict[str, object]:
        """Values that no variable of a run replaces."""
        return {}

    @property
    def has_files(self) -> bool:
        """Whether it declares inputs or outputs, and therefore works in a separate folder."""
        return bool(self._inputs or self._outputs or self._log)

    def reachable_values(self, datasets: Iterable[TaskData]) -> Sequence[object]:
        """The declaration of an input gives no code the path of the original."""
        _, *given = super().reachable_values(datasets)
        return ({name: value for name, value in vars(self).items() if name != "declared_inputs"}, *given)

    def _used_folders(self) -> list[tuple[str, bool, bool]]:
        path, reads, writes = folder_of(self._volume), bool(self._inputs or self._searched), self._outputs or self._log
        return [*super()._used_folders(), *([(path, reads, bool(writes))] if path and (reads or writes) else [])]

    def _check_volume(self) -> None:
        if (self._outputs or self._log) and self._volume is None:
            raise UsageError(
                f"task {self.name!r} has outputs, but no volume for them; give it one with volume=, or an executor "
                "that names one, or write @workflow(volume=...)"
            )

    def files(self, data: MultiTaskData, store: DataStoreDocument) -> StepFiles:
        """Its files for this data.

        Raises:
            UnresolvedName: the name of a file has a placeholder for which there is no value.
            MissingFile: a `*` matches nothing.
        """
        bound = self._bound
        if bound is not None and bound.files is not None and not self._has_callbacks:
            return bound.files
        try:
            files = self._render_files(data, store)
        except EmptyValue as problem:
            row = f" in the row {bound.rows.row!r:.300}" if bound is not None and bound.rows.row else ""
            raise EmptyValue(f"{problem}{row}; if an input may be empty, mark it with optional(...)") from None
        if bound is not None:
            bound.files = files
        return files

    def _render_files(self, data: MultiTaskData, store: DataStoreDocument) -> StepFiles:
        may_be_empty = self._bound is not None and self._bound.rows.merges_nothing
        task, fixed, volume = self.name, self._vars, self._volume
        emptied = self._optional_inputs.emptied(Variables(fixed, data, store)) if self._optional_inputs else {}
        variables = Variables({**fixed, **emptied}, data, store)
        search = self._search(data) if self._searches else None
        inputs, input_paths = render_files(task, self._inputs, variables, volume, search, may_be_empty=may_be_empty)
        respelt = emptied | respelt_values(self._inputs, variables, volume)
        variables = Variables({**input_paths, **fixed}, data, store)
        outputs, output_paths = render_files(task, self._outputs, variables, volume, are_written=True)
        respelt |= respelt_values(self._outputs, variables, volume)
        log = None if self._log is None else render_log(task, self._log.name, variables, volume)
        return StepFiles(inputs, outputs, staged_paths(input_paths, volume), output_paths, log, respelt)

    def _opened_input(self, data: MultiTaskData, file: str | FileRef) -> AbstractContextManager[BinaryIO]:
        """Open one of `files().inputs` for reading. This needs no working folder, and writes nothing to a volume.

        Raises: as `Staging.folder`.
        """
        from meshflow.volumes.staging import Staging  # Few steps need these.
        from meshflow.volumes.storage import Access

        return Staging(self.name, self._volume, data, access=Access.READ).opened(file)

    @property
    def _searches(self) -> bool:
        return self._inputs.has_star

    def _search(self, data: MultiTaskData) -> FileSearch:
        bound = self._bound
        if bound is not None and bound.search is not None and not self._has_callbacks:
            return bound.search
        given = () if bound is None else (*bound.arguments, *bound.keywords.values())
        search = FileSearch(
            *(self.name, self._volume, data, self._earlier_written, self._earlier_read, given),
            may_be_literal=self._call is None and not self._inputs.labels,
            own=self._written,
            logs=self._earlier_logs,
        )
        if bound is not None:
            bound.search = search
        return search

    def _leftovers(self, data: MultiTaskData) -> FileSearch | None:
        """What its input folders leave out. In a dag with a schema they have all files."""
        return None if self._call is None or not self._earlier_written else self._search(data)

    def _input_order(self, data: MultiTaskData, store: DataStoreDocument) -> dict[str, object]:
        """The part of its key for the files of a `*`, if they are not in the order of their names."""
        if self._bound is None or not self._searches:
            return {}
        found = self.files(data, store).by_input
        lists = [[*map(str, found[name.text])] for name in self._inputs if name.has_star]
        return {} if all(each == sorted(each) for each in lists) else {"the order of its inputs": lists}

    @property
    def _written_names(self) -> list[FileName]:
        """Its outputs and its log."""
        return [name for name in self._outputs if name.text != ALL] + ([self._log.name] if self._log else [])

    @property
    def _written(self) -> list[str]:
        """The patterns that its files of any run fit. A name that is only a placeholder would fit too much."""
        return [name.text.replace("*", "$*") for name in self._written_names if not name.is_one_placeholder]

    @property
    def _searched(self) -> list[Pattern]:
        """Its inputs that stand for many files."""
        return [Pattern(name.text) for name in self._inputs if name.has_star or is_tree(name.text)]

    def _variables(self, data: MultiTaskData, store: DataStoreDocument, files: StepFiles) -> Variables:
        """All its values, as functions and notebooks get them."""
        return Variables({**unspelled(self._vars), **files.paths}, data, store)

    def _optional_keys(self, files: StepFiles) -> set[str]:
        """Those of its outputs that it need not write."""
        if self._optional is None:
            return set()
        required = [name for at, name in enumerate(self._outputs) if at not in self._optional.places]
        return {*files.outputs} - {str(key) for name in required for key in files.by_output[name.text]}

    def _owned_trees(self, files: StepFiles) -> dict[str, list[str]]:
        """Its outputs with the mark `directory`, each with the files that stay there although they are no outputs."""
        if self._owned is None:
            return {}
        names = [name for at, name in enumerate(self._outputs) if at in self._owned.places]
        return {str(tree): [files.log] if files.log else [] for name in names for tree in files.by_output[name.text]}

    def _staging(self, data: MultiTaskData, optional: Collection[str] = ()) -> "Staging":
        from meshflow.volumes.staging import Staging  # Few steps need it.

        return self._staging_of(Staging, data, optional)

    def _staging_of(self, kind: type[S], data: MultiTaskData, optional: Collection[str]) -> S:
        leftovers, storage = self._leftovers(data), None if self._bound is None else self._bound.storage
        return kind(
            self.name,
            self._volume,
            data,
            copy_inputs=self._copy_inputs,
            leftovers=leftovers,
            storage=storage,
            optional=optional,
            scratch=self._scratch,
            is_temporary=self._is_temporary,
            scripts=self._scripts and self._submitted_scripts(),
        )

    def _is_temporary(self, key: str) -> bool:
        """For one of its inputs or outputs."""
        if any(covers(name, key) for name in self._temporary_names):
            return True
        own = self._bound.files.outputs if self._bound and self._bound.files else ()
        is_output = any(covers(name, key) for name in own)
        return not is_output and any(Pattern(text).covers(key) for text in self._earlier_temporary)

    def _with_missed_files(self, store: DataStoreDocument, attempt: Callable[[frozenset[str], bool], T]) -> T:
        """The result of a step whose code runs in other processes, so that it can start afresh. `attempt` passes its
        arguments to `_staged`."""
        supplied: frozenset[str] = frozenset()
        repeats_left = 0 if self.job_options.at_most_once else _MAX_REPEATS
        while True:
            try:
                return attempt(supplied, repeats_left > 0)
            except RepeatStep as request:
                added = request.keys - supplied
            from meshflow.tasks import repeated_step  # Few steps need it.

            repeated_step.announce(self.name, added, str(folder_of(self._volume)), store)
            supplied |= added
            repeats_left -= 1

    def _project_staging(
        self, data: MultiTaskData, store: DataStoreDocument, optional: Collection[str]
    ) -> "ProjectStaging":
        from meshflow.volumes.project_names import StepInProject  # Few steps need these.
        from meshflow.volumes.project_staging import ProjectStaging

        inputs = tuple(name.text for name in self._inputs if not name.is_one_placeholder)
        scratch = tuple(pattern for pattern in self._scratch if pattern != "*")
        staging = self._staging_of(ProjectStaging, data, optional)
        name = self.name.partition("[")[0]
        staging.step = StepInProject(store._run, name, self._project_outputs or (), inputs, scratch, self._is_row)
        staging.start_tree = self._start_tree
        staging.folder_name = self._folder_name
        staging.asked_by_others = self._asked_by_others
        return staging

    @contextmanager
    def _staged(
        self,
        data: MultiTaskData,
        store: DataStoreDocument,
        files: StepFiles,
        report: str | None = None,
        scripts: Collection[str] = (),
        supplied: Collection[str] = (),
        may_repeat: bool = False,
    ) -> Iterator[tuple[Path | None, BinaryIO | None]]:
        """The working folder with the inputs, and the open log; None if there is none. The outputs are copied from the
        folder when the block has ended without an error. `report` names an output that is copied even after an error.
        `scripts` are the keys of submitted scripts that the folder gets too. The rest is from `_with_missed_files`.

        Raises: as `Staging.folder`.
        """
        if not self.has_files:
            yield None, None
            return
        if self._log:
            self._check_volume()
        if self._project_outputs is None:
            staging = self._staging(data, self._optional_keys(files))
        else:
            staging = self._project_staging(data, store, self._optional_keys(files))
            staging.supplied = supplied
            staging.may_repeat = may_repeat
        staging.owned = self._owned_trees(files)
        staging.log = files.log
        staging.find_implicit = self._implicit_search(files, data, store)
        observer.recording.step_paths = StepPaths(
            top=folder_of(self._volume) or "",
            keys=[*files.inputs, *files.outputs],
            output_prefixes=_prefixes_of(self._project_outputs or ()),
            given=staging.input_paths,
        )
        environments = self._used_environments
        with (
            staging.folder(files.inputs, files.outputs, report, scripts) as folder,
            nullcontext() if environments is None else environments.provided(self.name, folder),
        ):
            observer.recording.earlier_inputs = staging.earlier_inputs
            if files.log is None or self._volume is None:
                with staging.watching():
                    yield folder, None
            else:
                with writing_log(self.name, self._volume, folder, files.log) as log, staging.watching():
                    yield folder, log
            if self._temporary:  # Nobody would remove them again.
                fence.wait()
        self.staged_bytes = {
            name: sum(staging.sizes[str(each)] for each in own)
            for name, own in {**files.by_input, **files.by_output}.items()
        }

    def _linked_folders(self, staged: Path | None) -> list[str]:
        """The folders of the inputs that are links in its new working folder."""
        from meshflow.volumes.working_folder import linked_folders  # Few steps need it.

        if staged is None or self._copy_inputs:
            return []
        with lookup_watch.unwatched():
            return linked_folders(staged)


@lru_cache(maxsize=4)
def _prefixes_of(patterns: tuple[str, ...]) -> list[str]:
    return [Pattern(text).literals[0] for text in patterns]
