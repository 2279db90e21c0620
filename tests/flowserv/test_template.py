"""Templates of flowserv: what runs, in which order, and what is refused before anything does."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import cloudpickle
import pytest
import yaml

from meshflow.client.resolver import find_workflows
from meshflow.config.config import Config
from meshflow.errors import MeshflowError, UsageError, WorkflowArgumentError
from meshflow.flowserv import TemplateWorkflow, from_flowserv
from meshflow.models.dag import Dag
from meshflow.models.task_data import MultiTaskData, TaskData
from meshflow.models.workflow import Workflow
from meshflow.packing.submission import pack
from meshflow.tasks import ContainerTask, FunctionTask, NotebookTask, ShellTask
from meshflow.tasks.variables import UnresolvedName
from tests.tasks.task_fakes import FakeDocument

TEXT = """
workflow:
  parameters: {greeting: "$[[greeting]]", count: "$[[count]]", kind: "$[[loud ? shout : say]]"}
  steps:
    - name: repeat
      action: {func: operator.mul, arg: words, variables: [{arg: a, var: greeting}, {arg: b, var: count}]}
    - name: tell
      action: {environment: "python:3.12", commands: ["echo $kind $words"]}
parameters:
  - {name: greeting, dtype: string, defaultValue: Hello, label: What is said}
  - {name: count, dtype: int, defaultValue: 1, range: "[1,10)"}
  - {name: loud, dtype: bool, defaultValue: false}
results: {file: out.json, schema: []}
"""
ON_HOST = {"executors": [{"name": "host", "type": "subprocess"}], "tasks": {"tell": "host"}}


class NoStop:
    """A signal of a run that nobody stops."""

    def stop_fileno(self) -> None:
        """There is none."""


def output(dag: Dag, capfd: pytest.CaptureFixture[str]) -> str:
    """What the steps print if they run one after the other, as their edges want it."""
    data = MultiTaskData(dataset=TaskData())
    spec = dag.spec()
    assert [(edge.parent, edge.child) for edge in spec.edges] == [(at, at + 1) for at in range(len(dag.tasks) - 1)]
    for task in dag.tasks:
        action = task._run(data, FakeDocument(), NoStop(), None)  # type: ignore[arg-type]
        data = action.data
    return capfd.readouterr().out.strip()


def changed(path: str, value: Any) -> Mapping[str, Any]:
    """The template with another value somewhere."""
    document = yaml.safe_load(TEXT)
    *way, last = [int(key) if key.isdecimal() else key for key in path.split("/")]
    place = document
    for key in way:
        place = place[key]
    place[last] = value
    return document  # type: ignore[no-any-return]


def test_steps_run_in_order_with_the_values_of_the_run(capfd: pytest.CaptureFixture[str]) -> None:
    greet = from_flowserv(TEXT, executors=ON_HOST)
    assert output(greet.make_dag({}), capfd) == "say Hello"
    assert (
        output(greet.make_dag({"greeting": "it's $5;", "count": "2", "loud": "true"}), capfd)
        == "shout it's $5;it's $5;"
    )


def test_31_runs_of_one_template_do_not_influence_each_other(capfd: pytest.CaptureFixture[str]) -> None:
    document = yaml.safe_load(TEXT)
    shouting = from_flowserv(
        document,
        executors={
            "executors": [{"name": "host", "type": "subprocess", "vars": {"kind": "SHOUT"}}],
            "tasks": {"tell": "host"},
        },
    )
    greet = from_flowserv(document, executors=ON_HOST)
    first, second = greet.make_dag({"greeting": "one", "loud": True}), greet.make_dag({"greeting": "two"})
    special = shouting.make_dag({"greeting": "three"})
    assert [output(dag, capfd) for dag in (second, special, first, second)] == [
        "say two",
        "SHOUT three",
        "shout one",
        "say two",
    ]
    assert output(greet.make_dag({}), capfd) == "say Hello"
    assert isinstance(from_flowserv(document).make_dag({}).tasks[1], ContainerTask)
    assert document == yaml.safe_load(TEXT)
    sent = cloudpickle.loads(cloudpickle.dumps(greet))
    document["workflow"]["steps"].clear()
    assert output(sent.make_dag({}), capfd) == output(greet.make_dag({}), capfd) == "say Hello"


def test_template_loads_as_workflow_from_script(tmp_path: Path) -> None:
    (tmp_path / "greet.yaml").write_text(TEXT)
    (tmp_path / "hello.py").write_text(
        "from pathlib import Path\nfrom meshflow.flowserv import from_flowserv\n"
        "greet = from_flowserv(Path(__file__).with_name('greet.yaml'))\n"
    )
    config = Config()
    config.load_from_dict({"workflows": [str(tmp_path)]})
    assert "hello" in [found.name for found, _ in find_workflows(config)[0]]
    workflow = Workflow.from_name("hello", directories=[tmp_path])
    assert workflow.dag_names == ("greet",)
    option = workflow.parameters[0]
    assert (option.name, option.default, option.help) == ("greeting", "Hello", "What is said")
    submission = pack(workflow, {"count": "3"})
    assert submission.arguments == {"greeting": "Hello", "count": 3, "loud": False}
    assert [task.name for task in submission.dags["greet"].spec.tasks] == ["repeat", "tell"]
    with pytest.raises(WorkflowArgumentError, match=r"'count' is '10', which is refused: it is not within \[1,10\)"):
        pack(workflow, {"count": "10"})


@pytest.mark.parametrize(
    ("path", "value", "told"),
    [
        ("workflow/parameters/greeting", "$[[greting]]", r"refers to 'greting', .* it has 'greeting', 'count', 'loud'"),
        ("workflow/parameters/kind", "to $[[loud]]", "must be all of the text"),
        ("workflow/steps/1/action/commands", ["echo $[[greeting]]"], "give the value a name in workflow.parameters"),
        ("workflow/steps/1/action/env", {}, "has 'env', which has no effect here; it may have environment, commands"),
        ("workflow/steps/1/action", {"image": "box"}, "one of the keys commands, func and notebook"),
        ("workflow/steps/1/name", "repeat", "two tasks are named 'repeat'"),
        ("workflow/steps", [], "must be a list of steps"),
        ("parameters/1/dtype", "decimal", "dtype 'decimal'; there are actor, bool"),
        ("parameters/1/defaultValue", 0, "the default of a parameter cannot be used"),
        ("parameters/1/range", "1-3", r"range '1-3', but must have one like"),
        ("parameters/1/name", "greeting", "two parameters with the name 'greeting'"),
        ("parameters/1/index", "first", "index 'first', but must have a whole number"),
        ("workflow/steps/1/action/environment", 3.12, "has the environment 3.12, but must have a text there"),
        ("postproc", {}, "has 'postproc'"),
        ("workflow/files", {"outputs": ["out.txt"]}, "has outputs, but no volume for them"),
    ],
)
def test_invalid_template_raises_before_anything_runs(path: str, value: Any, told: str) -> None:
    with pytest.raises(MeshflowError, match=told):
        from_flowserv(changed(path, value)).make_dag({})


def test_unused_template_values_warn() -> None:
    """Templates that came with flowserv have such values, so they are no error."""
    step = {"name": "tell", "action": {"environment": "box", "commands": ["echo $word"]}}
    with pytest.warns(UserWarning, match=r"workflow.parameters of template 'template' has 'wrod', .* no step uses it"):
        from_flowserv({"workflow": {"parameters": {"word": 1, "wrod": 2}, "steps": [step]}})
    with pytest.warns(UserWarning, match="parameters of template 'template' has 'loud', .* nothing refers to it"):
        from_flowserv(changed("workflow/parameters/kind", "say"))


def test_placeholder_not_produced_by_earlier_step_raises() -> None:
    with pytest.raises(UnresolvedName, match="placeholder 'later'"):
        from_flowserv(changed("workflow/steps/1/action/commands", ["echo $kind $words $later"]))


def test_arguments_are_converted_as_flowserv_does_it() -> None:
    kinds: dict[str, dict[str, Any]] = {
        "select": {"values": [{"name": "One", "value": 1}, {"name": "Two", "value": "two"}]},
        "float": {"range": "(0,]"},
        "list": {"para": {"dtype": "int"}},
        "record": {"fields": [{"name": "x", "dtype": "float"}, {"name": "ok", "dtype": "bool"}]},
        "file": {"target": "data/names.txt"},
    }
    parameters = [{"name": dtype, "dtype": dtype, **more} for dtype, more in kinds.items()]
    steps = [{"name": "step", "action": {"func": "print"}}]
    values = {dtype: f"$[[{dtype}]]" for dtype in kinds}
    template = from_flowserv({"workflow": {"steps": steps, "parameters": values}, "parameters": parameters})
    given = {"select": "1", "float": "inf", "list": "[1, '2']", "record": "{x: 1, ok: t}"}
    assert template.parameters.consolidate(given) == {
        "select": 1,
        "float": float("inf"),
        "list": [1, 2],
        "record": {"x": 1.0, "ok": True},
        "file": "data/names.txt",
    }
    typed = template.parameters.consolidate({**given, "list": "1e1,2", "float": "1e-3"})
    assert (typed["list"], typed["float"]) == ([10, 2], 0.001)
    wrong = {"select": "3", "float": 0, "list": "{a: 1}", "record": {"x": 1}}
    for name, value in wrong.items():
        with pytest.raises(
            WorkflowArgumentError, match=f"argument '{name}' is .* refused: (expected|it is not within)"
        ):
            template.parameters.consolidate({**given, name: value})


def with_actor(**more: Any) -> TemplateWorkflow:
    steps = [{"name": "make", "action": "$[[maker]]"}, {"name": "tell", "action": {"func": "print"}}]
    parameter = {"name": "maker", "dtype": "actor", **more}
    return from_flowserv({"workflow": {"steps": steps}, "parameters": [parameter]})


def test_a_step_can_be_an_argument() -> None:
    action = "{func: math.sqrt, arg: root}"
    assert [type(task) for task in with_actor().make_dag({"maker": action}).tasks] == [FunctionTask, FunctionTask]
    assert [task.name for task in with_actor(isRequired=False).make_dag({}).tasks] == ["tell"]
    with pytest.raises(WorkflowArgumentError, match="needs the arguments 'maker'"):
        with_actor()()


HELLO = """
workflow:
  files: {inputs: [code/, "$[[names]]"], outputs: [results/greetings.txt, results/analytics.json]}
  parameters: {inputfile: "$[[names]]", outputfile: results/greetings.txt}
  steps:
    - name: say_hello
      files: {inputs: ["$[[names]]", hello.ipynb], outputs: [results/greetings.txt]}
      action: {notebook: hello.ipynb, params: [inputfile, outputfile]}
    - name: analyze
      action:
        environment: python:3.12
        commands: ['$python code/analyze.py "$outputfile" results/analytics.json']
parameters:
  - {name: names, dtype: file, target: data/names.txt}
"""


def test_a_notebook_on_nbdocker_runs_in_the_image_of_its_executor() -> None:
    template = {"workflow": {"steps": [{"name": "fit", "action": {"notebook": "fit.ipynb"}}]}}
    worker: dict[str, Any] = {"name": "box", "type": "nbdocker"}
    with pytest.raises(UsageError, match="no image is built for it; give it one"):
        from_flowserv(template, executors={"executors": [worker], "tasks": {"fit": "box"}})
    worker["vars"] = {"image": "jupyter"}
    [fit] = from_flowserv(template, executors={"executors": [worker], "tasks": {"fit": "box"}}).make_dag({}).tasks
    assert isinstance(fit, NotebookTask)
    assert fit.kinds == ("nbdocker",)


@pytest.mark.parametrize(("loud", "said"), [(True, "--loud|"), (False, "")])
def test_conditional_without_else_branch_expands_to_nothing(
    loud: bool, said: str, capfd: pytest.CaptureFixture[str]
) -> None:
    document = changed("workflow/parameters/kind", "$[[loud ? --loud]]")
    document["workflow"]["steps"][1]["action"]["commands"] = ["printf '%s|' $kind $words"]
    assert output(from_flowserv(document, executors=ON_HOST)(loud=loud), capfd) == f"{said}Hello|"


def test_step_inputs_include_workflow_files_except_its_own_outputs() -> None:
    document = yaml.safe_load(HELLO)
    document["workflow"]["files"]["inputs"] += ["hello.ipynb", "results/"]
    document["workflow"]["steps"][0]["files"]["inputs"] = ["code/lib.py"]
    volumes = {"volumes": [{"name": "default", "url": "/data"}]}
    hello, analyze = from_flowserv(document, executors=volumes).make_dag({"names": "mine.txt"}).tasks
    assert hello.declared_inputs == ("code/lib.py", "code/", "mine.txt", "hello.ipynb")
    assert {"code/", "mine.txt", "results/greetings.txt"} <= {*analyze.declared_inputs}


def test_step_output_directory_covers_workflow_outputs(tmp_path: Path) -> None:
    document = yaml.safe_load(HELLO)
    document["workflow"]["steps"][1]["files"] = {"inputs": ["code/"], "outputs": ["results/"]}
    volumes = {"volumes": [{"name": "default", "url": str(tmp_path)}]}
    assert len(from_flowserv(document, executors=volumes).make_dag({}).tasks) == 2


def test_files_pass_between_steps_through_volume(tmp_path: Path) -> None:
    """The second step does not say which files it has: it gets what there is, and writes what nobody else does."""
    pytest.importorskip("fsspec")
    disk = tmp_path / "disk"
    (disk / "code").mkdir(parents=True)
    (disk / "code" / "analyze.py").write_text("import sys; open(sys.argv[2], 'w').write(open(sys.argv[1]).read() * 2)")
    pool = {
        "executors": [{"name": "host", "type": "subprocess"}],
        "tasks": {"analyze": "host"},
        "volumes": [{"name": "default", "url": str(disk)}],
    }
    hello, analyze = from_flowserv(HELLO, executors=pool).make_dag({"names": "mine.txt"}).tasks
    assert isinstance(hello, NotebookTask)
    assert isinstance(analyze, ShellTask)
    (disk / "mine.txt").write_text("Ann")
    (disk / "results").mkdir()
    (disk / "results" / "greetings.txt").write_text("Hello Ann")
    data = MultiTaskData(dataset=TaskData({"outputfile": "results/greetings.txt"}))
    analyze.run(data, FakeDocument(), NoStop(), None)  # type: ignore[arg-type]
    assert (disk / "results" / "analytics.json").read_text() == "Hello AnnHello Ann"
    with pytest.raises(UsageError, match="no volume"):
        from_flowserv(HELLO)


SHARING = """
workflow:
  files: {inputs: [raw.txt], outputs: [least.txt]}
  steps:
    - {name: sort, action: {environment: box, commands: [sort raw.txt > sorted.txt]}}
    - {name: pick, action: {environment: box, commands: [head -n 1 sorted.txt > least.txt]}}
    - {name: look, action: {environment: box, commands: [cat least.txt raw.txt > seen.txt]}}
"""


def test_steps_without_declared_files_share_them(tmp_path: Path) -> None:
    pytest.importorskip("fsspec")
    pool = {
        "executors": [{"name": "host", "type": "subprocess"}],
        "tasks": dict.fromkeys(("sort", "pick", "look"), "host"),
        "volumes": [{"name": "default", "url": str(tmp_path)}],
    }
    (tmp_path / "raw.txt").write_text("b\na\n")
    data = MultiTaskData(dataset=TaskData())
    for step in from_flowserv(SHARING, executors=pool).make_dag({}).tasks:
        step.run(data, FakeDocument(), NoStop(), None)  # type: ignore[arg-type]
    assert (tmp_path / "least.txt").read_text() == "a\n"
    assert (tmp_path / "seen.txt").read_text() == "a\nb\na\n"
    document = yaml.safe_load(SHARING)
    for step in document["workflow"]["steps"]:
        step["files"] = {"inputs": ["raw.txt"]}
    with pytest.raises(MeshflowError, match="but no step has them"):
        from_flowserv(document, executors=pool)


def test_string_defaults_are_kept_verbatim() -> None:
    written = ["1.10", "no", "007", "12:30", "2026-03-01", "1e3"]
    entries = [f"  - {{name: p{at}, dtype: string, defaultValue: {each}}}" for at, each in enumerate(written)]
    used = ", ".join(f'"$[[{name}]]"' for name in ["loud", *(f"p{at}" for at in range(len(written)))])
    steps = f"workflow: {{files: {{inputs: [{used}]}}, steps: [{{name: a, action: {{func: builtins.dict, arg: b}}}}]}}"
    switch = "  - {name: loud, dtype: bool, defaultValue: no}"
    parameters = from_flowserv("\n".join([steps, "parameters:", *entries, switch])).parameters
    assert list(parameters.consolidate({"loud": "on"}).values()) == [True, *written]
    assert parameters.consolidate({})["loud"] is False


SPELLED = """
workflow:
  parameters: {a: 2026_03_01, b: 12e3, c: [0x1F, 1.10], d: no, e: "$[[names]]", f: "$[[kind]]"}
  steps:
    - {name: tell, action: {environment: x, commands: ["echo $a $b $c $d $e $f $g $$H"]}}
    - {name: add, action: {func: operator.add, arg: b, variables: [{arg: a, var: b}, {arg: b, var: g}]}}
    - {name: again, action: {environment: x, commands: ["echo $b"]}}
parameters:
  - {name: names, dtype: list, para: {dtype: string}, defaultValue: [1e1]}
  - {name: kind, dtype: select, values: [{value: 2e2}, {value: 5}], defaultValue: 5}
"""
SPELLED_POOL = """
executors:
  - {name: host, type: subprocess, env: {H: 3.10}, vars: {g: 0x10}}
  - {name: code, type: code, vars: {g: 0x10}}
tasks: {tell: host, add: code, again: host}
"""


def test_commands_get_values_as_written_and_functions_get_numbers(capfd: pytest.CaptureFixture[str]) -> None:
    template = cloudpickle.loads(cloudpickle.dumps(from_flowserv(SPELLED, executors=SPELLED_POOL)))
    assert output(template(), capfd) == "2026_03_01 12e3 0x1F 1.10 no 1e1 5 0x10 3.10\n12016.0"
    assert " no 12e3 1_000 2e2 " in output(template(names="[12e3, 1_000]", kind="2e2"), capfd)
    assert pack(Workflow.from_function(template), {"kind": "2e2"}).arguments == {"kind": 200.0, "names": ["1e1"]}


def test_different_number_spelling_changes_fingerprint() -> None:
    def fingerprint(text: str) -> str:
        (dag,) = pack(Workflow.from_function(from_flowserv(text, executors=SPELLED_POOL)), {}).dags.values()
        return dag.spec.tasks[0].fingerprint

    assert fingerprint(SPELLED) == fingerprint(SPELLED) != fingerprint(SPELLED.replace("12e3", "12E3"))


@pytest.mark.parametrize("wrong", ["template", "executors"])
def test_an_error_names_its_file(tmp_path: Path, wrong: str) -> None:
    for name, text in (("template", TEXT), ("executors", "tasks: {}")):
        (tmp_path / f"{name}.yaml").write_text(text + "\nother: 1" * (name == wrong))
    with pytest.raises(UsageError, match=rf"^file '[^']*/{wrong}\.yaml': .*'other'"):
        from_flowserv(tmp_path / "template.yaml", executors=tmp_path / "executors.yaml")
