"""The base class of tasks that run on a declared executor, such as functions and commands.

The executor is selected when the dag is written. `on` returns a copy, so one step can be used in many runs without
affecting the others.

A step that declares files works in a new folder with its inputs, from which its outputs are copied; see
`meshflow.volumes`.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from copy import copy
from itertools import chain
from pathlib import Path
from types import MappingProxyType
from typing import ClassVar, Self, Unpack

from meshflow.errors import UsageError
from meshflow.models import job_needs
from meshflow.models.action import Action
from meshflow.models.dag import Dag
from meshflow.models.datastore import DataStoreDocument
from meshflow.models.task import BaseTask
from meshflow.models.task_data import MultiTaskData
from meshflow.moved import former_names
from meshflow.protocol.resources import CPUS, amounts_of, cpus_of
from meshflow.tasks.executor import StepExecutor
from meshflow.tasks.file_names import FileNames
from meshflow.tasks.options import TaskOptions
from meshflow.tasks.variables import Variables
from meshflow.volumes.output_files import OUTPUTS_KEY, outputs_by_name, record_outputs
from meshflow.volumes.volume import Volume


@former_names(gives="result_names")
class Step(BaseTask):
    """A task with an executor. Derive from it, set `KINDS`, and implement `run`."""

    KINDS: ClassVar[tuple[str, ...]] = ()
    """The kinds of executor that can run such a task; the first is the default."""

    # Most steps have no files.
    _inputs = FileNames(())
    _outputs = FileNames(())
    _volume: Volume | None = None
    implied_inputs: tuple[str, ...] = ()
    """Those of its inputs that it gets without having asked for them. Later steps may write to these."""
    spellings: Mapping[str, object] = MappingProxyType({})
    """Values of its template, as they were written there (`Spelled`). Commands and names of files get them so."""

    def __init__(
        self,
        name: str,
        executor: StepExecutor | None = None,
        env: Mapping[str, str | int] | None = None,
        *,
        inputs: Sequence[str] = (),
        outputs: Sequence[str] = (),
        volume: Volume | None = None,
        **options: Unpack[TaskOptions],
    ) -> None:
        """Describe the step.

        Args:
            name: Unique within its dag.
            executor: None: the default one of the first kind, without an environment or variables.
            env: Environment variables. They take precedence over those of the executor.
            inputs: Files that the step needs, by their paths on the volume; `docs/` means all files below that
                directory. They are in the working folder when the step starts. `$name` is replaced by a value of the
                run, which may also be a `FileRef`.
            outputs: Files that the step leaves in its working folder, named in the same way. They are copied to the
                volume after it has succeeded.
            volume: The volume of the files. Inputs that an earlier step has made are found without it.
            **options: The options of `BaseTask`.

        Raises:
            UsageError: the executor is of another kind, a file name is invalid, or an option is out of its range.
        """
        super().__init__(name, **options)
        self._executor = None if executor is None else self._validate_executor(executor)
        self._own_env = {key: str(value) for key, value in (env or {}).items()}
        if inputs:
            self._inputs = FileNames(inputs)
            self.declared_inputs = tuple(inputs)
        if outputs:
            self._outputs = FileNames(outputs)
        if volume is not None:
            self._volume = volume

    @property
    def kinds(self) -> tuple[str, ...]:
        """The kinds of executor that can run this step; the first is the default."""
        return self.KINDS

    @property
    def executor(self) -> StepExecutor | None:
        """The given executor; None is the default of its kind."""
        return self._executor

    @property
    def volume(self) -> Volume | None:
        """The given volume of its files; None if there is none."""
        return self._volume

    @property
    def has_files(self) -> bool:
        """Whether it declares inputs or outputs, and therefore works in a separate folder."""
        return bool(self._inputs or self._outputs)

    @property
    def result_names(self) -> tuple[str, ...]:
        """The names of the values that it adds to the data."""
        return ()

    @staticmethod
    def check_order(workflow: str, dags: Sequence[Dag], arguments: Mapping[str, object]) -> None:
        """Raises: as `check_file_order`."""
        from meshflow.tasks.file_order import StepFiles, check_file_order  # Few workflows need it.

        given = {name for dag in dags for task in dag.tasks if isinstance(task, Step) for name in task.result_names}
        known = {name: value for name, value in arguments.items() if name not in given}  # Results take precedence.

        def files(step: Step) -> StepFiles:
            values = known | step._vars
            inputs, outputs = step._inputs.static_keys(values, step.implied_inputs), step._outputs.static_keys(values)
            may_wait = step._callback_init is not None or step._callback_finally is not None
            return StepFiles(step.name, step._volume, inputs, outputs, may_wait)

        found = {dag: [files(task) if isinstance(task, Step) else None for task in dag.tasks] for dag in dags}
        check_file_order(workflow, found)

    def on(self, executor: StepExecutor, volume: Volume | None = None) -> Self:
        """A copy of the step for another executor. This step does not change. `volume` None: the copy has the same
        volume.

        Raises:
            UsageError: the executor is of a kind that cannot run it.
        """
        step = copy(self)
        step._executor = self._validate_executor(executor)
        if volume is not None:
            step._volume = volume
        return step

    def check(self, names: Collection[str]) -> None:
        """Refuse a step that needs a value which is neither among `names` nor a variable of its executor, or that has
        outputs but no volume for them.

        Raises:
            UnresolvedName, UsageError: the step was refused for one of these reasons.
        """
        for files in (self._inputs, self._outputs):
            files.check(self.name, {*names, *self._vars})
        if self._outputs and self._volume is None:
            raise UsageError(
                f"task {self.name!r} has outputs, but no volume for them; give it one with volume=, or an executor "
                "that names one"
            )

    def _refuse_with_files(self, option: str, folder: object) -> None:
        """Refuse an option that sets another working folder than the one with the files."""
        if folder is not None and self.has_files:
            raise UsageError(
                f"task {self.name!r} has files, so it works in a new folder, but {option} is {folder!r}; leave out "
                f"{option}"
            )

    @contextmanager
    def _staged(
        self, data: MultiTaskData, store: DataStoreDocument, report: str | None = None
    ) -> Iterator[Path | None]:
        """The working folder with the inputs; None if there are no files. The outputs are copied from it when the block
        has ended without an error. `report` names an output that is copied even after an error.

        Raises: as `Staging.folder`, and:
            UnresolvedName: the name of a file has a placeholder for which there is no value.
        """
        if not self.has_files:
            yield None
            return
        from meshflow.volumes.staging import Staging  # Few steps need it.

        variables = Variables(self._vars, data, store)
        inputs = self._inputs.render(self.name, variables)
        outputs = self._outputs.render(self.name, variables)
        staging = Staging(self.name, self._volume, data)
        with staging.folder(
            [*chain(*inputs.values())], [str(key) for key in chain(*outputs.values())], report
        ) as folder:
            yield folder
        self.staged_bytes = {
            name: sum(staging.sizes[str(each)] for each in files) for name, files in (inputs | outputs).items()
        }

    @property
    def value_names(self) -> tuple[str, ...] | None:
        """The names of all values that it uses. None: they are unknown."""
        return None

    @property
    def _names_in_files(self) -> tuple[str, ...]:
        return self._inputs.placeholders + self._outputs.placeholders

    @property
    def has_declared_inputs_only(self) -> bool:
        """Whether it only uses the values and files that it names, and passes on all other data unchanged."""
        is_known = self.value_names is not None and type(self).__module__.startswith("meshflow.")
        return is_known and not self._has_callbacks

    def cache_inputs(self, data: MultiTaskData, store: DataStoreDocument) -> object:
        """The values that it names, and the checksums of its input files.

        Raises: as `_staged`.
        """
        variables = Variables(self._vars, data, store)
        files = self._checksums(data, variables)
        if not self.has_declared_inputs_only:
            return super().cache_inputs(data, store), files
        values = [(name, variables.get(name)) for name in self.value_names or () if name not in self._vars]
        return [value for name, value in values if value or name != CPUS], files

    def from_cached_result(self, data: MultiTaskData, cached: MultiTaskData) -> MultiTaskData:
        """The result for this data of a step that `has_declared_inputs_only`, from its result for the same inputs."""
        for name in self.result_names:
            data[name] = cached[name]
        if outputs := outputs_by_name(
            cached.default_dataset.get(OUTPUTS_KEY, {}), cached.default_dataset.task_history[-1]
        ):
            record_outputs(
                data,
                self.name,
                {key: files if isinstance(files, tuple) else (files,) for key, files in outputs.items()},
            )
            from meshflow.volumes import stale_files  # Few steps need it.

            stale_files.warn_of_outputs(data, self.name)
        return self._finalize_result(Action(data)).data

    def _checksums(self, data: MultiTaskData, variables: Variables) -> list[tuple[str, object]]:
        if not self._inputs:
            return []
        from meshflow.volumes.staging import Staging  # Few steps need it.

        inputs = self._inputs.render(self.name, variables)
        return sorted(Staging(self.name, self._volume, data).checksums([*chain(*inputs.values())]).items())

    @property
    def _env(self) -> dict[str, str]:
        """The variables that are added to the environment of the step."""
        return {**self.flow_env, **({} if self._executor is None else self._executor.env), **self._own_env}

    @property
    def _vars(self) -> dict[str, object]:
        """Values that no variable of a run replaces. They may be `Spelled`."""
        is_wide = CPUS in amounts_of(self.job_needs) or CPUS in self.job_need_functions
        own = {CPUS: cpus_of(job_needs.granted)} if is_wide else {}
        return {**own, **self.spellings, **({} if self._executor is None else self._executor.vars)}

    def _validate_executor(self, executor: StepExecutor) -> StepExecutor:
        if executor.kind not in self.kinds:
            raise UsageError(
                f"task {self.name!r} cannot run on executor {executor.name!r}, which is of the kind {executor.kind!r}; "
                f"{type(self).__name__} needs one of the kind {' or '.join(map(repr, self.kinds))}"
            )
        return executor
