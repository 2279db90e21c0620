"""The programs and the command in docs/migration.md do what it says, as they stand there."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.patience import PATIENCE_S
from tests.source_tree import ROOT

pytestmark = pytest.mark.system

MANUAL = (ROOT / "docs/migration.md").read_text()
PROGRAMS = re.findall(r"^```python\n(.*?)^```", MANUAL, re.MULTILINE | re.DOTALL)
SAID = {"LUME-services": r"11\.99\d+", "flowserv": "completed", "Celery": "5\n90"}


OLD = """\
import os, lightflow
from lightflow.config import Config
import lightflow.models as models
config = Config.from_file("/home/b/.config/lightflow/lightflow.cfg")
subprocess.run("cp lightflow.cfg /data/lightflow", env={"LIGHTFLOW_CONFIG": str(lightflow.default_config)})
if lightflow.workflows.list_jobs(config)[0].func_name == "lightflow.queue.jobs.execute_workflow":
    store = models.DataStore("db", 27017, "lightflow")
def make()->lightflow.models.Dag: ...
"""


def test_migration_command_rewrites_code_but_not_prose(tmp_path: Path) -> None:
    (tmp_path / "old.py").write_text(OLD)
    command = next(line for line in MANUAL.splitlines() if line.startswith("    sed -i "))
    subprocess.run(["sh", "-c", command.replace("my_workflow.py", "old.py")], cwd=tmp_path, check=True)
    changed = OLD
    for code in ("os, ", "from ", "import ", "str(", "if ", "->"):
        changed = changed.replace(f"{code}lightflow", f"{code}meshflow")
    assert (tmp_path / "old.py").read_text() == changed


@pytest.mark.parametrize(("program", "said"), [*zip(PROGRAMS, SAID.values(), strict=True)], ids=SAID)
def test_migrated_program_prints_expected_output(program: str, said: str, tmp_path: Path) -> None:
    environment = {**os.environ, "PYTHONPATH": str(ROOT), "HOME": str(tmp_path), "TMPDIR": str(tmp_path)}
    command = [sys.executable, "-W", "error", "-c", program]
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=PATIENCE_S)
    assert re.fullmatch(said, done.stdout.strip()), done.stdout + done.stderr
