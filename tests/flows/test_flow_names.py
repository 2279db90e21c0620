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


def test_01_unknown_parent_flow_raises(composed: Composer) -> None:
    with pytest.raises(ParentFlowNotInFlowsError) as caught:
        composed("acquire", mapped("reduce", "image", "aquire", "frame"))
    assert (caught.value.flow_name, caught.value.flows) == ("aquire", ("acquire", "reduce"))
    assert all(name in str(caught.value) for name in ("'aquire'", "'acquire'", "'reduce'"))


def test_02_unknown_parameter_raises(composed: Composer) -> None:
    with pytest.raises(ParameterNotInFlowError, match="'reduce' has no parameter 'picture'") as caught:
        composed("acquire", mapped("reduce", "picture", "acquire", "frame"))
    assert (caught.value.parameter_name, caught.value.flow_name) == ("picture", "reduce")


def test_03_unknown_task_raises(composed: Composer) -> None:
    with pytest.raises(TaskNotInFlowError, match="'acquire' has no task 'fram'") as caught:
        composed("acquire", mapped("reduce", "image", "acquire", "fram"))
    problem = caught.value
    assert (problem.flow_name, problem.project_name, problem.task_name) == ("acquire", None, "fram")
    assert str(pickle.loads(pickle.dumps(problem))) == str(problem)


def test_04_first_of_several_errors_is_raised(composed: Composer) -> None:
    """Parameter, parent, task; and the flows in the listed order, whatever is wrong with later ones."""
    with pytest.raises(ParameterNotInFlowError):
        composed("acquire", mapped("reduce", "picture", "aquire", "fram"))
    with pytest.raises(ParentFlowNotInFlowsError):
        composed("acquire", mapped("reduce", "image", "aquire", "fram"), mapped("check", "no", "acquire", "frame"))
    with pytest.raises(TaskNotInFlowError):
        composed(mapped("reduce", "image", "acquire", "fram"), mapped("acquire", "no", "reduce", "keep"))


def test_05_flows_are_sorted_topologically_and_cycles_are_rejected(composed: Composer) -> None:
    plan = composed(mapped("reduce", "image", "acquire", "frame"), "check", "acquire").compose()
    assert [step.flow for step in plan.steps] == ["check", "acquire", "reduce"]
    with pytest.raises(CompositionInvalid, match="'reduce' would have to wait for itself"):
        composed(mapped("reduce", "image", "reduce", "keep"))
    with pytest.raises(CompositionInvalid, match=r"cycle: .*(acquire -> reduce|reduce -> acquire)"):
        composed(mapped("reduce", "image", "acquire", "frame"), mapped("acquire", "count", "reduce", "keep"))
    with pytest.raises(CompositionInvalid, match="'acquire' is listed 2 times"):
        composed("acquire", "acquire")


def test_06_malformed_parameter_mapping_is_rejected() -> None:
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


def test_09_attribute_index_selects_part_of_value_in_both_forms() -> None:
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


def test_14_file_text_and_dict_give_equal_flows(config: Config, tmp_path: Path) -> None:
    path = tmp_path / "nightly.yaml"
    path.write_text(YAML)
    first = FlowOfFlows.from_yaml(YAML, config=config)
    others = [FlowOfFlows.from_yaml(source, config=config) for source in (path, str(path), first.as_dict())]
    assert others == [first] * 3
    assert others[2].compose() == first.compose()
    assert first.compose().steps[1].mapped["image"].attribute_index == ("outputs", "mean", 0)


def test_scripts_next_to_yaml_file_are_found_from_any_folder(composed: Composer, tmp_path: Path) -> None:
    (path := tmp_path / "nightly.yaml").write_text(YAML)
    assert FlowOfFlows.from_yaml(path, config=Config()) == FlowOfFlows.from_yaml(str(path))
    (tmp_path / "acquire.py").unlink()
    with pytest.raises(WorkflowNotFound, match=f"'acquire'.*looked in {tmp_path}"):
        FlowOfFlows.from_yaml(path)


def test_invalid_flow_document_error_names_location(config: Config, tmp_path: Path) -> None:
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


def test_project_name_selects_subfolder(composed: Composer, tmp_path: Path) -> None:
    (tmp_path / "beamline").mkdir()
    (tmp_path / "acquire.py").rename(tmp_path / "beamline/acquire.py")
    with pytest.raises(WorkflowNotFound):
        composed("acquire")
    entry = {"name": "acquire", "project_name": "beamline"}
    more = {"parent_project_name": "beamline"}
    composed(entry, mapped("reduce", "image", "acquire", "frame", **more))
    with pytest.raises(CompositionInvalid, match="of project 'other'"):
        composed(entry, mapped("reduce", "image", "acquire", "frame", parent_project_name="other"))


def test_colliding_parameter_names_are_rejected(composed: Composer, tmp_path: Path) -> None:
    for name, parameter in (("a", "b-c"), ("a-b", "c")):
        script = f"from meshflow.models import *\nd = Dag('d', schema={{}})\np = Parameters([Option({parameter!r})])\n"
        (tmp_path / f"{name}.py").write_text(script)
    with pytest.raises(CompositionInvalid, match="the parameter 'a-b-c'"):
        composed("a", "a-b")


def test_queues_include_those_of_all_flows(composed: Composer, tmp_path: Path) -> None:
    """So that a mesh can be made that runs all of them."""
    script = tmp_path / "acquire.py"
    script.write_text(script.read_text().replace("@task\n", '@task(queue="camera")\n', 1))
    flows = composed("acquire", {"name": "reduce", "labels": ["gpu"]})
    assert flows.queues == ("workflow", "dag", "task", "gpu", "camera")


def test_path_as_flow_name_is_rejected(composed: Composer, tmp_path: Path) -> None:
    with pytest.raises(CompositionInvalid, match=r"no '\.' or '/'"):
        composed(str(tmp_path / "acquire.py"))


def test_flows_downstream_of_failed_flow_are_not_pending(composed: Composer) -> None:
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
def test_python_arguments_are_validated_like_yaml(make: Callable[[], object], words: str) -> None:
    with pytest.raises(FlowInvalid, match=words):
        make()


def test_flow_accepts_mapped_parameters_as_dicts() -> None:
    mapping = {"parent_flow_name": "a", "parent_task_name": "t", "attribute_index": ["x", 1]}
    flow = Flow("b", mapped_parameters={"value": mapping})  # type: ignore[dict-item]
    assert flow.mapped_parameters == {"value": MappedParameter("a", "t", attribute_index=("x", 1))}


def test_15_unknown_result_task_raises_before_run_starts(composed: Composer) -> None:
    nobody: Any = SimpleNamespace(config=None)
    with pytest.raises(TaskNotInFlowError, match="'nightly' has no task 'fram'; it has 'frame', 'nothing'"):
        composed("acquire", "reduce").run_and_return(client=nobody, task_name="fram")


def test_run_from_file_records_path_for_retry(config: Config, tmp_path: Path) -> None:
    path = tmp_path / "nightly.yaml"
    path.write_text("name: nightly\ncomposing_flows:\n  - name: acquire\n")
    submitted = prepare(config, path, {"acquire-count": "2"}).spec.submitted
    assert submitted == Submitted(str(path), given=("acquire-count",))


def test_template_run_from_file_uses_its_folder_as_volume(config: Config, tmp_path: Path) -> None:
    path = tmp_path / "count.yaml"
    path.write_text(
        "workflow:\n  files: {inputs: [a.txt], outputs: [b.txt]}\n"
        "  steps: [{name: count, action: {environment: image, commands: [wc a.txt > b.txt]}}]\n"
    )
    (bundle,) = prepare(config, path, {}).dags["count"].payloads.values()
    assert Bundle(bundle).task("count").volume == Volume("default", str(tmp_path))
