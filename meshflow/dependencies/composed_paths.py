"""The files whose paths code may have composed of its texts, as in `load(f"{FOLDER}/{name}.onnx")`.

Nobody observes such a path on its way to compiled code. The search appends one text after the other, and follows only
the beginnings of paths that exist.
"""

import os
import re
from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, suppress
from functools import lru_cache
from itertools import islice

from meshflow.dependencies import states
from meshflow.dependencies.literals import texts_in, variable_numbers_in
from meshflow.dependencies.named_files import is_file
from meshflow.dependencies.paths import absolute_path
from meshflow.system import file_times, lookup_watch

_MAX_TEXTS = 2000
_MAX_LENGTH = 500
_MAX_ATTEMPTS = 50_000
_MAX_LEVELS_UP = 3

_PLACEHOLDER = re.compile(r"\{[\w:]*\}|%\d*[sd]")
_has_suffix = re.compile(r"\.[A-Za-z]\w{0,15}$|^\.$").search


def composed_files(values: Sequence[object], *, only_absolute: bool = False) -> list[str]:
    """Their paths, for these functions and values, and the environment variables that they name. A path that is one of
    the texts is left out."""
    short = islice((each for each in texts_in(values, has_code=True) if len(each) < _MAX_LENGTH), _MAX_TEXTS)
    texts = [part for text in short for part in _PLACEHOLDER.split(text)]
    variables = [os.environ.get(name, "") for name in texts if name.isidentifier()]
    if not any(map(_has_suffix, (*texts, *variables))):
        return []
    numbers = [text for each in variable_numbers_in(values)[:_MAX_TEXTS] for text in _spellings(each)]
    parts = dict.fromkeys(filter(None, (*texts, *variables, *numbers)))
    starts = [each for each in parts if each.startswith("/") or not only_absolute]
    with lookup_watch.unwatched():
        composed = (path for path in _beginnings(starts, [*parts]) if path not in parts)
        whole = (each for each in variables if each.startswith("/") or (each and not only_absolute))
        return [*filter(is_file, dict.fromkeys([*composed, *whole]))]


def _spellings(number: float) -> list[str]:
    return [form % number for form in (("%d", "%02d", "%03d", "%04d") if type(number) is int else ("%r", "%g"))]


def _beginnings(starts: Iterable[str], parts: Sequence[str]) -> Iterator[str]:
    folders = _Folders()
    found = [each for each in starts if each != "/" and folders.have_path_with(each)]
    seen = {*found}
    for path in islice((beginning + part for beginning in found for part in parts), _MAX_ATTEMPTS):
        if path not in seen and _is_normal(path) and folders.have_path_with(path):
            seen.add(path)
            found.append(path)
            yield path


def _is_normal(path: str) -> bool:
    """Otherwise texts such as a dot would give endless paths to the same files."""
    return "//" not in path and "/./" not in path and path.count("../") <= _MAX_LEVELS_UP


class _Folders:
    """Those at which one search has looked."""

    def __init__(self) -> None:
        self._names: dict[str, list[str]] = {}

    def have_path_with(self, beginning: str) -> bool:
        """Whether the path of any file or folder begins like this."""
        cut = beginning.rfind("/") + 1
        folder, start = beginning[:cut], beginning[cut:]
        if folder not in self._names:
            self._names[folder] = self._list(folder)
        names = self._names[folder]
        place = bisect_left(names, start)
        return place < len(names) and names[place].startswith(start)

    def _list(self, folder: str) -> list[str]:
        """In a stand-in, the look for a missing relative path would count as a use of the project."""
        if folder and not folder.startswith("/") and not self.have_path_with(folder[:-1]):
            return []
        path = absolute_path(folder or ".")
        status = states.status_of(path)
        return [] if status is None else _sorted_names(path, file_times.identity(path, status))


@lru_cache(maxsize=16)
def _sorted_names(folder: str, _identity: object) -> list[str]:
    with ExitStack() as stack:
        if states.stand_ins:  # Other processes may watch this host's copy of a project.
            from meshflow.system.listing_lock import own_listing  # Other systems cannot import it.

            with suppress(OSError):
                stack.enter_context(own_listing())
        return sorted(["..", *(each.name for each in states.entries_of(folder))])
