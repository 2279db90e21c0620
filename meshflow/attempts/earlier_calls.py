"""A source of earlier results: what a retry offers to a called task (`core/retry/call_offers.py`)."""

from meshflow.attempts.attempt import AttemptEnd, TaskAttempt
from meshflow.attempts.reuse import Apply, Candidate
from meshflow.attempts.run_client import RunClient
from meshflow.dependencies.check import View, trusted
from meshflow.models import task_notes
from meshflow.models.task_data import MultiTaskData
from meshflow.pickling import run_data
from meshflow.protocol import dependencies, wire
from meshflow.protocol.earlier_calls import EarlierTask
from meshflow.protocol.jobs import CalledAs
from meshflow.protocol.outcome_adapter import read_outcome
from meshflow.protocol.outcomes import Cause, Note, Outcome, Topic
from meshflow.protocol.records import State, Value
from meshflow.protocol.requests import GetBlob
from meshflow.protocol.structs import Struct
from meshflow.system.memory_file import MemoryFile

REPEAT_ADVICE = "to run it again, retry with --rerun-at-most-once (in Python rerun_at_most_once=True)"
UNDONE = (
    "it must run, but its caller's clean-up may have undone the kept calls before it; retry this run to repeat all "
    "calls of that caller (for all callers with its name at once, add --again and that name)"
)


class _CallKey(Struct):
    code: str
    input_digest: str

    def difference(self, now: "_CallKey") -> str:
        if not self.code:
            return "another run may have used its instrument"
        if not now.code:
            return "it cleans up after a repeated call"
        if self.code != now.code:
            return "its code has changed"
        return "" if self.input_digest == now.input_digest else "its inputs have changed"


class Offer:
    """What the retried run knows of the task with this path."""

    def __init__(self, attempt: TaskAttempt, called: CalledAs, client: RunClient) -> None:
        found = client.ask(GetBlob(attempt.run, called.offer))
        self._attempt = attempt
        self._key = _CallKey(called.code, attempt.input_digest)
        self._earlier = wire.decode(EarlierTask, found) if isinstance(found, bytes) else None
        self._follows_cleanup = called.lacks_setup
        self._lacks_setup = called.lacks_setup if self._earlier is None else bool(self._earlier.undone_by)
        self.is_requested = self._earlier is not None and self._earlier.is_forced
        """Whether the user wants the task to run again."""

    def candidate(self, data: MultiTaskData, view: View) -> Candidate | None:
        """Its result."""
        if self._earlier is None or self._earlier.end is None:
            return None
        end = self._earlier.end
        outcome = read_outcome(end)

        def load() -> Apply | None:
            value = _content(end.value)
            if value is None:
                return None
            return lambda: AttemptEnd(end.state, outcome, value, None, dependencies=end.dependencies, error=end.error)

        return Candidate(
            dependencies=dependencies.decode(end.dependencies).dependencies,
            view=view._replace(stream=trusted),  # Seeded random numbers follow from the path and the code.
            load=load,
            keys=(_CallKey(self._earlier.code, outcome.input_digest), self._key),
        )

    def warn_of_repetition(self, change: str) -> None:
        """The task runs again for this change. Only a step is known to have no other effects than its outputs."""
        end = None if self._earlier is None else self._earlier.end
        if end is None or end.state is not State.COMPLETED or self._attempt.task.has_files:
            return
        name = self._attempt.defined_as
        if self._follows_cleanup:  # Only a caller comes this far.
            change += "; its own code has run after its caller's clean-up"
        task_notes.add(Note(Topic.REPEATED_CALLS, f"{name!r} ({change})", name))

    def refusal(self) -> AttemptEnd | None:
        """The end of a task that must not run again. It aborts the run, because a caller could catch a failure."""
        if self._lacks_setup:
            return AttemptEnd(State.ABORTED, Outcome(Cause.DECLINED, UNDONE), b"", None)
        if self._earlier is None or not (self._earlier.is_unrepeatable and self._attempt.options.at_most_once):
            return None
        why = f"it has at_most_once, may have run before the retry, and has no result that holds; {REPEAT_ADVICE}"
        return AttemptEnd(State.ABORTED, Outcome(Cause.DECLINED, why), b"", None)


def _content(value: Value) -> bytes | MemoryFile | None:
    if not value.blob:
        return value.inline
    found = run_data.fetch_for_task and run_data.fetch_for_task(value.blob, value.size_bytes)
    return found if isinstance(found, MemoryFile) else None
