"""A run knows the code and the packages that it has used."""

from importlib.metadata import version
from pathlib import Path

import pytest

from meshflow.client.client import Client
from meshflow.session.runs.provenance import provenance
from meshflow.sources.snapshot import imported_at_start
from meshflow.web.report import report

pytestmark = pytest.mark.system

SCRIPT = """
import subprocess, sys
from importlib import import_module
from pathlib import Path
from meshflow import task, workflow
import_module("lab." + "early")
TOKEN = "SECRET-1"

@task
def fit():
    import cronsim, sortedcontainers, lab
    import_module("la" + "te")
    Path(lab.__file__).with_name("login.yaml").read_text()
    subprocess.run([sys.executable, "-c", "pass"], check=True)

def never():
    import logins

@workflow
def scan():
    fit()
"""


def test_provenance_has_only_used_code_and_node_package_versions(client: Client, tmp_path: Path) -> None:
    (tmp_path / "lab").mkdir()
    files = dict.fromkeys(("logins.py", ".env", "lab/unused.py", "lab/login.yaml"), "A = 'SECRET-2'")
    for name, text in {**files, "scan.py": SCRIPT, "late.py": "", "lab/__init__.py": "", "lab/early.py": ""}.items():
        (tmp_path / name).write_text(text)
    for _ in range(2):  # The second run may get a process that has imported the packages.
        run = client.submit(str(tmp_path / "scan.py"))
        run.result()
        found = provenance(client, run.view())
        assert [*found.files] == ["scan.py", "lab/__init__.py", "lab/early.py", "late.py"]
        assert {name: version(name) for name in ("cronsim", "sortedcontainers")}.items() < found.versions.items()
    assert "SECRET" not in report(client, run)


def test_provenance_of_old_run_uses_top_level_imports_of_script() -> None:
    files = {"0/scan.py": b"import lab.fit\ndef f():\n    import logins\n", "0/lab/fit.py": b"from . import io"}
    files |= dict.fromkeys(("0/logins.py", "0/lab/__init__.py", "0/lab/io.py", "0/lab/other.py"), b"")
    assert imported_at_start(files, "0/scan.py") == ["0/scan.py", "0/lab/__init__.py", "0/lab/fit.py", "0/lab/io.py"]
