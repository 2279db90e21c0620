"""The kinds of task that MeshFlow provides. Your own kinds derive from `meshflow.models.BaseTask`.

Names are imported on first use, so a process that only calls Python functions does not load the code for commands.
"""

from importlib import import_module
from typing import TYPE_CHECKING

from meshflow.models import calling

if TYPE_CHECKING:
    from meshflow.containers.container_task import ContainerTask
    from meshflow.notebooks.notebook_task import NotebookTask
    from meshflow.tasks.bash_task import BashTask
    from meshflow.tasks.chunking_task import ChunkingTask
    from meshflow.tasks.code_task import FunctionTask
    from meshflow.tasks.python_task import PythonTask
    from meshflow.tasks.shell_task import ShellTask

__all__ = ["BashTask", "ChunkingTask", "ContainerTask", "FunctionTask", "NotebookTask", "PythonTask", "ShellTask"]

_MODULES = {
    "BashTask": "meshflow.tasks.bash_task",
    "ChunkingTask": "meshflow.tasks.chunking_task",
    "ContainerTask": "meshflow.containers.container_task",
    "FunctionTask": "meshflow.tasks.code_task",
    "NotebookTask": "meshflow.notebooks.notebook_task",
    "PythonTask": "meshflow.tasks.python_task",
    "ShellTask": "meshflow.tasks.shell_task",
}


def __getattr__(name: str) -> object:
    if name not in _MODULES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    value: object = getattr(import_module(_MODULES[name]), name)
    globals()[name] = value
    return value


def _inline_caller() -> calling.Caller:
    from meshflow.tasks.inline_calls import InlineCaller  # Only unit tests need it.

    return InlineCaller({})


calling.make_inline_caller = _inline_caller
