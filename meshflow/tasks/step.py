"""The base class of tasks that run on a declared executor, such as functions and commands.

The executor is selected when the dag is written. `on` returns a copy, so one step can be used in many runs without
affecting the others.

A step that declares files works in a new folder with its inputs, from which its outputs are copied; see
`meshflow.volumes`.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from copy import copy
from pathlib import Path, PurePath
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, ClassVar, Self, Unpack

from meshflow.errors import UsageError
from meshflow.models import job_needs
from meshflow.models.action import Action
from meshflow.models.calling import callable_in_tasks
from meshflow.models.dag import Dag
from meshflow.models.datastore import DataStoreDocument
from meshflow.models.option_table import For, named_options, names_for, read_options
from meshflow.models.task import BaseTask
from meshflow.models.task_data import RETURNED, MultiTaskData
from meshflow.models.wiring import Cell, ValueOf, Wiring, current_wiring
from meshflow.moved import former_names
from meshflow.protocol.job_adapter import read_needs
from meshflow.protocol.limits import limit_of
from meshflow.protocol.resources import CPUS
from meshflow.tasks.executor import StepExecutor
from meshflow.tasks.file_names import FileName, anchored, parse_name, parse_names
from meshflow.tasks.options import ChangedOptions, TaskOptions, task_options, with_defaults
from meshflow.tasks.output_marks import (
    OPTIONAL,
    TEMP,
    names_marked,
    optional_inputs,
    optional_outputs,
    owned_outputs,
    refuse_mark,
)
from meshflow.tasks.staged_step import StagedStep
from meshflow.tasks.step_log import Log
from meshflow.tasks.step_rows import check_rows
from meshflow.tasks.table_handle import TableHandle, as_table
from meshflow.tasks.variables import Variables
from meshflow.volumes.file_ref import FileRef
from meshflow.volumes.keys import ALL, is_tree
from meshflow.volumes.output_files import declared_outputs, record_outputs, user_values, without_files
from meshflow.volumes.patterns import Pattern
from meshflow.volumes.volume import Volume

if TYPE_CHECKING:
    from meshflow.models.workflow import Workflow
    from meshflow.packing.submission import CodeSource

_NOT_FINGERPRINTED = (
    *("_given", "_log", "_copy_inputs", "_strict", "_call", "_bound", "_temporary", "_scratch"),
    *(
        "_earlier_written",
        "_earlier_read",
        "_earlier_logs",
        "_earlier_temporary",
        "_optional_inputs",
        "_is_behind_group",
        "_chosen",
        "_scripts",
        "_named_scripts",
        "_wanted",
        "_project_outputs",
        "_asked_by_others",
        "_environments",
        "_started_scripts",
    ),
)

_NOT_IN_RECEIPTS = (
    *("_volume", "_lists", "declared_inputs", "_own_env", "_job_env", "flow_env", "_commands", "_workflow_values"),
    *("_cpus", "_memory_bytes", "_time_limit_s", "_runtime", "_project_files"),
)
"""Where it runs and with which limits, and what `receipt_values` has."""


_OWN_OPTIONS = [name for name in names_for(For.STEPS) if name not in names_for(For.TASKS)]


def value_label(name: str) -> str:
    """What a value of the run is called when it has changed."""
    return f"its {name}" if name.startswith("argument ") else f"the value {name}"


@former_names(gives="result_names")
class Step(StagedStep):
    """A task with an executor. Derive from it, set `KINDS`, and implement `run`."""

    KINDS: ClassVar[tuple[str, ...]] = ()
    """The kinds of executor that can run such a task; the first is the default."""

    _FOLDER_OPTION: ClassVar[str] = ""
    """Its option for a working folder, which is also an attribute; empty: it has none."""

    _CONSTANT: ClassVar[tuple[str, ...]] = (
        *("has_declared_inputs_only", "has_files", "job_needs", "job_need_functions", "job_options", "result_names"),
        *("value_names", "volume", "_bound_names", "_env", "_has_callbacks", "_key_names", "_searches"),
    )
    """The properties that are the same for all instances of a map."""

    _is_behind_group = False
    _strict: bool | None = None
    _given: TaskOptions = {}  # noqa: RUF012  # It is never changed.
    """The options of `BaseTask` that it was given, which precede the defaults of a workflow."""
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
        inputs: Sequence[str] | Mapping[str, str] = (),
        outputs: Sequence[str] | Mapping[str, str] = (),
        log: str | None = None,
        volume: Volume | None = None,
        copy_inputs: bool | None = None,
        scratch: Sequence[str] | None = None,
        trace: bool | None = None,
        strict: bool | None = None,
        **options: Unpack[TaskOptions],
    ) -> None:
        """Describe the step.

        Args:
            name: Unique within its dag.
            executor: None: the default one of the first kind, without an environment or variables.
            env: Environment variables. They take precedence over those of the executor.
            inputs: Files that the step needs, by their paths on the volume; `docs/` means all files below that
                directory. They are in the working folder when the step starts. `$name` is replaced by a value of the
                run, which may also be a `FileRef`, and `*` matches a part of a name. In a dictionary, the keys are
                placeholders for the paths.
            outputs: Files that the step leaves in its working folder, named in the same way. They are copied to the
                volume after it has succeeded.
            log: A file for all that the step prints. It is copied to the volume also if the step fails.
            volume: The volume of the files. Inputs that an earlier step has made are found without it.
            copy_inputs: False: inputs on a folder volume are links, and the step must not change them.
            scratch: Patterns for the files that it may leave behind without a note, such as `*.tmp` or `work/`.
            trace: Run its programs under `strace`, so that its result depends on all that they open and start. None: as
                the workflow or the submission says.
            strict: A text for the shell ends at its first failed line. None: as the workflow says; else it goes on.
            **options: The options of `BaseTask`.

        Raises:
            UsageError: the executor is of another kind, a file name is invalid, or an option is out of its range.
        """
        named = named_options(For.STEPS, options)
        self._set_task_options(name, task_options(named))
        self._executor = None if executor is None else self._validate_executor(executor)
        self._own_env: dict[str, str] = {}
        files = {"inputs": inputs, "outputs": outputs, "log": log, "volume": volume, "copy_inputs": copy_inputs}
        self._set_own_options(
            {"env": env or None, "trace": trace, "scratch": scratch, "strict": strict, **files, **named}
        )

    def _set_task_options(self, name: str, options: TaskOptions) -> None:
        super().__init__(name, **options)
        if options:
            self._given = options

    def _set_own_options(self, given: Mapping[str, Any]) -> None:
        """Set those that other tasks lack. Attributes with their defaults stay out of the pickle and the
        fingerprint."""
        options = read_options(f"task {self.name!r}", {name: given[name] for name in _OWN_OPTIONS if name in given})
        if options.get("batch_size"):
            raise UsageError(
                f"task {self.name!r} is a step, and batch_size applies only to @task functions without outputs or a "
                "log; group the rows instead"
            )
        if "env" in options:
            self._set_env(options["env"] or {})
        if "inputs" in options and (options["inputs"] or self._inputs):
            self._inputs = parse_names(options["inputs"])
            if (dispensable := optional_inputs(self.name, options["inputs"])) or self._optional_inputs:
                self._optional_inputs = dispensable
            self.declared_inputs = tuple(name.text for name in self._inputs)
        if "outputs" in options and (options["outputs"] or self._outputs):
            self._outputs = parse_names(options["outputs"], are_written=True)
            if (temporary := names_marked(options["outputs"], TEMP)) or self._temporary:
                self._temporary = temporary
            if (optional := optional_outputs(options["outputs"])) or self._optional:
                self._optional = optional
            if (owned := owned_outputs(options["outputs"])) or self._owned:
                self._owned = owned
        if "log" in options and (options["log"] is not None or self._log):
            for mark in (TEMP, OPTIONAL):
                refuse_mark(self.name, [options["log"]], mark)
            self._log = None if options["log"] is None else Log(parse_name(options["log"], is_written=True))
        if not isinstance(volume := options.get("volume"), Volume | None):
            raise UsageError(f"task {self.name!r}: volume is {volume!r:.80}; write Volume('lab', '/data/lab')")
        for name, value in options.items():
            if value is not None and name not in ("env", "inputs", "outputs", "log", "trace"):
                setattr(self, f"_{name}", value)
        self._set_trace(options.get("trace"))
        if twice := {*self._inputs.labels} & {*self._outputs.labels}:
            raise UsageError(f"task {self.name!r} has an input and an output named {min(twice)!r}; rename one")
        if self._log and (is_tree(log := self._log.name.text) or log in (each.text for each in self._outputs)):
            raise UsageError(f"the log {log!r} of task {self.name!r} must be a file that is none of its outputs")

    def _set_env(self, env: dict[str, str]) -> None:
        self._own_env = env

    def options(self, *, name: str | None = None, **changes: Unpack[ChangedOptions]) -> Self:
        """A copy with other options: `fit.options(queue="gpu").map(rows)`. This step does not change.

        Raises:
            TypeError: there is no such option.
            UsageError: an option is out of its range.
        """
        return self._changed(self.name if name is None else name, named_options(For.STEPS, changes))

    def _changed(self, name: str, changes: Mapping[str, Any]) -> Self:
        step = copy(self)
        for attribute in vars(BaseTask(name, **self._given)):
            delattr(step, attribute)
        step._set_task_options(name, self._given | task_options(changes))
        step._share_limit(limit_of(self._job_limit).name or self.name)
        step._set_own_options(changes)
        step._refuse_own_folder()
        return step

    def _with_defaults(self, defaults: Mapping[str, Any]) -> Self:
        """A copy with those defaults of a workflow for which it has no options of its own."""
        given = {*self._given, *(name for name in _OWN_OPTIONS if f"_{name}" in vars(self))}
        options = with_defaults(defaults, {"env": self._own_env})
        return self._changed(self.name, {name: options[name] for name in defaults if name not in given})

    @callable_in_tasks
    def __call__(self, /, *rows: Any, **values: Any) -> TableHandle[Any]:
        """Create a task for this step, in the dag of the running workflow function. Its result is its row.

        Positional arguments are rows, lists of rows, or tasks that will return these. A list is merged: each of its
        names stands for the values of all rows. Keyword arguments are further values.

        Raises:
            UsageError: no workflow function runs, an argument is no row, or the step lacks a volume.
            PickleFailed: an argument cannot be pickled.
        """
        return self._wire(rows, values, is_mapped=False)

    @callable_in_tasks
    def map(self, /, *lists: Any, **values: Any) -> TableHandle[list[Any]]:
        """Create a task for each row of a list. Several lists are joined by position. Keyword arguments are values for
        all rows. Raises as a call."""
        return self._wire(lists, values, is_mapped=True)

    def _wire(self, arguments: Sequence[Any], keywords: Mapping[str, Any], *, is_mapped: bool) -> TableHandle[Any]:
        from meshflow.tasks.step_wiring import add_step  # Task processes do not need it.

        if (wiring := current_wiring()) is None:
            raise UsageError(
                f"task {self.name!r} is called outside of a workflow; call it in a function that is decorated with "
                "@workflow, or put it into the schema of a Dag"
            )
        values = dict(keywords)
        after = None if self._takes_after else values.pop("after", None)
        return as_table(add_step(wiring, self._copy_for(wiring), arguments, values, after, is_mapped=is_mapped))

    def _copy_for(self, wiring: Wiring) -> Self:
        """The copy for a call, with the defaults of the workflow, and with the default volume if it needs one."""
        step = self._with_defaults(wiring.defaults)
        if step._volume is None and step._needs_volume and step._lacks_volume:
            from meshflow.tasks.default_volume import project_volume

            step._volume = project_volume(wiring.function)
        step._anchor_names()
        return step

    def _examples(self, wiring: Wiring) -> list[BaseTask]:
        """See `callees.py`."""
        return [self._copy_for(wiring)]

    @staticmethod
    def _example_of_class(wiring: Wiring) -> list[BaseTask]:
        """The example for a step that is only made inside a task, and may use the files of the workflow."""
        from meshflow.tasks.default_volume import project_volume

        step = Step("step")._copy_for(wiring)
        step._arguments = (step.volume or project_volume(wiring.function),)  # It is not known to need the folder.
        return [step]

    @property
    def _lacks_volume(self) -> bool:
        return self._volume is None and (self._executor is None or self._executor.volume is None)

    @property
    def _needs_volume(self) -> bool:
        """Whether the step writes files, or searches files without having inputs, as `find_files` does."""
        return bool(self._outputs or self._log or (not self._inputs and self._searched))

    def _known_values(self, arguments: Mapping[str, object]) -> dict[str, object]:
        """The plain values that are certain before the run. A row may replace any argument of the workflow."""
        outer = {} if self._arguments else {**arguments, **self._workflow_values}
        values = {**outer, **self._keywords, **self._vars}
        return {name: value for name, value in values.items() if isinstance(value, str | int | float | PurePath)}

    @staticmethod
    def _set_default_volumes(workflow: "Workflow", dags: Sequence[Dag], arguments: Mapping[str, object]) -> None:
        from meshflow.tasks.default_volume import set_default_volume  # Task processes do not need it.

        steps = [task for dag in dags for task in dag.tasks if isinstance(task, Step)]
        set_default_volume(steps, arguments, next(iter(workflow.functions), None))

    @staticmethod
    def _select_scripts(
        workflow: "Workflow",
        dags: Sequence[Dag],
        arguments: Mapping[str, object],
        code: "CodeSource",
        *,
        is_stored: bool,
        callees: Sequence[BaseTask],
        readers: dict[str, list[BaseTask]],
    ) -> "CodeSource":
        from meshflow.tasks.script_selection import with_scripts  # Task processes do not need it.

        tasks = [task for dag in dags for task in dag.tasks]
        steps = [task for task in tasks if isinstance(task, Step)]
        outputs = [name.text for task in callees if isinstance(task, Step) for name in task._outputs]
        return with_scripts(
            workflow, tasks, steps, arguments, code, is_stored=is_stored, other_outputs=outputs, readers=readers
        )

    @staticmethod
    def _root_above(workflow: "Workflow", dags: Sequence[Dag], arguments: Mapping[str, object]) -> str:
        from meshflow.sources.project import project_folder  # Task processes do not need these.
        from meshflow.tasks import project_root

        tasks = [task for dag in dags for task in dag.tasks]
        steps = [task for task in tasks if isinstance(task, Step)]
        folder = project_folder(next(iter(workflow.functions), None))
        root = project_root.root_above(folder, steps, arguments)
        if not root:
            project_root.warn_of_two_folders(folder, steps, tasks)
            project_root.warn_of_earlier_outputs(folder, steps, arguments)
            project_root.warn_of_sheet_above(folder, steps)
        return root

    @staticmethod
    def _add_possible_scripts(workflow: "Workflow", code: "CodeSource") -> "CodeSource":
        from meshflow.tasks.script_selection import with_possible_scripts

        return with_possible_scripts(workflow, code)

    def _foreseen_commands(self, values: Mapping[str, object]) -> Sequence[str | Sequence[str]]:
        """The commands in which a submission looks for scripts, with the values that are known by then."""
        return ()

    def _start_in(self, project: str, copy: str) -> str:
        """The folder in a copy of the project at which relative paths start; empty: they start outside the project."""
        own = getattr(self, f"_{self._FOLDER_OPTION}", None)
        if own is None:
            return copy
        folder = Path(project, own)
        return str(copy / folder.relative_to(project)) if folder.is_relative_to(project) else ""

    def _anchor_names(self) -> None:
        """Spell the names of its files in the volume as keys, so that they can be compared with those of others."""
        if not self._inputs.are_plain:
            self._inputs = self._inputs.anchored(self._volume)
            self.declared_inputs = tuple(name.text for name in self._inputs)
        if not self._outputs.are_plain:
            self._outputs = self._outputs.anchored(self._volume)
            for name in self._outputs:
                if self._volume is not None and not name.placeholders:
                    name.files({}, self._volume, is_written=True)  # It refuses what is outside.
            if self._temporary:
                self._temporary = tuple(anchored(text, self._volume) for text in self._temporary)
        if self._log:
            self._log = Log(FileName(anchored(self._log.name.text, self._volume)))

    @property
    def _passes_rows(self) -> bool:
        return self._takes_values

    @property
    def _makes_only_files(self) -> bool:
        is_called = self._call is not None  # In the schema of a Dag, it passes on data, and no row.
        return is_called and bool(self._outputs) and self._passes_rows and {*self.result_names} <= {RETURNED}

    @property
    def _takes_after(self) -> bool:
        """Whether `after` is the name of one of its own values."""
        return "after" in (self.value_names or ())

    def _check_call(self) -> None:
        """Refuse what is known to be wrong before the run."""
        given = [*self._arguments, *self._lists]
        listed = [one for each in given for one in (each if isinstance(each, list | tuple | range) else [each])]
        check_rows(self.name, [each for each in listed if not isinstance(each, ValueOf | Cell | list | tuple)])
        for name in self._keywords.keys() & self._path_names:
            raise UsageError(f"task {self.name!r} is given {name!r}, which is the name of one of its files; rename one")

    def fingerprint_parts(self) -> dict[str, object]:
        """As for all tasks, without its log, the steps around it, and values that it does not use."""
        found = {name: value for name, value in super().fingerprint_parts().items() if name not in _NOT_FINGERPRINTED}
        if self._call is not None and self._takes_values and self.has_declared_inputs_only:
            keywords: Any = found["_keywords"]
            found["_keywords"] = {name: keywords[name] for name in sorted(keywords) if name in (self.value_names or ())}
        return dict(sorted(found.items())) if self._call is not None else found

    def receipt_parts(self) -> dict[str, object] | None:
        """What its receipt has of its fingerprint, by names for users; None: it has no files on a volume."""
        if self._volume is None or not self.has_files:
            return None
        unused = (*_NOT_IN_RECEIPTS, *(("_arguments", "_keywords") if self.has_declared_inputs_only else ()))
        parts = {name: value for name, value in self.made_of().items() if name not in unused}
        files = {"_inputs": parts.pop("_inputs", None), "_outputs": parts.pop("_outputs", None)}
        if not self._inputs.are_plain:  # They are among the `receipt_values`.
            files["_inputs"] = None
        return self.label_parts(parts) | {"the declaration of its files": files, "its kind": type(self)}

    def label_parts(self, content: Mapping[str, Any]) -> dict[str, object]:
        """As for all tasks, with each keyword argument by its name."""
        others = super().label_parts({name: value for name, value in content.items() if name != "_keywords"})
        return others | {f"argument {name}": value for name, value in content.get("_keywords", {}).items()}

    @property
    def kinds(self) -> tuple[str, ...]:
        """The kinds of executor that can run this step; the first is the default."""
        return self.KINDS

    @property
    def executor(self) -> StepExecutor | None:
        """The given executor; None is the default of its kind."""
        return self._executor

    @property
    def _given_names(self) -> set[str]:
        """The names of the values that it gets, as placeholders or as keyword arguments."""
        return {*(self.value_names or ()), *self._keywords}

    @property
    def _unsent_scripts(self) -> tuple[str, ...]:
        """The scripts that its command starts, and that only its inputs can provide. An image may have others."""
        return self._started_scripts if "subprocess" in self.KINDS else ()

    @property
    def volume(self) -> Volume | None:
        """The given volume of its files; None if there is none."""
        return self._volume

    @staticmethod
    def check_order(workflow: str, dags: Sequence[Dag], arguments: Mapping[str, object]) -> None:
        """Also tell each step with a `*` the outputs of the steps before it. Raises as `check_file_order`."""
        from meshflow.tasks.file_order import DeclaredFiles, check_file_order, tasks_before  # Few workflows need it.

        given = {name for dag in dags for task in dag.tasks if isinstance(task, Step) for name in task.result_names}
        known = {name: value for name, value in arguments.items() if name not in given}  # Results take precedence.

        def files(step: Step) -> DeclaredFiles:
            step._anchor_names()
            constants = {name: value for name, value in step._keywords.items() if isinstance(value, str | int | float)}
            values = (
                ({} if step._arguments else {**known, **step._workflow_values}) | constants | step._vars
            )  # A row may have any name.
            inputs, outputs = step._inputs.static_keys(values, step.implied_inputs), step._outputs.static_keys(values)
            inputs, outputs = ([anchored(key, step._volume) for key in keys] for keys in (inputs, outputs))
            outputs += [name.text for name in step._outputs if name.has_star]
            may_wait = step._callback_init is not None or step._callback_finally is not None
            return DeclaredFiles(step.name, step._volume, inputs, outputs, may_wait, step._static_patterns(values))

        found = {dag: [files(task) if isinstance(task, Step) else None for task in dag.tasks] for dag in dags}
        check_file_order(workflow, found)
        for dag in dags:
            steps = {index: task for index, task in enumerate(dag.tasks) if isinstance(task, Step)}
            readers = [index for index, step in steps.items() if step._call is None and step._inputs.has_star]
            for index, before in tasks_before(dag, readers):
                steps[index]._note_earlier([steps[each] for each in before if each in steps])

    def merged_outputs(self, arguments: Mapping[str, object], *, follows_map: bool) -> list[str]:
        """Those of a step that is not mapped, and searches files or is behind a map."""
        if self.splits is not None or not (follows_map or self._searched):
            return []
        values = {**arguments, **self._workflow_values, **self._keywords, **self._vars}
        known = {name: value for name, value in values.items() if isinstance(value, str | int | float)}
        return [key for key in self._outputs.static_keys(known) if "${" not in key and not is_tree(key)]

    def _static_patterns(self, values: Mapping[str, Any]) -> list[Pattern]:
        found = [Pattern(anchored(each.text, self._volume)) for each in self._inputs.static_patterns(values)]
        if self._call is None and self._volume is not None and not self._inputs.labels:
            top = self._volume.url.removeprefix("file://")
            return [each for each in found if not Path(top, "*".join(each.literals)).is_file()]
        return found

    def _note_earlier(self, steps: Sequence["Step"], default: Volume | None = None) -> None:
        """Keep what tells the leftovers of these earlier steps. `default` is the volume that it may still get."""
        steps = [each for each in steps if each.volume == (self.volume or default)]
        unnamed = [each for each in steps if any(name.text == ALL for name in each._outputs)]
        self._earlier_written = (*(text for each in steps for text in each._written), *([ALL] if unnamed else ()))
        if read := [name.text for each in unnamed for name in each._inputs if not name.is_one_placeholder]:
            self._earlier_read = tuple(read)
        if logs := [tuple(each._written) for each in steps if each._log and not each._log.name.is_one_placeholder]:
            self._earlier_logs = tuple(logs)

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
        self._inputs.check(self.name, {*names, *self._vars})
        self._outputs.check(self.name, {*names, *self._vars, *self._inputs.labels})
        self._check_volume()

    def _check_for_mistakes(self) -> None:
        if self._temporary and self._call is None:
            raise UsageError(f"task {self.name!r} has a temp() output, so it must be called in a @workflow function")

    def _refuse_own_folder(self) -> None:
        """Refuse an option that sets another working folder than the one with the files."""
        option = self._FOLDER_OPTION
        if option and (folder := getattr(self, f"_{option}")) is not None and self.has_files:
            raise UsageError(
                f"task {self.name!r} has files, so it works in a new folder, but {option} is {folder!r}; leave out "
                f"{option}"
            )

    @property
    def _names_in_files(self) -> tuple[str, ...]:
        return self._inputs.placeholders + self._outputs.placeholders

    @property
    def _path_names(self) -> tuple[str, ...]:
        """The placeholders that stand for its files."""
        return (*self._inputs.labels, *self._outputs.labels, *(["log"] if self._log else []))

    @property
    def _bound_names(self) -> Collection[str] | None:
        if not self.has_declared_inputs_only:
            return None
        return [*self._key_names, *(self._log.name.placeholders if self._log else ())]

    @property
    def is_reusable(self) -> bool:
        """Whether its instances may share its attributes, because running it changes none of their objects."""
        return False

    def copier(self) -> Callable[[], "Step"]:
        """A function that makes instances much faster than unpickling. They share the objects in its attributes, and
        have a class in which its `_CONSTANT` properties are plain values."""
        own, content = type(self), vars(self).copy()
        constants = {name: getattr(self, name) for name in self._CONSTANT}
        kind: type[Step] = type(own.__name__, (own,), {"__module__": own.__module__, **constants})

        def make() -> Step:
            step = object.__new__(kind)
            step.__dict__ = content.copy()
            return step

        return make

    @property
    def _key_names(self) -> list[str]:
        """The names of the values that come from the run."""
        in_files = {*self._inputs.placeholders} | ({*self._outputs.placeholders} - {*self._inputs.labels})
        own = {*self._vars} | ({*self._path_names} - in_files)
        return [name for name in self.value_names or () if name not in own]

    @property
    def has_declared_inputs_only(self) -> bool:
        """Whether it only uses the values and files that it names, and passes on all other data unchanged."""
        is_known = self.value_names is not None and type(self).__module__.startswith("meshflow.")
        return is_known and not self._has_callbacks

    def key_values(self, data: MultiTaskData, store: DataStoreDocument) -> dict[str, object]:
        """The values of the run that it names, each in a tuple, which is empty if there is no such value."""
        variables = Variables({}, data, store)
        values = {name: variables.get(name) for name in self._key_names}
        return {name: value for name, value in values.items() if value or name != CPUS}

    def cache_inputs(self, data: MultiTaskData, store: DataStoreDocument) -> object:
        """The values that it names, and the names and checksums of its input files.

        Raises: as `files` and `_staged`.
        """
        files = self.files(data, store)
        checksums: list[object] = []
        if files.inputs or self._wanted:
            staging = self._staging(data)
            staging.find_implicit = self._implicit_search(files, data, store)
            checksums += sorted(staging.checksums(files.inputs).items())
        checksums += self._input_order(data, store).items()
        if not self.has_declared_inputs_only:
            return super().cache_inputs(data, store), checksums, *([self._bound.rows.row] if self._bound else [])
        values = self.key_values(data, store)
        return [values[name] for name in self._key_names if name in values], checksums

    def receipt_values(self, data: MultiTaskData, store: DataStoreDocument) -> dict[str, object]:
        """The rest of the key of its receipt, except its input files, by names for users. Paths in it may be moved."""
        values = {value_label(name): value for name, value in self.key_values(data, store).items()}
        if not self.has_declared_inputs_only:
            values["its data"] = self.name, user_values(data), self._bound and self._bound.rows.row
        if not self._inputs.are_plain:
            values["the declaration of its inputs"] = self._inputs.labels, self.declared_inputs
        return {"its environment": self._env, **values, **self._input_order(data, store)}

    def own_result(self, load: Callable[[], MultiTaskData]) -> tuple[dict[Any, object], dict[str, tuple[FileRef, ...]]]:
        """The values and the outputs that an attempt has made. `load` gives the data that it has returned."""
        if self._bound is not None:
            return self._bound.results, {key: files for (_, _, key), files in self._bound.outputs.items()}
        result = load()
        is_named = self.has_declared_inputs_only
        values = {name: result[name] for name in self.result_names} if is_named else without_files(result)
        return values, declared_outputs(result, self.name)

    def result_with(
        self, data: MultiTaskData, values: Mapping[Any, object], outputs: dict[str, tuple[FileRef, ...]]
    ) -> MultiTaskData:
        """The result for this data, if an attempt with the same inputs had this `own_result`."""
        if self._bound is None and not self.has_declared_inputs_only:
            data.flatten()
            for name in without_files(data):
                del data[name]
        data.default_dataset.data.update(values)
        if outputs:
            record_outputs(data, self.name, outputs)
        if any(map(is_tree, outputs)):
            from meshflow.volumes import stale_files  # Few steps need it.

            stale_files.warn_of_outputs(data, self.name)
        if not all(outputs.values()):
            from meshflow.volumes import stale_files

            stale_files.warn_of_unwritten(self._staging(data).storage, self.name, outputs)
        return self._finalize_result(Action(data)).data

    def from_cached_result(self, data: MultiTaskData, cached: MultiTaskData) -> MultiTaskData:
        """The result for this data of a step that `has_declared_inputs_only`, from its result for the same inputs."""
        outputs = declared_outputs(cached, cached.default_dataset.task_history[-1])
        return self.result_with(data, {name: cached[name] for name in self.result_names}, outputs)

    @property
    def _env(self) -> dict[str, str]:
        """The variables that are added to the environment of the step."""
        return {**self.flow_env, **({} if self._executor is None else self._executor.env), **self._own_env}

    @property
    def _vars(self) -> dict[str, object]:
        """Values that no variable of a run replaces. They may be `Spelled`."""
        is_wide = read_needs(self.job_needs).cpus > 0 or CPUS in self.job_need_functions
        own = {CPUS: job_needs.granted.slots} if is_wide else {}
        return {**own, **self.spellings, **({} if self._executor is None else self._executor.vars)}

    def _validate_executor(self, executor: StepExecutor) -> StepExecutor:
        if executor.kind not in self.kinds:
            raise UsageError(
                f"task {self.name!r} cannot run on executor {executor.name!r}, which is of the kind {executor.kind!r}; "
                f"{type(self).__name__} needs one of the kind {' or '.join(map(repr, self.kinds))}"
            )
        return executor
