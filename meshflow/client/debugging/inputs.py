"""The large inputs of a recorded task. Those that are no longer stored are made again here, by the tasks before it."""

import dataclasses
import sys
from collections import Counter
from collections.abc import Callable, Mapping
from graphlib import TopologicalSorter
from typing import NamedTuple

from meshflow.client.debugging.environment import in_environment
from meshflow.client.debugging.recorded_task import Caller, RecordedDag, RecordedTask, listed
from meshflow.client.debugging.replay import replaying
from meshflow.core.run.rows import whole
from meshflow.pickling import pickler
from meshflow.pickling.buffers import view_of
from meshflow.protocol.jobs import Input, InstanceJob, TaskJob
from meshflow.protocol.keys import part_of
from meshflow.protocol.records import Value
from meshflow.protocol.structs import replace
from meshflow.system.memory_file import MemoryFile
from meshflow.views.references import NotFound

Consent = Callable[[str], object]
"""Gets the name of a task with `at_most_once`, and raises an error unless it may run again."""

_ADVICE = "submit the workflow with --keep-data, and debug the new run; persist=True keeps a result"


class _Result(NamedTuple):
    value: bytes
    rows: list[bytes]
    """Those of a mapped task."""


def with_inputs(dag: RecordedDag, task: RecordedTask, consent: Consent) -> RecordedTask:
    """The task with all its inputs.

    Raises:
        NotFound: one of them is no longer stored, and cannot be made again.
    """
    store = _StoredValues(dag)
    tasks, missing, names = {task.name: task}, dict[str, set[str]](), [task.name]
    for name in names:
        if tasks[name].is_at_most_once:
            consent(name)
        inputs = zip(tasks[name].producers, tasks[name].job.inputs, strict=True)
        missing[name] = {producer for producer, given in inputs if store.lacks(given)}
        for producer in sorted(missing[name] - tasks.keys()):
            tasks[producer] = dag.producer(producer)
            names.append(producer)
    *producers, _ = TopologicalSorter(missing).static_order()
    if producers:
        dag.caller.tell(
            "an input is no longer stored, so these tasks run here first, with the code of the run: "
            f"{listed(producers)}. Their results may differ from those in the run"
        )
    results: dict[str, _Result] = {}
    uses = Counter(producer for each in missing.values() for producer in each)
    for name in producers:
        results[name] = _run_again(dag, store.completed(tasks[name], results))
        for producer in missing[name]:
            uses[producer] -= 1
            if not uses[producer]:
                del results[producer]
    return store.completed(task, results)


class _StoredValues:
    def __init__(self, dag: RecordedDag) -> None:
        self._dag = dag
        self._blobs: dict[str, bytes | MemoryFile | None] = {}

    def _blob(self, value: Value) -> bytes | MemoryFile | None:
        """The blob that has a value; None: it is gone."""
        blob = whole(value)
        if blob.blob not in self._blobs:
            self._blobs[blob.blob] = self._dag.run.session.mesh.fetch(self._dag.view.run, blob)
        return self._blobs[blob.blob]

    def _content(self, value: Value) -> bytes | MemoryFile:
        found = self._blob(value)
        assert found is not None
        if part := part_of(value.blob):
            content = memoryview(found) if isinstance(found, bytes) else view_of(found)
            return bytes(content[part.offset : part.offset + part.size_bytes])
        return found

    def lacks(self, given: Input) -> bool:
        if given.count:
            return False
        return self._blob(given.value) is None if given.value.blob else not given.value.inline

    def completed(self, task: RecordedTask, results: Mapping[str, _Result]) -> RecordedTask:
        inputs = [*task.job.inputs]
        for place, given in enumerate(inputs):
            if self.lacks(given):
                is_row = place == 0 and isinstance(task.job, InstanceJob)
                result = results[task.producers[place]]
                content = _row(task, result) if is_row else result.value
                inputs[place] = replace(given, value=Value(content, size_bytes=len(content)))
        job = replace(task.job, inputs=tuple(inputs))
        if isinstance(job, TaskJob) and job.initial is not None and self.lacks(Input("", None, job.initial)):
            raise NotFound(f"an input of task {task.name!r} is no longer stored: the data of its dag", _ADVICE)
        large = {value.blob: self._content(value) for value in job.blobs}
        return dataclasses.replace(task, job=job, large_inputs=large)


def _row(task: RecordedTask, split: _Result) -> bytes:
    number = int(task.name.rpartition("[")[2].removesuffix("]"))
    if number >= len(split.rows):
        raise NotFound(f"the list of task {task.name!r} was made again, and has only {len(split.rows)} rows", _ADVICE)
    return split.rows[number]


def _run_again(dag: RecordedDag, task: RecordedTask) -> _Result:
    try:
        return in_environment(_result_of, task, dag.caller, dag.run.session.config)
    except (Exception, SystemExit) as problem:  # The user's code may raise anything.
        raise NotFound(
            f"the result of {task.name!r} is no longer stored, and the task fails here: "
            f"{pickler.format_error(problem)}",
            _ADVICE,
        ) from problem


def _result_of(task: RecordedTask, caller: Caller) -> _Result:
    with replaying(task, caller) as replay:
        value = replay.run()
        return _Result(value, [pickler.dumps(row, max_bytes=sys.maxsize) for row in replay.rows])
