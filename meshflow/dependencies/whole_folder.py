"""The state of the folder where an untraced script has run, without hidden folders and Python environments.

No reading of code finds all files of a script. So a cached result counts this state as a version (`versions.py`), and
is never reused after a change there without a note. The outputs of later tasks are such changes too.

Invariant: a state never returns, because the times of folders count. So rows can share a look that is older than their
own outputs.
"""

import os
from collections.abc import Hashable, Iterator
from functools import partial
from itertools import islice

from meshflow.dependencies import states
from meshflow.dependencies.paths import dependency_name
from meshflow.dependencies.shared_looks import shared
from meshflow.hashes import blake2b
from meshflow.protocol.dependencies import DIGITS, WHOLE_FOLDER, Dependency, Kind

_MAX_ENTRIES = 20_000
_TOO_LARGE = "?"
"""The start of the random state of a folder with more entries."""
_ADVICE = (
    "their code may use any file there, even a later output; inputs= and outputs= end this note, "
    "and so does --trace for commands"
)


def versions_of(folder: str, sharers: Hashable) -> list[Dependency]:
    """For an attempt that has ended. Attempts with equal `sharers` share one look."""
    if folder in states.stand_ins or not dependency_name(folder).startswith("/"):
        return []
    state = shared((state_of, sharers, folder), partial(state_of, folder))
    return [Dependency(Kind.PACKAGE, folder, state, WHOLE_FOLDER)]


def state_of(folder: str) -> str:
    """Empty: this host lacks the folder. With too many files, it differs each time."""
    if states.status_of(folder) is None:
        return ""
    paths = [folder, *islice(_paths_below(folder), _MAX_ENTRIES)]
    if len(paths) > _MAX_ENTRIES:
        return _TOO_LARGE + os.urandom(DIGITS // 2).hex()
    digest = blake2b(digest_size=DIGITS // 2)
    for path in paths:
        if found := states.status_of(path):
            digest.update(os.fsencode(f"{path}\0{found.st_size} {found.st_mtime_ns}\0"))
    return digest.hexdigest()


def change_of(old: Dependency) -> str:
    """For people."""
    if old.state.startswith(_TOO_LARGE):
        return f"{old.name}, which has too many files to compare ({_ADVICE})"
    return f"an earlier state of {old.name} ({_ADVICE})"


def _paths_below(folder: str, *, follows_links: bool = True) -> Iterator[str]:
    """Data is often linked into a project. Further links there are not followed, because they may form a cycle."""
    for entry in states.entries_of(folder):
        if not states.is_folder(entry):
            yield entry.path
        elif not entry.name.startswith(".") and not states.is_environment(entry.path):
            yield entry.path
            if follows_links or not entry.is_symlink():
                yield from _paths_below(entry.path, follows_links=follows_links and not entry.is_symlink())
