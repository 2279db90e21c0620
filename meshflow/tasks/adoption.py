"""What a receipt can say of a step whose outputs somebody else has made. Nothing was observed, so all counts that its
commands or its function name."""

import os
from collections.abc import Callable, Iterable, Sequence

from meshflow.dependencies import commands, states
from meshflow.dependencies.check import current_state
from meshflow.dependencies.environment import variable_dependency
from meshflow.dependencies.literals import paths_in
from meshflow.dependencies.paths import CodeVersion
from meshflow.dependencies.recording import Recording
from meshflow.models.datastore import DataStoreDocument
from meshflow.models.task_data import RETURNED, MultiTaskData
from meshflow.protocol.dependencies import FILE, POSSIBLE, Dependency, Kind
from meshflow.tasks.command_step import CommandStep, arguments_of
from meshflow.tasks.shell_task import ShellTask
from meshflow.tasks.signatures import returns_nothing
from meshflow.tasks.step import Step
from meshflow.volumes import hdf5_links
from meshflow.volumes.storage import Storage

_WORKING_FOLDER = "/meshflow-step-adopted"
"""It does not exist, and paths in it are no dependencies."""


def assumed_values(step: Step) -> dict[str, object] | None:
    """What the step would have returned; None: only running it can tell."""
    function: Callable[..., object] | None = getattr(step, "_function", None)
    if step.result_names == (RETURNED,) and returns_nothing(function):
        return {RETURNED: (None,)}
    return {} if not step.result_names and step.has_declared_inputs_only else None


def assumed_dependencies(
    step: Step, data: MultiTaskData, store: DataStoreDocument, code: CodeVersion, modules: Sequence[str]
) -> list[Dependency]:
    """What the step may have used besides its inputs. `modules` are the paths of those in the snapshot."""
    recording, has_python = Recording(), not isinstance(step, CommandStep)
    if isinstance(step, CommandStep):
        for command in step.commands(data, store, step.files(data, store)):
            named = commands.parse_command(arguments_of(command), _WORKING_FOLDER, {**os.environ, **step._env})
            recording.add_command(named, _WORKING_FOLDER)
            has_python = has_python or named.imports_anything
    for path in paths_in([vars(step), *[[*each.data.values()] for each in data]], has_code=True):
        if path.startswith("/") and states.kind_of(states.status_of(path)) == FILE:
            recording.watch_file(path)
    found = [*recording.dependencies(recording.events, code, lambda: False)]
    if step._scripts:
        scripts = step._submitted_scripts()
        found += map(scripts.dependency, scripts.keys)
    found += map(variable_dependency, step.node_variables if isinstance(step, ShellTask) else ())
    for name in modules if has_python else ():
        module = Dependency(Kind.MODULE, name, "", POSSIBLE)
        found.append(module._replace(state=current_state(module, code)))
    return found


def linked_dependencies(storage: Storage, inputs: Iterable[str]) -> list[Dependency]:
    """The files to which its HDF5 inputs lead."""
    return [each for key in inputs if key.endswith(hdf5_links.SUFFIXES) for each in storage.linked_dependencies(key)]
