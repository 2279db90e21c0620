"""Warns of commands whose scripts import from the shell's `PYTHONPATH`, which a `ShellTask` does not get.

Such a script would fail, or silently use an installed version of the module.
"""

import glob
import logging
import os
from collections.abc import Mapping
from typing import TYPE_CHECKING

from meshflow.dependencies.mentions import Mentions
from meshflow.interpreter.process_environment import environment

if TYPE_CHECKING:
    from meshflow.tasks.step import Step

_VARIABLE = "PYTHONPATH"

_log = logging.getLogger(__name__)


def missed_module(step: "Step", scripts: Mapping[str, Mentions], project: str) -> str:
    """The path of such a module; empty: there is none. `scripts` are by their keys."""
    value = environment().get(_VARIABLE.encode())
    inherited = getattr(step, "_inherit", None)
    if not value or inherited is None or _VARIABLE in (*inherited, *step._env):
        return ""
    if any(f"{_VARIABLE}=" in str(command) for command in step._foreseen_commands({})):
        return ""
    in_python = {key: each for key, each in scripts.items() if key.endswith(".py")}
    own_folders = {os.path.dirname(os.path.join(project, key)) for key in in_python}
    imported = {name for each in in_python.values() for name in each.words if name.isidentifier()} - {"meshflow"}
    for entry in os.fsdecode(value).split(os.pathsep):
        folder = os.path.normpath(os.path.join(project, entry))
        for name in () if folder in own_folders else sorted(imported):
            if os.path.isfile(f"{folder}/{name}.py") or any(glob.iglob("*.py", root_dir=f"{folder}/{name}")):
                return os.path.join(entry, name)
    return ""


def warn_of_missed_modules(missed: Mapping[str, str]) -> None:
    """`missed` has the result of `missed_module` by the names of the steps."""
    if steps := sorted(step for step, path in missed.items() if path):
        _log.warning(
            "note: task %r%s imports %s through your PYTHONPATH, which it does not get; set it in env=",
            *(steps[0], f" (and {len(steps) - 1} more)" if len(steps) > 1 else "", missed[steps[0]]),
        )
