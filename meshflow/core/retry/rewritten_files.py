"""Finds files that a caller writes anew in a retry, although kept calls have appended to them."""

from collections.abc import Iterable, Iterator

from meshflow.protocol import dependencies
from meshflow.protocol.dependencies import Kind
from meshflow.protocol.earlier_calls import EarlierTask


class RewrittenFiles:
    """For the callers of one dag run, which are known by their paths."""

    def __init__(self) -> None:
        self._written: dict[str, dict[str, None]] = {}

    def note_attempt(self, caller: str, record: bytes) -> None:
        """The record has only the caller's own dependencies."""
        if written := dict.fromkeys(_files(record, Kind.WROTE)):
            self._written.setdefault(caller, {}).update(written)

    def lost_by(self, task: EarlierTask, callers: Iterable[str]) -> list[str]:
        """The files from which these callers would remove the lines of a completed task."""
        written = [self._written[caller] for caller in callers if caller in self._written]
        appended = _files(task.end.dependencies, Kind.APPENDED) if written and task.end else ()
        return [path for path in appended if any(path in paths for paths in written)]


def _files(record: bytes, kind: Kind) -> Iterator[str]:
    return (each.name for each in dependencies.decode(record).dependencies if each.kind is kind)
