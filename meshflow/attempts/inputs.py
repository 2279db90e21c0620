"""The data that a task gets, and the rows into which a mapped task splits it."""

import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Any

from meshflow.attempts.attempt import AttemptEnd
from meshflow.core.backlog_limits import BACKLOG_BYTES
from meshflow.errors import PickleFailed
from meshflow.models import task_notes
from meshflow.models.job_needs import RowNeeds
from meshflow.models.task_data import (
    RETURNED,
    MultiTaskData,
    TaskData,
    append_instance_result,
    compose,
    empty_map_result,
)
from meshflow.packing.datasets import dump_inline, load_data
from meshflow.packing.rows import dump_rows, row_data
from meshflow.pickling.buffers import LARGE_BYTES, OutOfBandPickle
from meshflow.protocol.graph import AFTER_FILES_SLOT
from meshflow.protocol.job_adapter import write_row_needs
from meshflow.protocol.jobs import InstanceJob, SingleJob, TaskJob
from meshflow.protocol.keys import value_key
from meshflow.protocol.outcomes import Cause, Note, Outcome, Topic
from meshflow.protocol.records import State, TaskEnded, Value
from meshflow.protocol.structs import replace
from meshflow.system.memory_file import MemoryFile
from meshflow.tasks.foresight import FORESIGHT_KEY, INSTANCES_KEY, RowsUnknown
from meshflow.tasks.mapping import ROW_COUNT_KEY, SLICE_SIZE_KEY, Mappable, Split, slice_size_of
from meshflow.volumes.output_files import OUTPUTS_KEY

_STORED_BYTES = 16 * 1024 * 1024
"""The rows of a list up to this size are saved with the run. Those of a larger one stay on the node."""

_MAX_SHARED_BYTES = 16 * 1024
"""What all instances get is loaded or hashed for each row when a split looks for earlier results."""

PASSED = Value(blob="passed")
"""In a chain, this stands for the large result of the previous task."""

Content = bytes | MemoryFile | OutOfBandPickle


def content_of(value: Value, files: dict[str, MemoryFile], passed: Content = b"") -> Content:
    """The bytes of a value. `files` contains the values that are not inline, except the one that was `passed`."""
    if not value.blob:
        return value.inline
    return passed if value is PASSED else files[value.blob]


def input_of(job: SingleJob, name: str, files: dict[str, MemoryFile], passed: Content = b"") -> MultiTaskData:
    """The input of the task `name` of a job: the data given to its dag run, or the results of its parents."""
    if not isinstance(job, TaskJob):
        given = job.shared_inputs
    elif job.initial is None:
        given = job.inputs
    else:
        return load_data(content_of(job.initial, files))
    inputs: list[tuple[str, str | None, MultiTaskData]] = []
    for each in given:
        is_omitted = each.count and not (each.value.inline or each.value.blob)
        data = empty_map_result() if is_omitted else load_data(content_of(each.value, files, passed))
        if each.is_item:
            append_instance_result(items := inputs[-1][2], data)
            if inputs[-1][1] == AFTER_FILES_SLOT:
                items.default_dataset.data.setdefault(INSTANCES_KEY, {})[each.task] = data
            if OUTPUTS_KEY in data:
                items.default_dataset.data.setdefault(OUTPUTS_KEY, {}).update(data[OUTPUTS_KEY])
        else:
            inputs.append((each.task, each.slot, data))
    return compose(inputs, task_name=name)


def bind_row(task: Mappable, job: InstanceJob, files: dict[str, MemoryFile], passed: Content = b"") -> None:
    """Turn a mapped task into the instance of a job."""
    elements: dict[str | None, MultiTaskData] = {}
    for each in job.elements:
        elements[each.slot] = elements[each.task] = load_data(content_of(each.value, files, passed))
    task.bind_instance(job.called.name if job.called else job.name, row_data(job.row, files), elements)


def split_of(task: Mappable, job: TaskJob, files: dict[str, MemoryFile]) -> tuple[AttemptEnd, Split | None]:
    """Split the lists of a mapped task. Without the second result, the job is given back until all rows are known.

    Raises the exceptions of `Mappable.rows` and `dump_rows`.
    """
    from meshflow.labels import labels_of  # Most task processes split no lists.
    from meshflow.protocol.row_inputs import pack_inputs

    counts = {each.task: each.count for each in job.inputs if each.count}
    numbers: dict[str, list[int]] = {}
    for parent, _, number in (each.task.rpartition("[") for each in job.inputs if each.is_item):
        numbers.setdefault(parent, []).append(int(number[:-1]))
    try:
        split = task._split(input_of(job, job.name, files), counts, numbers)
    except RowsUnknown:
        return AttemptEnd(State.QUEUED, Outcome(Cause.DECLINED), b"", None, links={}), None
    _note_unpipelined(task, job)
    needs = RowNeeds(f"task {task.name!r}", task.job_options.timeout, task.job_need_functions)
    lines = write_row_needs([needs.of(*row) for row in split.rows]) if task.job_need_functions else ""
    result = empty_map_result()
    if task._foretells:
        result[FORESIGHT_KEY] = split.foresight
    if split.row_count:
        result[ROW_COUNT_KEY] = split.row_count
        result[SLICE_SIZE_KEY] = slice_size_of(task)
    rows, file = _dump(task, split.rows, job, files)
    ended = AttemptEnd(
        State.COMPLETED, Outcome(Cause.NONE, f"{len(rows)} rows"), dump_inline(result), None, rows, rows_file=file
    )
    labels = "\n".join(labels_of(split.columns))
    inputs = pack_inputs(split.columns)
    if split.results:
        ended = replace(ended, kept=tuple(_ends_with(split.results)))
    return replace(ended, labels=labels, inputs=inputs, needs=lines, links=split.links), split


def with_shared_inputs(job: TaskJob, task: Mappable) -> TaskJob | None:
    """The job of a split with only the inputs that all instances get. None: they are large, or the rows are not
    complete yet."""
    shared = []
    parent = ""
    for each in job.inputs:
        parent = parent if each.is_item else each.task
        shared += [] if parent in (task.splits or ()) else [each]
    is_small = not any(each.value.blob for each in shared)
    is_small = is_small and sum(len(each.value.inline) for each in shared) <= _MAX_SHARED_BYTES
    return (
        replace(job, inputs=tuple(shared), initial=None, called=None)
        if is_small and not any(each.count for each in job.inputs)
        else None
    )


def _note_unpipelined(task: Mappable, job: TaskJob) -> None:
    """Add a note for each map that would have paused if this one had followed it."""
    for parent in task._unaligned_parents:
        items = (each for each in job.inputs if each.is_item and each.task.rpartition("[")[0] == parent)
        if sum(each.value.size_bytes for each in items) >= BACKLOG_BYTES:
            task_notes.add(Note(Topic.NOT_PIPELINED, f"{parent!r} before {task.name!r}"))


def _ends_with(results: Sequence[object]) -> Iterator[TaskEnded]:
    """The ends of instances with these results, each with the number of its row. Large results are left to jobs."""
    now = time.time()
    remaining_bytes = _STORED_BYTES
    for number, result in enumerate(results):
        value = dump_inline(MultiTaskData(dataset=TaskData({RETURNED: (result,)})))
        remaining_bytes -= len(value)
        if remaining_bytes < 0 or len(value) > LARGE_BYTES:
            return
        yield TaskEnded(number, 1, State.COMPLETED, Value(value, size_bytes=len(value)), started_at=now, ended_at=now)


def _dump(
    task: Mappable, rows: list[tuple[Any, ...]], job: TaskJob, files: dict[str, MemoryFile]
) -> tuple[tuple[Value, ...], MemoryFile | None]:
    """The rows, and the file that contains large ones."""
    if job.persist:  # The owner, or other nodes, cannot use rows on nodes.
        return _inline(task.dump_rows(rows)), None
    if sum(each.value.size_bytes for each in job.inputs) <= _STORED_BYTES:
        with suppress(PickleFailed):  # They are too large, or the reason comes again.
            return _inline(task.dump_rows(rows, _STORED_BYTES)), None
    sources = {files[each.value.blob]: each.value for each in job.inputs if each.value.holder}
    return dump_rows(rows, value_key(job.attempt, persist=False), sources)


def _inline(rows: list[bytes]) -> tuple[Value, ...]:
    return tuple([Value(row, size_bytes=len(row)) for row in rows])
