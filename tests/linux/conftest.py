"""Fixtures that these tests share with those of tasks and task processes."""

from tests.processes.conftest import bench
from tests.tasks.conftest import owner, signal, watch

__all__ = ["bench", "owner", "signal", "watch"]
