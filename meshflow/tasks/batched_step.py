"""The map of a `@task` with `batch_size` and `inputs`, such as the weights of a model."""

from collections.abc import Mapping, Sequence
from typing import Any, Self

from meshflow.models.slices import is_table, results_in
from meshflow.tasks.function_step import FunctionStep
from meshflow.tasks.slicing import Slicing
from meshflow.tasks.step_rows import Rows


class BatchedStep(Slicing, FunctionStep):
    """Calls a function once for each slice of its lists, in a folder with its inputs. A placeholder in an input stands
    for the values of all rows of the slice."""

    @classmethod
    def of(cls, step: FunctionStep, batch_size: int) -> Self:
        """A copy of a step without outputs, whose map has slices of this size."""
        batched = cls.__new__(cls)
        vars(batched).update(vars(step))
        batched._batch_size = batch_size
        return batched

    def _join(self, arguments: Sequence[Any], keywords: Mapping[str, Any]) -> tuple[Rows, dict[str, Any]]:
        """Only placeholders need the rows of a slice."""
        if not self.value_names:
            return super()._join((), keywords)
        return super()._join([results_in(each) if is_table(each) else each for each in arguments], keywords)
