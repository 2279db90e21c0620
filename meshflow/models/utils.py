"""`find_indices`, at its place in Lightflow."""

from collections.abc import Iterable

__all__ = ["find_indices"]


def find_indices(lst: Iterable[object], element: object) -> list[int]:
    """All positions of `element` in `lst`, in order."""
    return [index for index, item in enumerate(lst) if item == element]
