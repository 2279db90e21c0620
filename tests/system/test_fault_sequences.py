"""A host fails just after a cut link between the other two has healed; simulated: `tests/sim/test_sequences.py`."""

import re
import signal
import time
from pathlib import Path

import pytest

from meshflow.testing.lab.nodes import running_mesh
from tests.skips import LONG, STRESS, need_lab, needs_program
from tests.system.real_mesh import eventually

pytestmark = [pytest.mark.system, STRESS, needs_program("nft")]

CUT_S = 28.0
"""TCP retransmits about 26 and 53 s after a cut began. So the old connections stay silent long after this one."""

WATCH_S = 25.0
"""A node that has lost both peers would have declared them dead by then."""

RUN_COUNT = 9

WORK = """
import os, socket, sys, time
from meshflow import Client, task, workflow

@task
def hold(folder, number):
    with open(f"{folder}/starts", "a") as file:
        file.write(f"{number} {socket.gethostname()}\\n")
    while not os.path.exists(f"{folder}/release"):
        time.sleep(0.2)

@workflow
def job(folder: str, number: int):
    return hold(folder, number)

if __name__ == "__main__":
    with Client() as client:
        for run in [client.submit(job, {"folder": sys.argv[1], "number": each}) for each in range(int(sys.argv[2]))]:
            run.result()
"""


@pytest.mark.timeout(240)
@pytest.mark.parametrize(
    ("fault", "gap_s"),
    [
        ("freeze", 0.0),
        *(pytest.param(*each, marks=LONG) for each in [("freeze", 10.0), ("kill", 0.0), ("mute", 1.0), ("deaf", 3.0)]),
    ],
)
def test_tasks_of_healthy_hosts_go_on_when_the_relay_fails(tmp_path: Path, fault: str, gap_s: float) -> None:
    need_lab()
    with running_mesh(tmp_path / "lab", [4, 4, 4]) as mesh:
        folder, (first, second, relay) = mesh.lab.folder, [node.host for node in mesh.nodes]
        (folder / "starts").touch()
        (folder / "work.py").write_text(WORK)

        def starts() -> list[list[str]]:
            return [line.split() for line in (folder / "starts").read_text().splitlines()]

        with first.start(first.python, folder / "work.py", folder, str(RUN_COUNT)) as program:
            try:
                eventually(lambda: len(starts()) == RUN_COUNT, "all tasks run")
                healthy = [number for number, host in starts() if host != relay.name]
                for host, peer in ((first, second), (second, first)):
                    host.drop("input", peer=peer.ip)
                time.sleep(CUT_S)
                assert all(host.dropped()["input"] for host in (first, second))
                first.drop()
                second.drop()
                time.sleep(gap_s)
                if fault in ("freeze", "kill"):
                    relay.signal_all(signal.SIGSTOP if fault == "freeze" else signal.SIGKILL)
                else:
                    relay.drop("input" if fault == "deaf" else "output")
                time.sleep(WATCH_S)
                (folder / "release").touch()
                assert program.wait(60) == 0
            finally:
                program.kill()
        assert [number for number, _ in starts() if number in healthy] == healthy
        # Without a free slot, a task that was given up would not have started again.
        assert not re.findall(
            r"on node host[12] was lost.*", mesh.nodes[0].log.read_text() + mesh.nodes[1].log.read_text()
        )
