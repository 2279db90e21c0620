"""Packages that the template imports for all task processes (`node.preload`).

Each run has new processes, which would import them again: NumPy takes several times as long as a small run.
"""

import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.util import find_spec

from meshflow.models.snapshot import is_installed


def import_all(names: Sequence[str]) -> None:
    """Import these modules. If one cannot be used, the node's output says why, and tasks import it themselves."""
    for name in names:
        try:
            if _may_be_edited(name.partition(".")[0]):
                raise ImportError("it is not an installed package, and runs bring their own version of such code")
            import_module(name)
        except (Exception, SystemExit) as problem:  # An import may raise anything.
            print(f"node.preload: {name!r} is left out: {problem}", file=sys.stderr, flush=True)


def _may_be_edited(top: str) -> bool:
    """Whether a package has files that were not installed."""
    spec = find_spec(top)
    if spec is None:
        return False
    places = [spec.origin] if spec.has_location else spec.submodule_search_locations or []
    return not all(is_installed(f"{place}/") for place in places)


def renew() -> None:
    """In a new task process: it must not draw the same random numbers as the others. `random` sees to that itself."""
    if (numpy_random := sys.modules.get("numpy.random")) is not None:
        numpy_random.seed()
