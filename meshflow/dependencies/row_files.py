"""The files of one row of a map, in a large folder that its script names or in a pattern such as `data/$1.csv`.

Each row would otherwise depend on the files of all rows, and the map would take quadratic time.

Invariant: the files that a row no longer depends on are possible inputs (`possible_inputs.py`). So a folder that
cannot be one, such as `.cache` or `logs`, is never narrowed.
"""

import glob
import os
import time
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from itertools import islice

from meshflow.dependencies import states
from meshflow.dependencies.named_files import NamedFiles, names_in
from meshflow.dependencies.path_words import whole_word_pattern
from meshflow.dependencies.paths import dependency_name
from meshflow.dependencies.possible_inputs import may_be_input_folder
from meshflow.dependencies.shared_looks import shared

_FEW_FILES = 200
_MAX_VALUES = 20
_MAX_FOLDERS = 20
_GROWING_S = 10.0
"""A folder that has got a file so recently may be the one for the outputs, which has none of this row yet."""


def narrow_to_row(found: NamedFiles, arguments: Sequence[str]) -> list[str]:
    """Replace large folders and computed patterns by the files that the arguments select. Returns their folders."""
    stems = [os.path.basename(word).partition(".")[0] for word in arguments]
    values = [*islice(filter(None, dict.fromkeys(stems)), _MAX_VALUES)]
    replaced: list[str] = []
    of_row: list[str] = []
    for pattern in found.computed if values else ():
        if folders := shared((_folders_if_large, pattern), partial(_folders_if_large, pattern)):
            matches = [path for each in _filled(pattern, values) for path in glob.glob(each)]
            if matches or any(map(_is_growing, folders)):
                del found.patterns[pattern]
                replaced += folders
                of_row += matches
    for folder in [*filter(_is_large_folder, found.paths)] if values else ():
        names = _names_with(values, names_in(folder))
        if names or _is_growing(folder):
            del found.paths[folder]
            replaced.append(folder)
            of_row += [f"{folder}/{name}" for name in names]
    found.paths |= dict.fromkeys(of_row)
    return replaced


def _folders_if_large(pattern: str) -> list[str]:
    """Those with its matches."""
    matches = glob.glob(pattern) if dependency_name(pattern) else []
    if len(matches) <= _FEW_FILES:
        return []
    folders = sorted({*map(os.path.dirname, matches)})
    if len(folders) > _MAX_FOLDERS:
        folders = [os.path.commonpath(folders)]
    return folders if all(map(may_be_input_folder, folders)) else []


def _filled(pattern: str, values: Iterable[str]) -> Iterator[str]:
    """The pattern with a value in place of one star."""
    parts = pattern.split("*")
    for value in values:
        for at in range(1, len(parts)):
            yield "*".join(parts[:at]) + glob.escape(value) + "*".join(parts[at:])


def _is_large_folder(path: str) -> bool:
    is_large = bool(dependency_name(path)) and path.count("/") > 1 and len(names_in(path)) > _FEW_FILES
    return is_large and may_be_input_folder(path)


def _names_with(values: Sequence[str], names: Sequence[str]) -> list[str]:
    """Those that have a value as a whole word, apart from their suffixes."""
    pattern = whole_word_pattern(values)
    candidates = {name: None for value in values for name in names if value in name}
    return [name for name in candidates if pattern.search(name.partition(".")[0])]


def _is_growing(folder: str) -> bool:
    found = states.status_of(folder)
    return found is not None and time.time() - found.st_mtime < _GROWING_S
