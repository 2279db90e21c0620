"""Packing a workflow: what is in a submission, and that everything wrong is found here."""

import threading
import time
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

import meshflow
from meshflow.errors import (
    DataStoreValueError,
    DirectedAcyclicGraphUndefined,
    PickleFailed,
    WorkflowArgumentError,
    WorkflowDefinitionError,
)
from meshflow.fingerprints.fingerprint import Fingerprints
from meshflow.models.workflow import Workflow
from meshflow.packing.bundles import load_task
from meshflow.packing.submission import pack
from meshflow.pickling.pickler import loads
from meshflow.protocol.graph import Edge, WorkflowSpec
from meshflow.protocol.requests import Pickled
from tests.models.conftest import WriteScript

HEAD = "from meshflow.models import BaseTask, Dag, Option, Parameters\n"

Load = Callable[..., Workflow]


@pytest.fixture
def load(write_script: WriteScript, tmp_path: Path) -> Load:
    """A workflow from the text of a script."""

    def loaded(text: str, **arguments: Any) -> Workflow:
        write_script("flow.py", HEAD + text)
        return Workflow.from_name("flow", directories=[tmp_path], arguments=arguments)

    return loaded


@pytest.mark.slow
def test_environment_set_by_program_is_packed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("BEAM", "on")  # As `load_dotenv()` does.

    @meshflow.workflow
    def survey() -> None:
        meshflow.task(lambda: None)()

    (bundle,) = pack(Workflow.from_function(survey)).dags["survey"].payloads.values()
    _, _, content = loads(bundle)
    assert content[""]["BEAM"] == "on"


def test_a_submission_describes_workflow_and_dags(load: Load) -> None:
    workflow = load(
        "a, b, c = (BaseTask(name) for name in 'abc')\n"
        "main = Dag('main')\nmain.define({a: {b: 'slot'}})\n"
        "sub = Dag('sub', autostart=False, queue='q')\nsub.define({c: None})\n"
    )
    submission = pack(workflow)
    assert submission.spec.imported == ("0/flow.py",)
    spec = replace(submission.spec, submitted=None, imported=None)
    assert spec == WorkflowSpec("flow", "workflow", ("main", "sub"), ("main",), ("dag", "q"), True)
    assert list(submission.dags) == ["main", "sub"]
    main = submission.dags["main"]
    assert [task.name for task in main.spec.tasks] == ["a", "b"]
    assert main.spec.edges == (Edge(0, 1, "slot"),)
    for task in main.spec.tasks:
        assert load_task(main.payloads[task.payload], task.name).name == task.name
    assert set(main.payloads) == {task.payload for task in main.spec.tasks}
    assert submission.arguments == {}


def test_queue_and_clear_data_store_are_packed(load: Load) -> None:
    workflow = load("")
    submission = pack(Workflow(queue="q", clear_data_store=False))
    assert (submission.spec.queue, submission.spec.clear_data_store) == ("q", False)
    assert (pack(workflow).spec.dags, pack(workflow).dags) == ((), {})


def test_keep_data_persists_results_of_all_tasks(load: Load) -> None:
    workflow = load("d = Dag('d')\nd.define({BaseTask('a'): BaseTask('b', persist=True)})")
    assert [task.persist for task in pack(workflow).dags["d"].spec.tasks] == [False, True]
    workflow._clear_data_store = False
    assert [task.persist for task in pack(workflow).dags["d"].spec.tasks] == [True, True]


def test_arguments_are_converted_completed_and_encoded(load: Load) -> None:
    text = "p = Parameters([Option('n', type=int), Option('x', default='1', type=float), Option('none', default='')])"
    workflow = load(text, n="5", more=(1, 2))
    arguments = pack(workflow).arguments
    assert isinstance(arguments.pop("more"), Pickled)
    assert arguments == {"n": 5, "x": 1.0, "none": ""}
    assert pack(workflow, {"n": "6"}).arguments == {"n": 6, "x": 1.0, "none": ""}


def test_dotted_argument_name_becomes_nested_document_key(load: Load) -> None:
    workflow = load("p = Parameters([Option('sample.name', default='gold')])\nd = Dag('d', schema={})")
    assert pack(workflow).arguments == {"sample": {"name": "gold"}}
    assert pack(workflow, {"sample.name": "silver", "beam.energy": 12}).arguments == {
        "sample": {"name": "silver"},
        "beam": {"energy": 12},
    }


def test_script_with_only_workflow_functions_rejects_undeclared_arguments(load: Load) -> None:
    function = "from datetime import date\nfrom meshflow import workflow\n@workflow\ndef scan(day: date): pass\n"
    assert pack(load(function, day="2026-03-01")).arguments == {"day": "2026-03-01"}
    with pytest.raises(WorkflowArgumentError, match="'flow' has no parameter 'days'; did you mean 'day'"):
        pack(load(function, day="2026-03-01"), {"days": "2026-03-01"})
    by_hand = load(f"{function}d = Dag('d', schema={{BaseTask('a'): None}})", day="2026-03-01", more=1)
    assert pack(by_hand).arguments == {"day": "2026-03-01", "more": 1}


def test_arguments_that_are_missing_or_wrong_are_refused(load: Load) -> None:
    workflow = load("p = Parameters([Option('n', type=int)])", n=1)
    with pytest.raises(WorkflowArgumentError, match="'flow' needs the arguments 'n'"):
        pack(workflow, {})
    with pytest.raises(WorkflowArgumentError, match="argument 'n' is 'x', which is not of type int"):
        pack(workflow, {"n": "x"})
    with pytest.raises(WorkflowArgumentError, match=r"'a..b' is no name for an argument"):
        pack(workflow, {"n": 1, "a..b": 2})
    with pytest.raises(DataStoreValueError, match="'lock'"):
        pack(workflow, {"n": 1, "lock": threading.Lock()})


def test_pack_rejects_cycle_that_skipped_validation(load: Load) -> None:
    workflow = load("a = BaseTask('a')\nd = Dag('d')\nd.define({a: a}, validate=False)")
    with pytest.raises(WorkflowDefinitionError, match=r"dag 'd' of workflow 'flow' cannot be run: .*: a -> a"):
        pack(workflow)


def test_pack_rejects_duplicate_task_names_that_skipped_validation(load: Load) -> None:
    workflow = load("d = Dag('d', schema={BaseTask('a'): BaseTask('a')})")
    with pytest.raises(WorkflowDefinitionError, match="two tasks are named 'a'"):
        pack(workflow)


def test_pack_rejects_dag_without_schema(load: Load) -> None:
    with pytest.raises(DirectedAcyclicGraphUndefined, match="dag 'd' has no schema"):
        pack(load("d = Dag('d')"))


def test_unpicklable_task_error_names_task(load: Load) -> None:
    workflow = load(
        "import threading\nlock = threading.Lock()\ndef init(*_):\n    lock.acquire()\n"
        "d = Dag('d')\nd.define({BaseTask('good'): BaseTask('bad', callback_init=init)})"
    )
    with pytest.raises(
        PickleFailed, match="task 'bad' cannot be pickled: its callback_init: init uses 'lock': TypeError"
    ):
        pack(workflow)
    with pytest.raises(PickleFailed, match=r"task 'good' cannot be pickled: it takes .* limit of 10"):
        pack(workflow, max_bytes=10)


def test_task_over_message_size_limit_is_rejected_if_its_data_must_stay_in_it(load: Load) -> None:
    workflow = load(
        "table = bytes(40_000_000)\ndef init(*_):\n    len(table)\n"
        "d = Dag('d')\nd.define({BaseTask('large', callback_init=init): None})"
    )
    with pytest.raises(
        PickleFailed, match=r"task 'large' cannot be pickled: it takes 400\d+ bytes, more than the limit"
    ):
        pack(workflow).without_data()


def test_ten_thousand_tasks_are_packed_in_well_under_a_second(load: Load) -> None:
    workflow = load(
        "def work(data, store, signal, context):\n    data['x'] = 1\n"
        "first, last = BaseTask('first'), BaseTask('last')\n"
        "tasks = [BaseTask(f't{index}', callback_init=work) for index in range(10_000)]\n"
        "d = Dag('d')\nd.define({first: tasks, **dict.fromkeys(tasks, last)})"
    )
    started = time.process_time()
    submission = pack(workflow)
    assert time.process_time() - started < 1.0
    assert len(submission.dags["d"].spec.tasks) == 10_002


def test_only_changed_tasks_are_fingerprinted_again(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "optics.py").write_text("gain = 1")
    (script := tmp_path / "scan.py").write_text(
        "import optics\nfrom meshflow import task, workflow\n@task\ndef one(n): return n\n"
        "@task\ndef two(n): return optics.gain\n@workflow\ndef scan(n: int): two(one(n))"
    )
    seen, plain = [], Fingerprints.of
    monkeypatch.setattr(Fingerprints, "of", lambda self, task: seen.append(task.name) or plain(self, task))

    def fingerprints(n: int) -> list[str]:
        packed = pack(Workflow.from_name(str(script), arguments={"n": n}))
        return [task.fingerprint for task in packed.dags["scan"].spec.tasks]

    first, same, other = fingerprints(1), fingerprints(1), fingerprints(2)
    (tmp_path / "optics.py").write_text("gain = 22")
    edited = fingerprints(1)
    assert seen == ["one", "two", "one", "one", "two"]
    assert first == same == [edited[0], other[1]]
    assert other[0] != first[0]
    assert edited[1] != first[1]
