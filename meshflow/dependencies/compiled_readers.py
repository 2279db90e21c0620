"""A function that uses a package such as netCDF4, OpenCV or DuckDB, whose compiled code opens files unobserved.

It may have computed any path. So it is treated like a script, whose texts and settings show which folders it may use.
"""

import os
import re
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from typing import NamedTuple

from meshflow.dependencies import commands, configured_paths, file_events, possible_inputs, states
from meshflow.dependencies.literals import identifiers_in, integers_in, packages_in, paths_in, texts_in, with_imported
from meshflow.dependencies.named_files import CONFIGURATIONS, NamedFiles, is_file
from meshflow.dependencies.path_words import words_of
from meshflow.dependencies.paths import absolute_path, dependency_name
from meshflow.dependencies.recording import Recording, ScriptUse
from meshflow.protocol.dependencies import INCIDENTAL, POSSIBLE_OUTPUT, Dependency, Kind
from meshflow.system import lookup_watch

_MAX_CONSTANTS = 1000
_MAX_ARGUMENTS = 100
_MAX_TEXT_LENGTH = 100_000
_MAX_FILES = 5
_MAX_PARTS = 50
_MAX_DERIVED = 1000

_is_part_of_path = re.compile(r"[\w./-]{1,100}").fullmatch


class ReadingCode(NamedTuple):
    """The code of a task that has ended."""

    functions: Sequence[object]
    readers: frozenset[str]
    """The packages with such compiled code that it uses."""

    def record_files(self, recording: Recording, values: Sequence[object], run: str) -> None:
        """For a task that is no step. A retry needs them too, so it need not be cached."""
        use = _use_of(self.functions, values, may_use_any_file="duckdb" in self.readers)
        recording.events += possible_inputs.dependencies_of([use], recording, run)
        _record_derived_files(recording, self.functions, values)

    def record_places(self, recording: Recording, values: Sequence[object]) -> None:
        """For such a task or a call: the paths that mean other files in another folder, or on another host."""
        recording.events += file_events._current_folder(INCIDENTAL)
        words = words_of(_use_of(self.functions, values), settings=(), sheets=(), starts=())
        recording.configured_paths |= dict.fromkeys(filter(dependency_name, sorted(words.absolute)))

    def record_step(self, recording: Recording, values: Sequence[object]) -> None:
        """For a step, while its working folder still exists."""
        with lookup_watch.unwatched():
            given = [path for path in recording.step_paths.given if path.endswith(CONFIGURATIONS)]
            settings = configured_paths.settings_with_paths([*filter(commands.is_own, given)])
            words = words_of(_use_of(self.functions, values), settings, sheets=(), starts=())
            configured_paths.record_words(recording, NamedFiles({}), words)
            _record_derived_files(recording, self.functions, values)


def reading_code(functions: Sequence[object], imported: Iterable[str], loaded: frozenset[str]) -> ReadingCode | None:
    """None: neither do these functions refer to one of the `loaded` readers, nor have they `imported` one."""
    functions = with_imported(functions)
    readers = loaded.intersection([*imported, *packages_in(functions)])
    return ReadingCode(functions, readers) if readers else None


def possible_versions(
    functions: Sequence[object], values: Sequence[object], recording: Recording, run: str
) -> list[Dependency]:
    """For functions whose workers were not observed: the folders in which a change gives a note."""
    found = possible_inputs.dependencies_of([_use_of(functions, values)], recording, run)
    return [each for each in found if each.kind is Kind.PACKAGE]


def _record_derived_files(recording: Recording, functions: Sequence[object], values: Sequence[object]) -> None:
    """Those that it may have found from a file among its arguments, as with `path.replace("images", "masks")`."""
    files = [*islice(filter(is_file, islice(paths_in(values), _MAX_ARGUMENTS)), _MAX_FILES)]
    parts = [*islice(filter(_is_part_of_path, texts_in(functions, has_code=True)), _MAX_PARTS)] if files else []
    derived = dict.fromkeys(path for file in files for path in _derived_paths(file, parts) if path not in files)
    for path in map(absolute_path, filter(is_file, islice(derived, _MAX_DERIVED))):
        state = states.lasting_state(path, states.SMALL_BYTES)
        recording.add(Kind.READ, path, state, "" if recording.is_older(path) else POSSIBLE_OUTPUT)


def _derived_paths(file: str, parts: Sequence[str]) -> Iterator[str]:
    folder, name = os.path.split(file)
    stem = os.path.join(folder, name.partition(".")[0])
    for part in parts:
        yield from (file + part, stem + part, os.path.splitext(file)[0] + part)
        yield from (os.path.join(folder, part.lstrip("/")), os.path.join(folder, part.lstrip("/") + name))
    replaced = _with_one_replaced(file, parts)
    yield from replaced
    for path in replaced:
        yield from _with_one_replaced(path, parts)


def _with_one_replaced(path: str, parts: Sequence[str]) -> list[str]:
    return [path.replace(old, new) for old in parts if len(old) > 1 and old in path for new in parts if new != old]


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


def _first(texts: Sequence[str], count: int) -> list[str]:
    return [text[:_MAX_TEXT_LENGTH] for text in islice(texts, count)]


def _paths_in_variables(names: Sequence[str]) -> list[str]:
    values = (os.environ.get(name, "") for name in names if name.isidentifier())
    return [value for value in values if value.startswith("/") and os.pathsep not in value]


def _may_be_part(text: str, home: str) -> bool:
    """The path of a whole file is a dependency already. Of the home folder, only named parts count."""
    return text != home and not ("/" in text and is_file(text))
