"""What the record of a run from before 0.1.0 lacks is found out from its code."""

from pathlib import Path

from meshflow.client.reloading import infer_origin
from meshflow.models.workflow import Workflow
from meshflow.packing.submission import Submission, pack
from meshflow.protocol.graph import Submitted

SCRIPT = """
from meshflow import task, workflow

@task
def one(x):
    return x

@task
def pair(x, y):
    return x, y

@workflow
def main(size: int = 3):
    first, second = one(size), one(2)
    pair(second, first)
"""

COMMANDS = """
from meshflow.models import Dag
from meshflow.tasks import ShellTask

main = Dag("main")
main.define({ShellTask("first", "true"): ShellTask("second", "false")})
"""


def packed(path: Path, text: str) -> Submission:
    path.write_text(text)
    workflow = Workflow()
    workflow.load(str(path))
    return pack(workflow, {"size": 4} if "size" in text else {})


def test_script_path_of_old_run_is_recovered_from_its_code(tmp_path: Path) -> None:
    survey, commands = tmp_path / "survey.py", tmp_path / "commands.py"
    submission = packed(survey, SCRIPT)
    found = infer_origin(submission.spec, submission.dags.values(), ["size"], [])
    assert found == Submitted(str(survey), "", ("size",))
    submission = packed(commands, COMMANDS)
    assert infer_origin(submission.spec, submission.dags.values(), [], []) is None
    assert infer_origin(submission.spec, submission.dags.values(), [], [tmp_path]) == Submitted(str(commands))
