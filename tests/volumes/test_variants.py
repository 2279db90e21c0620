"""The example `variants` with real programs, and beside its Snakefile. `test_tutorial.py` makes the daily moves."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from meshflow import adopt
from meshflow.config.config import EXAMPLES
from meshflow.protocol.records import State
from tests.patience import PATIENCE_S
from tests.skips import needs_program
from tests.system.real_mesh import eventually, local_mesh
from tests.volumes.pipelines import ran

EXAMPLE = EXAMPLES / "variants.py"
SNAKEFILE = Path(__file__).with_name("variants.smk")


def code_of(text: str) -> list[str]:
    return [line for line in text.splitlines() if line.strip() and not line.startswith("#")]


def test_example_is_no_longer_than_its_snakefile():
    """In lines and in characters. Without white space, it is a little longer."""
    ours, theirs = code_of(EXAMPLE.read_text().split('"""', 2)[2]), code_of(SNAKEFILE.read_text())
    assert len(ours) <= len(theirs)
    assert len("".join(ours)) <= len("".join(theirs))
    assert len("".join("".join(ours).split())) <= 1.1 * len("".join("".join(theirs).split()))


def called() -> list[str]:
    found = []
    for file in sorted(Path("somatic").iterdir()):
        rows = [line.split("\t") for line in file.read_text().splitlines() if not line.startswith("#")]
        found += [f"{file.stem} has {row[4]} at {row[0]}:{row[1]}" for row in rows]
    return found


@pytest.mark.system
@needs_program("bwa")
@needs_program("samtools")
@needs_program("bcftools")
def test_example_finds_the_planted_variants_after_an_interruption(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    command = [sys.executable, EXAMPLES / "programs/simulate_reads.py", "A", "B"]
    planted = subprocess.check_output(command, text=True, timeout=PATIENCE_S).splitlines()
    (bwa := tmp_path / "programs/bwa").parent.mkdir()
    hold = f'if [ -e "$0.hold" ]; then touch "$0.held"; exec sleep {PATIENCE_S}; fi'
    bwa.write_text(f'#!/bin/sh\n{hold}\nexec {shutil.which("bwa")} "$@"\n')
    bwa.chmod(0o755)
    monkeypatch.setenv("PATH", f"{bwa.parent}:{os.environ['PATH']}")

    with local_mesh(2) as client:

        def run(quality, **part):
            handle = client.submit(EXAMPLE, {"quality": quality}, **part)
            assert handle.wait(PATIENCE_S) is State.COMPLETED, handle.reason
            return ran(handle)

        assert run(20, until="index") == {"index": 1}
        bwa.with_suffix(".hold").touch()
        interrupted = client.submit(EXAMPLE)
        eventually(bwa.with_suffix(".held").exists, "bwa has started")
        interrupted.cancel()
        assert interrupted.wait(PATIENCE_S) is State.CANCELLED
        bwa.with_suffix(".hold").unlink()

        assert run(30) == {"align": 6, "merge": 4, "call": 4, "gather": 2}
        assert (called(), len(planted)) == (planted, 8)

        shutil.rmtree(".meshflow")
        assert adopt(EXAMPLE, {"quality": 30}).counts == {"adopted": 17}
        assert run(30) == {}
        assert (run(999), called()) == ({"call": 4, "gather": 2}, [])
