"""Three replicas in a lab, whose primary only half works."""

import json

import pytest

from meshflow.testing.lab.hosts import Host, Lab
from meshflow.testing.lab.nodes import LabMesh
from tests.skips import LONG, needs_program
from tests.system.real_mesh import eventually

pytestmark = [pytest.mark.system, LONG, needs_program("mongod"), needs_program("nft"), needs_program("mkfs.ext4")]


def meshflow(host: Host, *words: str) -> str:
    return host.run(host.python, "-m", "meshflow", *words)


def await_primary(asked: Host, words: str, unless: str = "") -> str:
    def look() -> str:
        found = json.loads(meshflow(asked, "status", "-o", "json"))["replication"]
        primaries = [each["host"] for each in found["replicas"] if each["state"] == "primary"]
        return "".join(each for each in primaries if each != unless and words in found["text"])

    return eventually(look, f"there is a primary, and the status has {words!r}", 150)


def test_a_primary_with_a_cut_link_or_a_hanging_disk_is_replaced(lab: Lab) -> None:
    with LabMesh(lab) as mesh:
        for name in ("lab1", "lab2", "lab3"):
            mesh.add_node(lab.add_host(name, disk_bytes=700 << 20, has_real_disk=True))
        mesh.start()
        meshflow(lab.hosts["lab1"], "store", "replicate")
        first = lab.hosts[await_primary(lab.hosts["lab1"], "any one host may be lost")]
        well = next(each for each in lab.hosts.values() if each is not first)
        with first.frozen_disk():
            await_primary(well, f"on {first.name} does not work: its disk hangs", unless=first.name)
            eventually(lambda: "cannot use its store" not in meshflow(well, "status"), "all nodes use the new primary")

        first = lab.hosts[await_primary(well, "any one host may be lost")]
        eventually(lambda: meshflow(well, "status").count(" current ") == 2, "all have caught up", 150)
        apart, third = (each for each in lab.hosts.values() if each is not first)
        first.drop("input", peer=apart.ip)
        assert await_primary(third, "cannot reach that on", unless=first.name) == third.name


TRACKING = """
add table inet desktop
add chain inet desktop input { type filter hook input priority 0; }
add rule inet desktop input ct direction reply accept
"""
FIREWALL = 'add rule inet desktop input iifname "e0" meta l4proto tcp drop\n'


def test_a_primary_behind_a_firewall_is_replaced(lab: Lab) -> None:
    with LabMesh(lab) as mesh:
        for name in ("lab1", "lab2", "lab3"):
            mesh.add_node(lab.add_host(name))
            lab.hosts[name].run("nft", "-f", "-", text=TRACKING)
        mesh.start()
        meshflow(lab.hosts["lab1"], "store", "replicate")
        first = lab.hosts[await_primary(lab.hosts["lab1"], "any one host may be lost")]
        well = next(each for each in lab.hosts.values() if each is not first)
        first.run("nft", "-f", "-", text=FIREWALL)
        await_primary(well, "", unless=first.name)
        assert "The value is: 5" in meshflow(well, "submit", "simple", "--follow")


LARGE = """
import os
from meshflow import task, workflow

@task
def make():
    return os.urandom(30_000_000)

@workflow
def large():
    return make()
"""


def test_a_primary_whose_writes_crawl_is_replaced(lab: Lab) -> None:
    with LabMesh(lab) as mesh:
        for name in ("lab1", "lab2", "lab3"):
            mesh.add_node(lab.add_host(name))
        mesh.start()
        meshflow(lab.hosts["lab1"], "store", "replicate")
        first = lab.hosts[await_primary(lab.hosts["lab1"], "any one host may be lost")]
        well = next(each for each in lab.hosts.values() if each is not first)
        first.limit(sending="rate 2mbit burst 16kb latency 100ms")  # Heartbeats get through.
        (flow := lab.folder / "large.py").write_text(LARGE)
        meshflow(well, "submit", str(flow), "--wait", "--timeout", "40")
        await_primary(well, "", unless=first.name)
