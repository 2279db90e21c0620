"""The time zone and the locale that commands get, and the variables that they lack, as versions of their results
(`versions.py`).

They are no dependencies, because then hosts with unequal settings would repeat each other's results forever.
"""

import os
from collections.abc import Collection

from meshflow.dependencies.environment import variable_state
from meshflow.interpreter import submitter_shell
from meshflow.interpreter.process_environment import environment
from meshflow.protocol.dependencies import SETTING, Dependency, Kind

ZONE = "the time zone"
LOCALE = "the locale"
"""No package has such a name, so earlier versions find no difference."""

_TZ = "TZ"
_VARIABLE = "the variable "
_UNSET = "unset"
_SET = "set"
_OF_HOST = "of the host"


def inherited_settings(own: Collection[str]) -> list[str]:
    """Those that a command does not choose with the variables of these names, which are in its key."""
    variables = {ZONE: (_TZ,), LOCALE: submitter_shell.LOCALE_VARIABLES}
    return [setting for setting, names in variables.items() if not any(name in own for name in names)]


def missing_variable(name: str) -> Dependency:
    """A command reads this variable, and does not get it. That differs from any shell that has it."""
    return Dependency(Kind.PACKAGE, _VARIABLE + name, _UNSET, SETTING)


def state_of(setting: str) -> str:
    """For a command that this process would start now. Of `TZ` only a digest is stored."""
    shell = submitter_shell.describe()
    if setting.startswith(_VARIABLE):
        return (
            _SET if shell is not None and submitter_shell.is_set_in(shell, setting.removeprefix(_VARIABLE)) else _UNSET
        )
    names = ("LANG", *(() if shell is None else submitter_shell.variables_shared_by(shell)))
    if setting == ZONE:
        return (variable_state(_TZ) if _TZ in names else "") or _OF_HOST
    return submitter_shell.locale_of({key: text for key in map(os.fsencode, names) if (text := environment().get(key))})


def change_of(setting: str, before: str, now: str) -> str:
    """For people."""
    if setting.startswith(_VARIABLE):
        return f"{setting} {before} (your shell has it, but it is missing in inherit=)"
    return f"another time zone ({_TZ})" if setting == ZONE else f"{setting} {before} (now {now})"
