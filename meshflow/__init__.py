"""MeshFlow runs workflows of Python and shell tasks on any number of machines, without a server.

Public names are imported when they are first used, so `import meshflow` is fast.
"""

import sys
from importlib import import_module
from typing import TYPE_CHECKING

from meshflow.moved import find_earlier_names
from meshflow.version import __version__

if TYPE_CHECKING:
    from meshflow.client.alerts import Alert
    from meshflow.client.async_client import AsyncClient
    from meshflow.client.async_run_handle import AsyncRunHandle
    from meshflow.client.client import Client
    from meshflow.client.local_mesh import local, shared_client
    from meshflow.client.planner import adopt, dry_run
    from meshflow.client.retry import PlannedRetry
    from meshflow.client.schedules import Schedules
    from meshflow.config.config import Config
    from meshflow.config.default_settings import DEFAULT_TEXT as default_config
    from meshflow.config.parameter_files import read_params
    from meshflow.containers.container_task import ContainerTask
    from meshflow.core.notices import Notice
    from meshflow.core.reasons import Reason
    from meshflow.errors import MeshflowError, NoValueSent, TaskFailed, WaitClosed
    from meshflow.executor import Executor
    from meshflow.models.action import Action
    from meshflow.models.wiring import Handle
    from meshflow.models.workflow_function import WorkflowFunction, workflow
    from meshflow.network.problems import WrongKey
    from meshflow.notebooks.notebook_task import NotebookTask
    from meshflow.packing.calls import RemoteError
    from meshflow.pickling.kept_value import KeptValue
    from meshflow.pickling.pickler import ValueRefused
    from meshflow.protocol.records import RunRecord, State
    from meshflow.session.calls.async_calls import AsyncCallScope, AsyncFuture
    from meshflow.session.calls.calls import CallScope
    from meshflow.session.calls.future import CallFuture
    from meshflow.session.calls.progress import progress
    from meshflow.session.connection.call_results import CallFailed
    from meshflow.session.connection.mesh import NoMesh
    from meshflow.session.runs.handle import RunHandle
    from meshflow.session.runs.results import RunFailed
    from meshflow.tasks.call_handle import wait
    from meshflow.tasks.code_task import FunctionTask
    from meshflow.tasks.file_finder import find_files
    from meshflow.tasks.function_task import TaskFunction, task
    from meshflow.tasks.inline_calls import inline
    from meshflow.tasks.output_marks import directory, optional, temp
    from meshflow.tasks.sheet_reader import read_rows
    from meshflow.tasks.shell_task import ShellTask
    from meshflow.tasks.sleeping import sleep
    from meshflow.tasks.wait_task import wait_for
    from meshflow.views.open_waits import OpenWait
    from meshflow.views.output import Line
    from meshflow.views.plan import RunPlan
    from meshflow.views.references import Ambiguous, NotFound, WaitTimeout
    from meshflow.volumes.file_ref import FileRef
    from meshflow.volumes.volume import Volume

__all__ = [
    "Action",
    "Alert",
    "Ambiguous",
    "AsyncCallScope",
    "AsyncClient",
    "AsyncFuture",
    "AsyncRunHandle",
    "CallFailed",
    "CallFuture",
    "CallScope",
    "Client",
    "Config",
    "ContainerTask",
    "Executor",
    "FileRef",
    "FunctionTask",
    "Handle",
    "KeptValue",
    "Line",
    "MeshflowError",
    "NoMesh",
    "NoValueSent",
    "NotFound",
    "NotebookTask",
    "Notice",
    "OpenWait",
    "PlannedRetry",
    "Reason",
    "RemoteError",
    "RunFailed",
    "RunHandle",
    "RunPlan",
    "RunRecord",
    "Schedules",
    "ShellTask",
    "State",
    "TaskFailed",
    "TaskFunction",
    "ValueRefused",
    "Volume",
    "WaitClosed",
    "WaitTimeout",
    "WorkflowFunction",
    "WrongKey",
    "__version__",
    "adopt",
    "default_config",
    "directory",
    "dry_run",
    "find_files",
    "inline",
    "local",
    "optional",
    "progress",
    "read_params",
    "read_rows",
    "shared_client",
    "sleep",
    "task",
    "temp",
    "wait",
    "wait_for",
    "workflow",
]

_NAMES = {
    "client.alerts": "Alert",
    "client.async_client": "AsyncClient",
    "client.async_run_handle": "AsyncRunHandle",
    "client.client": "Client",
    "client.local_mesh": "local shared_client",
    "client.planner": "adopt dry_run",
    "client.retry": "PlannedRetry",
    "client.schedules": "Schedules",
    "config.config": "Config",
    "config.default_settings": "default_config",
    "config.parameter_files": "read_params",
    "containers.container_task": "ContainerTask",
    "core.notices": "Notice",
    "core.reasons": "Reason",
    "errors": "WaitClosed MeshflowError NoValueSent TaskFailed",
    "executor": "Executor",
    "models.action": "Action",
    "models.wiring": "Handle",
    "models.workflow_function": "WorkflowFunction workflow",
    "network.problems": "WrongKey",
    "notebooks.notebook_task": "NotebookTask",
    "packing.calls": "RemoteError",
    "pickling.kept_value": "KeptValue",
    "pickling.pickler": "ValueRefused",
    "protocol.records": "RunRecord State",
    "session.calls.async_calls": "AsyncCallScope AsyncFuture",
    "session.calls.calls": "CallScope",
    "session.calls.future": "CallFuture",
    "session.calls.progress": "progress",
    "session.connection.call_results": "CallFailed",
    "session.connection.mesh": "NoMesh",
    "session.runs.handle": "RunHandle",
    "session.runs.results": "RunFailed",
    "tasks.call_handle": "wait",
    "tasks.code_task": "FunctionTask",
    "tasks.function_task": "TaskFunction task",
    "tasks.output_marks": "directory optional temp",
    "tasks.sheet_reader": "read_rows",
    "tasks.shell_task": "ShellTask",
    "tasks.inline_calls": "inline",
    "tasks.sleeping": "sleep",
    "tasks.wait_task": "wait_for",
    "views.output": "Line",
    "views.plan": "RunPlan",
    "views.open_waits": "OpenWait",
    "views.references": "Ambiguous NotFound WaitTimeout",
    "tasks.file_finder": "find_files",
    "volumes.file_ref": "FileRef",
    "volumes.volume": "Volume",
}
"""The public names in each module."""

_HOMES = {name: f"{__name__}.{module}" for module, names in _NAMES.items() for name in names.split()}

if hasattr(sys, "get_lazy_imports") and sys.get_lazy_imports() == "all":
    raise ImportError("MeshFlow does not work if all imports are lazy; unset PYTHON_LAZY_IMPORTS and -X lazy_imports")

find_earlier_names()


def __getattr__(name: str) -> object:
    if name not in _HOMES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    attribute = "DEFAULT_TEXT" if name == "default_config" else name  # Lightflow's name for it.
    value: object = getattr(import_module(_HOMES[name]), attribute)
    globals()[name] = value
    return value
