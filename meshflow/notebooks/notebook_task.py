"""A task that runs a notebook."""

import json
import os
import posixpath
import shutil
import sys
import tempfile
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext
from dataclasses import replace
from functools import partial
from pathlib import Path, PurePath
from typing import TYPE_CHECKING, Any, BinaryIO, Unpack

from meshflow.config.texts import read_text
from meshflow.containers.runtimes import is_path, reads_variable
from meshflow.dependencies.configured_paths import record_given_paths
from meshflow.dependencies.observer import observer
from meshflow.errors import MeshflowError, ProgramExit, UsageError, WorkflowError
from meshflow.fingerprints.reach import Reach
from meshflow.ids import short_digest
from meshflow.interpreter.misfit import python_for_programs
from meshflow.models import task_notes
from meshflow.models.action import Action
from meshflow.models.datastore import DataStoreDocument
from meshflow.models.signal import TaskSignal
from meshflow.models.task_context import TaskContext
from meshflow.models.task_data import MultiTaskData
from meshflow.notebooks import cell_names
from meshflow.notebooks.excerpt import excerpt
from meshflow.notebooks.kernel_session import CANNOT_RUN
from meshflow.notebooks.parameters import DEFAULTS_TAG, with_parameters
from meshflow.notebooks.session import Session
from meshflow.pickling import pickler
from meshflow.protocol.outcomes import Note, Topic
from meshflow.protocol.project import behind_stand_ins
from meshflow.sources import importer
from meshflow.sources.project import key_in
from meshflow.sources.script import current_folder
from meshflow.system import lookup_watch
from meshflow.system.node_paths import local_name, source_name, text_for_nodes
from meshflow.system.output_stream import RecordedOutput
from meshflow.system.process_group import StopSignal
from meshflow.tasks.abort_watch import abort_watch
from meshflow.tasks.executor import StepExecutor
from meshflow.tasks.file_names import FileName
from meshflow.tasks.options import StepOptions
from meshflow.tasks.step import Step
from meshflow.tasks.step_files import Paths, StepFiles
from meshflow.tasks.step_result import StepFailed, StepResult
from meshflow.tasks.variables import Variables
from meshflow.volumes import diversion
from meshflow.volumes.keys import ALL, covers, format_keys

if TYPE_CHECKING:
    from meshflow.dependencies.mentions import Mentions

_OF_SUBMISSION = ("_submitted_code", "_submitted_notebook", "_submitted_cells", "_shares_output")
_PYTHON = "python"


class NotebookTask(Step):
    """Runs a notebook in a separate kernel, and saves the executed notebook, even if a cell has failed.

    Values are passed to the notebook as in papermill: a cell that assigns them is inserted after the cell with the tag
    `parameters`. The paths of labelled files are passed too. The final values of the variables in `results` are in the
    data, under the same names.
    """

    KINDS = ("notebook", "nbdocker")
    _FOLDER_OPTION = "workspace"
    _submitted_code = ""
    """The digest of its code cells on the host of the submission; empty: they are unknown."""
    _submitted_notebook = ""
    """The key of the notebook among the submitted scripts; empty: the notebook is read on the node."""
    _submitted_cells: list[tuple[str, object]] | None = None
    _start_folder = ""
    """The folder in the working directory in which the kernel starts (`start_folder.py`); empty: the top."""
    _shares_output = False
    """Whether other tasks may save their executed notebooks under the same name."""

    def __init__(
        self,
        name: str,
        notebook: str | os.PathLike[str],
        *,
        output: str | os.PathLike[str] | None = None,
        params: Mapping[str, object] | Sequence[str] = (),
        varnames: Mapping[str, str] | None = None,
        results: Sequence[str] = (),
        kernel: str | None = None,
        image: str | None = None,
        runtime: str | None = None,
        workspace: str | os.PathLike[str] | None = None,
        env: Mapping[str, str | int] | None = None,
        executor: StepExecutor | None = None,
        **options: Unpack[StepOptions],
    ) -> None:
        """Describe the task.

        Args:
            name: Unique within its dag.
            notebook: Its path, relative to the workspace or the project folder. A notebook of the project is sent with
                the run, and any other is read on the node. The file is not changed.
            output: The path of the executed notebook, relative to the workspace; None: `x.out.ipynb` for `x.ipynb`.
                `$name` is replaced by a value of the run, so that each run can have its own report.
            params: Values by name; or only names, whose values are searched where the task runs: in the executor, the
                data and the data store. A parameter without a value keeps its default in the notebook. `literal`
                defines which values can be written into a notebook; the notebook must use Python.
            varnames: The name of the value if it differs from the parameter: `{parameter: name}`.
            results: The variables of the notebook that are passed on.
            kernel: The name of the kernel; None: the one in the notebook.
            image: Run it in a container of this image, which must have Python with nbclient and a kernel, as the images
                of Jupyter do. The container can use only the workspace of the node. None: in the environment of the
                node.
            runtime: The runtime of the container, as for a `ContainerTask`.
            workspace: The working folder of the notebook; None: the working directory of the node. A task with files
                works in a new folder.
            env: Environment variables for the kernel, in addition to those of the executor and the node, or the image.
            executor: An executor of the kind `notebook`, with an image `nbdocker`; None: the default one.
            **options: The options of `Step`. With files, the executed notebook is saved on the volume, even if a cell
                has failed. Add it to the `outputs` if later steps need it.

        Raises:
            UsageError: an option is out of its range.
        """
        self._image = image
        self._runtime = runtime
        super().__init__(name, executor, env, **options)
        self._notebook = text_for_nodes(notebook)
        self._output = FileName(text_for_nodes(output) if output is not None else _output_name(self._notebook))
        self._params = dict(params) if isinstance(params, Mapping) else tuple(params)
        self._varnames = dict(varnames or {})
        self._results = tuple(results)
        self._kernel = kernel or ""
        self._workspace = workspace
        self._refuse_own_folder()
        self._submitted_code = self._code_digest()
        if image is not None and (os.path.isabs(self._output.text) or ".." in Path(self._output.text).parts):
            raise UsageError(f"the output of task {name!r} is {self._output.text!r}, which its container cannot see")

    @property
    def kinds(self) -> tuple[str, ...]:
        """The kinds of executors, as for other steps. The kind depends on the image."""
        return self.KINDS[:1] if self._image is None else self.KINDS[1:]

    @property
    def result_names(self) -> tuple[str, ...]:
        """The variables of the notebook that the task passes on."""
        return self._results

    @property
    def value_names(self) -> tuple[str, ...]:
        """The names in its parameters and in its file names."""
        params = () if isinstance(self._params, dict) else (self._varnames.get(name, name) for name in self._params)
        return (*params, *self._output.placeholders, *self._names_in_files)

    def cache_inputs(self, data: MultiTaskData, store: DataStoreDocument) -> object:
        """As for other steps, with the notebook on this node, unless it is one of the inputs."""
        return super().cache_inputs(data, store), self._cells_on_node()

    def receipt_parts(self) -> dict[str, object] | None:
        """The notebook is an input, or among `receipt_values`."""
        parts = super().receipt_parts()
        return parts and {name: value for name, value in parts.items() if name != "its notebook"}

    def receipt_values(self, data: MultiTaskData, store: DataStoreDocument) -> dict[str, object]:
        """As `cache_inputs`."""
        return {"its notebook": (self._notebook, self._cells_on_node()), **super().receipt_values(data, store)}

    @property
    def _saved_names(self) -> list[FileName]:
        return [*super()._saved_names, self._output]

    def _foreseen_commands(self, values: Mapping[str, object]) -> list[Sequence[str]]:
        return [("python", self._notebook)]

    def _take_scripts(self, scripts: tuple[str, int, tuple[str, ...]], folder: str) -> None:
        super()._take_scripts(scripts, folder)
        name, _, keys = scripts
        project = local_name(name)
        key = key_in(project, os.path.normpath(Path(project, self._workspace or "", self._notebook)))
        if key in keys:
            self._submitted_notebook, self._submitted_cells = key, _code_cells(Path(folder, key))

    @property
    def _may_start_in_subfolder(self) -> bool:
        is_in_project = bool(self._submitted_notebook) and self._submitted_scripts().project == source_name(
            current_folder()
        )
        return is_in_project and self._workspace is None

    @property
    def _start_tree(self) -> str:
        return self._start_folder and f"{self._start_folder}/"

    def _add_own_mentions(self, mentions: "Mentions") -> None:
        if isinstance(self._params, dict):
            for value in self._params.values():
                if isinstance(value, str | PurePath):
                    mentions.add_path(str(value))
        mentions.uses_tools = True
        mentions.started_scripts = []

    def _choose_start_folder(self, mentions: "Mentions", values: Mapping[str, object]) -> None:
        from meshflow.notebooks import start_folder  # Task processes do not need it.

        vars(self).pop("_start_folder", None)
        folder = os.path.dirname(self._submitted_notebook)
        declared = [text for name in (*self._inputs, *self._outputs) for text in name.patterns(values)]
        if not folder:
            return
        cells = self._submitted_sources
        project = local_name(self._submitted_scripts().project)
        if (
            (start_folder.moves_to_top(folder, cells) if self.has_files else start_folder.moves_up(cells))
            or start_folder.is_written_for(folder, mentions, declared, project)
            or start_folder.needs_folder(folder, cells, mentions, declared, project)
            or (self._hidden_modules() and start_folder.needs_own_modules(folder, cells, mentions, declared, project))
        ):
            self._start_folder = folder

    def _hidden_modules(self) -> list[str]:
        from meshflow.notebooks import start_folder  # Task processes do not need it.

        scripts = self._submitted_scripts()
        folder = os.path.dirname(self._submitted_notebook)
        return start_folder.hidden_modules(folder, scripts.keys, local_name(scripts.project))

    @property
    def _submitted_sources(self) -> list[str]:
        return [source for source, _ in self._submitted_cells or ()]

    @property
    def _moves_to_top(self) -> bool:
        """Whether it starts in its own folder, but works at the top."""
        from meshflow.notebooks import start_folder  # Few notebooks need it.

        return start_folder.moves_to_top(self._start_folder, self._submitted_sources)

    @property
    def _works_in_own_folder(self) -> bool:
        if self._workspace is not None:
            return not os.path.dirname(self._notebook)
        return bool(self._start_folder) and not self._moves_to_top

    def _submission_warnings(self) -> list[str]:
        """Called at the submission, when it has its start folder: what may give other results than are meant."""
        return [*self._value_warnings(self._submitted_cells or ()), *self._folder_warnings()]

    def _value_warnings(self, cells: cell_names.Cells) -> list[str]:
        given = {self._varnames.get(name, name) for name in self._params}
        labelled = [each for names in (self._inputs, self._outputs) for each in zip(names.labels, names, strict=False)]
        code = "".join(source for source, _ in cells)

        def is_found_otherwise(name: FileName) -> bool:
            if name.placeholders:
                return given.issuperset(name.placeholders)
            return bool(given) or name.has_star or os.path.basename(name.text) in code

        needed = {label for label, name in labelled if not is_found_otherwise(name)} - given - {*self._params}
        lost = cell_names.overwritten(cells, self._params, needed - self._labels_with_defaults(cells))
        if not lost:
            return []
        return [
            f"the notebook {self._notebook} overwrites {', '.join(sorted(lost))}, so the values of its task have no "
            f"effect; assign defaults only in a cell with the tag `{DEFAULTS_TAG}`, and name them in params="
        ]

    def _folder_warnings(self) -> list[str]:
        from meshflow.notebooks import start_folder  # Task processes do not need it.

        folder = os.path.dirname(self._submitted_notebook)
        if self._start_folder or not folder or not (self.has_files or self._may_start_in_subfolder):
            return []
        cells = self._submitted_sources
        paths = start_folder.doubtful_paths(folder, cells, local_name(self._submitted_scripts().project))
        paths += self._hidden_modules()
        doubt = "its change of folder" if start_folder.always_moves_up(cells) else format_keys(paths, 3)
        if not doubt:
            return []
        advice = "write its paths from the top, or begin it with a %cd to the top"
        own_folder = f"to start it there, name it {os.path.basename(self._notebook)!r} with workspace={folder!r}"
        return [
            f"the notebook {self._notebook} starts at the top of the project, and not in {folder}/ as in Jupyter, so "
            f"{doubt} may lead to the wrong place; {advice if self.has_files else own_folder}"
        ]

    def _labels_with_defaults(self, cells: cell_names.Cells) -> set[str]:
        labels = {*self._inputs.labels, *self._outputs.labels}
        return labels and labels & cell_names.literal_defaults(cells)

    def _located_mentions(self, mentions: "Mentions") -> "Mentions":
        from meshflow.notebooks import start_folder  # Task processes do not need it.

        if not self._start_folder:
            return mentions
        return start_folder.from_top(self._start_folder, mentions, leaves_folder=self._moves_to_top)

    def _from_start(self, files: StepFiles) -> StepFiles:
        """The files with the paths that the kernel needs for their labels."""

        def moved(paths: Paths) -> Paths:
            up = "../" * len(PurePath(self._start_folder).parts)
            return {
                label: [posixpath.join(up, x) for x in path] if isinstance(path, list) else posixpath.join(up, path)
                for label, path in paths.items()
            }

        return replace(files, input_paths=moved(files.input_paths), output_paths=moved(files.output_paths))

    def _use_scripts(self) -> tuple[Collection[str], dict[str, str]]:
        """Record the scripts and modules that the submitted notebook uses. Returns their keys, and the variables with
        which the kernel finds the modules beside the notebook and in the folders that it names."""
        from meshflow.dependencies.scripts import NOWHERE, ScriptReader  # Few notebooks need it.

        scripts, notebook = self._submitted_scripts(), self._submitted_notebook
        start = self._start_in(scripts.project, scripts.folder) or NOWHERE
        with observer.paused():
            reader = ScriptReader(start, self._env, scripts.folder)
            entering = [("cd", self._start_folder)] if self._start_folder else []
            named = reader.read([*entering, ("python", f"{scripts.folder}/{notebook}")])
            keys = named.intersection(scripts.keys) - {notebook}
            used = {f"{scripts.folder}/{key}": scripts.dependency(key) for key in sorted(keys)}
        observer.record_scripts(used, are_all=self.has_files and not reader.found.imports_anything)
        roots = [os.path.dirname(notebook), *sorted(reader.keys_of(reader.notebook_roots))]
        roots = [root for root in roots if any(key.startswith(f"{root}/") for key in keys)]
        if not roots or importer.active is None:
            return keys, {}
        on_node = [importer.active.python_path, *(f"{scripts.folder}/{root}" for root in roots)]
        if roots[0] == os.path.dirname(notebook) and self._works_in_own_folder:  # Its modules hide those at the top.
            on_node.insert(0, on_node.pop(1))
        return keys, {"PYTHONPATH": ":".join(on_node if self._image is None else roots)}

    def _cells_on_node(self) -> object:
        if self._submitted_notebook:
            is_relative = not os.path.isabs(self._notebook)
            is_input = is_relative and any(
                covers(name, self._submitted_notebook) for name in {*self.declared_inputs} - {ALL}
            )
            return None if is_input else self._submitted_cells
        is_input = self.has_files and not os.path.isabs(self._notebook)
        return None if is_input else _code_cells(Path(self._workspace or "").absolute() / self._notebook)

    def _code_digest(self) -> str:
        cells = self._cells_on_node()
        return "" if cells is None else short_digest(json.dumps(cells).encode())

    def fingerprint_parts(self) -> dict[str, object]:
        """As for all tasks, with the code of the notebook, if the file exists on the host of the submission."""
        parts = {name: value for name, value in super().fingerprint_parts().items() if name not in _OF_SUBMISSION}
        if self._submitted_notebook:
            return parts | {"notebook": self._submitted_cells}
        return parts | {"notebook": _code_cells(Path(self._workspace or "").absolute() / self._notebook)}

    def _command_reach(self) -> Reach | None:
        """The kernel is a process of its own. On the node, it has all variables."""
        if not self.has_declared_inputs_only:
            return None
        starts_in_folder = not self.has_files and not os.path.isabs(self._workspace or "")
        if self._image is not None:
            return Reach(reads_variable, starts_in_folder or is_path(self._image), False)
        return Reach(lambda name: name not in self._env, starts_in_folder, True)

    def check(self, names: Collection[str]) -> None:
        """As `Step.check`, including the placeholders of the output."""
        super().check(names)
        self._output.check(self.name, {*names, *self._vars})

    def run(
        self,
        data: MultiTaskData,
        store: DataStoreDocument,
        signal: TaskSignal,
        context: TaskContext,
        **kwargs: object,
    ) -> Action:
        """Run the notebook, and pass on the data with its results.

        Raises:
            StepFailed: a cell has failed (code 1), or the notebook cannot be run here (code 2).
            WorkflowError: the file cannot be read or written, or a value cannot be passed to the notebook.
            StopTask: the run was aborted.

        And the exceptions of `Step._staged`.
        """
        return self._with_missed_files(store, partial(self._run_notebook, data, store, signal, context))

    def _run_notebook(
        self,
        data: MultiTaskData,
        store: DataStoreDocument,
        signal: TaskSignal,
        context: TaskContext,
        supplied: Collection[str],
        may_repeat: bool,
    ) -> Action:
        files = self.files(data, store)
        variables = self._variables(data, store, files)
        output = self._output.render(self.name, variables)
        self._refuse_unsent_output(output)
        if self._start_folder and not self._moves_to_top:
            variables = self._variables(data, store, self._from_start(files))
        scripts, env = self._use_scripts() if self._submitted_notebook else ((), {})
        if (
            not self._submitted_notebook
            and self._submitted_code
            and self._code_digest() not in ("", self._submitted_code)
        ):
            task_notes.add(Note(Topic.OTHER_NOTEBOOK, self._notebook))
        with self._staged(data, store, files, output, scripts, supplied, may_repeat) as (staged, log):
            workspace = staged or Path(self._workspace or "").absolute()
            with tempfile.TemporaryDirectory(prefix="meshflow-notebook-") as folder:
                is_diverted = diversion.volume is not None and (staged is None or os.path.isabs(output))
                session = Session(
                    Path(folder),
                    Path(folder, "executed") if is_diverted else workspace / output,
                    workspace,
                    self._kernel,
                    self._results,
                    env | self._env,
                    self._linked_folders(staged),
                    self._start_folder,
                )
                if self._start_folder:
                    (workspace / self._start_folder).mkdir(parents=True, exist_ok=True)
                only_cells_count = observer.paused() if self._submitted_notebook else nullcontext()
                with only_cells_count, lookup_watch.unwatched():
                    notebook = self._source_of(workspace, session)
                values = self._values(variables)
                if staged is None and not is_diverted and self._has_own_output:
                    observer.recording.add_write(os.path.normpath(session.output))
                self._prepare(notebook, session, values, variables)
                record_given_paths(observer.recording, [*values.values(), *self._env.values()])
                cells = _code_cells(notebook) or ()
                with observer.paused(), lookup_watch.unwatched():
                    python = self._other_python(notebook)
                try:
                    with self._with_packages(cells, session, python) as session:
                        observer.record_notebook(cells, str(workspace / self._start_folder), python or sys.executable)
                        results = self._execute(session, abort_watch(signal), log)
                finally:
                    _save_excerpt(session.notebook, output, store, context)
                    if is_diverted and diversion.volume is not None:
                        shutil.copy(session.output, Path(diversion.volume.url, Path(output).name))
        for name, value in results.items():
            data[name] = value
        return Action(data)

    @property
    def _has_own_output(self) -> bool:
        """Only then does its result depend on the executed notebook. Tasks that share one would never be kept."""
        return bool(self._output.placeholders) or not (self._shares_output or self._is_row)

    def _other_python(self, notebook: Path) -> str:
        """That of its kernel on this host; empty: it is the Python of the task."""
        from meshflow.notebooks.kernel_python import other_python  # Only the runs of notebooks need it.

        return "" if self._image is not None else other_python(self._kernel, notebook)

    @contextmanager
    def _with_packages(self, cells: cell_names.Cells, session: Session, other_python: str) -> Iterator[Session]:
        """The session of a kernel on the node that gets the submitted versions of modules and editable packages."""
        if importer.active is None or self._image is not None:
            yield session
            return
        from meshflow.dependencies.notebook_cells import Cell  # Only the runs of notebooks need these.
        from meshflow.notebooks.module_path import KernelPath
        from meshflow.tasks.command_packages import CommandPackages

        command = [other_python or python_for_programs(), "-", *(Cell(text) for text, _ in cells)]
        folder = str(session.workspace / self._start_folder)
        if self._submitted_notebook:
            scripts = self._submitted_scripts()
            folder = os.path.join(self._start_in(scripts.project, scripts.folder) or folder, self._start_folder)
        with observer.paused(), lookup_watch.unwatched():
            path = session.env.get("PYTHONPATH", importer.active.python_path)
            kernel = KernelPath(command, folder, path, other_python)
            env = {"PATH": os.environ.get("PATH", os.defpath), **session.env, "PYTHONPATH": kernel.path}
            packages = CommandPackages([command], folder, env) if importer.active.has_editable_packages else None
        with kernel.used(), nullcontext() if packages is None else packages.provided():
            yield replace(session, env={**session.env, "PYTHONPATH": kernel.path})

    def _refuse_unsent_output(self, output: str) -> None:
        """Without declared files, the executed notebook would be saved in a project that no node sees."""
        if self.has_files or os.path.isabs(os.path.join(self._workspace or "", output)) or not behind_stand_ins:
            return
        with observer.paused():
            project = behind_stand_ins.get(os.getcwd())
        if project is not None and project.is_on_client:
            raise WorkflowError(
                f"it saves {output} in the project folder {project.host.place}, but only declared files are sent from "
                f"and to that computer; give it outputs={[output]!r}, and declare the other files that it uses"
            )

    def _execute(self, session: Session, stop: StopSignal | None, log: BinaryIO | None) -> dict[str, Any]:
        """The results of the notebook."""
        stdout, stderr = RecordedOutput(1, copy=log), RecordedOutput(2, copy=log)
        if self._image is None:
            code = session.run_on_node(stdout, stderr, stop)
        else:
            code = session.run_in_container(self._image, self._runtime, stdout, stderr, stop)
        if code:
            cell_error = session.error()
            failure = StepFailed(self.name, StepResult(code, (stdout.text,), (stderr.text,)), cell_error)
            failure._program_exit = ProgramExit(code, cell_error or stderr.text)
            failure._is_host_fault = code == CANNOT_RUN
            raise failure
        return self._load_results(session.values)

    def _values(self, variables: Variables) -> dict[str, object]:
        if isinstance(self._params, dict):
            return self._params
        found = {}
        for name in self._params:
            try:
                found[name] = variables[self._varnames.get(name, name)]
            except KeyError:
                continue  # The notebook has a default.
        return found

    def _source_of(self, workspace: Path, session: Session) -> Path:
        """The file from which the notebook is read."""
        notebook = workspace / self._notebook
        if notebook == session.output:
            raise WorkflowError(f"the output of task {self.name!r} would replace its notebook {str(notebook)!r}")
        if not self._submitted_notebook or (
            self.has_files and notebook.is_relative_to(workspace) and notebook.exists()
        ):
            return notebook
        copy = session.folder / notebook.name
        self._submitted_scripts().copy(self._submitted_notebook, str(copy))
        return copy

    def _with_values(
        self, content: Mapping[str, Any], cells: cell_names.Cells, values: Mapping[str, object], variables: Variables
    ) -> dict[str, Any]:
        """The notebook with the values and the labelled paths. A label replaces no variable except its default."""
        if content.get("metadata", {}).get("kernelspec", {}).get("language", _PYTHON).lower() != _PYTHON:
            return with_parameters(content, values)
        if not self._submitted_notebook:  # The submission has not seen it.
            for warning in self._value_warnings(cells):
                print(f"note: {warning}", file=sys.stderr)
        labels = {*self._inputs.labels, *self._outputs.labels} - {*self._params}
        with_defaults = labels & self._labels_with_defaults(cells)
        others = labels and (labels - with_defaults) & cell_names.used_names(cells)
        after_defaults = {**values, **{label: variables[label] for label in sorted(with_defaults)}}
        return with_parameters(content, after_defaults, {label: variables[label] for label in sorted(others)})

    def _prepare(self, notebook: Path, session: Session, values: Mapping[str, object], variables: Variables) -> None:
        """Write the notebook for this execution, also to the place of the executed notebook."""
        try:
            content = json.loads(read_text(notebook))
            if not isinstance(content, dict) or content.get("nbformat") != 4 or "cells" not in content:
                raise WorkflowError(f"{str(notebook)!r} of task {self.name!r} is no notebook of format 4")
            session.output.parent.mkdir(parents=True, exist_ok=True)
            text = json.dumps(self._with_values(content, _code_cells(notebook) or (), values, variables), indent=1)
            for path in (session.notebook, session.output):
                path.write_text(text, encoding="utf-8")
        except ValueError as exc:
            raise WorkflowError(f"{str(notebook)!r} of task {self.name!r} is no notebook: {exc}") from exc
        except OSError as exc:
            text = f"the notebook of task {self.name!r} cannot be read or written: {exc}"
            if self.has_files and not os.path.isabs(self._notebook) and not notebook.exists():
                text += "; the project has no such notebook, so give an absolute path, or add it to its inputs"
            raise WorkflowError(text) from exc

    def _load_results(self, values: Path) -> dict[str, Any]:
        if not self._results:
            return {}
        try:
            loaded: dict[str, Any] = pickler.loads(values.read_bytes())
        except Exception as exc:  # Unpickling runs code of the user.
            raise WorkflowError(f"the results of task {self.name!r} cannot be read where it runs: {exc!r}") from exc
        return loaded


def _save_excerpt(notebook: Path, name: str, store: DataStoreDocument, context: TaskContext) -> None:
    """Save the executed notebook for the page. A problem with this does not change how the task ends."""
    try:
        store.save_notebook(context.dag_name, context.task_name, excerpt(json.loads(notebook.read_bytes()), name))
    except (OSError, MeshflowError, ValueError, LookupError, TypeError, AttributeError) as problem:
        print(f"the dashboard cannot show the executed notebook: {problem}", file=sys.stderr)


def _code_cells(notebook: Path) -> list[tuple[str, object]] | None:
    """The code cells of the notebook, without output but with their tags; None if the notebook cannot be read."""
    try:
        cells = json.loads(read_text(notebook))["cells"]
        code = [cell for cell in cells if cell["cell_type"] == "code"]
        return [("".join(cell["source"]), cell["metadata"].get("tags", [])) for cell in code]
    except (OSError, MeshflowError, ValueError, LookupError, TypeError, AttributeError):
        return None


def _output_name(notebook: str) -> str:
    return f"{notebook.removesuffix('.ipynb')}.out.ipynb".replace("$", "$$")


def workspace_of(task: NotebookTask) -> str:
    """The folder in which a notebook without declared files runs."""
    return os.path.abspath(task._workspace or ".")
