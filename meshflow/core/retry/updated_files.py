"""Keeps the called tasks that have updated one file, such as a database, from invalidating each other in a retry.

Repeating such a task would add its update a second time. A task that only writes a file does run again after a later
task has replaced that file, because a reader between the two may need it.
"""

from collections.abc import Container, Sequence

from meshflow.protocol import dependencies
from meshflow.protocol.dependencies import Dependency, Kind, Record
from meshflow.protocol.earlier_calls import EarlierTask
from meshflow.protocol.structs import replace

_JOURNAL = "-wal"
"""A task that opens an SQLite database has read the file with this suffix (`dependencies/file_events.py`)."""


def expect_last_updates(tasks: dict[str, EarlierTask], callers: Container[str]) -> None:
    """Let the results hold while the files that their tasks have updated are as the last update has left them.
    The records of `callers` do not show whether one task has both read and written a file."""
    ends = {
        path: task.end for path, task in tasks.items() if task.end and task.end.dependencies and path not in callers
    }
    last_states: dict[tuple[str, str], str] = {}
    for path, end in sorted(ends.items(), key=lambda each: each[1].ended_at)[::-1]:
        host, used = dependencies.decode(end.dependencies)
        states = {each.name: last_states.setdefault((host, each.name), each.state) for each in _updates(used)}
        if states:
            expected = [
                each._replace(state=states.get(each.name, each.state)) if each.kind in (Kind.READ, Kind.WROTE) else each
                for each in used
            ]
            record = dependencies.encode(Record(host, tuple(expected)))
            tasks[path] = replace(tasks[path], end=replace(end, dependencies=record))


def _updates(used: Sequence[Dependency]) -> list[Dependency]:
    read = {each.name.removesuffix(_JOURNAL): None for each in used if each.kind is Kind.READ}
    return [each for each in used if each.kind is Kind.WROTE and each.name in read]
