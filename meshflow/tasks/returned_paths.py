"""A function with files may return an absolute path in its working folder, which is deleted afterwards."""

from pathlib import PurePath
from typing import Any

_MAX_DEPTH = 4
_MAX_ITEMS = 10_000
"""Larger containers are data."""


def moved_paths(value: Any, folder: str, top: str, depth: int = 0) -> Any:
    """The value with the paths of the volume at `top` in place of those in `folder`; the same object if it has none."""
    kind = type(value)
    if kind is str or isinstance(value, PurePath):
        text = str(value)
        is_inside = text == folder or text.startswith(f"{folder}/")
        return kind(top + text.removeprefix(folder)) if is_inside else value
    if kind not in (list, tuple, dict) or depth >= _MAX_DEPTH or len(value) > _MAX_ITEMS:
        return value
    old = [*value.values()] if kind is dict else value
    new = [moved_paths(each, folder, top, depth + 1) for each in old]
    if all(before is after for before, after in zip(old, new, strict=True)):
        return value
    return dict(zip(value, new, strict=True)) if kind is dict else kind(new)
