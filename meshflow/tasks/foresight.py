"""What is known of the rows of a map before its instances have run. Its split passes this on, if the rows are grouped
or joined later."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from meshflow.models.task_data import MultiTaskData

FORESIGHT_KEY = "meshflow.foresight"
"""Its key in the result of a split."""

INSTANCES_KEY = "meshflow.instances"
"""The key for the results of the instances of a map, by their names. Only edges with `AFTER_FILES_SLOT` bring them."""

PLACEHOLDER = "meshflow.placeholder"
"""A foreseen row with this column stands for the unknown files of an instance without a result (`checkpoint.py`)."""

_SCALARS = (str, int, float, type(None))


class Late:
    """This class is the placeholder for a value that only the instance will have."""


class RowsUnknown(Exception):
    """A split needs such a value."""


@dataclass(frozen=True, slots=True)
class Foresight:
    """A row for each instance."""

    rows: list[dict[str, Any]]
    is_sure: bool
    """Whether the instances will return these. A function may add names, and even change values."""


def foresight_of(data: MultiTaskData, parent: str, count: int) -> Foresight:
    """That of a parent with so many instances, from the input of a split that follows it."""
    found: Foresight | None = data(parent).get(FORESIGHT_KEY)
    return found or Foresight([{}] * count, False)


def foreseen(row: Mapping[str, Any], late: Iterable[str] = ()) -> dict[str, Any]:
    """The row with `Late` for these names, and for all values that may be large."""
    known = {name: value if _is_small(value) else Late for name, value in row.items()}
    return known | dict.fromkeys(late, Late)


def _is_small(value: object) -> bool:
    return isinstance(value, _SCALARS) or (type(value) is list and all(isinstance(each, _SCALARS) for each in value))
