"""Learns which files the Python scripts of a step have missed in its working folder. Their names may be computed."""

import os
import re
import tempfile
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager

from meshflow.dependencies.named_files import read_text
from meshflow.dependencies.observer import observer

_HOOK_FOLDER = os.path.join(os.path.dirname(__file__), "script_hook")
_WRITTEN = b"w"
"""The first byte of an entry in the hook's log."""
_SURVIVES_MISSING_FILE = re.compile(r"\b(?:exists|is_?file|is_?dir|except|suppress|ConfigParser)\b")


@contextmanager
def logged_lookups(
    folder: str, commands: Iterable[str], scripts: Iterable[str], env: Mapping[str, str]
) -> Iterator[dict[str, str]]:
    """Further variables for commands that run these scripts in this working folder. After the block, the recording has
    the missed paths. Scripts that would fail without a file need no hook, and code that uses `PYTHONPATH` must find it
    as it is."""
    with observer.paused():
        sources = {path: read_text(path) for path in scripts}
        is_needed = any(path.endswith(".py") and _SURVIVES_MISSING_FILE.search(text) for path, text in sources.items())
        is_needed = is_needed and not any("PYTHONPATH" in text for text in (*commands, *sources.values()))
        log = tempfile.NamedTemporaryFile(prefix="meshflow-lookups-") if is_needed else None  # noqa: SIM115
    if log is None:
        yield {}
        return
    try:
        yield {
            "PYTHONPATH": os.pathsep.join(filter(None, (_HOOK_FOLDER, env.get("PYTHONPATH")))),
            "MESHFLOW_LOOKUP_LOG": log.name,
            "MESHFLOW_LOOKUP_FOLDER": os.path.join(folder, ""),
        }
        with observer.resumed():
            for entry in log.read().split(b"\0")[:-1]:
                observer.recording.add_step_lookup(os.fsdecode(entry[1:]), is_written=entry.startswith(_WRITTEN))
    finally:
        with observer.paused():
            log.close()
