"""The absolute paths that a command's settings name, or that its scripts join to the home folder. For a function with
compiled readers, also those in its code (`compiled_readers.py`).

A step gets no copy of them, so only these words show that it may use them (`possible_inputs.py`).

Invariant: of a folder with declared files, only the other parts that the code names are possible inputs. A new sample
or a later output would otherwise give each correct pipeline a note.
"""

import os
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from itertools import islice
from pathlib import PurePath

from meshflow.dependencies.named_files import NamedFiles, has_absolute_path, is_file, names_in, read_text
from meshflow.dependencies.path_words import MAX_SETTINGS, PathWords, has_default_path, is_small, names_home, words_of
from meshflow.dependencies.paths import WORKING_FOLDER, dependency_name, with_parents
from meshflow.dependencies.recording import Recording, ScriptUse, StepPaths

_MAX_CANDIDATES = 100
_MAX_PATHS = 20
_MAX_DEPTH = 3


def record_paths(
    recording: Recording, named: NamedFiles, scripts: Sequence[str], inline_code: Sequence[str], settings: Sequence[str]
) -> None:
    """As `record_words`, for a command."""
    settings = settings_with_paths(settings)
    if not settings and not any(names_home(code) or has_default_path(code) for code in map(read_text, scripts)):
        return
    use = ScriptUse("", tuple(scripts), tuple(inline_code), arguments=(), may_use_any_file=False)
    record_words(recording, named, words_of(use, settings, sheets=(), starts=()))


def record_variables(recording: Recording, scripts: Sequence[str], environment: Mapping[str, str]) -> None:
    """As `record_given_paths`, for the variables that a step sets and that its scripts name."""
    added = {name: value for name, value in environment.items() if value[:1] == "/" and value != os.environ.get(name)}
    named = (value for name, value in added.items() if any(name in read_text(script) for script in scripts))
    record_given_paths(recording, named)


def record_given_paths(recording: Recording, values: Iterable[object]) -> None:
    """Add those of the values of a step's program that are absolute paths into the step's volume."""
    top = recording.step_paths.top
    paths = (os.path.normpath(value) for value in values if isinstance(value, str | PurePath))
    in_volume = (path for path in paths if top and f"{path}/".startswith(f"{top}/") and WORKING_FOLDER not in path)
    recording.configured_paths |= dict.fromkeys(in_volume)


def settings_with_paths(candidates: Sequence[str]) -> list[str]:
    """Those of these files that are small, and may name an absolute path."""
    small = islice(filter(is_small, islice(candidates, _MAX_CANDIDATES)), MAX_SETTINGS)
    return [path for path in small if _may_name_path(read_text(path))]


def record_words(recording: Recording, named: NamedFiles, words: PathWords) -> None:
    """Add the paths that are not dependencies already. This host may lack them."""
    search = _Search(named, recording.step_paths, words.names - {""})
    paths = [path for path in sorted(words.absolute | words.files) if search.is_unobserved(path)]
    found = dict.fromkeys(islice((part for path in paths for part in search.undeclared_parts(path)), _MAX_CANDIDATES))
    parts = (part for part in found if not (is_file(part) and os.path.dirname(part) in found))
    recording.configured_paths |= dict.fromkeys(paths)
    recording.possible_paths |= dict.fromkeys(islice(parts, _MAX_PATHS))


def _may_name_path(settings: str) -> bool:
    return has_absolute_path(settings) or ("$" in settings and has_absolute_path(os.path.expandvars(settings)))


class _Search:
    def __init__(self, named: NamedFiles, declared: StepPaths, names: Collection[str]) -> None:
        keys = [key for key in (*map(str, declared.keys), *declared.output_prefixes) if key.strip("./")]
        self._declared = {os.path.normpath(os.path.join(f"{declared.top}/", key)) for key in keys}
        self._with_declared = {parent for path in self._declared for parent in with_parents(path)}
        watched = (path for path in named.paths if path.count("/") > 1)
        self._observed = {*watched, *named.code, *named.logs} - {declared.top}
        self._names = names

    def is_unobserved(self, path: str) -> bool:
        return bool(dependency_name(path)) and self._observed.isdisjoint(with_parents(path))

    def undeclared_parts(self, path: str, depth: int = 0) -> Iterator[str]:
        if not self.is_unobserved(path) or not self._declared.isdisjoint(with_parents(path)):
            return
        if path not in self._with_declared:
            yield path
        elif depth < _MAX_DEPTH:
            for name in names_in(path):
                if name in self._names or name.partition(".")[0] in self._names:
                    yield from self.undeclared_parts(f"{path}/{name}", depth + 1)
