"""The absolute paths that a command's settings name, or that its scripts join to the home folder.

A step gets no copy of them, so only these words show that it may use them (`possible_inputs.py`).

Invariant: of a folder with declared files, only the other parts that the code names count. A new sample or a later
output would otherwise give each correct pipeline a note.
"""

import os
from collections.abc import Collection, Iterator, Sequence
from itertools import islice

from meshflow.dependencies import states
from meshflow.dependencies.named_files import NamedFiles, has_absolute_path, read_text
from meshflow.dependencies.path_words import MAX_SETTINGS, is_small, names_home, words_of
from meshflow.dependencies.paths import dependency_name, with_parents
from meshflow.dependencies.recording import DeclaredFiles, ScriptUse

_MAX_CANDIDATES = 100
_MAX_PATHS = 20
_MAX_DEPTH = 3


def paths_of(
    named: NamedFiles,
    scripts: Sequence[str],
    inline_code: Sequence[str],
    settings: Sequence[str],
    declared: DeclaredFiles,
) -> list[str]:
    """Those that are not dependencies already. This host may lack them."""
    small = islice(filter(is_small, islice(settings, _MAX_CANDIDATES)), MAX_SETTINGS)
    settings = [path for path in small if _may_name_path(read_text(path))]
    if not settings and not any(names_home(read_text(path)) for path in scripts):
        return []
    use = ScriptUse("", tuple(scripts), tuple(inline_code), arguments=(), may_use_any_file=False)
    words = words_of(use, settings, sheets=(), starts=())
    search = _Search(named, declared, words.names - {"", ".", ".."})
    paths = sorted(filter(dependency_name, words.absolute | words.files))
    return [*islice((part for path in paths for part in search.undeclared_parts(path)), _MAX_PATHS)]


def _may_name_path(settings: str) -> bool:
    return has_absolute_path(settings) or ("$" in settings and has_absolute_path(os.path.expandvars(settings)))


class _Search:
    def __init__(self, named: NamedFiles, declared: DeclaredFiles, names: Collection[str]) -> None:
        keys = [*map(str, declared.keys), *declared.output_prefixes]
        paths = {os.path.normpath(os.path.join(f"{declared.top}/", key)) for key in keys if key.strip("./")}
        watched = (path for path in named.paths if path.count("/") > 1)
        self._known = {*paths, *watched, *named.code, *named.logs} - {declared.top}
        self._with_declared = {parent for path in paths for parent in with_parents(path)}
        self._names = sorted(names)

    def undeclared_parts(self, path: str, depth: int = 0) -> Iterator[str]:
        if not self._known.isdisjoint(with_parents(path)):
            return
        if path not in self._with_declared:
            yield path
        elif depth < _MAX_DEPTH:
            for part in filter(states.status_of, (f"{path}/{name}" for name in self._names)):
                yield from self.undeclared_parts(part, depth + 1)
