"""Warns of steps that remove files of the project. They only remove the copies in their own working folders."""

import glob
import logging
from collections.abc import Callable, Collection, Iterable, Mapping

_log = logging.getLogger(__name__)


def warn_of_ignored_removals(
    removed: Mapping[str, Iterable[str]], project: str, is_output: Callable[[str], bool]
) -> None:
    """`removed` has relative paths or patterns of the shell, by the names of the steps that do not write them."""

    def stays(path: str) -> bool:
        return is_output(path) or any(glob.iglob(path, root_dir=project))

    found = {step: path for step, paths in removed.items() if (path := next(filter(stays, sorted(paths)), ""))}
    if found:
        step = min(found)
        others = f" (and {len(found) - 1} more)" if len(found) > 1 else ""
        _log.warning(
            "note: task %r%s removes %s only in its own working folder, so the project keeps it; declare an "
            "intermediate file as a temp() output, and remove other files after the run",
            *(step, others, found[step]),
        )


def warn_of_computed_removals(steps: Collection[str]) -> None:
    """These steps remove files by patterns that are not known before they run."""
    if steps:
        _log.warning(
            "note: task %r removes files by a pattern only in its own working folder, so the project keeps its own; "
            "remove them after the run, or if the task's own files are meant, name them in scratch=",
            min(steps),
        )
