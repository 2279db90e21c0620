"""`--params` and nested overrides, from the command to the record and a retry."""

import pytest

from tests.system.real_mesh import RealMesh

pytestmark = pytest.mark.system

SCRIPT = """
from dataclasses import dataclass
from meshflow import task, workflow

@dataclass
class Binning:
    size: int = 1
    version: str = "1"

@workflow
def binned(binning: Binning, name: str = ""):
    return task(str)([binning.size, binning.version, name])
"""


def test_run_records_values_of_file_and_retry_overrides_one(calm: RealMesh) -> None:
    calm.write("binned.py", SCRIPT)
    calm.write("p.yaml", "binning:\n  size: 2\n  version: 1.10\n")
    calm.write("q.toml", "name = 'x'")
    for command, size, name in (
        ("submit binned.py binning.size=3 --params p.yaml", 3, ""),
        ("retry binned binning.size=4", 4, ""),
        ("retry binned --params q.toml", 4, "x"),
    ):
        done = calm.cli(*command.split())
        assert done.returncode == 0, done.stderr
        run = calm.client().run(done.stdout.strip())
        assert run.result() == str([size, "1.10", name])
        assert run.record.arguments == {"binning": {"size": size, "version": "1.10"}, "name": name}
