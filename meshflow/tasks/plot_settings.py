"""Gives a function the `matplotlibrc` in its working folder. A process imports matplotlib in advance, in the folder in
which it starts, and on another host that is not the project."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from meshflow.dependencies import states
from meshflow.dependencies.observer import observer
from meshflow.protocol.project import PLOT_SETTINGS

_BACKEND = "backend"
"""Reading this setting would choose one."""


@contextmanager
def applied_from(folder: Path | None) -> Iterator[None]:
    """Within the block, the settings in the file hold, except those that the script has changed."""
    matplotlib = sys.modules.get("matplotlib")
    if matplotlib is None or folder is None or states.status_of(f"{folder}/{PLOT_SETTINGS}") is None:
        yield
        return
    with observer.paused():
        in_file = matplotlib.rc_params_from_file(f"{folder}/{PLOT_SETTINGS}", use_default_template=False)
        current = matplotlib.rcParams
        names = [name for name in in_file if name != _BACKEND and current[name] == matplotlib.rcParamsOrig[name]]
        before = {name: current[name] for name in names}
        current.update({name: in_file[name] for name in names})
    try:
        yield
    finally:
        current.update(before)
