"""What a reference to a workflow means."""

import pickle
from pathlib import Path

import pytest

from meshflow import workflow
from meshflow.client.resolver import Composition, Function, Loaded, Registered, Script, Template, prepare, resolve
from meshflow.config import document
from meshflow.config.config import Config
from meshflow.errors import WorkflowNotFound
from meshflow.flows import FlowInvalid
from meshflow.models import Workflow
from meshflow.packing.bundles import Bundle

FILES = {
    "scan.py": "raise SystemExit('resolving imports nothing')",
    "beam/align.py": "",
    "survey.yaml": "name: survey\ncomposing_flows: [{name: simple}]",
    "greet.yml": "workflow: {steps: [{name: say, action: {environment: debian, commands: [echo hello]}}]}",
    "cut.yaml": "name: [",
}


@pytest.fixture(autouse=True)
def files(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name, text in FILES.items():
        Path(name).parent.mkdir(exist_ok=True)
        Path(name).write_text(text)


@pytest.mark.parametrize(
    ("reference", "file", "dotted"),
    [
        ("scan", "scan.py", ""),
        ("scan.py", "scan.py", ""),
        (Path("beam/align.py"), "beam/align.py", ""),
        ("beam.align", "beam/align.py", "beam.align"),
    ],
)
def test_names_and_paths_resolve_to_scripts(reference, file, dotted):
    found = resolve(reference, Config())
    assert isinstance(found, Script)
    assert (found.path.resolve(), found.dotted) == (Path(file).resolve(), dotted)


def test_objects_resolve_to_themselves():
    function, loaded = workflow(lambda: None), Workflow()
    assert (resolve(function, Config()), resolve(loaded, Config())) == (Function(function), Loaded(loaded))


@pytest.mark.parametrize(("reference", "name", "version"), [("scna", "scna", None), ("scan@2", "scan", 2)])
def test_name_without_script_resolves_to_registered_flow(reference, name, version):
    found = resolve(reference, Config())
    assert isinstance(found, Registered)
    assert (found.name, found.version) == (name, version)
    with pytest.raises(WorkflowNotFound, match="names a registered workflow" if version else "did you mean 'scan'"):
        prepare(Config(), reference, {})


@pytest.mark.parametrize(
    ("reference", "error"),
    [
        ("gone.py", WorkflowNotFound),
        (Path("gone"), WorkflowNotFound),
        ("gone.yaml", FlowInvalid),
        ("gone.yaml", WorkflowNotFound),
        ("cut.yaml", FlowInvalid),
    ],
)
def test_missing_or_broken_file_is_never_taken_for_a_registered_name(reference, error):
    with pytest.raises(error, match=str(reference)):
        resolve(reference, Config())


@pytest.mark.parametrize(("name", "kind"), [("survey.yaml", Composition), ("greet.yml", Template)])
def test_yaml_file_is_parsed_once(name, kind, monkeypatch):
    config, parsed, load = Config(), [], document.load_yaml
    assert isinstance(resolve(name, config), kind)
    monkeypatch.setattr(document, "load_yaml", lambda text, *more: parsed.append(text) or load(text, *more))
    assert prepare(config, name, {}).spec.name == Path(name).stem
    assert parsed == [FILES[name]]


def template_with(function):
    Path("lab/fitting").mkdir(parents=True)
    Path("lab/lab_units.py").write_text("def scaled(value):\n    return 6 * value")
    Path("lab/broken.py").write_text("import what_only_nodes_have")
    for module in ("peaks.py", "fitting/__init__.py", "fitting/gauss.py"):
        Path("lab", module).write_text("from lab_units import scaled\ndef fit():\n    return scaled(7)")
    Path("lab/fit.yaml").write_text(f"workflow: {{steps: [{{name: fit, action: {{func: '{function}'}}}}]}}")
    (dag,) = prepare(Config(), "lab/fit.yaml", {}).dags.values()
    return Bundle(dag.payloads[dag.spec.tasks[0].payload]).task("fit")._func


@pytest.mark.parametrize("function", ["peaks.fit", "peaks:fit", "fitting.fit", "fitting.gauss.fit"])
def test_function_beside_a_template_is_sent_with_its_step(function):
    assert template_with(function)() == 42


def test_function_that_cannot_be_imported_beside_a_template_is_left_to_the_nodes():
    with pytest.warns(UserWarning, match="'broken.fit' must be installed on the nodes.*what_only_nodes_have"):
        assert template_with("broken.fit") == "broken.fit"


def test_flow_that_names_a_yaml_file_is_refused_as_such():
    Path("outer.yaml").write_text("name: outer\ncomposing_flows: [{name: survey.yaml}]")
    with pytest.raises(WorkflowNotFound, match=r"'survey\.yaml' is a YAML file, where a Python script is needed"):
        prepare(Config(), "outer.yaml", {})


def test_unchanged_local_module_has_values_that_a_node_of_0_1_0_can_unpickle():
    Path("lab_tools.py").write_text("gain = 2")
    Path("uses.py").write_text("import lab_tools")
    by_module = pickle.loads(prepare(Config(), "uses", {}).origin.changes)
    assert {name: pickle.loads(each) for name, each in by_module.items()} == {"lab_tools": {}}
