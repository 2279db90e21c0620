"""Reads the entry points of installed packages once in a template, and not in each of its processes.

Many libraries look for plugins when they are first used: scikit-learn through narwhals, xarray, matplotlib, jax. For
each such question Python reads a file of every installed package, which takes longer than a small run.
"""

import os
import sys
from contextlib import suppress
from functools import cache, wraps
from importlib.machinery import PathFinder
from typing import Any

from meshflow.interpreter.loaded_modules import is_installed

_METADATA = (".dist-info", ".egg-info", ".egg")


@cache
def remember() -> None:
    """From now on, `importlib.metadata.entry_points` answers from memory while the same packages are installed."""
    from importlib import metadata

    read = metadata.entry_points
    with suppress(Exception):  # The metadata of any package may be broken.
        places, known = _places(), read()

        @wraps(read)
        def entry_points(**selection: Any) -> Any:
            return known.select(**selection) if selection and _places() == places else read(**selection)

        metadata.entry_points = entry_points


def _places() -> list[object]:
    """The finders and folders that provide packages, in a form that changes when one is installed or removed."""
    places: list[object] = [each for each in sys.meta_path if hasattr(each, "find_distributions")]
    for entry in sys.path if PathFinder in places else ():
        with suppress(OSError):
            if _may_have_packages(path := entry or "."):
                places.append((entry, os.stat(path).st_ctime_ns))
    return places


def _may_have_packages(path: str) -> bool:
    return (
        is_installed(f"{path}/") or os.path.isfile(path) or any(each.endswith(_METADATA) for each in os.listdir(path))
    )
