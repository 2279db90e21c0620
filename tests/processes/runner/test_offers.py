"""When a called task keeps the result that a retry offers."""

from types import SimpleNamespace

import pytest

from meshflow.models.task_data import MultiTaskData, TaskData
from meshflow.processes.runner.cache_client import AttemptEnd
from meshflow.processes.runner.offers import Offer
from meshflow.protocol import dependencies, wire
from meshflow.protocol.dependencies import Record, get_dependency, push_dependency, set_dependency
from meshflow.protocol.directives import NO_DIRECTIVES, Directives
from meshflow.protocol.earlier_calls import EarlierTask
from meshflow.protocol.jobs import CalledAs
from meshflow.protocol.outcome_adapter import with_outcome
from meshflow.protocol.outcomes import PLAIN
from meshflow.protocol.records import State, Value
from meshflow.protocol.requests import CreateDocument, CreateRun, GetField, PutBlob, SetFields
from meshflow.store.memory import MemoryStore
from meshflow.tasks import PythonTask
from tests.core.builders import WF, attempt, ended, workflow_record


class Retry:
    """The store of a retry, with the result of a task that has `used` these things. It is the task's client too."""

    def __init__(self, *used, at_most_once=False):
        self.store = MemoryStore()
        self.task = PythonTask("fit", print, at_most_once=at_most_once)
        self.perform(CreateRun(workflow_record(), {}))
        self.perform(CreateDocument(WF, {}))
        first = self.offer().with_digest(AttemptEnd(State.COMPLETED, PLAIN, b"", None))
        end = ended(0, value=Value(b"earlier"), dependencies=dependencies.encode(Record("", used)))
        earlier = EarlierTask("path", "", "fit", "fit", "code", with_outcome(end, first.outcome), at_most_once)
        self.perform(PutBlob(WF, "offer", wire.encode(earlier)))

    def perform(self, request):
        return self.store.perform([request])[0]

    ask = perform

    def offer(self, code="code", number=1, directives=NO_DIRECTIVES):
        job = SimpleNamespace(attempt=attempt(0), inputs=["parent"], directives=directives)
        data = MultiTaskData(dataset=TaskData({"number": number}))
        return Offer(self, job, CalledAs("fit", "path", code, "offer"), self.task, data)


@pytest.mark.parametrize(
    "change", [{"code": "edited"}, {"number": 2}, {"directives": Directives(must_run=True)}], ids=str
)
def test_a_result_is_kept_only_for_the_same_code_and_input(change):
    retry = Retry()
    assert retry.offer().answer().value == b"earlier"
    assert retry.offer(**change).answer() is None


def test_a_result_is_not_kept_if_a_value_that_it_has_read_has_changed():
    retry = Retry(get_dependency("gain", (False, None)))
    assert retry.offer().answer().value == b"earlier"
    retry.perform(SetFields(WF, "data", {"gain": 2}))
    assert retry.offer().answer() is None


def test_a_kept_task_repeats_its_writes_unless_they_were_too_large_to_record():
    retry = Retry(set_dependency("peaks", [1]), push_dependency("peaks", [2]))
    assert retry.offer().answer().value == b"earlier"
    assert retry.perform(GetField(WF, "data", "peaks")) == (True, [1, 2])
    assert Retry(set_dependency("peaks", bytes(1 << 20))).offer().answer() is None


def test_a_changed_task_with_at_most_once_aborts_the_run():
    retry = Retry(at_most_once=True)
    assert retry.offer().answer().state is State.COMPLETED
    assert retry.offer(code="edited").answer().state is State.ABORTED
