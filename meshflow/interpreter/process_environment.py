"""The environment of a program's functions on the mesh, as in a process that the program has forked: the environment
variables that it has set or removed since its start, and its command line arguments.

All other variables come from the node, because they describe its host.
"""

import builtins
import os
import re
import sys
import time
from codecs import BOM_UTF8
from collections.abc import Iterable, Iterator, Mapping, MutableMapping
from contextlib import AbstractContextManager, contextmanager, suppress
from functools import cache
from types import FrameType
from typing import Any, AnyStr, NamedTuple

from meshflow.interpreter import user_code
from meshflow.interpreter.import_hooks import once_imported
from meshflow.interpreter.loaded_modules import is_installed
from meshflow.interpreter.wrapping import wrap
from meshflow.system.platforms import IS_WINDOWS

Variables = dict[bytes, bytes | None]
"""Environment variables; None: the variable was removed."""

_EXCLUDED_PREFIXES = (b"MESHFLOW_", b"PYTEST_CURRENT_TEST", b"MPLBACKEND=module:")
"""Variables that begin with one of these are not passed to calls: the variables by which task processes recognize each
other, the one that pytest sets for each test, and the one that lets a notebook draw in its own process."""

OF_HOST = "HOME|USER|LOGNAME|HOSTNAME|PWD|DISPLAY|TMPDIR|PATH|(?:XDG|MESHFLOW)_.*"
"""A pattern for the variables that describe a host. They are not taken to a node, and are no dependencies."""

REMOVED = "MESHFLOW_REMOVED_VARIABLES"
"""Among the variables for tasks, this has the names of those that they must not have, joined by `=`."""

package_variables: dict[bytes, bytes] = {}
"""The variables that installed packages have set when they were imported, since `watch_packages`."""

pinned_variables: dict[str, str] = {}
"""In a task process: the variables for the threads and devices of its tasks. Those of a program do not replace them."""

sent_variables: Mapping[str, str] = {}
"""In a task process: the variables that have come with the last task, and so are in its fingerprint."""

adopted_variables: Variables = {}
"""In a task process: the variables with which its tasks start, in place of those of the node (`submitter_shell.py`)."""

_assignment_stack: list[set[bytes]] = []
"""For each script that is being imported, the variables that it has set, even to the values that they had."""
_DEFINITION = re.compile(rb"^\s*(?:export\s+)?(\w+)\s*=", re.MULTILINE)
"""A line of a file for `dotenv`."""


class ProcessEnvironment(NamedTuple):
    """The environment variables and command line arguments of a program."""

    variables: Variables
    arguments: list[str]

    def apply(self) -> None:
        """Give this process the same ones."""
        if self.arguments:
            sys.argv[:] = self.arguments
        current = environment()
        for name, text in self.variables.items():
            if current.get(name) != text and os.fsdecode(name) not in pinned_variables:
                os.environb.pop(name, None)
                if text is not None:
                    os.environb[name] = text
                if name == b"TZ":
                    time.tzset()


def environment() -> dict[bytes, bytes]:
    """The current variables, which must not be changed. Comparing them with a copy takes a microsecond."""
    data: dict[bytes, bytes] = os.environ._data  # type: ignore[attr-defined]
    if IS_WINDOWS:
        return {os.fsencode(name): os.fsencode(text) for name, text in data.items()}
    return data


def changed_variables() -> Variables:
    """The environment variables that this program has changed."""
    initial, current = initial_environment(), environment()
    assigned = _assigned_by_program()
    found: Variables = {name: text for name, text in current.items() if initial.get(name) != text or name in assigned}
    found.update((name, None) for name in initial.keys() - current.keys())
    return {
        name: text for name, text in found.items() if not (name + b"=" + (text or b"")).startswith(_EXCLUDED_PREFIXES)
    }


def _assigned_by_program() -> set[bytes]:
    """The variables that the text of the program sets, and its files for `dotenv`. The shell may have given them the
    same values, but the node has another shell."""
    file = user_code.main_file()
    source = user_code.outline_of(file)
    names = {os.fsencode(each.name) for each in source.set_variables}
    if source.mentions("load_dotenv"):
        for name in (".env", *(text for text in source.texts if ".env" in text)):
            for folder in (os.path.dirname(file), ""):
                with suppress(OSError, ValueError), open(os.path.join(folder, name), "rb") as opened:
                    names.update(_DEFINITION.findall(opened.read().removeprefix(BOM_UTF8)))
    return names


@contextmanager
def record_assignments() -> Iterator[set[bytes]]:
    """The variables that the user's code sets within the block, or would set if they were missing."""
    watch_packages()
    _watch_defaults()
    _assignment_stack.append(assigned := set[bytes]())
    try:
        yield assigned
    finally:
        _assignment_stack.pop()


def _record_assignment(*names: str | bytes) -> None:
    if _assignment_stack and not is_package_importing():
        _assignment_stack[-1].update(map(os.fsencode, names))


@cache
def _watch_defaults() -> None:
    def watch_dotenv(module: Any) -> None:
        wrap(module, "DotEnv.set_as_environment_variables", after=lambda _, file: _record_assignment(*file.dict()))

    wrap(os, "_Environ.setdefault", after=lambda _, __, key, *___, **____: _record_assignment(key))
    once_imported("dotenv.main", watch_dotenv)


def program_variables() -> dict[str, str]:
    """The variables that the program has set, for example from a file `.env`, and `REMOVED`."""
    found = sorted(changed_variables().items())
    defined = {os.fsdecode(name): os.fsdecode(text) for name, text in found if text is not None}
    return defined | removal_entry(os.fsdecode(name) for name, text in found if text is None)


def removal_entry(names: Iterable[str]) -> dict[str, str]:
    """The entry among the variables for tasks that removes these."""
    return {REMOVED: text} if (text := "=".join(sorted(names))) else {}


def set_variables(variables: Mapping[str, str]) -> None:
    """Give this process the variables for tasks."""
    for name in filter(None, variables.get(REMOVED, "").split("=")):
        os.environ.pop(name, None)
    os.environ.update((name, text) for name, text in variables.items() if name != REMOVED)
    if pinned_variables:
        os.environ.update(pinned_variables)


def with_variables(variables: Mapping[str, str]) -> AbstractContextManager[None]:
    """Within the block, this process has the variables for tasks."""
    removed = filter(None, variables.get(REMOVED, "").split("="))
    return assigned({**dict.fromkeys(removed), **variables})


@contextmanager
def assigned(wanted: Mapping[str, str | None]) -> Iterator[None]:
    """Within the block, this process has these variables, and lacks those with None."""
    before = {name: os.environ.get(name) for name in wanted}
    assign(os.environ, wanted.items())
    try:
        yield
    finally:
        assign(os.environ, before.items())


def assign(environ: MutableMapping[AnyStr, AnyStr], variables: Iterable[tuple[AnyStr, AnyStr | None]]) -> None:
    """Change `os.environ` or `os.environb`, and the time zone with it. None removes a variable."""
    for name, text in variables:
        if text is None:
            environ.pop(name, None)
        else:
            environ[name] = text
    if not IS_WINDOWS:
        time.tzset()


def patch_dotenv_search(module: Any) -> None:
    """`dotenv.main` looks for `.env` beside its caller, unless `__main__` has no file, as in a notebook. A task process
    has none either, so there the file of the caller decides."""

    def import_hook(name: str, *arguments: Any, **keywords: Any) -> object:
        frame = sys._getframe(1)
        while frame.f_globals is vars(module) and frame.f_back is not None:
            frame = frame.f_back
        has_file = name == "__main__" and os.path.exists(frame.f_code.co_filename)
        return module if has_file else builtins.__import__(name, *arguments, **keywords)

    module.__import__ = import_hook


@cache
def watch_packages() -> None:
    """From now on, fill `package_variables`."""
    original = os.putenv

    def putenv(name: str | bytes, text: str | bytes, /) -> None:
        original(name, text)
        _record_assignment(name)
        if is_package_importing():
            package_variables[os.fsencode(name)] = os.fsencode(text)

    os.putenv = putenv  # type: ignore[assignment]


def is_package_importing() -> bool:
    """Whether the innermost module that this thread is importing is an installed one."""
    frame: FrameType | None = sys._getframe(1)
    while frame is not None and frame.f_code.co_name != "<module>":
        frame = frame.f_back
    if frame is None or frame.f_globals.get("__name__") == "__main__":
        return False
    file = frame.f_globals.get("__file__")
    return isinstance(file, str) and is_installed(file)


@cache
def initial_environment() -> dict[bytes, bytes]:
    """The variables with which the program was started, if the system shows them."""
    try:
        with open("/proc/self/environ", "rb") as file:
            lines = file.read().split(b"\0")
    except OSError:
        lines = []
    found = {name: text for name, is_one, text in (line.partition(b"=") for line in lines) if is_one}
    # A program that has changed its process title may have written the title there.
    return found if b"PATH" in found else dict(environment())
