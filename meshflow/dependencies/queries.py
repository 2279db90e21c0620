"""The files that SQL in the constants of a task names. DuckDB opens them in compiled code."""

import glob
import os
import re
from collections.abc import Iterable
from itertools import islice

from meshflow.dependencies import file_events
from meshflow.dependencies.literals import texts_in
from meshflow.dependencies.paths import absolute_path
from meshflow.dependencies.recording import Recording
from meshflow.protocol.dependencies import Dependency, Kind

_MAX_MATCHES = 1000
_MAX_QUERY_LENGTH = 100_000
_SOURCES = re.compile(
    r"(?i)(?:\b(?:from|join|attach)\s+|\b(?:read_\w+|\w+_scan)\(\s*\[?\s*)((?:'[^'\n]*'\s*,\s*)*'[^'\n]*'?)"
)
_QUOTED = re.compile(r"'([^']+)('?)")
_is_path = re.compile(r"(?!\w+://)(?:.*/.*|.+[.][A-Za-z]\w*)").fullmatch


def patterns_in(values: Iterable[object], *, has_code: bool = False) -> list[str]:
    """Patterns for `glob`. A path that ends with its text is continued by a value, as in an f-string."""
    texts = (text for text in texts_in(values, has_code=has_code) if "'" in text)
    sources = (source for text in texts for source in _SOURCES.findall(text[:_MAX_QUERY_LENGTH]))
    quoted = (found for source in sources for found in _QUOTED.findall(source))
    return [*dict.fromkeys(path if end else f"{path}*" for path, end in quoted if _is_path(path))]


def record_matches(recording: Recording, pattern: str) -> None:
    """The task may have read all files that match."""
    folder, name = os.path.split(pattern)
    matches = [*islice(glob.iglob(pattern), _MAX_MATCHES + 1)]
    if glob.has_magic(folder) or len(matches) > _MAX_MATCHES:
        recording.events.append(Dependency(Kind.UNKNOWN, f"its query reads {pattern}"))
        return
    if matches and glob.has_magic(name):
        recording.add_listing(absolute_path(folder or "."), name)
    for path in matches:
        file_events.record_path(recording, path)
