"""Tells the user when a task reads a variable that the submitter's shell has, and the task has not."""

import os
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import lru_cache, partial
from typing import Any

from meshflow.dependencies.command_settings import missing_variable
from meshflow.dependencies.environment import is_of_host, variable_state
from meshflow.dependencies.named_files import read_text
from meshflow.dependencies.paths import WORKING_FOLDER, dependency_name
from meshflow.interpreter import misfit, submitter_shell
from meshflow.interpreter.process_environment import environment, initial_environment
from meshflow.interpreter.wrapping import wrap
from meshflow.models import task_notes
from meshflow.protocol.dependencies import ABSENT, Dependency
from meshflow.protocol.outcomes import Note, Topic
from meshflow.protocol.profile import profile_of

_LOOKUP = re.compile(r"""(?:\benviron(?:\.get\(|\[)|\bgetenv\(|\bENV(?:\[|\.fetch\())\s*["'](\w+)|\$ENV\{["']?(\w+)""")
"""A read in Python, R, Julia, Ruby or Perl."""
_EXPANSION = re.compile(r"(?<!\\)\$\{?([A-Za-z_]\w*)")
_ASSIGNMENT = re.compile(r"""\b(\w+)=(?!\S*\$\{?\1\b)|\b(?:for|read(?: -r)?) (\w+)|environ\[["'](\w+)["']\] *=(?!=)""")
"""`X=${X:-1}` is none, because it reads the variable first."""
_SHELL_SCRIPT = re.compile(r"#!.*\b(?:ba|da|z|k)?sh\b")
_MAKE = re.compile(r"\bg?make\b")

_REMOVED_IN_ENVIRONMENTS = ("PYTHONPATH", "PYTHONHOME")

_MAX_NESTING = 4
"""A model of settings may contain itself."""


def note_read(name: str) -> None:
    """The running task has looked for a variable, and has not found it."""
    if _is_expected(name) and not _is_on_node(name):
        task_notes.add(Note(Topic.SHELL_VARIABLE, name, step=name))


def checked_state(variable: Dependency) -> str:
    """The current state of a variable that an earlier result has used. If it is kept, the user is told the same."""
    state = variable_state(variable.name)
    if state == variable.state == ABSENT:
        note_read(variable.name)
    return state


def read_by(words: Sequence[str], code: Iterable[str], folder: str) -> list[str]:
    """The variables that a command reads when it starts in this folder. `code` has the paths of its programs and
    scripts."""
    command = " ".join(words)
    read, assigned = _names_in(command, is_shell=True)
    for path in code:
        if dependency_name(path) or WORKING_FOLDER in path:
            text = read_text(path)
            is_shell = path.endswith((".sh", ".bash")) or _SHELL_SCRIPT.match(text) is not None
            read_here, assigned_here = _names_in(text, is_shell=is_shell)
            read |= read_here
            assigned |= assigned_here
    if "make" in command and _MAKE.search(command):
        from meshflow.dependencies.makefiles import variables_of  # Few commands need it.

        read |= variables_of(words, folder)
    return sorted(read - assigned)


def note_missing_in_step(names: Iterable[str]) -> list[Dependency]:
    """A command of the running step reads these variables, and does not get them. Returns what its result records."""
    missing = [name for name in names if not is_of_host(name) and not _is_removed(name)]
    for name in filter(_is_expected, missing):
        task_notes.add(Note(Topic.SHELL_VARIABLE, f"{name} (missing in inherit=)", step=name))
    return [*map(missing_variable, missing)]


def watch_pydantic_settings(record: Callable[[str], None], module: object) -> None:
    """Give `record` the names that this library looks for. It searches a copy of the environment, which is not
    observed."""
    wrap(module, "EnvSettingsSource.get_field_value", after=partial(_record_field, record))


def _record_field(record: Callable[[str], None], _value: object, source: Any, field: Any, field_name: str) -> None:
    with suppress(AttributeError, TypeError, ValueError):  # Another version has other internals.
        for _, variable, _ in source._extract_field_info(field, field_name):
            for name in _with_nested_names(variable, field, source.env_nested_delimiter):
                for spelling in (name,) if source.case_sensitive else (name.upper(), name.lower()):
                    record(spelling)


def _with_nested_names(name: str, field: Any, delimiter: str | None, depth: int = 0) -> Iterator[str]:
    yield name
    if delimiter and depth < _MAX_NESTING:
        for key, inner in getattr(field.annotation, "model_fields", {}).items():
            yield from _with_nested_names(f"{name}{delimiter}{key}", inner, delimiter, depth + 1)


def failure_remark() -> str:
    """For the error of the running task: the variables that it has missed; empty: there are none."""
    names = sorted(note.step for note in task_notes.pending.values() if note.topic is Topic.SHELL_VARIABLE)
    if not names:
        return ""
    verb = "is" if len(names) == 1 else "are"
    return f"{', '.join(names)} {verb} set in the submitter's shell, but not for this task"


def _is_expected(name: str) -> bool:
    return not _is_removed(name) and submitter_shell.has_variable(misfit.profile, name) and not is_of_host(name)


def _is_removed(name: str) -> bool:
    return name in _REMOVED_IN_ENVIRONMENTS and profile_of(misfit.profile).environment is not None


def _is_on_node(name: str) -> bool:
    """Also if the task itself has removed the variable."""
    key = os.fsencode(name)
    return key in environment() or key in initial_environment()


@lru_cache(maxsize=256)
def _names_in(text: str, *, is_shell: bool) -> tuple[frozenset[str], frozenset[str]]:
    """The variables that a command or a script reads, and those that it sets."""
    read = {"".join(groups) for groups in _LOOKUP.findall(text)}
    if is_shell:
        read.update(_EXPANSION.findall(text))
    elif "BaseSettings" in text:
        from meshflow.dependencies.settings_classes import variables_in  # Few scripts need it.

        read |= variables_in(text)
    found = _ASSIGNMENT.findall(text) if read or is_shell else []
    return frozenset(read), frozenset("".join(groups) if is_shell else groups[-1] for groups in found)
