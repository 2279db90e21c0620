"""For a dry run: finds a script or a notebook that a step is certain to start, and that the project lacks."""

import os
import posixpath
import re
from collections.abc import Mapping, Sequence
from itertools import dropwhile

from meshflow.dependencies.commands import SHELLS, _is_prefix
from meshflow.dependencies.mentions import CommandMentions
from meshflow.dependencies.scripts import SUFFIXES, UNKNOWN
from meshflow.system.shell_syntax import Argument
from meshflow.tasks.step import Step
from meshflow.volumes.keys import ALL, is_outside
from meshflow.volumes.patterns import Pattern
from meshflow.volumes.places import folder_of

_KINDS_ON_HOST = frozenset(("subprocess", "notebook"))
"""An image may have other scripts."""

_is_switch = re.compile(r"-[uxeBEIOs]+").fullmatch
"""An option of Python or of a shell that takes no value."""
_is_computed = re.compile(rf"{UNKNOWN}|[$*?\[~]").search


def missing_script(step: Step, arguments: Mapping[str, object], folders: Sequence[str]) -> str:
    """The path of such a script, which is in none of these folders of the project; empty: there is none."""
    own_folder = getattr(step, f"_{step._FOLDER_OPTION}", None) or ""
    if _KINDS_ON_HOST.isdisjoint(step.KINDS) or os.path.isabs(own_folder):
        return ""
    if step.volume is not None and step.has_files:
        if (volume := folder_of(step.volume)) is None:
            return ""
        folders = [*folders, volume]
    values = step._known_values(arguments)
    inputs = [text for name in step._inputs for text in name.patterns(values)]
    for path in _Starts().read(step._foreseen_commands(values)).started_scripts:
        is_input = any(text == ALL or Pattern(text).covers(path) for text in inputs)
        if not is_input and not any(os.path.exists(os.path.join(each, own_folder, path)) for each in folders):
            return path
    return ""


class _Starts(CommandMentions):
    """Also knows the scripts that are programs themselves, and those behind the switches of an interpreter."""

    def _add_call(self, arguments: Sequence[Argument]) -> None:
        program, *rest = [each.text for each in dropwhile(_is_prefix, arguments)] or [""]
        name = os.path.basename(program)
        if name in SHELLS or name.startswith("python"):
            self._add_started_script(name, [*dropwhile(_is_switch, rest)])
        elif program.startswith("./") or ("/" in program and program.endswith(SUFFIXES)):
            path = posixpath.normpath(program)
            is_known = not (_is_computed(path) or is_outside(path) or path in self.found.written)
            if self._is_predictable and is_known:
                self.found.started_scripts.append(path)
        super()._add_call(arguments)
