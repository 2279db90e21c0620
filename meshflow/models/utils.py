"""`find_indices` at its place in Lightflow.

Finds all positions of an element.
"""

from collections.abc import Iterable


def find_indices(lst: Iterable[object], element: object) -> list[int]:
    """All positions of `element` in `lst`, in order."""
    return [index for index, item in enumerate(lst) if item == element]


__all__ = ["find_indices"]
