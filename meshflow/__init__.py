"""MeshFlow runs workflows of Python and shell tasks on any number of machines, without a server.

Public names are imported when they are first used, so `import meshflow` is fast.
"""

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
    from meshflow.core.notices import Notice
    from meshflow.core.reasons import Reason
    from meshflow.errors import MeshflowError
    from meshflow.executor import Executor
    from meshflow.models.wiring import Handle
    from meshflow.models.workflow_function import WorkflowFunction, workflow
    from meshflow.network.problems import WrongKey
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
    from meshflow.tasks.function_task import TaskFunction, task
    from meshflow.views.output import Line
    from meshflow.views.plan import RunPlan
    from meshflow.views.references import Ambiguous, NotFound, WaitTimeout

__all__ = [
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
    "Executor",
    "Handle",
    "KeptValue",
    "Line",
    "MeshflowError",
    "NoMesh",
    "NotFound",
    "Notice",
    "PlannedRetry",
    "Reason",
    "RemoteError",
    "RunFailed",
    "RunHandle",
    "RunPlan",
    "RunRecord",
    "Schedules",
    "State",
    "TaskFunction",
    "ValueRefused",
    "WaitTimeout",
    "WorkflowFunction",
    "WrongKey",
    "__version__",
    "adopt",
    "default_config",
    "dry_run",
    "local",
    "progress",
    "shared_client",
    "task",
    "workflow",
]

_HOMES = {
    "Client": ("meshflow.client.client", "Client"),
    "AsyncClient": ("meshflow.client.async_client", "AsyncClient"),
    "Executor": ("meshflow.executor", "Executor"),
    "local": ("meshflow.client.local_mesh", "local"),
    "shared_client": ("meshflow.client.local_mesh", "shared_client"),
    "task": ("meshflow.tasks.function_task", "task"),
    "workflow": ("meshflow.models.workflow_function", "workflow"),
    "RunHandle": ("meshflow.session.runs.handle", "RunHandle"),
    "Config": ("meshflow.config.config", "Config"),
    "progress": ("meshflow.session.calls.progress", "progress"),
    "default_config": ("meshflow.config.default_settings", "DEFAULT_TEXT"),
    "MeshflowError": ("meshflow.errors", "MeshflowError"),
    "Alert": ("meshflow.client.alerts", "Alert"),
    "AsyncRunHandle": ("meshflow.client.async_run_handle", "AsyncRunHandle"),
    "CallFailed": ("meshflow.session.connection.call_results", "CallFailed"),
    "CallFuture": ("meshflow.session.calls.future", "CallFuture"),
    "Handle": ("meshflow.models.wiring", "Handle"),
    "KeptValue": ("meshflow.pickling.kept_value", "KeptValue"),
    "NoMesh": ("meshflow.session.connection.mesh", "NoMesh"),
    "NotFound": ("meshflow.views.references", "NotFound"),
    "Notice": ("meshflow.core.notices", "Notice"),
    "PlannedRetry": ("meshflow.client.retry", "PlannedRetry"),
    "Reason": ("meshflow.core.reasons", "Reason"),
    "RemoteError": ("meshflow.packing.calls", "RemoteError"),
    "RunFailed": ("meshflow.session.runs.results", "RunFailed"),
    "Schedules": ("meshflow.client.schedules", "Schedules"),
    "State": ("meshflow.protocol.records", "State"),
    "TaskFunction": ("meshflow.tasks.function_task", "TaskFunction"),
    "WaitTimeout": ("meshflow.views.references", "WaitTimeout"),
    "WorkflowFunction": ("meshflow.models.workflow_function", "WorkflowFunction"),
    "Ambiguous": ("meshflow.views.references", "Ambiguous"),
    "AsyncCallScope": ("meshflow.session.calls.async_calls", "AsyncCallScope"),
    "AsyncFuture": ("meshflow.session.calls.async_calls", "AsyncFuture"),
    "CallScope": ("meshflow.session.calls.calls", "CallScope"),
    "Line": ("meshflow.views.output", "Line"),
    "RunPlan": ("meshflow.views.plan", "RunPlan"),
    "adopt": ("meshflow.client.planner", "adopt"),
    "dry_run": ("meshflow.client.planner", "dry_run"),
    "RunRecord": ("meshflow.protocol.records", "RunRecord"),
    "ValueRefused": ("meshflow.pickling.pickler", "ValueRefused"),
    "WrongKey": ("meshflow.network.problems", "WrongKey"),
}
"""The module of each public name. `default_config` is Lightflow's name for the default YAML text."""


find_earlier_names()


def __getattr__(name: str) -> object:
    if name not in _HOMES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    module, attribute = _HOMES[name]
    value: object = getattr(import_module(module), attribute)
    globals()[name] = value
    return value
