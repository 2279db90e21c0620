"""What the first task of a scheduled run stores, and which variables it gets."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from meshflow.client.load_task import LOADER, LoadTask, with_loader
from meshflow.config.config import Config
from meshflow.errors import WorkflowError
from meshflow.flows.shipped_flow import ShippedFlow
from meshflow.interpreter.variable_reads import record_variable_reads
from meshflow.models.workflow import Workflow
from meshflow.packing.bundles import load_task
from meshflow.packing.submission import Submission, pack
from meshflow.protocol import wire
from meshflow.protocol.profile import profile_of
from meshflow.protocol.requests import GetBlob, GetField
from meshflow.protocol.software import Role
from meshflow.session.runs.session import Session
from meshflow.store.memory import MemoryStore
from tests.client.store_mesh import StoreMesh

SCRIPT = """
import os, uuid
from meshflow import task, workflow

ALL = dict(os.environ), os.environ.copy(), {**os.environ}
SOME = os.getenv("BEAM"), "ABSENT" in os.environ, os.path.expandvars("$SAMPLE/a")

@task
def echo(value):
    return os.environ["SECRET"]

@workflow
def stamp(label: str = uuid.uuid4().hex):
    echo(uuid.uuid4())
"""


def loaded(folder: Path, text: str = SCRIPT) -> Workflow:
    (folder / "stamp.py").write_text(text)
    return Workflow.from_name(str(folder / "stamp.py"))


def loader_of(submission: Submission) -> LoadTask:
    (bundle,) = submission.dags[LOADER].payloads.values()
    task: LoadTask = load_task(bundle, LOADER)
    return task


@pytest.fixture
def client() -> Iterator[Session]:
    with Session(Config(), mesh=StoreMesh(MemoryStore())) as session:
        yield session


def test_of_several_attempts_only_the_first_one_defines_the_run(tmp_path: Path, client: Session) -> None:
    scheduled = with_loader(pack(loaded(tmp_path)), {})
    run = client.submit_packed(scheduled, node_folder=True).id  # Then the dags are stored as they were packed.
    first, late = pack(loaded(tmp_path)), pack(loaded(tmp_path))
    assert client.ask(GetBlob(run, "dag/stamp")) is None, "no run can use what `schedule add` has made"
    for made in (first, late):
        loader_of(scheduled)._store(client, run, made)
    assert client.ask(GetBlob(run, "dag/stamp")) == wire.encode(first.dags["stamp"])
    assert client.ask(GetField(run, "data", "label")) == (True, first.arguments["label"])
    assert [record.run for record in client.runs()] == [run]


def test_load_fails_if_script_now_defines_different_dags(tmp_path: Path, client: Session) -> None:
    scheduled = with_loader(pack(loaded(tmp_path)), {})
    run = client.submit_packed(scheduled).id
    other = pack(loaded(tmp_path, SCRIPT.replace("def stamp", "def other")))
    with pytest.raises(WorkflowError, match=r"now has the dags .*other"):
        loader_of(scheduled)._store(client, run, other)


def test_the_function_of_a_registered_flow_is_called_again(tmp_path: Path) -> None:
    loader = loader_of(with_loader(ShippedFlow.of(loaded(tmp_path)).pack({}), {}))
    assert loader._pack().dags != loader._pack().dags


def test_only_environment_variables_read_by_script_are_recorded(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("BEAM", "SAMPLE", "SECRET"):
        monkeypatch.setenv(name, name.lower())
    plain = type(os.environ).__getitem__
    with record_variable_reads() as variables:
        pack(loaded(tmp_path))
    assert variables == {"BEAM": "beam", "ABSENT": None, "SAMPLE": "sample"}
    assert type(os.environ).__getitem__ is plain


@pytest.mark.parametrize("deferred", [(), ("label",)])
def test_loader_needs_the_packages_that_the_script_imports(tmp_path: Path, deferred: tuple[str, ...]) -> None:
    packed = pack(loaded(tmp_path, f"import pluggy\n{SCRIPT}"), deferred=deferred)
    software = profile_of(with_loader(packed, {}, deferred).dags[LOADER].spec.profile).software
    assert software is not None
    assert "pluggy" in [each.name for each in software.packages if each.role is Role.NEEDED]
