"""What a script can't do while it is imported."""

import io
import sys
from pathlib import Path

import pytest

from meshflow.client.resolver import find_workflows, prepare
from meshflow.config.config import Config
from meshflow.errors import WorkflowError
from meshflow.models.workflow import Workflow
from meshflow.sources.import_guard import script_output_to_stderr
from meshflow.sources.script import import_script
from tests.models.conftest import WriteScript

WORKFLOW = """
import meshflow
from meshflow.config.config import Config
from meshflow.client.resolver import prepare

@meshflow.task
def expose(seconds):
    pass

@meshflow.workflow
def measure(seconds: float = 1.0):
    print("planning")
    expose(seconds)

print("hello")
"""


def found(folder: Path) -> tuple[list[Workflow], list[WorkflowError]]:
    config = Config()
    config.load_from_dict({"workflows": [str(folder)]})
    workflows, problems = find_workflows(config)
    return [workflow for workflow, path in workflows if path.parent == folder], problems


ASYNC = """
async def main():
    async with meshflow.AsyncClient() as client:
        await client.submit(measure)

import asyncio
asyncio.run(main())
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    "program", ["meshflow.Client().submit(measure)", "meshflow.shared_client().submit(measure)", ASYNC]
)
def test_listing_script_does_not_create_client(program: str, write_script: WriteScript) -> None:
    folder = write_script("measure.py", f"{WORKFLOW}\n{program}\n").parent
    workflows, problems = found(folder)
    assert ([workflow.name for workflow in workflows], problems) == (["measure"], [])


def test_listing_script_does_not_read_stdin(write_script: WriteScript, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sys.stdin", io.StringIO("for somebody else"))
    _, problems = found(write_script("measure.py", f"{WORKFLOW}\ninput('which one? ')\n").parent)
    assert "EOFError" in str(problems[0])
    assert sys.stdin.read() == "for somebody else"


@pytest.mark.parametrize("itself", ["measure", "__file__"])
def test_a_script_that_is_submitted_does_not_submit_itself_as_well(itself: str, write_script: WriteScript) -> None:
    path = write_script("measure.py", f"{WORKFLOW}\nprepare(Config(), {itself}, {{}})\nafter = 1\n")
    config = Config()
    config.load_from_dict({"workflows": [str(path.parent)]})
    assert list(prepare(config, path, {}).dags) == ["measure"]
    assert not hasattr(import_script(path), "after")


def test_script_error_is_still_reported(write_script: WriteScript) -> None:
    folder = write_script("measure.py", f"{WORKFLOW}\n1 / 0\n").parent
    workflows, problems = found(folder)
    assert workflows == []
    assert "ZeroDivisionError" in str(problems[0])


def test_script_output_is_redirected_to_stderr_in_commands(
    write_script: WriteScript, capfd: pytest.CaptureFixture[str]
) -> None:
    path = write_script("measure.py", f"{WORKFLOW}\nimport os\nos.system('echo from a program')\n")
    prepare(Config(), path, {})
    assert capfd.readouterr().out == "hello\nfrom a program\nplanning\n"
    with script_output_to_stderr():
        prepare(Config(), path, {})
    captured = capfd.readouterr()
    assert (captured.out, captured.err) == ("", "hello\nfrom a program\nplanning\n")
    print("data")
    assert capfd.readouterr().out == "data\n"
