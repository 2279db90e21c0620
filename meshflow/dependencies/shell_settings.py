"""Tells the user when a task has another time zone, locale or program than in the submitter's shell.

What the task or its script has chosen itself is no difference.
"""

import os
from collections.abc import Collection, Mapping, Sequence
from functools import lru_cache

from meshflow.ids import RunId
from meshflow.interpreter import misfit, submitter_shell
from meshflow.interpreter.process_environment import environment
from meshflow.models import task_notes
from meshflow.protocol.outcomes import Note, Topic
from meshflow.protocol.profile import profile_of

_SETTINGS = ("PATH", *submitter_shell.LOCALE_VARIABLES)
_SETTING_KEYS = tuple(map(str.encode, _SETTINGS))


@lru_cache(maxsize=1)
def note_time_zone(encoded: bytes, _run: RunId) -> None:
    """A task of this profile begins. Compiled code reads the zone unseen, so any task may use it. Each process says it
    once for each run."""
    profile = profile_of(encoded)
    if profile.shell is not None and b"TZ" not in profile.variables and submitter_shell.has_other_zone(profile.shell):
        _note("TZ")


def note_command(words: Sequence[str], code: Collection[str], given: Mapping[str, str]) -> None:
    """The running task starts a command with the `given` variables; empty: with those of its process. `code` has the
    paths of its programs and scripts."""
    of_command = tuple(map(given.get, _SETTINGS)) if given else None
    locales, search_path = _differences(misfit.profile, tuple(map(environment().get, _SETTING_KEYS)), of_command)
    for name in locales:
        _note(name)
    for path in code if search_path else ():
        if submitter_shell.is_other_program(misfit.profile, path, search_path) and path not in " ".join(words):
            _note(f"the program {path}")


@lru_cache(maxsize=16)
def _differences(
    encoded: bytes, of_process: tuple[bytes | None, ...], of_command: tuple[str | None, ...] | None
) -> tuple[list[str], str]:
    """For these values of `_SETTINGS`: the shell's variables for locales that the command misses, and its `PATH` if
    that may lead to other programs."""
    profile = profile_of(encoded)
    if profile.shell is None:
        return [], ""
    own = inherited = {name: text for name, text in zip(_SETTING_KEYS, of_process, strict=True) if text}
    if of_command is not None:
        own = {name: os.fsencode(text) for name, text in zip(_SETTING_KEYS, of_command, strict=True) if text}
    chosen = {name for name, _ in own.items() - inherited.items()} | (own.keys() & profile.variables.keys())
    locales = [] if chosen - {b"PATH"} else submitter_shell.missed_locales(profile.shell, own)
    has_own_programs = b"PATH" in chosen or profile.environment is not None
    return locales, "" if has_own_programs else os.fsdecode(own.get(b"PATH", b""))


def _note(setting: str) -> None:
    task_notes.add(Note(Topic.SHELL_SETTING, setting, step=setting))
