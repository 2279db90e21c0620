"""A host with several networks, and no option that names one.

    laptop, lab3 --- outer --- lab1 --- inner --- lab2

The default route of lab1 leads to the outer network. What lab2 sends there is dropped, and lab3 has no route to the
inner one. So lab2 and lab3 do not reach each other. The three have a bridge for containers with the same address.
"""

import json
import os
import shlex
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.patience import PATIENCE_S
from tests.skips import STRESS
from tests.system.real_mesh import eventually
from tests.system.sshd import ADDRESSES, GATE, Host, running_hosts

pytestmark = [pytest.mark.system, STRESS]

Hosts = dict[str, Host]

INNER, OUTER, BRIDGE, LAB3 = ADDRESSES["lab1"], GATE, "172.17.0.1", "10.213.80.3"

CABLES = [
    *(f"{name} link del e0" for name in ADDRESSES),
    "lab1 link add outer up type bridge",
    f"lab1 addr add {OUTER}/24 dev outer",
    *(
        line
        for name in ("lab1", "lab2", "lab3")
        for line in (
            f"{name} link add docker0 up type veth peer name container",
            f"{name} link set container up",
            f"{name} addr add {BRIDGE}/16 dev docker0",
        )
    ),
    *(
        line
        for name, address in {"lab2": ADDRESSES["lab2"], "lab3": LAB3, "laptop": ADDRESSES["laptop"]}.items()
        for line in (
            f"{name} link add v0 up type veth peer name p{name} netns {{lab1}}",
            f"{name} addr add {address}/24 dev v0",
            f"lab1 link set p{name} up" + ("" if name == "lab2" else " master outer"),
        )
    ),
    f"lab1 addr add {INNER}/24 dev plab2",
    f"lab1 route add default via {ADDRESSES['laptop']}",
    "lab2 neigh add 10.213.77.254 lladdr 02:00:00:00:00:01 dev v0",
    "lab2 route add default via 10.213.77.254",
]

WORK = """
from meshflow import Client, task, workflow

@task(queue="lab1")
def make():
    return b"x" * 3_000_000

@task(queue="lab2")
def double(data):
    return data * 2

@task(queue="lab3")
def measure(data):
    return len(data)

@workflow
def job():
    return measure(double(make()))

if __name__ == "__main__":
    with Client() as client:
        print(len(client.submit(bytes, 5_000_000).result()))
"""


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Hosts]:
    with running_hosts(tmp_path_factory.mktemp("networks"), CABLES) as hosts:
        for host in hosts.values():
            (host.home / "job.py").write_text(WORK)
        yield hosts


@pytest.fixture
def hosts(site: Hosts) -> Iterator[Hosts]:
    yield site
    site["lab1"].run("meshflow down --now")


def ask(host: Host, command: str, code: int | None = 0) -> Any:
    return json.loads(host.run(f"meshflow {command} -o json", code).stdout)


def test_hosts_that_reach_this_one_by_different_networks_work_with_it(hosts: Hosts) -> None:
    lab1, lab2, _, laptop = hosts.values()
    lab1.run("meshflow up --queues workflow,dag,task,lab1 --slots 1")
    lab1.run("meshflow up lab2 --queues lab2 --slots 1")
    first = ask(lab2, "nodes")["items"][0]
    port = first["address"].rpartition(":")[2]
    assert (first["state"], first["address"]) == ("alive", f"tcp://{OUTER}:{port}")
    assert first["further_addresses"] == [f"tcp://{BRIDGE}:{port}", f"tcp://{INNER}:{port}"]
    assert lab2.run("python job.py").stdout == "5000000\n"

    report = ask(lab1, "doctor", None)
    assert [each for each in report["findings"]["items"] if "lab1" in each["text"] and "reach" in each["text"]] == []
    assert {"node": "node lab1", "address": f"{INNER}:{port}", "from": ["node lab2"]} in report["routes"]

    lab1.run(f"meshflow up {LAB3} --queues lab3 --slots 1")
    lab1.run("meshflow submit job.py --follow")
    assert lab1.run("meshflow result").stdout == "6000000\n"
    assert [each["state"] for each in ask(laptop, "--connect ssh://login nodes")["items"]] == ["alive"] * 3


def test_a_job_of_a_pool_joins_from_the_inner_network(hosts: Hosts, tmp_path: Path) -> None:
    """The batch system is a folder, whose script the test starts."""
    lab1, lab2, *_ = hosts.values()
    commands = {"SUBMIT": 'cat >new && mv new "$name"', "LIST": "ls | sed 's/.*/& &/'", "CANCEL": "rm"}
    variables = shlex.join(f"MESHFLOW_BATCH__{name}=cd {tmp_path} && {line}" for name, line in commands.items())
    lab1.run(f"env {variables} meshflow up --batch 1 --time 1h --slots 1")
    eventually(lambda: [*tmp_path.glob("batch-*")], "a job is submitted")
    with lab2.start("bash", str(*tmp_path.glob("batch-*"))) as job:
        try:
            assert "The value is: 5" in lab1.run("meshflow submit simple --follow").stdout
        finally:
            for pid in (pid for pid, line in lab2.processes().items() if "meshflow node" in line):
                os.kill(pid, signal.SIGKILL)
            job.wait(PATIENCE_S)
