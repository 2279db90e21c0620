"""The base class of the steps that make rows. They run no code of the user, so a dry run calls them."""

from collections.abc import Mapping
from typing import Any, Self

from meshflow.models.task_data import RETURNED
from meshflow.tasks.step import Step
from meshflow.tasks.step_rows import Rows, join_rows

_NOT_INHERITED = ("cache", "cpus", "memory", "gpus", "duration", "needs", "concurrency", "rate")
"""Defaults of a workflow that are meant for its real work."""


class BuiltinStep(Step):
    """Its arguments are no rows of its own."""

    _job_role = "builtin"

    KINDS = ("code",)
    _takes_values = False

    @property
    def result_names(self) -> tuple[str, ...]:
        """The key for its rows."""
        return (RETURNED,)

    def _with_defaults(self, defaults: Mapping[str, Any]) -> Self:
        return super()._with_defaults({name: value for name, value in defaults.items() if name not in _NOT_INHERITED})

    def _join(self, arguments: Any, keywords: Any) -> tuple[Rows, dict[str, Any]]:
        return join_rows(self.name, ()), {}

    def _check_call(self) -> None:
        """There is nothing to refuse."""
