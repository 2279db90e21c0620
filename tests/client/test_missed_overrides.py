"""Code that reads the file of `--params` itself never misses an override silently."""

import json
from pathlib import Path

import pytest

from meshflow.client.argument_sources import RetryArguments, layers_of, with_sources
from meshflow.client.file_mentions import _may_read
from meshflow.config.parameter_files import CommandArguments
from meshflow.errors import UsageError
from meshflow.models.workflow import Workflow
from meshflow.packing.submission import Submission, pack
from tests.volumes.test_project_scripts import CELL, NOTEBOOK, write

FILES = {
    "config/config.yaml": "width: 1\nfit: {n: 2, m: [1, 2]}\n",
    "scripts/load.py": "print(open('config/config.yaml').read())",
    "scripts/indirect.py": "import load",
    "scripts/load.R": "yaml::read_yaml(file.path('config', 'config.yaml'))",
    "scripts/plain.sh": "# It needs no config/config.yaml\necho",
    "scripts/listed.py": "import os\nfor name in os.listdir('config'):\n    open(os.path.join('config', name))",
    "scripts/parsed.py": "import sys, yaml\nyaml.safe_load(open(input()))",
    "scripts/percent.py": "import sys\nopen('config/%s.yaml' % sys.argv[1])",
    "scripts/suffix.py": "import sys\nopen(sys.argv[1] + '.yaml')",
    "scripts/variable.py": "import os\nopen(os.environ['SETTINGS'])",
    "scripts/parts.sh": 'cat "$1/$2.yaml"',
    "load.ipynb": json.dumps(NOTEBOOK | {"cells": [CELL | {"source": "open('config/config.yaml')"}]}),
    "workflow/settings.py": "def load():\n    return open('config/config.yaml').read()",
}
FLOW = '''"""Usage: meshflow run workflow/flow.py --params config/config.yaml"""
from pathlib import Path
from meshflow import NotebookTask, ShellTask, read_params, task, workflow
{top}
@workflow
def flow(width: int = 0, fit: dict = {{}}, other: str = ""):
    {body}
'''
COMPUTING = ("listed", "parsed", "percent", "suffix", "variable")
DECLARED = "ShellTask('s', 'cat config/config.yaml > out', inputs=['config/config.yaml'], outputs=['out'])()"


@pytest.fixture(autouse=True)
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write(tmp_path, FILES)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SETTINGS", "config/config.yaml")


def submit(body: str, typed: dict[str, str], top: str = "") -> Submission:
    Path("workflow/flow.py").write_text(FLOW.format(top=top, body=body))
    arguments = CommandArguments([("", "config/config.yaml")], typed)
    return with_sources(pack(Workflow.from_name("workflow/flow.py"), arguments), layers_of(arguments))


@pytest.mark.parametrize(
    ("top", "body"),
    [
        ("", "ShellTask('s', 'python scripts/load.py > out')()"),
        ("", "ShellTask('s', 'python scripts/indirect.py')()"),
        ("", "ShellTask('s', 'Rscript scripts/load.R')()"),
        ("", "ShellTask('s', 'cat config/*.yaml > out', outputs=['out'])()"),
        ("", "ShellTask('s', 'cat config/$name.yaml')(name='config')"),
        ("", "ShellTask('s', 'cat $$folder/$$name.yaml')()"),
        ("", "ShellTask('s', 'cat $$SETTINGS', inherit=['SETTINGS'])()"),
        ("", "ShellTask('s', 'cd config && cat *')()"),
        ("", "ShellTask('s', 'sh scripts/parts.sh')()"),
        *(("", f"ShellTask('s', 'python scripts/{name}.py')()") for name in COMPUTING),
        ("", "NotebookTask('s', 'load.ipynb')()"),
        ("@task\ndef read():\n    return open('config/config.yaml').read()", "read()"),
        ("@task\ndef read(name):\n    return open(f'config/{name}.yaml').read()", "read('config')"),
        ("@task\ndef read():\n    import settings\n    return settings.load()", "read()"),
        ("TEXT = (Path('config') / 'config.yaml').read_text()", "task(len)(TEXT)"),
    ],
)
def test_code_that_names_the_file_gets_a_warning(caplog, top, body):
    submit(body, {"other": "a", "width": "1"}, top)
    assert not caplog.messages
    submit(body, {"width": "5"}, top)
    (warning,) = caplog.messages
    assert "override of width" in warning


@pytest.mark.parametrize("text", ["config/config.yaml", "config"])
def test_an_argument_that_names_the_file_gets_a_warning(caplog, text):
    submit("task(len)(other)", {"width": "5", "other": text})
    assert "override of width" in caplog.text


@pytest.mark.parametrize(
    ("top", "body"),
    [
        ("", "ShellTask('s', 'sh scripts/plain.sh *')()"),
        ("", "ShellTask('s', 'cat results/*.yaml results/config.yaml')()"),
        ("def main():\n    flow.submit(read_params('config/config.yaml'))", "task(abs)(width)"),
    ],
)
def test_other_code_gets_none(caplog, top, body):
    submit(body, {"width": "5"}, top)
    assert not caplog.messages


@pytest.mark.parametrize("typed", [{"width": "1"}, {"width": "01"}, {"fit.n": "2"}, {"fit.m": "[1,2]"}])
def test_the_value_of_the_file_is_no_override(caplog, typed):
    first = submit(DECLARED, typed)
    again = RetryArguments(first.spec.submitted, first.spec.argument_sources, first.arguments.__getitem__, {})
    with_sources(pack(Workflow.from_name("workflow/flow.py"), again.given), again.layers)
    assert not caplog.messages


@pytest.mark.parametrize(("name", "text"), [("fit.n", "3"), ("fit.m", "[1]")])
def test_only_the_changed_value_is_named(name, text):
    with pytest.raises(UsageError, match=f"override of {name};"):
        submit(DECLARED, {"width": "1", "fit.n": "2", name: text})


@pytest.mark.parametrize(
    ("name", "code", "file", "may_read"),
    [
        ("a.py", "yq = np.interp(xq, x, y)\nprint(yq, table['yq'])", "params.yaml", False),
        ("a.R", "yq <- approx(x, y)\nyq = 1\nplot(yq , x)", "params.yaml", False),
        ("a.py", "jq = json.loads(reply)", "params.json", False),
        ("a.py", "out = name + '.json'\nopen(out, 'w').write(open(raw).read())", "params.json", False),
        ("a.py", "Path(f'{name}.json').write_text(text)", "params.json", False),
        ("a.py", "path = name + '.json'\nfull = top / path\nfull.read_text()", "params.json", True),
        ("a.py", "open(f'{name}.json')", "params.json", True),
        ("a.py", "json.load(file)", "params.json", True),
        ("a.py", "subprocess.run(['yq', '.width', path])", "params.yaml", True),
        ("a.py", "os.system(f'cat {path} | jq .width')", "params.json", True),
        ("a.sh", 'width=$(yq -r .width "$1")', "params.yaml", True),
        ("a.sh", 'if /usr/bin/jq -e .width "$1"; then echo; fi', "params.json", True),
    ],
)
def test_only_code_that_reads_the_format_counts(tmp_path, name, code, file, may_read):
    write(tmp_path, {name: code})
    assert _may_read(str(tmp_path / name), str(tmp_path / file), set()) is may_read
