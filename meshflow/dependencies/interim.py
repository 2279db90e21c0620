"""What the running task has used so far. A step asks before it publishes its outputs, when its recording goes on."""

from collections.abc import Sequence

from meshflow.dependencies.observer import observer
from meshflow.protocol.dependencies import Dependency, decode


def dependencies_so_far() -> Sequence[Dependency]:
    """As in the record at the end of the task."""
    with observer.resumed():
        recording = observer.recording
        failed_lookups()
        recording.events += observer._fork_events()
        if recording.has_programs or observer._compiled.are_loaded():
            observer._handle(observer._record_path_constants, ())
        sent_count = recording.flushed_count
        recording.flushed_count = 0
        record = observer.flush()
        recording.flushed_count = sent_count
    return decode(record).dependencies


def failed_lookups() -> Sequence[str]:
    """The absolute paths at which traced programs, and the Python code of a step, have found nothing."""
    trace = observer._trace
    with observer.resumed():
        if trace is not None:
            observer._handle(lambda *_: trace.collect(), ())
        return [*(() if trace is None else trace.missing), *observer.recording.step_lookups]


def missed_removals() -> Sequence[str]:
    """The absolute paths in its working folder that the Python code of a step has tried to remove in vain."""
    with observer.resumed():
        return tuple(observer.recording.missed_removals)


def step_writes() -> Sequence[str]:
    """The absolute paths in its working folder that the Python code of a step is known to have written."""
    with observer.resumed():
        return [*observer.recording.step_writes]
