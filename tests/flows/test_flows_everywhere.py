"""What is the same on a local mesh and on nodes that are processes of their own. The numbers are those of the
acceptance list, 3.3 of the specification."""

import json
import textwrap
from collections.abc import Iterator
from pathlib import Path

import pytest

import meshflow
from meshflow.cli.commands.logs import _show_errors
from meshflow.client.client import Client
from meshflow.flows import (
    EmptyResultError,
    FlowFailedError,
    FlowOfFlows,
    TaskNotInFlowError,
    load_result,
    saved_results,
)
from tests.flows.conftest import Composer, mapped
from tests.patience import PATIENCE_S
from tests.skips import STRESS
from tests.system.conftest import hosts, lab, make_mesh, pair
from tests.system.real_mesh import RealMesh

__all__ = ["hosts", "lab", "make_mesh", "pair"]

pytestmark = pytest.mark.system


@pytest.fixture(scope="module", params=["local", "three nodes"])
def client(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Client]:
    """A client of either kind of mesh. Of the three nodes two run tasks, with a slot each."""
    if request.param == "local":
        with meshflow.local() as client:
            yield client
        return
    mesh = RealMesh(tmp_path_factory.mktemp("flows") / "mesh")
    try:
        for name, queues in (("home", ("workflow", "dag")), ("first", ("task",)), ("second", ("task",))):
            mesh.start(name, queues, 1)
        mesh.await_ready()
        mesh.await_nodes(3)
        yield mesh.client()
    finally:
        mesh.close()
        print(mesh.logs())


CHAIN = {
    "writing": """
        from meshflow import task, workflow
        from meshflow.volumes import Volume, save_file

        @task
        def save_text(first, second, folder):
            return save_file(first + second, "text.txt", Volume("lab", folder))

        @workflow
        def writing(folder: str, first: str = "a", second: str = "b"):
            save_text(first, second, folder)
        """,
    "storing": """
        from meshflow import task, workflow
        from meshflow.flows import save_result
        from meshflow.volumes import load_file

        @task
        def save_db_result(file_rep, *, context):
            text = load_file(file_rep)
            return save_result(context.workflow_name, inputs={"file": file_rep.sha256}, outputs={"output1": text})

        @workflow
        def storing(file_rep):
            save_db_result(file_rep)
        """,
    "comparing": """
        from meshflow import task, workflow

        @task
        def check(found, expected):
            print(repr(found))
            return found == expected

        @workflow
        def comparing(found, expected: str):
            check(found, expected)
        """,
}


@pytest.fixture
def chain(composed: Composer, tmp_path: Path) -> FlowOfFlows:
    """The three flows of 1.12: text to file, file to record, record to comparison."""
    for name, text in CHAIN.items():
        (tmp_path / f"{name}.py").write_text(textwrap.dedent(text))
    selected = {"map_type": "db", "attribute_index": ["outputs", "output1"]}
    return composed(
        "writing",
        mapped("storing", "file_rep", "writing", "save_text", map_type="file"),
        mapped("comparing", "found", "storing", "save_db_result", **selected),
    )


def given(folder: Path, expected: str = "to be or not") -> dict[str, str]:
    return {
        **{"writing-folder": str(folder), "writing-first": "to be ", "writing-second": "or not"},
        "comparing-expected": expected,
    }


def test_10_chain_of_three_flows_returns_last_result(client: Client, chain: FlowOfFlows, tmp_path: Path) -> None:
    """And a second time, when the result is there already."""
    for expected, answer in (("to be or not", True), ("to be", False)):
        parameters = given(tmp_path, expected)
        assert chain.run_and_return(parameters, client=client, task_name="check", timeout_s=PATIENCE_S) is answer


FITTING = """
from meshflow import task, workflow
from meshflow.flows import save_result
from meshflow.models import Dag
from meshflow.tasks import PythonTask

@task
def fit(count, *, context):
    print("fitted")
    return save_result(context.workflow_name, inputs={"count": count}, outputs={"mean": [count * 10.0, 7]})

@workflow
def fitting(count: int):
    fit(count)

def keep(data, store, signal, context):
    data["kept"] = save_result("keeping", inputs={}, outputs={"best": 5})

keeping = Dag("keeping")
keeping.define({PythonTask("keep", keep): None})
"""


def test_09_18_mapped_parameter_selects_from_saved_result(client: Client, composed: Composer, tmp_path: Path) -> None:
    """In both forms of the index; and it is there once, though two runs have saved it."""
    (tmp_path / "fitting.py").write_text(FITTING)
    parent = {"parent_flow_name": "fitting", "parent_task_name": "fit", "map_type": "db"}
    mappings = {
        "expected": {**parent, "attribute_index": ["outputs", "mean", 0]},
        "found": {**parent, "attribute": "outputs", "attribute_index": ["mean", 0]},
    }
    flows = composed("fitting", {"name": "check", "mapped_parameters": mappings})
    for _ in range(2):
        values = flows.run_and_return({"fitting-count": 4}, client=client, timeout_s=PATIENCE_S)
        assert values["check"] == {"judge": [40.0, 40.0]}
        assert load_result(values["fitting"]["fit"], client=client).inputs == {"count": 4}
    assert saved_results("fitting", client=client) == [values["fitting"]["fit"]]


@pytest.mark.parametrize(
    ("task", "path", "words"),
    [
        ("fit", ["outputs", "max"], r"has nothing at \['outputs'\]\['max'\]; there is 'mean'"),
        ("fit", ["output"], r"has nothing at \['output'\]; .* 'outputs'"),
        ("keep", [], "returned no saved result there"),
    ],
)
def test_09_invalid_attribute_path_fails_flow(
    client: Client, composed: Composer, tmp_path: Path, task: str, path: list[str], words: str
) -> None:
    (tmp_path / "fitting.py").write_text(FITTING)
    flows = composed("fitting", mapped("reduce", "image", "fitting", task, map_type="db", attribute_index=path))
    with pytest.raises(FlowFailedError, match=words):
        flows.run_and_return({"fitting-count": 4}, client=client, timeout_s=PATIENCE_S)


def test_09_result_reference_inside_task_data_is_resolved(client: Client, composed: Composer, tmp_path: Path) -> None:
    (tmp_path / "fitting.py").write_text(FITTING)
    path = ["kept", "outputs", "best"]
    flows = composed("fitting", mapped("reduce", "image", "fitting", "keep", map_type="db", attribute_index=path))
    values = flows.run_and_return({"fitting-count": 4}, client=client, timeout_s=PATIENCE_S)
    assert values["reduce"]["keep"]["image"] == 5


def test_14_a_registered_flow_runs_without_its_files(client: Client, chain: FlowOfFlows, tmp_path: Path) -> None:
    registered = chain.register(client=client)
    for script in tmp_path.glob("*.py"):
        script.unlink()
    again = FlowOfFlows.registered("nightly", registered.version, client=client)
    assert again == chain
    assert again.run_and_return(given(tmp_path), client=client, task_name="check", timeout_s=PATIENCE_S) is True


def test_15_results_are_selected_by_exact_task_name(client: Client, composed: Composer, tmp_path: Path) -> None:
    """One match gives the value, several a list; a None that was returned is a value, and can be mapped."""
    (tmp_path / "again.py").write_text((tmp_path / "acquire.py").read_text())
    flows = composed("acquire", "again", mapped("reduce", "image", "acquire", "nothing"))

    def result(task: str) -> object:
        return flows.run_and_return({"again-count": 3}, client=client, task_name=task, timeout_s=PATIENCE_S)

    assert result("frame") == [{"outputs": {"mean": [20, 7]}}, {"outputs": {"mean": [30, 7]}}]
    assert result("nothing") == [None, None]
    assert result("keep") == {"image": None, "scale": 3}
    with pytest.raises(EmptyResultError, match="'idle' of flow 'reduce'"):
        result("idle")
    with pytest.raises(TaskNotInFlowError, match="'fram'"):
        result("fram")


@STRESS
def test_host_with_remote_store_registers_flows_and_saves_results(
    pair: tuple[RealMesh, RealMesh], chain: FlowOfFlows, tmp_path: Path
) -> None:
    """Its tasks save, and select from, results that the other host keeps."""
    second = pair[1]
    second.write("nightly.yaml", json.dumps(chain.as_dict()))
    for script in tmp_path.glob("*.py"):
        script.rename(second.work / script.name)
    done = second.cli("register", "nightly.yaml")
    assert (done.returncode, done.stdout) == (0, "nightly@1\n"), done.stderr
    arguments = [f"{name}={value}" for name, value in given(tmp_path).items()]
    for mesh in pair:
        for script in mesh.work.glob("*"):
            script.unlink()
        done = mesh.cli("submit", "nightly", "--wait", *arguments)
        assert done.returncode == 0, done.stderr
        assert mesh.cli("logs", "comparing").stdout == "comparing:1/check | 'to be or not'\n"
    assert not list(second.folder.glob("state/**/store.sqlite")), "the second host has no store"


BREAKING = """
from meshflow import task, workflow

@task
def verdict():
    print("the limit is -1")
    raise ValueError("negative")

@workflow
def breaking():
    verdict()
"""


def test_a_failed_flow_is_explained_by_its_failed_task(
    client: Client, composed: Composer, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "breaking.py").write_text(BREAKING)
    with pytest.raises(FlowFailedError):
        composed("breaking").run_and_return({}, client=client, timeout_s=PATIENCE_S)
    run = client.run("nightly")
    for task in (None, "breaking", "verdict", "breaking/verdict"):
        _show_errors(run, task, None, "text")
        for text in ("\n".join(run.explain(task).lines()), capsys.readouterr().out):
            assert ('raise ValueError("negative")' in text, "| the limit is -1" in text) == (True, True), text
