"""A function that uses a package such as netCDF4, OpenCV or DuckDB, whose compiled code opens files unobserved.

It may have computed any path. So it is treated like a script, whose texts and settings show which folders it may use.
"""

import os
import sys
from collections.abc import Sequence
from itertools import islice
from types import ModuleType

from meshflow.dependencies import commands, configured_paths
from meshflow.dependencies.literals import identifiers_in, integers_in, packages_in, texts_in
from meshflow.dependencies.named_files import CONFIGURATIONS, NamedFiles, is_file
from meshflow.dependencies.path_words import words_of
from meshflow.dependencies.recording import Recording, ScriptUse
from meshflow.interpreter import user_code
from meshflow.system import lookup_watch

_MAX_CONSTANTS = 1000
_MAX_ARGUMENTS = 100
_MAX_TEXT_LENGTH = 100_000


def record_function(
    recording: Recording,
    functions: Sequence[object],
    values: Sequence[object],
    imported: Sequence[str],
    readers: frozenset[str],
) -> None:
    """A task that is no step has ended. It has `imported` these packages, and its process has the `readers`."""
    functions = _with_imported(functions)
    if used := readers.intersection([*imported, *packages_in(functions)]):
        recording.script_uses[_use_of(functions, values, may_use_any_file="duckdb" in used)] = None


def record_step(
    recording: Recording, function: object, values: Sequence[object], imported: Sequence[str], readers: frozenset[str]
) -> None:
    """The same for the function of a step, while its working folder still exists."""
    functions = _with_imported([function])
    if readers.isdisjoint([*imported, *packages_in(functions)]):
        return
    with lookup_watch.unwatched():
        given = [path for path in recording.step_paths.given if path.endswith(CONFIGURATIONS)]
        settings = configured_paths.settings_with_paths([*filter(commands.is_own, given)])
        words = words_of(_use_of(functions, values), settings, sheets=(), starts=())
        configured_paths.record_words(recording, NamedFiles({}), words)


def _use_of(functions: Sequence[object], values: Sequence[object], *, may_use_any_file: bool = False) -> ScriptUse:
    """All texts from which a function that has ended may have built paths. Rows share its `inline_code`."""
    constants = _first(texts_in(functions, has_code=True), _MAX_CONSTANTS)
    arguments = _first(texts_in(values), _MAX_ARGUMENTS)
    identifiers = identifiers_in(functions)
    home = os.path.normpath(os.path.expanduser("~/"))
    texts = [*constants, *arguments, *_paths_in_variables(constants)]
    if "home" in identifiers or "~" in texts or home in texts:
        texts += filter(os.path.isdir, [f"{home}/{text.strip('/')}" for text in constants if text.strip("./")])
    queries = [text for text in arguments if "'" in text]
    return ScriptUse(
        os.getcwd(),
        scripts=(),
        inline_code=(*[text for text in (*constants, *queries) if _may_be_part(text, home)], " ".join(identifiers)),
        arguments=(*arguments, *map(str, islice(integers_in(values), _MAX_ARGUMENTS))),
        may_use_any_file=may_use_any_file,
        values=tuple([text for text in texts if _may_be_part(text, home)]),
        is_function=True,
    )


def _with_imported(functions: Sequence[object]) -> list[object]:
    """With what they use of the user's modules that they import themselves."""
    found = {id(each): each for each in functions}
    count = 0
    while count != len(found):
        count = len(found)
        names = identifiers_in(found.values())
        modules = [each for each in map(sys.modules.get, names) if type(each) is ModuleType and user_code.is_own(each)]
        members = (table[name] for table in map(vars, modules) for name in names if name in table)
        found |= {id(each): each for each in members}
    return [*found.values()]


def _first(texts: Sequence[str], count: int) -> list[str]:
    return [text[:_MAX_TEXT_LENGTH] for text in islice(texts, count)]


def _paths_in_variables(names: Sequence[str]) -> list[str]:
    values = (os.environ.get(name, "") for name in names if name.isidentifier())
    return [value for value in values if value.startswith("/") and os.pathsep not in value]


def _may_be_part(text: str, home: str) -> bool:
    """The path of a whole file is a dependency already. Of the home folder, only named parts count."""
    return text != home and not ("/" in text and is_file(text))
