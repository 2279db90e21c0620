"""Processes beside a node get its module path and lines, and end with their block."""

import asyncio
import signal
from pathlib import Path

import pytest

from meshflow.node import side_process as module
from meshflow.node.side_process import side_process
from meshflow.protocol.structs import from_line
from tests.patience import PATIENCE_S

ECHO = """
import sys, time
for line in sys.stdin:
    if "end" in line:
        sys.exit(3)
    print(line, end="", flush=True)
time.sleep(float(sys.argv[-1]))
"""


@pytest.fixture(autouse=True)
def echo(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "echo.py").write_text(ECHO)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(module, "program_of", "import {}".format)


@pytest.mark.parametrize(("lingers_s", "grace_s", "code"), [(0, PATIENCE_S, 0), (3600, 0.0, -signal.SIGKILL)])
def test_a_process_answers_and_is_killed_only_after_its_grace(lingers_s: int, grace_s: float, code: int) -> None:
    async def use() -> int:
        async with side_process("echo", str(lingers_s), grace_s=grace_s) as side:
            assert from_line(await side.ask("caf\udce9"), str) == "caf\udce9"
        return await side.process.wait()

    assert asyncio.run(use()) == code


def test_a_process_that_ends_instead_of_answering_is_an_error() -> None:
    async def use() -> None:
        async with side_process("echo") as side:
            await side.ask("end")

    with pytest.raises(OSError, match="ended with exit code 3"):
        asyncio.run(use())
