"""A workflow: the dags and parameters of one script."""

import inspect
import os
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, Self

from meshflow.config.spelling import FileValue
from meshflow.errors import (
    InvalidGraph,
    MeshflowError,
    WorkflowArgumentError,
    WorkflowDefinitionError,
    WorkflowError,
    WorkflowImportError,
)
from meshflow.models.dag import Dag
from meshflow.models.parameters import Parameters
from meshflow.models.workflow_function import WorkflowFunction, without_parts
from meshflow.protocol.graph import FlowOptions, Submitted
from meshflow.sources.script import Script, describe_error, dotted_name, find_script


class Workflow:
    """The dags, parameters and arguments to be run together; empty until `load`."""

    _parts: Mapping[str, WorkflowFunction[...]] = {}
    """The decorated functions of the script that only run as parts of others."""
    _script: Script | None = None
    _flow_options: FlowOptions | None = None

    def __init__(self, queue: str = "workflow", clear_data_store: bool = True) -> None:
        """Only nodes that serve `queue` manage its runs. `clear_data_store` removes a run's data store when the run
        completes."""
        self._queue = queue
        self._clear_data_store = clear_data_store
        self._name = ""
        self._docstring: str | None = None
        self._dags: dict[str, Dag | WorkflowFunction[...]] = {}
        self._parameters = Parameters()
        self._provided_arguments: dict[str, Any] = {}
        self._script = None

    def __getstate__(self) -> dict[str, Any]:
        return {**vars(self), "_script": None}  # Modules stay in their process.

    @classmethod
    def from_name(
        cls,
        name: str,
        *,
        queue: str = "workflow",
        clear_data_store: bool = True,
        arguments: Mapping[str, Any] | None = None,
        directories: Sequence[str | Path] | None = None,
    ) -> Self:
        """A new workflow, loaded; see `load`."""
        workflow = cls(queue=queue, clear_data_store=clear_data_store)
        workflow.load(name, arguments=arguments, directories=directories)
        return workflow

    def load(
        self,
        name: str,
        *,
        arguments: Mapping[str, Any] | None = None,
        validate_arguments: bool = True,
        strict_dag: bool = False,
        directories: Sequence[str | Path] | None = None,
        libraries: Sequence[str] = (),
    ) -> None:
        """Import the script `name` and take over every Dag, decorated workflow and Parameters that it has at module
        level.

        Of two dags of one name the later one is taken. A failed load leaves the workflow as it was.

        Args:
            name: of the script, without `.py`, such as `scan`, or `beam.scan` if it is in a package; or the path of
                the file.
            arguments: by option name; what no option declares is kept too. They are converted by `pack`.
            validate_arguments: False accepts that required ones are missing.
            strict_dag: whether a script without any Dag is an error.
            directories: where to look for the script, in this order; None is `sys.path`.
            libraries: folders with modules that it may import.

        Raises:
            WorkflowNotFound: there is no such script.
            WorkflowImportError: the script cannot be imported, or has no Dag and `strict_dag` is set.
            WorkflowDefinitionError: a dag has a cycle, or two tasks of one name.
            WorkflowArgumentError: a required argument is missing.
        """
        path = find_script(name, directories)
        self.load_file(
            path,
            dotted_name(name, path),
            libraries,
            arguments,
            validate_arguments=validate_arguments,
            strict_dag=strict_dag,
        )

    def load_file(
        self,
        path: Path,
        dotted: str = "",
        libraries: Sequence[str] = (),
        arguments: Mapping[str, Any] | None = None,
        *,
        validate_arguments: bool = True,
        strict_dag: bool = False,
    ) -> None:
        """The same as `load` for a script that was found. `dotted` is its name with its packages, if it has any."""
        try:
            script = Script(path, dotted, libraries)
        except InvalidGraph as exc:
            raise WorkflowDefinitionError(path.stem, exc.graph_name, exc.reason) from exc
        self.load_script(script, arguments, validate_arguments=validate_arguments, strict_dag=strict_dag, path=path)

    def load_script(
        self,
        script: Script,
        arguments: Mapping[str, Any] | None = None,
        *,
        validate_arguments: bool = True,
        strict_dag: bool = False,
        path: Path | None = None,
    ) -> None:
        """The same as `load` for a script that is imported. `path` is its file as the user has named it."""
        module, path = script.module, path or script.path
        found = [value for value in vars(module).values() if isinstance(value, Dag | WorkflowFunction)]
        dags: dict[str, Dag | WorkflowFunction[...]] = {value.name: value for value in without_parts(found)}
        if strict_dag and not dags:
            raise WorkflowImportError(f"workflow {path.stem!r} defines no Dag: {path}")
        lists = [value for value in vars(module).values() if isinstance(value, Parameters)]
        lists += [value.parameters for value in dags.values() if isinstance(value, WorkflowFunction)]
        parameters = Parameters(option for options in lists for option in options)
        if validate_arguments:
            require_arguments(path.stem, parameters, resolve_arguments(parameters, arguments or {}, has_dags=True))
        for dag in dags.values():
            if isinstance(dag, Dag):
                dag.workflow_name = path.stem
        self._name = path.stem
        self._docstring = inspect.cleandoc(module.__doc__) if module.__doc__ else None
        self._dags = dags
        self._parts = {
            each.name: each for each in found if isinstance(each, WorkflowFunction) and each.name not in dags
        }
        self._parameters = parameters
        self._provided_arguments = dict(arguments or {})
        self._script = script

    @classmethod
    def from_function(
        cls, function: WorkflowFunction[...], *, queue: str = "workflow", clear_data_store: bool = True
    ) -> Self:
        """The workflow of a single decorated function, which may be defined anywhere."""
        workflow = cls(queue=queue, clear_data_store=clear_data_store)
        workflow._name = function.name
        workflow._docstring = function.docstring
        workflow._dags = {function.name: function}
        workflow._parameters = function.parameters
        return workflow

    def submitted_as(self, given: Iterable[str]) -> Submitted | None:
        """The information with which a retry can load the workflow again; None if this is impossible. `given` names its
        arguments."""
        if self._script is not None:
            module = ".".join(self._script.path.relative_to(self._script.root).with_suffix("").parts)
            return Submitted(str(self._script.path), "", tuple(given), module)
        match list(self._dags.values()):
            case [WorkflowFunction() as function]:
                file = str(function.function.__globals__.get("__file__") or "")
                return Submitted(os.path.abspath(file) if os.path.isfile(file) else "", function.name, tuple(given))
        return None

    def narrow(self, name: str) -> None:
        """Remove everything except the decorated function of that name. The result is the same as from
        `from_function`."""
        function, self._parts = self._dags.get(name) or self._parts[name], {}
        assert isinstance(function, WorkflowFunction), name
        self._name, self._dags, self._parameters = function.name, {name: function}, function.parameters

    def make_dags(self, arguments: Mapping[str, Any]) -> dict[str, Dag]:
        """All dags by name, in the order of the script. Decorated functions create their dags for the arguments.

        Raises:
            WorkflowArgumentError: an argument cannot be converted.
            WorkflowError: a decorated function has failed; the message names file and line.
        """
        return {
            name: dag if isinstance(dag, Dag) else self._build_dag(dag, arguments) for name, dag in self._dags.items()
        }

    def outline_dags(self) -> dict[str, Dag]:
        """The same without calling decorated functions. Their dags have no tasks."""
        return {
            name: dag if isinstance(dag, Dag) else Dag(name, queue=dag.queue, schema={})
            for name, dag in self._dags.items()
        }

    def _build_dag(self, function: WorkflowFunction[...], arguments: Mapping[str, Any]) -> Dag:
        try:
            dag = function.make_dag(arguments)
        except MeshflowError:
            raise
        except Exception as exc:  # The function is the user's.
            where = describe_error(exc, Path(function.function.__code__.co_filename))
            raise WorkflowError(f"workflow {function.name!r} cannot be built: {where}") from exc
        dag.workflow_name = self._name
        return dag

    @property
    def script(self) -> Script | None:
        """The script from which it was loaded; None: there is none."""
        return self._script

    @property
    def functions(self) -> list[object]:
        """The functions of its decorated workflows."""
        return [dag.function for dag in self._dags.values() if isinstance(dag, WorkflowFunction)]

    @property
    def is_warm(self) -> bool:
        """Whether one of its decorated functions asks for warm runs."""
        return any(isinstance(dag, WorkflowFunction) and dag.warm for dag in self._dags.values())

    @property
    def name(self) -> str:
        """The name of the script, or of the decorated function; empty before `load`."""
        return self._name

    @property
    def queue(self) -> str:
        """The queue on which its runs wait for a node."""
        return self._queue

    @property
    def clear_data_store(self) -> bool:
        """Whether the data store of a run is removed when the run completes."""
        return self._clear_data_store

    @property
    def docstring(self) -> str | None:
        """The docstring of the script without its indentation; None if it has none."""
        return self._docstring

    @property
    def dags(self) -> dict[str, Dag]:
        """The dags by name, in the order of the script, without those of decorated functions; see `make_dags`."""
        return {name: dag for name, dag in self._dags.items() if isinstance(dag, Dag)}

    @property
    def definitions(self) -> dict[str, Dag | WorkflowFunction[...]]:
        """The definition of each dag: the dag itself, or the decorated function that creates it; in the order of the
        script."""
        return dict(self._dags)

    @property
    def dag_names(self) -> tuple[str, ...]:
        """The names of all dags, in the order of the script, and then those of the functions that are their parts."""
        return (*self._dags, *self._parts)

    @property
    def parameters(self) -> Parameters:
        """The options of the script."""
        return self._parameters

    @property
    def provided_arguments(self) -> dict[str, Any]:
        """The arguments as they were given, unconverted."""
        return self._provided_arguments


def resolve_arguments(
    parameters: Parameters, arguments: Mapping[str, Any], *, has_dags: bool = False, folder: str = ""
) -> Mapping[str, Any]:
    """The arguments for `parameters`: values of files (`read_params`) are checked, and overrides such as
    `binning.min_contigs` are merged into the arguments of their parameters.

    Args:
        has_dags: whether the workflow has dags that are built by hand. If it declares no parameters, a file may
            then have any key.
        folder: relative paths in overrides are made absolute with this folder; empty: they stay relative.

    Raises:
        WorkflowArgumentError: a key is unknown, or a value cannot be converted.
    """
    for name, value in arguments.items():
        if "." in name or isinstance(value, FileValue):
            from meshflow.models.nested_arguments import resolve  # Few submissions need it.

            return resolve(parameters, arguments, takes_any=has_dags and not parameters, folder=folder)
    return arguments


def require_arguments(workflow_name: str, parameters: Parameters, arguments: Mapping[str, Any]) -> None:
    """Refuse `arguments` that lack a required one.

    Raises:
        WorkflowArgumentError: arguments are missing; the message names all of them.
    """
    if missing := parameters.check_missing(arguments):
        names = ", ".join(map(repr, missing))
        raise WorkflowArgumentError(
            f"workflow {workflow_name!r} needs the arguments {names}; "
            "give each as name=value, in Python {'name': value}"
        )
