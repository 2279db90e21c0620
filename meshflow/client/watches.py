"""Checks what a user gives for a watch, and finds the files that are there already."""

import os
import socket
from collections.abc import Collection
from functools import partial
from string import Template

from meshflow.config.amounts import count, read
from meshflow.config.durations import Duration, seconds
from meshflow.core.upkeep.watches import run_for
from meshflow.errors import UsageError
from meshflow.ids import RunId
from meshflow.protocol.records import FolderWatch
from meshflow.volumes.patterns import Pattern
from meshflow.volumes.watched_folder import WatchedFolder

QUIET_S = 5.0
MAX_PARALLEL = 20


def make_watch(files: str | os.PathLike[str], ready: str | None, quiet_for: Duration, max_parallel: int) -> FolderWatch:
    """The watch for the files with this pattern. The arguments are those of `Schedules.watch`.

    Raises:
        UsageError: one of them is invalid, or the folder cannot be read.
    """
    text = os.path.expanduser(os.fspath(files))
    pattern = Pattern(text)
    if not pattern.wildcards:
        hint = "write $sample, not {sample}" if "{" in text else "the shell may have replaced it; use single quotes"
        raise UsageError(f"{text!r} has no placeholder or star, as in '/data/raw/$sample.h5'; {hint}")
    depth = pattern.literals[0].count("/")
    folder = os.path.abspath(pattern.literals[0].rpartition("/")[0] + "/" * bool(depth))
    quiet_s = read("quiet_for", seconds, quiet_for)
    max_parallel = read("max_parallel", partial(count, least=1), max_parallel)
    if ready is not None:
        _check_marker(ready, pattern.wildcards, folder)
    elif text.endswith("/"):
        raise UsageError("nobody can see when a folder is complete; name a marker beside it: --ready '$sample.done'")
    try:
        os.scandir(folder).close()
    except OSError as problem:
        raise UsageError(f"the folder {folder} cannot be watched: {problem.strerror}") from None
    return FolderWatch(
        folder, text.split("/", depth)[-1], ready or "", float(quiet_s), max_parallel, socket.gethostname()
    )


def _check_marker(ready: str, names: Collection[str], folder: str) -> None:
    marker = Template(ready)
    if not marker.is_valid() or "*" in ready or not marker.get_identifiers():
        raise UsageError(f"the marker {ready!r} needs a placeholder and no star; use single quotes: '$sample.done'")
    if unknown := [name for name in marker.get_identifiers() if name not in names]:
        raise UsageError(f"the marker {ready!r} has the placeholder {unknown[0]!r}, which the watched files lack")
    above, _, rest = ready.partition(f"{os.path.basename(folder)}/")
    is_from_outside = rest and above[:1] not in ("/", ".") and f"{folder}/".endswith(f"/{ready.removesuffix(rest)}")
    if is_from_outside and not os.path.isdir(os.path.join(folder, ready.partition("/")[0])):
        raise UsageError(f"a marker is searched beside each file, so {ready!r} would never be found; write {rest!r}")


def row_names(watch: FolderWatch) -> tuple[str, ...]:
    """The placeholders of the pattern."""
    return tuple(dict.fromkeys(filter(None, Pattern(watch.pattern).wildcards)))


def existing_runs(id: RunId, watch: FolderWatch) -> list[RunId]:
    """The runs that the watch with this id would start for the files that are there now."""
    return [run_for(id, name, version) for name, (version, _) in WatchedFolder(watch).look().items()]
