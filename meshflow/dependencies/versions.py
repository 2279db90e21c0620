"""The versions of the packages and programs that a result was made with. If they differ from those that would run now,
the result is kept, and its user is told. The same holds for `command_settings.py`, `named_models.py`,
`possible_inputs.py` and `whole_folder.py`.

Nothing is imported or started to find a version, so it is the same before and after a task has run.
"""

import glob
import os
import shutil
import sys
from collections.abc import Iterable
from contextlib import suppress
from functools import cache, lru_cache

from meshflow.dependencies import commands
from meshflow.dependencies.editable_installs import EditableInstalls
from meshflow.dependencies.paths import dependency_name
from meshflow.hashes import blake2b
from meshflow.interpreter.misfit import python_for_programs
from meshflow.protocol.dependencies import (
    DIGITS,
    MODEL,
    POSSIBLE_INPUTS,
    PROGRAM,
    SETTING,
    WHOLE_FOLDER,
    Dependency,
    Kind,
)
from meshflow.protocol.environment import COMMANDS_FOLDER
from meshflow.sources.distributions import version_of
from meshflow.sources.source_files import ALWAYS_INSTALLED

_NODE_PATH = "$PATH"
_EDITABLE = "editable"
"""The version of such a package says nothing, and its files are dependencies."""
_HEAD_BYTES = 128 * 1024
"""A program is known by its size and its beginning, where a compiled one has the id of its build."""


class Versions:
    """Looks at each package and program once. `of_imported`: this process runs the tasks, so a package that is already
    imported keeps its version."""

    def __init__(self, *, of_imported: bool = False) -> None:
        self._state = cache(_state_in_process if of_imported else _state)
        self.of_command = lru_cache(maxsize=64)(self._of_command)

    def of(self, names: Iterable[str], detail: str = "") -> list[Dependency]:
        """The dependencies on those of these packages or programs that have a version."""
        path = os.environ.get("PATH", os.defpath) if detail else ""
        states = ((name, self._state(name, detail, path)) for name in names)
        return [Dependency(Kind.PACKAGE, name, state, detail) for name, state in states if state]

    def _of_command(
        self, code: Iterable[str], packages: Iterable[tuple[str, str]], path: str, node_path: str
    ) -> list[Dependency]:
        """Those of a command with this `NamedFiles.code`, these `NamedFiles.packages` and this PATH. Its task has begun
        with `node_path`."""
        folders, detail = [*map(os.path.normpath, path.split(":"))], PROGRAM + path.replace(node_path, _NODE_PATH, 1)
        found, own = [], (sys.executable, python_for_programs())
        for each in code:
            folder, name = os.path.split(each)
            if folder.endswith(COMMANDS_FOLDER):  # It counts as code of the run.
                continue
            is_installed = not dependency_name(each) and "/meshflow-" not in each
            if (folder in folders or is_installed) and each not in own and name not in commands.SHELLS:
                name = name if folder in folders else each
                found.append(Dependency(Kind.PACKAGE, name, self._state(name, detail, node_path), detail))
        for python, package in packages:
            name = os.path.basename(python)
            found_by = name if shutil.which(name, path=node_path) == python else python
            found += self.of([package], "" if python in own else found_by)
        return found

    def differences(self, recorded: Iterable[Dependency]) -> dict[Dependency, str]:
        """The packages and programs among these that have another version here, each with both for people."""
        versions = (each for each in recorded if each.kind is Kind.PACKAGE and each.state)
        found = {each: _change(each, now.state) for each in versions for now in self.of([each.name], each.detail)}
        return {each: text for each, text in found.items() if text}


@cache
def imported_version(package: str) -> str:
    """The version of a package that this process has imported."""
    return version_of(package, sys.path)


def _state_in_process(name: str, detail: str, node_path: str) -> str:
    return imported_version(name) if not detail and name in sys.modules else _state(name, detail, node_path)


def _state(name: str, detail: str, node_path: str) -> str:
    if detail == SETTING:
        from meshflow.dependencies.command_settings import state_of  # Only commands need it.

        return state_of(name)
    if detail == WHOLE_FOLDER:
        from meshflow.dependencies import whole_folder  # Only cached scripts need it.

        return whole_folder.state_of(name)
    if detail.startswith(POSSIBLE_INPUTS):
        from meshflow.dependencies import possible_inputs  # Only cached scripts need it.

        return possible_inputs.state_of(name, detail)
    if detail.startswith(MODEL):
        from meshflow.dependencies import named_models  # Few tasks need it.

        return named_models.state_of(detail)
    if not detail.startswith(PROGRAM):
        python = (shutil.which(detail, path=node_path) or "") if detail else python_for_programs()
        if python and name not in ALWAYS_INSTALLED and EditableInstalls(python).imports(name):
            return _EDITABLE
        prefix = glob.escape(os.path.dirname(os.path.dirname(python)))
        return version_of(name, glob.glob(f"{prefix}/lib/python*/*-packages") if detail else sys.path)
    path = shutil.which(name, path=detail.removeprefix(PROGRAM).replace(_NODE_PATH, node_path, 1))
    with suppress(OSError), open(path or "", "rb") as file:
        digest = blake2b(file.read(_HEAD_BYTES), digest_size=DIGITS // 2).hexdigest()
        return f"{digest}-{file.seek(0, os.SEEK_END)} {os.path.realpath(file.name)}"
    return ""


def _change(old: Dependency, state: str) -> str:
    if state == old.state:
        return ""
    if old.detail == SETTING:
        from meshflow.dependencies.command_settings import change_of  # Only commands need it.

        return change_of(old.name, old.state, state)
    if old.detail == WHOLE_FOLDER:
        from meshflow.dependencies import whole_folder  # Only cached scripts need it.

        return whole_folder.change_of(old)
    if old.detail.startswith(POSSIBLE_INPUTS):
        from meshflow.dependencies import possible_inputs  # Only cached scripts need it.

        return possible_inputs.change_of(old)
    if not old.detail.startswith(PROGRAM):
        return f"{old.name} {old.state} (now {state})"
    (content, _, before), (new_content, _, now) = old.state.partition(" "), state.partition(" ")
    if before == now:
        return f"{before} (whose file has changed)"
    is_moved = content == new_content and not os.path.exists(before)
    return "" if is_moved else f"{before} (now {now})"
