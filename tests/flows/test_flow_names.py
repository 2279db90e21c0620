"""Names in flows of flows are checked before anything starts. The numbers are those of the acceptance list, 3.3 of the
specification."""

import pickle
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from meshflow.client.resolver import prepare
from meshflow.config.config import Config
from meshflow.errors import WorkflowArgumentError, WorkflowNotFound
from meshflow.flows import (
    CompositionInvalid,
    Flow,
    FlowInvalid,
    FlowOfFlows,
    FlowRunConfig,
    MappedParameter,
    ParameterNotInFlowError,
    ParentFlowNotInFlowsError,
    SelectionFailed,
    TaskNotInFlowError,
)
from meshflow.packing.bundles import Bundle
from meshflow.protocol.graph import Submitted
from meshflow.volumes import Volume
from tests.flows.conftest import Composer, mapped

YAML = """
name: nightly
composing_flows:
  - name: acquire
  - name: reduce
    mapped_parameters:
      image:
        parent_flow_name: acquire
        parent_task_name: frame
        map_type: db
        attribute_index: [outputs, mean, 0]
"""


def test_01_an_unknown_parent_flow(composed: Composer) -> None:
    with pytest.raises(ParentFlowNotInFlowsError) as caught:
        composed("acquire", mapped("reduce", "image", "aquire", "frame"))
    assert (caught.value.flow_name, caught.value.flows) == ("aquire", ("acquire", "reduce"))
    assert all(name in str(caught.value) for name in ("'aquire'", "'acquire'", "'reduce'"))


def test_02_an_unknown_parameter(composed: Composer) -> None:
    with pytest.raises(ParameterNotInFlowError, match="'reduce' has no parameter 'picture'") as caught:
        composed("acquire", mapped("reduce", "picture", "acquire", "frame"))
    assert (caught.value.parameter_name, caught.value.flow_name) == ("picture", "reduce")


def test_03_an_unknown_task(composed: Composer) -> None:
    with pytest.raises(TaskNotInFlowError, match="'acquire' has no task 'fram'") as caught:
        composed("acquire", mapped("reduce", "image", "acquire", "fram"))
    problem = caught.value
    assert (problem.flow_name, problem.project_name, problem.task_name) == ("acquire", None, "fram")
    assert str(pickle.loads(pickle.dumps(problem))) == str(problem)


def test_04_of_several_faults_the_first_is_told(composed: Composer) -> None:
    """Parameter, parent, task; and the flows in the listed order, whatever is wrong with later ones."""
    with pytest.raises(ParameterNotInFlowError):
        composed("acquire", mapped("reduce", "picture", "aquire", "fram"))
    with pytest.raises(ParentFlowNotInFlowsError):
        composed("acquire", mapped("reduce", "image", "aquire", "fram"), mapped("check", "no", "acquire", "frame"))
    with pytest.raises(TaskNotInFlowError):
        composed(mapped("reduce", "image", "acquire", "fram"), mapped("acquire", "no", "reduce", "keep"))


def test_05_flows_are_sorted_and_must_not_wait_for_themselves(composed: Composer) -> None:
    plan = composed(mapped("reduce", "image", "acquire", "frame"), "check", "acquire").compose()
    assert [step.flow for step in plan.steps] == ["check", "acquire", "reduce"]
    with pytest.raises(CompositionInvalid, match="'reduce' would have to wait for itself"):
        composed(mapped("reduce", "image", "reduce", "keep"))
    with pytest.raises(CompositionInvalid, match=r"cycle: .*(acquire -> reduce|reduce -> acquire)"):
        composed(mapped("reduce", "image", "acquire", "frame"), mapped("acquire", "count", "reduce", "keep"))
    with pytest.raises(CompositionInvalid, match="'acquire' is listed 2 times"):
        composed("acquire", "acquire")


def test_06_the_form_of_a_mapping_is_checked() -> None:
    names = {"parent_flow_name": "a", "parent_task_name": "t"}
    assert MappedParameter.read(names, "x") == MappedParameter("a", "t", "raw")
    for wrong in ("xml", ""):
        with pytest.raises(FlowInvalid, match=f"map_type is '{wrong}', but must be one of raw, file, db"):
            MappedParameter.read({**names, "map_type": wrong}, "x")
    with pytest.raises(FlowInvalid, match="unknown key 'maptype'"):
        MappedParameter.read({**names, "maptype": "raw"}, "x")
    with pytest.raises(FlowInvalid, match=r"x\.parent_task_name is missing"):
        MappedParameter.read({"parent_flow_name": "a"}, "x")
    with pytest.raises(FlowInvalid, match="must be a mapping"):
        MappedParameter.read(3, "x")


def test_09_a_part_of_a_value_is_selected_in_either_form() -> None:
    names = {"parent_flow_name": "a", "parent_task_name": "t", "map_type": "db"}
    head = MappedParameter.read({**names, "attribute_index": ["outputs", "mean", 0]}, "x")
    seed = MappedParameter.read({**names, "attribute": "outputs", "attribute_index": ["mean", 0]}, "x")
    assert head == seed
    assert head.select({"outputs": {"mean": [5, 6]}}) == 5
    with pytest.raises(SelectionFailed, match=r"nothing at \['outputs'\]\['mean'\]; there is 'max'"):
        head.select({"outputs": {"max": 1}})
    with pytest.raises(SelectionFailed, match=r"\['outputs'\]\['mean'\]\[0\]"):
        head.select({"outputs": {"mean": "text"}})


def test_13_only_parameters_without_mapping_are_exposed(composed: Composer) -> None:
    flows = composed("acquire", mapped("reduce", "image", "acquire", "frame"))
    assert [option.name for option in flows.parameters] == ["acquire-count", "reduce-scale", "reduce-note"]
    assert flows.pack({"acquire-count": "5"}).arguments == {"acquire-count": 5, "reduce-scale": 3, "reduce-note": "-"}
    with pytest.raises(WorkflowArgumentError, match="comes from task 'frame' of flow 'acquire'"):
        flows.pack({"reduce-image": 1})
    with pytest.raises(WorkflowArgumentError, match="no parameter 'count'; it has acquire-count"):
        flows.pack({"count": 1})
    with pytest.raises(WorkflowArgumentError, match="'reduce-image'"):
        composed("reduce").pack()


def test_14_a_file_a_text_and_a_dictionary_are_the_same(config: Config, tmp_path: Path) -> None:
    path = tmp_path / "nightly.yaml"
    path.write_text(YAML)
    first = FlowOfFlows.from_yaml(YAML, config=config)
    others = [FlowOfFlows.from_yaml(source, config=config) for source in (path, str(path), first.as_dict())]
    assert others == [first] * 3
    assert others[2].compose() == first.compose()
    assert first.compose().steps[1].mapped["image"].attribute_index == ("outputs", "mean", 0)


def test_scripts_beside_the_file_are_found_from_any_folder(composed: Composer, tmp_path: Path) -> None:
    (path := tmp_path / "nightly.yaml").write_text(YAML)
    assert FlowOfFlows.from_yaml(path, config=Config()) == FlowOfFlows.from_yaml(str(path))
    (tmp_path / "acquire.py").unlink()
    with pytest.raises(WorkflowNotFound, match=f"'acquire'.*looked in {tmp_path}"):
        FlowOfFlows.from_yaml(path)


def test_what_cannot_be_read_says_where(config: Config, tmp_path: Path) -> None:
    for source, words in (
        ("name: [", "cannot be read: the document is not valid YAML: (?s:.)* line 1"),
        ("gone.yaml", "cannot be read: .* 'gone.yaml'"),
        ("name", "must be a mapping, not 'name'"),
        ({"name": "a"}, "composing_flows is None"),
        ({"name": "a", "composing_flows": [{"nam": "b"}]}, r"composing_flows\[0\] has the unknown key 'nam'"),
    ):
        with pytest.raises(FlowInvalid, match=words):
            FlowOfFlows.from_yaml(source, config=config)
    with pytest.raises(WorkflowNotFound, match="did you mean 'acquire'"):
        FlowOfFlows("a", [{"name": "aquire"}], config=config)


def test_a_project_is_a_folder(composed: Composer, tmp_path: Path) -> None:
    (tmp_path / "beamline").mkdir()
    (tmp_path / "acquire.py").rename(tmp_path / "beamline/acquire.py")
    with pytest.raises(WorkflowNotFound):
        composed("acquire")
    entry = {"name": "acquire", "project_name": "beamline"}
    more = {"parent_project_name": "beamline"}
    composed(entry, mapped("reduce", "image", "acquire", "frame", **more))
    with pytest.raises(CompositionInvalid, match="of project 'other'"):
        composed(entry, mapped("reduce", "image", "acquire", "frame", parent_project_name="other"))


def test_two_parameters_cannot_have_one_name(composed: Composer, tmp_path: Path) -> None:
    for name, parameter in (("a", "b-c"), ("a-b", "c")):
        script = f"from meshflow.models import *\nd = Dag('d', schema={{}})\np = Parameters([Option({parameter!r})])\n"
        (tmp_path / f"{name}.py").write_text(script)
    with pytest.raises(CompositionInvalid, match="the parameter 'a-b-c'"):
        composed("a", "a-b")


def test_the_queues_of_flows_are_known(composed: Composer, tmp_path: Path) -> None:
    """So that a mesh can be made that runs all of them."""
    script = tmp_path / "acquire.py"
    script.write_text(script.read_text().replace("@task\n", '@task(queue="camera")\n', 1))
    flows = composed("acquire", {"name": "reduce", "labels": ["gpu"]})
    assert flows.queues == ("workflow", "dag", "task", "gpu", "camera")


def test_a_flow_is_no_path(composed: Composer, tmp_path: Path) -> None:
    with pytest.raises(CompositionInvalid, match=r"no '\.' or '/'"):
        composed(str(tmp_path / "acquire.py"))


def test_what_follows_a_failed_flow_is_not_waited_for(composed: Composer) -> None:
    plan = composed("acquire", mapped("reduce", "image", "acquire", "frame"), "check").compose()
    assert plan.pending(ended=[], failed=["acquire"]) == ("check",)
    assert plan.pending(ended=["check"], failed=["acquire"]) == ()
    assert plan.pending(ended=["acquire"], failed=[]) == ("reduce", "check")


@pytest.mark.parametrize(
    ("make", "words"),
    [
        (lambda: Flow("judge", after="acquire"), r"Flow.after is 'acquire', but must be a list"),  # type: ignore[arg-type]
        (lambda: Flow("judge", labels="gpu"), r"Flow.labels is 'gpu', but must be a list"),  # type: ignore[arg-type]
        (lambda: Flow(3), r"Flow.name is 3"),  # type: ignore[arg-type]
        (lambda: MappedParameter("a", "t", "xml"), "map_type is 'xml', but must be one of"),  # type: ignore[arg-type]
        (lambda: MappedParameter("a", "t", attribute_index="x"), "attribute_index is 'x'"),  # type: ignore[arg-type]
        (lambda: FlowRunConfig(labels="gpu"), "FlowRunConfig.labels is 'gpu'"),  # type: ignore[arg-type]
        (lambda: Flow("a", flow_config={"env": {}}), "must be a FlowConfig"),  # type: ignore[arg-type]
        (lambda: FlowOfFlows("a", []), r"composing_flows is \[\]"),
        (lambda: FlowOfFlows("a", Flow("b")), "but must be a list of flows"),  # type: ignore[arg-type]
        (lambda: FlowOfFlows.from_yaml(None), "cannot be read: .*NoneType"),  # type: ignore[arg-type]
    ],
)
def test_what_is_wrong_in_python_is_told_like_in_a_file(make: Callable[[], object], words: str) -> None:
    with pytest.raises(FlowInvalid, match=words):
        make()


def test_a_flow_takes_mappings_as_a_file_has_them() -> None:
    mapping = {"parent_flow_name": "a", "parent_task_name": "t", "attribute_index": ["x", 1]}
    flow = Flow("b", mapped_parameters={"value": mapping})  # type: ignore[dict-item]
    assert flow.mapped_parameters == {"value": MappedParameter("a", "t", attribute_index=("x", 1))}


def test_15_a_task_that_no_flow_has_is_told_before_anything_starts(composed: Composer) -> None:
    nobody: Any = SimpleNamespace(config=None)
    with pytest.raises(TaskNotInFlowError, match="'nightly' has no task 'fram'; it has 'frame', 'nothing'"):
        composed("acquire", "reduce").run_and_return(client=nobody, task_name="fram")


def test_a_run_of_a_file_says_where_a_retry_finds_it(config: Config, tmp_path: Path) -> None:
    path = tmp_path / "nightly.yaml"
    path.write_text("name: nightly\ncomposing_flows:\n  - name: acquire\n")
    submitted = prepare(config, path, {"acquire-count": "2"}).spec.submitted
    assert submitted == Submitted(str(path), given=("acquire-count",))


def test_a_template_that_is_run_by_its_file_has_its_files_beside_it(config: Config, tmp_path: Path) -> None:
    path = tmp_path / "count.yaml"
    path.write_text(
        "workflow:\n  files: {inputs: [a.txt], outputs: [b.txt]}\n"
        "  steps: [{name: count, action: {environment: image, commands: [wc a.txt > b.txt]}}]\n"
    )
    (bundle,) = prepare(config, path, {}).dags["count"].payloads.values()
    assert Bundle(bundle).task("count").volume == Volume("default", str(tmp_path))
