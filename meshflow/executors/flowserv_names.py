"""Flowserv's names for executors, with its arguments."""

from collections.abc import Iterable, Mapping
from typing import Any
from uuid import uuid4

from meshflow.executors.pool import ExecutorPool
from meshflow.tasks.executor import StepExecutor

_Settings = Mapping[str, str | int] | None


def WorkerSpec(
    worker_type: str,
    identifier: str | None = None,
    variables: _Settings = None,
    env: _Settings = None,
    volume: str | None = None,
) -> StepExecutor:
    """An executor. Without an `identifier`, it gets a unique one."""
    name = uuid4().hex if identifier is None else identifier
    return StepExecutor(name, worker_type, env or {}, variables or {}, volume)


def Code(identifier: str | None = None, volume: str | None = None) -> StepExecutor:
    """An executor for functions."""
    return WorkerSpec("code", identifier, volume=volume)


def Subprocess(
    identifier: str | None = None, variables: _Settings = None, env: _Settings = None, volume: str | None = None
) -> StepExecutor:
    """An executor for commands."""
    return WorkerSpec("subprocess", identifier, variables, env, volume)


def Docker(
    identifier: str | None = None, variables: _Settings = None, env: _Settings = None, volume: str | None = None
) -> StepExecutor:
    """An executor for containers."""
    return WorkerSpec("docker", identifier, variables, env, volume)


def Notebook(identifier: str | None = None, volume: str | None = None) -> StepExecutor:
    """An executor for notebooks."""
    return WorkerSpec("notebook", identifier, volume=volume)


def WorkerPool(
    workers: Iterable[StepExecutor | Mapping[str, Any]] = (), managers: Mapping[str, str] | None = None
) -> ExecutorPool:
    """A pool of executors; `managers` is `{task: executor}`."""
    return ExecutorPool(workers, managers)


def create_worker(doc: StepExecutor | Mapping[str, Any]) -> StepExecutor:
    """The executor that a mapping declares. Results of `WorkerSpec` and similar functions are returned unchanged."""
    return doc if isinstance(doc, StepExecutor) else StepExecutor.from_document(doc)
