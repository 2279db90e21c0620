"""The state of everything in the folder where an untraced script has run.

No reading of code finds all files of a script. So a cached result counts this state as a version (`versions.py`), and
is never reused after any change there without a note. The outputs of later tasks are such changes too.
"""

import os
from functools import lru_cache
from itertools import islice

from meshflow.dependencies import states
from meshflow.dependencies.paths import dependency_name
from meshflow.hashes import blake2b
from meshflow.protocol.dependencies import DIGITS, WHOLE_FOLDER, Dependency, Kind

_MAX_ENTRIES = 20_000


@lru_cache(maxsize=16)
def versions_of(folder: str, _sharers: object) -> list[Dependency]:
    """For an attempt that has ended. Attempts with equal `_sharers` share one look."""
    if folder in states.stand_ins or not dependency_name(folder).startswith("/"):
        return []
    return [Dependency(Kind.PACKAGE, folder, state_of(folder), WHOLE_FOLDER)]


def state_of(folder: str) -> str:
    """Empty: this host lacks the folder. With too many files, it differs each time."""
    if states.status_of(folder) is None:
        return ""
    entries = [*islice(states.walk(folder), _MAX_ENTRIES)]
    if len(entries) == _MAX_ENTRIES:
        return os.urandom(DIGITS // 2).hex()
    digest = blake2b(digest_size=DIGITS // 2)
    for entry in entries:
        if not entry.is_dir():
            digest.update(os.fsencode(f"{entry.path}\0{states.file_state(entry.path, -1)}\0"))
    return digest.hexdigest()


def change_of(folder: str) -> str:
    """For people."""
    return f"an earlier state of {folder} (their code may use any file there, unless it has inputs= or trace=True)"
