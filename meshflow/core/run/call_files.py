"""The files that an ended call has used, for a caller that has started again (`processes/runner/changed_files.py`)."""

from meshflow.core.run.dagrun import DagRun
from meshflow.core.run.task_calls import Call
from meshflow.protocol import dependencies
from meshflow.protocol.dependencies import Dependency, Kind, Record
from meshflow.protocol.structs import replace
from meshflow.protocol.task_calls import CHECKED_KINDS, WRITTEN_KINDS, CallEnd

_MAX_BYTES = 4 * 1024 * 1024


def with_files(end: CallEnd, fold: DagRun, call: Call) -> CallEnd:
    """The end with what the caller must check before it uses the end again."""
    calls, tasks = [call], list[int]()
    for each in calls:
        own = [task for mapped in each.tasks for task in (mapped, *fold.instances(mapped))]
        calls += [
            below for task in own if task in fold.calls.callers for below in fold.calls.callers[task].by_key.values()
        ]
        tasks += filter(fold.calls.records.__contains__, own)
    files = _merged_records(fold, tasks) if tasks else ()
    if call.is_dropped and call.has_failure:
        files = (dependencies.encode(Record("", (Dependency(Kind.UNKNOWN, "the call was cancelled"),))),)
    elif sum(map(len, files)) > _MAX_BYTES:
        return replace(end, has_too_many_files=True)
    return replace(end, files=files, is_repeatable=call.is_repeatable) if files else end


def _merged_records(fold: DagRun, tasks: list[int]) -> tuple[bytes, ...]:
    """One record for each host. Only the last version of an output counts, and no temporary output does."""
    found: dict[object, tuple[str, Dependency]] = {}
    for _, record, temporary in sorted(fold.calls.records[task] for task in tasks):
        host, used = dependencies.decode(record)
        folders = tuple([f"{name.rstrip('/')}/" for name in temporary])
        for each in used:
            if each.kind is Kind.SAVED:
                is_temporary = f"{each.name}/".startswith(folders)
                found[each.name, each.detail] = host, each._replace(kind=Kind.WROTE) if is_temporary else each
            elif each.kind in WRITTEN_KINDS:
                found[each.name] = host, each
            elif each.kind in CHECKED_KINDS:
                found[each] = host, each
    by_host: dict[str, list[Dependency]] = {}
    for host, each in found.values():
        by_host.setdefault(host, []).append(each)
    return tuple([dependencies.encode(Record(host, tuple(own))) for host, own in by_host.items()])
