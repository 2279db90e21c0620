"""Runs an attempt: load, bind inputs, look up, execute, save. Nodes, the debugger and dry runs differ only in `Host`.

Invariants:
1. Every task is created anew and gets its own data.
2. All exceptions of a task reach the caller.
3. Nothing here refers to a result while it moves into its file, because its memory is released on the way.
"""

import os
from contextlib import suppress
from functools import partial

from meshflow.attempts.attempt import AttemptEnd, TaskAttempt
from meshflow.attempts.host import EarlierResults, Execution, Host
from meshflow.attempts.inputs import bind_row, input_of, split_of
from meshflow.errors import StopTask
from meshflow.fingerprints.digest import digest_of
from meshflow.models.task_context import TaskContext
from meshflow.models.task_data import MultiTaskData, returned_length, to_parts
from meshflow.pickling import random_streams
from meshflow.pickling.buffers import MovingFile
from meshflow.pickling.file_pool import reopen
from meshflow.protocol.directives import NO_DIRECTIVES
from meshflow.protocol.jobs import InstanceJob, SingleJob, TaskJob
from meshflow.protocol.outcomes import Cause, Outcome
from meshflow.protocol.records import State, Temporary
from meshflow.protocol.structs import replace
from meshflow.system.error_analysis import format_message
from meshflow.system.memory_file import MemoryFile
from meshflow.tasks.asked_rows import is_asked
from meshflow.tasks.function_task import DecoratedTask
from meshflow.tasks.mapping import Mappable
from meshflow.tasks.step_type import is_callable_step, is_step
from meshflow.tasks.temporary_files import lacking, made_by

MUST_RUN = AttemptEnd(State.QUEUED, Outcome(Cause.DECLINED), b"", None, temporary=Temporary())
"""The task has no earlier result, and does not run in this attempt."""

_LEFT_OUT = AttemptEnd(State.SKIPPED, Outcome(Cause.LEFT_OUT), b"", None)

_COMPLETED = State.COMPLETED  # Finding a member of an enumeration takes as long as a call.


def load(job: SingleJob, host: Host, name: str = "") -> TaskAttempt:
    """Create the task of a job, or the task `name` of its pack. Raises all exceptions of unpickling."""
    name = job.called.name if job.called else name or job.name
    identity = job.called.path if job.called else name
    seed = host.seed
    if seed is None:
        number = job.directives.first_attempt or job.attempt.attempt
        seed = random_streams.attempt_name(job.attempt.run, identity, number)
    random_streams.begin(f"{host.dag}/{identity}", (), seed)

    defined_as = job.mapped if isinstance(job, InstanceJob) else name
    task = host.load_task(job, defined_as)
    if isinstance(job, InstanceJob) and isinstance(task, Mappable):
        with host.reading_inputs():
            bind_row(task, job, host.files, host.passed)
    if job.directives.wait is not None:
        task._receive_wait(job.directives.wait)
    if seed and host.bundle.may_draw:
        random_streams.seed_from_attempt()
    return TaskAttempt(
        job=job,
        task=task,
        name=name,
        defined_as=defined_as,
        bundle=host.bundle,
        run=host.run,
        store=host.store,
        context=TaskContext(job.name if job.called else name, host.dag, job.workflow, host.run, host.node_name),
        options=task.job_options,
        is_split=isinstance(job, TaskJob) and isinstance(task, Mappable) and task.splits is not None,
        limit=task._job_limit,
        may_call=task._may_call,
        retry_on=task._retry_on,
    )


def run(attempt: TaskAttempt, host: Host) -> AttemptEnd:
    """The remaining stages, for a loaded task."""
    if attempt.is_split:
        return _split(attempt, host)
    data = bind_inputs(attempt, host)
    earlier = host.earlier_results(attempt, data)
    if earlier is not None or attempt.job.directives != NO_DIRECTIVES:
        answer = _look_up(attempt, data, earlier)
        if answer is not None:
            return answer

    arguments = (data, host.store, host.signal, attempt.context)
    execution = host.execute(attempt, data, partial(attempt.task._run_with_callbacks, *arguments))
    if execution is None:
        return MUST_RUN
    del data, arguments  # Invariant 3.
    ended = _end_of(attempt, host, execution)
    del execution
    return _save(attempt, host, ended, earlier)


def bind_inputs(attempt: TaskAttempt, host: Host) -> MultiTaskData:
    """The data that the task gets. Raises all exceptions of unpickling."""
    job = attempt.job
    task = attempt.task
    with host.reading_inputs():
        data = input_of(job, attempt.name, host.files, host.passed)
    if job.called and job.inputs and host.is_recorded and task._job_role != "builtin":
        attempt.input_digest = _input_digest(attempt, data)
    return task.bind_inputs(data) if is_callable_step(task) else data


def _split(attempt: TaskAttempt, host: Host) -> AttemptEnd:
    job = attempt.job
    task = attempt.task
    assert isinstance(job, TaskJob), job
    assert isinstance(task, Mappable), task
    if job.directives.is_unbuilt and task.job_need_functions:
        return MUST_RUN
    if host.foretells:
        task._foretells = True
    ended, split = split_of(task, replace(job, name=attempt.name), host.files)
    return host.end_split(attempt, ended, split)


def _input_digest(attempt: TaskAttempt, data: MultiTaskData) -> str:
    task = attempt.task
    row = task.row_identity if isinstance(task, Mappable) else ()
    with suppress(Exception):  # A user's __reduce__ may raise anything.
        if isinstance(task, DecoratedTask):
            return digest_of((row, task.cache_inputs(data, attempt.store)))
        return digest_of((row, task.name, to_parts(data)))
    return os.urandom(16).hex()


def _look_up(attempt: TaskAttempt, data: MultiTaskData, earlier: EarlierResults | None) -> AttemptEnd | None:
    """The end of a task that does not run now."""
    task = attempt.task
    directives = attempt.job.directives
    is_wanted = not directives.only or directives.must_run or is_asked(task, directives.only)
    found = None if earlier is None else earlier.find(data, is_wanted=is_wanted)
    if found is not None:
        lacks_outputs = found.temporary is not None and found.temporary.absent
        if lacks_outputs and directives.is_last and not is_wanted:
            return _LEFT_OUT
        return _with_digest(attempt, found) if attempt.input_digest else found
    if not is_wanted:
        return _LEFT_OUT
    if directives.is_unbuilt and (task._job_role != "builtin" or task._starts_run):
        return MUST_RUN
    if directives.is_probe:
        if is_step(task):
            return replace(MUST_RUN, temporary=lacking(task, data, attempt.store))
        return MUST_RUN
    return None


def _end_of(attempt: TaskAttempt, host: Host, execution: Execution) -> AttemptEnd:
    action = execution.action
    state = _COMPLETED
    outcome = execution.outcome
    if execution.raised is not None:
        state = State.STOPPED if isinstance(execution.raised, StopTask) else State.ABORTED
        outcome = Outcome(Cause.RAISED, format_message(execution.raised)).with_notes(outcome.notes)
    # The slices create plain strings, because a name may be of a class that extends str, such as an enumeration.
    limit = None if action.limit is None else tuple([name[:] for name in action.limit_names or ()])
    length = 0 if isinstance(attempt.job, InstanceJob) else returned_length(action.data)
    value = host.dump(attempt, action.data)
    files = attempt.task.staged_bytes or None
    return AttemptEnd(state, outcome, value, limit, files=files, dependencies=execution.record, length=length)


def _save(attempt: TaskAttempt, host: Host, ended: AttemptEnd, earlier: EarlierResults | None) -> AttemptEnd:
    if isinstance(ended.value, MovingFile):
        ended = replace(ended, value=_moved(ended.value))
    if earlier is not None and not (attempt.job.is_resumable and host.is_interrupted()):
        earlier.save(ended)
    if attempt.input_digest:
        ended = _with_digest(attempt, ended)
    return with_temporary(attempt, ended) if is_callable_step(attempt.task) else ended


def with_temporary(attempt: TaskAttempt, ended: AttemptEnd) -> AttemptEnd:
    """The end of a task that has its result, with what the owner must know of its temporary outputs."""
    task = attempt.task
    if is_step(task) and (task._temporary or attempt.job.directives.must_run):
        return replace(ended, temporary=made_by(task))
    return ended


def _with_digest(attempt: TaskAttempt, ended: AttemptEnd) -> AttemptEnd:
    return replace(ended, outcome=replace(ended.outcome, input_digest=attempt.input_digest))


def _moved(value: MovingFile) -> MemoryFile:
    value.copy.finish()
    if value.is_in_memory:
        return value
    os.fsync(value.fileno)  # After an error of the disk, the node would read other data.
    return MemoryFile(reopen(value.fileno, os.O_RDONLY), len(value))
