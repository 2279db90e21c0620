"""A source of earlier results: in a retry, the instances of a map whose list has changed (`core/retry/elements.py`)."""

from meshflow.attempts.attempt import AttemptEnd, TaskAttempt
from meshflow.attempts.cache import adapted
from meshflow.attempts.reuse import Apply, Candidate
from meshflow.attempts.run_client import RunClient
from meshflow.dependencies.check import View
from meshflow.fingerprints.digest import digest_of
from meshflow.ids import dag_run_name
from meshflow.models.task_data import MultiTaskData
from meshflow.protocol import dependencies, wire
from meshflow.protocol.keys import reuse_key
from meshflow.protocol.outcome_adapter import read_outcome
from meshflow.protocol.records import TaskEnded
from meshflow.protocol.requests import GetBlob
from meshflow.system.memory_file import write_memory_file
from meshflow.tasks.mapping import Mappable
from meshflow.tasks.step import Step


def row_candidate(attempt: TaskAttempt, client: RunClient, data: MultiTaskData, view: View) -> Candidate | None:
    """The result that an instance with this row had in the run that is retried."""
    task = attempt.task
    assert isinstance(task, Mappable), task
    key = reuse_key(dag_run_name(attempt.job.attempt.run), attempt.defined_as, digest_of(task.row_identity))
    found = client.ask(GetBlob(attempt.run, key))
    if not isinstance(found, bytes):
        return None
    end = wire.decode(TaskEnded, found)

    def load() -> Apply | None:
        stored = client.ask(GetBlob(attempt.run, end.value.blob)) if end.value.blob else end.value.inline
        if not isinstance(stored, bytes):
            return None
        if isinstance(task, Step) and task.has_declared_inputs_only:  # The instance may have another number.
            task.files(data, attempt.store)
        value = write_memory_file([stored]) if end.value.blob else stored
        ended = AttemptEnd(end.state, read_outcome(end), value, end.limit, dependencies=end.dependencies)
        return adapted(attempt, data, ended)

    return Candidate(dependencies=dependencies.decode(end.dependencies).dependencies, view=view, load=load)
