"""The paths that code may have taken from its settings, as in `load(settings["weights"])`.

Settings also name data and outputs, on which a model must not depend. So only the keys that the code spells count.
"""

import json
import os
import re
import sys
import tomllib
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache
from itertools import islice

from meshflow.config.document import parse_yaml
from meshflow.dependencies.compiled import may_read_unobserved
from meshflow.dependencies.composed_paths import composed_files
from meshflow.dependencies.literals import identifiers_in, packages_in, texts_in
from meshflow.dependencies.named_files import CONFIGURATIONS, WORD, is_file, read_text
from meshflow.dependencies.path_words import MAX_SETTINGS, is_small
from meshflow.errors import UsageError
from meshflow.system import lookup_watch

_MAX_VALUES = 500
"""Each value is looked up as a path, which must stay quick beside the load of a model."""
_MAX_FILES = 20
"""More files are a list of data."""

_SETTING = re.compile(r"""\s*([\w.-]+)\s*[=:]\s*["']?(.*?)["']?\s*""")


def has_keys(path: str) -> bool:
    """Whether the name of this file shows that it has settings, and no list of data."""
    return path.endswith(CONFIGURATIONS)


def texts_of(paths: Iterable[str]) -> dict[str, str]:
    """The contents of those files that may have settings, by path."""
    with lookup_watch.unwatched():
        return {path: read_text(path) for path in islice(filter(is_small, paths), MAX_SETTINGS)}


def named_by(code: Sequence[object], paths: Iterable[str]) -> list[str]:
    """Those of these files whose names are in these functions and values."""
    names = {os.path.basename(text) for text in texts_in(code, has_code=True)}
    return [path for path in paths if os.path.basename(path) in names]


def used_values(code: Sequence[object], settings: Mapping[str, str]) -> list[str]:
    """Those that these functions and values may look up in the results of `texts_of`."""
    if not any(settings.values()):
        return []
    keys = {*texts_in(code, has_code=True), *identifiers_in(code)}
    trees = [_parsed(os.path.splitext(path)[1], text) for path, text in settings.items()]
    return [*islice(_selected(trees, keys), _MAX_VALUES)]


def used_files(code: Sequence[object], settings: Mapping[str, str], *, only_absolute: bool = False) -> list[str]:
    """The files that these values name or help to spell, if the code may give them to compiled code."""
    values = used_values(code, settings)
    if not values:
        return []
    imported = [name for name in identifiers_in(code) if name in sys.modules]
    if not may_read_unobserved(packages_in([*code, *map(sys.modules.get, imported)])):
        return []
    with lookup_watch.unwatched():
        files = [each for each in values if (each.startswith("/") or not only_absolute) and is_file(each)]
    files += composed_files([*code, values], only_absolute=only_absolute)
    return files if len(files) <= _MAX_FILES else []


def _selected(tree: object, keys: Container[str], depth: int = 10) -> Iterator[str]:
    """A table of which no key is spelled may be used whole, as in `Model(**table)`."""
    if isinstance(tree, dict):
        tree = [value for key, value in tree.items() if str(key) in keys] or [*tree.values()]
    if not isinstance(tree, list):
        yield str(tree)
    elif depth:
        for each in tree:
            yield from _selected(each, keys, depth - 1)


@lru_cache(maxsize=MAX_SETTINGS)
def _parsed(suffix: str, text: str) -> object:
    text = text.removeprefix("\ufeff")
    with suppress(ValueError, RecursionError, UsageError):
        match suffix:
            case ".json":
                return json.loads(text)
            case ".toml":
                return tomllib.loads(text)
            case ".yaml" | ".yml":
                return parse_yaml(text, "it", "texts")
    table: dict[str, list[str]] = {}
    for line in text.splitlines():
        found = _SETTING.fullmatch(line)
        key, value = found.groups() if found else ("", line.strip())
        table.setdefault(key, []).extend(dict.fromkeys([value, *WORD.findall(value)]))
    return table
