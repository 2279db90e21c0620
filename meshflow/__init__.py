"""MeshFlow runs workflows of Python and shell tasks on any number of machines, without a server.

Public names are imported when they are first used, so `import meshflow` is fast.
"""

from importlib import import_module
from typing import TYPE_CHECKING

from meshflow.moved import find_earlier_names
from meshflow.version import __version__

if TYPE_CHECKING:
    from meshflow.client.async_client import AsyncClient
    from meshflow.client.client import Client
    from meshflow.client.local_mesh import local, shared_client
    from meshflow.config.config import Config
    from meshflow.config.default_settings import DEFAULT_TEXT as default_config
    from meshflow.errors import MeshflowError
    from meshflow.executor import Executor
    from meshflow.models.workflow_function import workflow
    from meshflow.session.calls.progress import progress
    from meshflow.session.runs.handle import RunHandle
    from meshflow.tasks.function_task import task

__all__ = [
    "AsyncClient",
    "Client",
    "Config",
    "Executor",
    "MeshflowError",
    "RunHandle",
    "__version__",
    "default_config",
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
