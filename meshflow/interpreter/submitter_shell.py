"""Gives a task process the tools of the shell from which its work was submitted (`Shell` in `protocol/profile.py`).

Invariants:
1. The only values that are sent are the names of locales. Any other variable may be a secret.
2. Nothing of this is part of a fingerprint, or decides which process runs a job.
3. A node that has the submitter's `PATH`, as that of `meshflow run`, keeps it. So does a node with a locale.
"""

import _locale
import os
import re
import sys
import time
from collections.abc import Mapping
from contextlib import suppress
from functools import cache, lru_cache
from zlib import crc32

from meshflow.interpreter import misfit, process_environment
from meshflow.interpreter.process_environment import Variables, environment, initial_environment
from meshflow.protocol.profile import Shell, profile_of
from meshflow.system.platforms import IS_WINDOWS

_CATEGORIES = "ALL CTYPE COLLATE MESSAGES MONETARY NUMERIC TIME ADDRESS IDENTIFICATION MEASUREMENT NAME PAPER TELEPHONE"
LOCALE_VARIABLES = ("LANG", *(f"LC_{each}" for each in _CATEGORIES.split()))

_LOCALE_KEYS = tuple(map(str.encode, LOCALE_VARIABLES))
_DECISIVE_CATEGORIES = (b"LC_CTYPE", b"LC_COLLATE", b"LC_NUMERIC", b"LC_TIME")
"""These change the results of common programs."""
_PATH = b"PATH"
_LANG = b"LANG"
_CTYPE = b"LC_CTYPE"
_COERCED = b"C.UTF-8"
"""Without a locale, Python gives itself and its programs this LC_CTYPE (PEP 538)."""

_PYTHON_NAMES = ("python", "python3")
_CHECKSUM_BYTES = 4
_CHECKSUMS = re.compile(b"." * _CHECKSUM_BYTES, re.DOTALL)

_is_incidental = re.compile(rb"_|SHLVL|OLDPWD|COLUMNS|LINES|PYTEST_.*|VIRTUAL_ENV.*|CONDA_.*").fullmatch
"""The shell or an activation sets such a variable, and a node should not get it from the user."""


def describe() -> Shell | None:
    """The shell of this process. A task process, as that of a schedule, passes on the shell of its job."""
    if misfit.node_name:
        return profile_of(misfit.profile).shell
    return _describe(tuple(environment().items()))


@lru_cache(maxsize=4)
def _describe(items: tuple[tuple[bytes, bytes], ...]) -> Shell:
    variables = dict(items)
    path = variables.get(_PATH, b"")
    folders = [*dict.fromkeys(map(os.path.realpath, path.split(os.pathsep.encode())))]
    return Shell(
        names=b"".join(sorted(_checksum(name) for name in variables if not _is_incidental(name))),
        path=_checksum(path),
        is_activated=not IS_WINDOWS and _leads_to_own_python(os.fsdecode(path)),
        locale={name: variables[name] for name in _LOCALE_KEYS if variables.get(name)},
        is_coerced=variables.get(_CTYPE) == _COERCED != initial_environment().get(_CTYPE),
        zone=_zone() if b"TZ" in variables else b"",
        folders=b"".join([crc32(each).to_bytes(_CHECKSUM_BYTES) for each in folders]),
        hidden=b"".join([crc32(each).to_bytes(_CHECKSUM_BYTES) for each in _hidden_programs(folders)]),
    )


def _zone() -> bytes:
    return _checksum(b"%d %d" % (time.timezone, time.altzone))


def _hidden_programs(folders: list[bytes]) -> list[bytes]:
    """The paths in these folders for whose names an earlier folder has another program."""
    hidden, listings = [], dict[bytes, set[bytes]]()
    for folder in folders:
        with suppress(OSError):
            names = {*os.listdir(folder)}
            for earlier, earlier_names in listings.items():
                for name in names & earlier_names:
                    first, path = os.path.join(earlier, name), os.path.join(folder, name)
                    if os.access(first, os.X_OK) and os.path.exists(path) and not os.path.samefile(first, path):
                        hidden.append(path)
            listings[folder] = names
    return sorted({*hidden})


def _checksum(text: bytes) -> bytes:
    return crc32(text).to_bytes(_CHECKSUM_BYTES)


def _leads_to_own_python(path: str) -> bool:
    for folder in path.split(os.pathsep):
        if any(os.access(os.path.join(folder, name), os.X_OK) for name in _PYTHON_NAMES):
            return _is_own_folder(folder)
    return False


def _is_own_folder(folder: str) -> bool:
    try:
        return os.path.samefile(folder, os.path.dirname(sys.executable))
    except OSError:
        return False


@lru_cache(maxsize=256)
def has_variable(profile: bytes, name: str) -> bool:
    """Whether the shell of this profile has a variable of this name."""
    shell = profile_of(profile).shell
    return shell is not None and is_set_in(shell, name)


def is_set_in(shell: Shell, name: str) -> bool:
    """Whether this shell has a variable of this name."""
    return _checksum(name.encode(errors="surrogateescape")) in _CHECKSUMS.findall(shell.names)


@lru_cache(maxsize=4)
def shared_variables(profile: bytes) -> tuple[str, ...]:
    """The names of the variables for the locale and the time zone that a command would get in the shell of this
    profile."""
    shell = profile_of(profile).shell
    return () if shell is None else variables_shared_by(shell)


def variables_shared_by(shell: Shell) -> tuple[str, ...]:
    """As `shared_variables`."""
    names = tuple(name.decode() for name in shell.locale if name != _CTYPE or not shell.is_coerced)
    return (*names, "TZ") if shell.zone else names


def has_other_zone(shell: Shell) -> bool:
    """Whether the `TZ` of the shell gives other local times than this process has."""
    return shell.zone not in (b"", _zone())


def missed_locales(shell: Shell, variables: Mapping[bytes, bytes]) -> list[str]:
    """The names of the shell's variables that choose another locale than a command with these variables has."""
    of_shell = {name: text for name, text in shell.locale.items() if name != _CTYPE or not shell.is_coerced}
    missed = set[str]()
    for category in _DECISIVE_CATEGORIES:
        name, wanted = _locale_in(of_shell, category)
        if name and wanted != _locale_in(variables, category)[1]:
            missed.add(name.decode())
    return sorted(missed)


def locale_of(variables: Mapping[bytes, bytes]) -> str:
    """The locale that these variables choose, in one spelling. Unequal categories are listed."""
    found = {each.decode(): os.fsdecode(_locale_in(variables, each)[1]) for each in _DECISIVE_CATEGORIES}
    if len({*found.values()}) == 1:
        return found[_CTYPE.decode()]
    return ",".join(f"{category}={text}" for category, text in found.items())


def _locale_in(variables: Mapping[bytes, bytes], category: bytes) -> tuple[bytes, bytes]:
    """The variable that decides a category, if any, and its locale in one spelling."""
    for name in (b"LC_ALL", category, _LANG):
        if name in variables:
            return name, variables[name].lower().replace(b"-", b"").replace(b"posix", b"c")
    return b"", b"c"


@lru_cache(maxsize=256)
def is_other_program(profile: bytes, path: str, search_path: str) -> bool:
    """Whether this program is from a folder in `search_path`, and the shell of the profile would not start it by its
    name. The programs beside this Python stand for those beside the submitter's, except for a Python that only the
    node has activated."""
    shell, (folder, name) = profile_of(profile).shell, os.path.split(path)
    if shell is None or not shell.folders or _checksum(os.fsencode(search_path)) == shell.path:
        return False
    real = os.path.realpath(folder)
    if real not in map(os.path.realpath, search_path.split(os.pathsep)):
        return False
    if _is_own_folder(real):
        return name in _PYTHON_NAMES and not shell.is_activated and _leads_to_own_python(_path_of_node())
    is_searched = _checksum(os.fsencode(real)) in _CHECKSUMS.findall(shell.folders)
    return not is_searched or _checksum(os.fsencode(os.path.join(real, name))) in _CHECKSUMS.findall(shell.hidden)


def adopt(encoded: bytes) -> None:
    """Between two jobs of a task process: set the `PATH` and the locale for those with this profile."""
    profile = profile_of(encoded)
    of_node = _variables_of_node()
    wanted: Variables = {name: of_node.get(name) for name in process_environment.adopted_variables}
    if profile.shell is not None:
        wanted |= locale_for(profile.shell, of_node)
        if profile.environment is None:  # A declared environment is activated.
            wanted |= path_for(profile.shell, of_node)
    if wanted:
        process_environment.assign(os.environb, wanted.items())
        process_environment.adopted_variables.update(wanted)


@cache
def _variables_of_node() -> dict[bytes, bytes]:
    return environment().copy()


def _path_of_node() -> str:
    return os.fsdecode(_variables_of_node().get(_PATH, b""))


def path_for(shell: Shell, of_node: dict[bytes, bytes]) -> Variables:
    """The `PATH` with the folder of this Python, if the node lacks it. Unless the submitter's Python was activated, the
    folder comes last, because `python` was another program in that shell too."""
    path = of_node.get(_PATH, os.fsencode(os.defpath))
    own = os.fsencode(os.path.dirname(sys.executable))
    folders = path.split(b":")
    if own in folders:
        return {}
    if not shell.is_activated:
        return {} if _checksum(path) == shell.path else {_PATH: b":".join([*folders, own])}
    if any(_is_own_folder(os.fsdecode(each)) for each in folders):
        return {}
    return {_PATH: b":".join([own, *folders])}


def locale_for(shell: Shell, of_node: dict[bytes, bytes]) -> Variables:
    """The submitter's variables for those locales that this host has, unless the node has a locale."""
    present = {name: of_node[name] for name in _LOCALE_KEYS if of_node.get(name)}
    if present not in ({}, {_CTYPE: _COERCED}):
        return {}
    missing = {name: text for name, text in shell.locale.items() if of_node.get(name) != text}
    found: Variables = {name: text for name, text in missing.items() if _is_available(text)}
    if _LANG in found and _CTYPE not in shell.locale:
        found[_CTYPE] = None
    return found


@cache
def _is_available(locale: bytes) -> bool:
    before = _locale.setlocale(_locale.LC_COLLATE)
    try:
        _locale.setlocale(_locale.LC_COLLATE, os.fsdecode(locale))
    except (_locale.Error, ValueError):  # type: ignore[attr-defined]
        return False
    _locale.setlocale(_locale.LC_COLLATE, before)
    return True
