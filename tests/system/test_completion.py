"""The Tab key in a real bash."""

import os
import pty
import select
import shlex
import subprocess
from collections.abc import Callable, Iterator

import pytest

import meshflow
from tests.patience import PATIENCE_S
from tests.skips import needs_program
from tests.system.real_mesh import RealMesh

pytestmark = [pytest.mark.system, needs_program("bash")]


@pytest.fixture
def tab(mesh: RealMesh) -> Iterator[Callable[[str], str]]:
    """Types a line and Tab, and returns the words that the command then gets."""
    asked = f'[ "$_MESHFLOW_COMPLETE" ] && exec {shlex.join(mesh.command)}'
    (program := mesh.folder / "meshflow").write_text(f"#!/bin/sh\n{asked}\nprintf '<%s>' got \"$@\" end\n")
    program.chmod(0o700)
    environment = mesh.environment | {"PATH": f"{mesh.folder}:{os.environ['PATH']}", "TERM": "dumb"}
    keys, terminal = pty.openpty()
    streams = dict.fromkeys(("stdin", "stdout", "stderr"), terminal)

    def until(end: bytes) -> bytes:
        seen = b""
        while end not in seen:
            assert select.select([keys], [], [], PATIENCE_S)[0], seen
            seen += os.read(keys, 4096)
        return seen

    def press(line: str) -> str:
        os.write(keys, f"meshflow {line}\t\n".encode())
        seen = until(b"<end>ready> ").decode()
        assert "Traceback" not in seen
        return seen.rpartition("<got>")[2].partition("<end>")[0]

    command = ["bash", "--norc", "-i"]
    with subprocess.Popen(command, env=environment, cwd=mesh.work, start_new_session=True, **streams) as bash:  # type: ignore[call-overload]
        try:
            os.write(keys, b'eval "$(_MESHFLOW_COMPLETE=bash_source meshflow)"; PS1=rea"dy> "\n')
            until(b"ready> ")
            yield press
        finally:
            bash.kill()
            os.close(keys)
            os.close(terminal)


def test_bash_completes_run_task_and_node_names(mesh: RealMesh, tab: Callable[[str], str]) -> None:
    @meshflow.task(name="fit peak:$(a)")
    def fit(scan: int) -> None:
        pass

    @meshflow.workflow
    def survey() -> None:
        fit.map([1])

    mesh.start("worker")
    mesh.await_ready()
    with mesh.connect() as client:
        client.submit(survey).wait()
        node = client.nodes()[0].member
    (mesh.work / "calibrate.py").write_text("Dag('d')")
    assert tab("expl") == "<explain>"
    assert tab("submit cali") == "<submit><calibrate>"
    assert tab("status sur") == "<status><survey>"
    assert tab("logs @la") == "<logs><@last>"
    assert tab("logs @last/fi") == "<logs><@last/fit peak:$(a)>"
    assert tab(r"logs survey/fit\ peak:\$\(a\)\[") == "<logs><survey/fit peak:$(a)[0]>"
    assert tab(f"--connect {node.address} stop wor") == f"<--connect><{node.address}><stop><worker>"
    assert tab("status --connect nonsense sur") == "<status><--connect><nonsense><sur>"
