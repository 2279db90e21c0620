"""`meshflow up HOST` for a machine that only ssh reaches, in the usual set-ups of a rented one."""

import json
from collections.abc import Callable
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass

import pytest

from meshflow.machines.tunnels import Tunnel
from meshflow.protocol.structs import from_line
from meshflow.testing.lab.firewalls import Router, remove_firewall, set_firewall
from meshflow.testing.lab.hosts import Host, Lab
from meshflow.testing.lab.ssh import SSH_PORT, SshKeys, enable_ssh
from tests.skips import LONG, need_ssh_lab
from tests.system.real_mesh import eventually
from tests.system.slurm import running_slurm

pytestmark = pytest.mark.system

FLOW = """
import hashlib, random, socket
from pathlib import Path
from meshflow import task, workflow

DATA = lambda: random.Random(1).randbytes(3_000_000)

@task(queue="gpu")
def make():
    print("made on", socket.gethostname())
    return DATA()

@task(queue="task")
def turn(data):
    return data[::-1]

@task(queue="gpu", inputs={"raw": "raw.txt"}, outputs={"out": "out.txt"})
def write(data, raw, out):
    Path(out).write_text(f"{Path(raw).read_text()} {socket.gethostname()} {data == DATA()[::-1]}")

@workflow
def flow():
    write(turn(make()))
"""

CALLS = """
import random, socket, sys
import meshflow

def echo(data):
    return socket.gethostname(), data

data = random.Random(2).randbytes(2_000_000)
with meshflow.Client(connect=sys.argv[2] or None) as client:
    host, back = client.submit(meshflow.task(echo, queue=sys.argv[1]), data).result(timeout=100)
print(host, back == data)
"""


@dataclass
class Site:
    lab: Lab
    add: Callable[[str], Host]
    desk: Host
    gpu: Host

    def ssh_to_gpu(self, *settings):
        with (self.desk.home / ".ssh/config").open("a") as config:
            print("Host gpu", *settings, sep="\n", file=config)

    def sh(self, script, host=None):
        return (host or self.desk).run("sh", "-c", f"exec 2>&1; {script}")

    def states(self, host=None):
        nodes = json.loads((host or self.desk).run("meshflow", "nodes", "-o", "json"))["items"]
        return {each["name"]: each["state"] for each in nodes if each["state"] in ("alive", "silent")}

    def warnings(self):
        found = json.loads(self.sh("meshflow status -o json || true"))["warnings"]
        return {each["code"]: each for each in found}

    def calls(self, queue, host=None, connect=""):
        return (host or self.desk).run("python", "-c", CALLS, queue, connect).split()


def user_behind_nat(site):
    Router(site.lab, site.add("router")).attach(site.desk)


def only_ssh_open(site):
    set_firewall(site.gpu, [SSH_PORT])


def container(site):
    router = Router(site.lab, site.add("router"))
    router.attach(site.gpu)
    router.publish(2222, site.gpu, SSH_PORT)
    site.ssh_to_gpu(f"HostName {router.host.ip}", "Port 2222")


def translated_address(site):
    router = Router(site.lab, site.add("router"))
    router.attach(site.gpu)
    router.publish(SSH_PORT, site.gpu, SSH_PORT)
    site.ssh_to_gpu(f"HostName {router.host.ip}")
    Router(site.lab, site.add("home")).attach(site.desk)


def jump_host(site):
    router = Router(site.lab, site.add("jump"))
    router.attach(site.gpu)
    site.gpu.run("ip", "route", "del", "default")
    site.ssh_to_gpu(f"HostName {site.gpu.ip}", "ProxyJump jump")


@contextmanager
def open_site(folder, arrange):
    need_ssh_lab()
    with ExitStack() as opened:
        lab = opened.enter_context(Lab(folder))
        keys = SshKeys(lab.folder)

        def add(name):
            enable_ssh(host := lab.add_host(name), keys)
            return host

        site = Site(lab, add, add("desk"), add("gpu"))
        arrange(site)
        yield site


@pytest.mark.parametrize(
    "arrange",
    [
        user_behind_nat,
        only_ssh_open,
        *(pytest.param(each, marks=LONG) for each in (container, translated_address, jump_host)),
    ],
)
def test_a_machine_that_ssh_reaches_works_like_any_other(tmp_path, arrange):
    with open_site(tmp_path, arrange) as site:
        (site.desk.home / "project").mkdir()
        (site.desk.home / "project/flow.py").write_text(FLOW)
        (site.desk.home / "project/raw.txt").write_text("raw")
        assert "the mesh key is now on gpu" in site.sh("meshflow up gpu --slots 1 --queues gpu")
        assert "via desk" in site.sh("meshflow nodes")
        assert site.states() == site.states(site.gpu) == {"desk": "alive", "gpu": "alive"}

        assert "made on gpu" in site.sh("cd project; meshflow submit flow.py --follow")
        assert (site.desk.home / "project/out.txt").read_text() == "raw gpu True"
        assert "made on gpu" in site.sh("meshflow logs", site.gpu)
        assert site.calls("gpu") == ["gpu", "True"]
        assert site.calls("task", site.gpu) == ["desk", "True"]
        assert site.warnings() == {}

        assert "gpu running" in " ".join(site.sh("meshflow up").split())
        assert "gpu stopped" in " ".join(site.sh("meshflow down").split())
        assert not [path for host in (site.desk, site.gpu) for path in host.folder.rglob("tunnel*")]


@LONG
def test_a_tunnel_reopens_and_status_says_when_its_login_fails(tmp_path):
    with open_site(tmp_path, user_behind_nat) as site:
        site.sh("meshflow up gpu --slots 1 --queues gpu")
        (tunnel,) = site.desk.folder.rglob("tunnels/gpu")
        end_ssh = f"pkill -P {from_line(tunnel.read_text(), Tunnel).pid}"
        site.sh(end_ssh)
        assert site.calls("gpu") == ["gpu", "True"]

        config = site.desk.home / ".ssh/config"
        settings = config.read_text()
        config.write_text(f"PubkeyAuthentication no\n{settings}")
        site.sh(end_ssh)
        eventually(lambda: "tunnel_down" in site.warnings(), "the warning")
        assert "meshflow up gpu" in site.warnings()["tunnel_down"]["fix"]

        config.write_text(settings)
        assert "gpu running" in " ".join(site.sh("meshflow up gpu").split())
        assert "tunnel_down" not in site.warnings()
        assert site.calls("gpu") == ["gpu", "True"]


BATCH = """
batch:
  submit: |
    cat >"$HOME/$name.sh"
    nsenter --target {pid} --net --uts setsid bash "$HOME/$name.sh" </dev/null >/dev/null 2>&1 &
    echo "$! $name running" >>"$HOME/jobs"
  list: |
    touch "$HOME/jobs"
    while read -r id rest; do if kill -0 "$id" 2>/dev/null; then echo "$id $rest"; fi; done <"$HOME/jobs"
  cancel: kill
"""
"""Jobs have the network and the name of another host, and the files of the login node."""


@LONG
@pytest.mark.parametrize("arrange", [user_behind_nat, lambda site: None], ids=["tunnel", "direct"])
def test_a_cluster_joins_whose_compute_nodes_reach_only_their_login_node(tmp_path, arrange):
    with open_site(tmp_path, arrange) as site:
        login, compute = site.gpu, site.add("compute")
        compute.drop("input", "output", peer=site.desk.ip)
        (login.home / "meshflow.yaml").write_text(BATCH.format(pid=compute.spaces.pid))
        (site.desk.home / "flow.py").write_text(FLOW)
        (site.desk.home / "raw.txt").write_text("raw")
        assert "pool batch" in site.sh("meshflow up gpu --batch 1 --time 10m --slots 1 --queues gpu")
        eventually(lambda: "via gpu" in site.sh("meshflow nodes"), "the job behind its login node")
        assert "made on compute" in site.sh("meshflow submit flow.py --follow")
        assert (site.desk.home / "out.txt").read_text() == "raw compute True"
        assert site.calls("gpu") == ["compute", "True"]
        assert "batch stopped" in " ".join(site.sh("meshflow down").split())


@LONG
def test_up_adds_a_cluster_of_slurm_whose_compute_nodes_reach_only_their_login_node(tmp_path):
    need_ssh_lab()
    with Lab(tmp_path) as lab, running_slurm(lab, shares_home=True) as slurm:
        login, compute, desk = lab.hosts["login"], lab.hosts["compute"], lab.add_host("desk")
        login.environment["SLURM_CONF"] = slurm.environment["SLURM_CONF"]
        keys = SshKeys(lab.folder)
        for host in (login, desk):
            enable_ssh(host, keys)
        site = Site(lab, lab.add_host, desk, login)
        user_behind_nat(site)
        compute.drop("input", "output", peer=lab.hosts["router"].ip)
        (desk.home / "flow.py").write_text(FLOW)
        (desk.home / "raw.txt").write_text("raw")
        assert "pool slurm" in site.sh("meshflow up login --slurm 2 --time 10m --slots 1 --queues gpu || true")
        assert "made on compute" in site.sh("meshflow submit flow.py --follow")
        assert (desk.home / "out.txt").read_text() == "raw compute True"
        assert "via login" in site.sh("meshflow nodes")
        site.sh("meshflow down")
        eventually(lambda: not slurm.jobs(), "the jobs have ended")


@LONG
def test_a_restarted_gateway_does_not_go_behind_a_node_that_it_remembers(tmp_path):
    with open_site(tmp_path, only_ssh_open) as site:
        site.sh("meshflow up --queues workflow,dag")
        site.sh("meshflow up gpu --slots 1")
        remove_firewall(site.gpu)
        site.sh("meshflow stop desk")
        eventually(lambda: "started" in site.sh("meshflow up || true"), "the new node")
        assert "completed" in site.sh("timeout 60 meshflow submit simple --wait")
        assert "via gpu" not in site.sh("meshflow nodes")


@LONG
def test_a_forwarded_port_is_enough_for_a_client_and_for_a_node(tmp_path):
    with open_site(tmp_path, only_ssh_open) as site:
        home = site.add("home")
        site.sh("meshflow up gpu --slots 1 --queues gpu --bind 0.0.0.0:4700")
        set_firewall(site.desk, [SSH_PORT], trusted=[site.gpu])
        site.sh("umask 077; ssh desk 'cat $(meshflow key make 2>/dev/null)' >key", home)
        site.sh(f"ssh -f -N -L 5000:{site.desk.ip}:4700 desk >/dev/null 2>&1", home)
        home.environment["MESHFLOW_KEY_FILE"] = str(home.home / "key")
        assert site.calls("gpu", home, "localhost:5000") == ["gpu", "True"]

        site.sh("setsid meshflow node --join localhost:5000 --name home --queues home >log 2>&1 &", home)
        eventually(lambda: site.states().get("home") == "alive", "the node")
        assert site.calls("home", site.gpu) == ["home", "True"]


@LONG
def test_a_node_leaves_its_gateway_when_its_firewall_is_opened(tmp_path):
    with open_site(tmp_path, only_ssh_open) as site:
        site.sh("meshflow up --queues task --bind 0.0.0.0:4700")
        site.sh("umask 077; ssh desk 'cat $(meshflow key make 2>/dev/null)' >key", site.gpu)
        site.gpu.environment["MESHFLOW_KEY_FILE"] = str(site.gpu.home / "key")
        node = f"meshflow node --join {site.desk.ip}:4700 --bind 0.0.0.0:4700 --name gpu --queues workflow,dag,gpu"
        site.sh(f"setsid {node} >log 2>&1 &", site.gpu)
        eventually(lambda: "via desk" in site.sh("meshflow nodes"), "the gateway")
        remove_firewall(site.gpu)
        eventually(lambda: "via desk" not in site.sh("meshflow nodes"), "the direct link")
        assert site.states() == {"desk": "alive", "gpu": "alive"}
        assert site.calls("gpu") == ["gpu", "True"]
        assert "completed" in site.sh("timeout 60 meshflow submit simple --wait")


@LONG
def test_the_tunnel_returns_when_the_first_host_gets_another_address(tmp_path):
    """Its node was started before it had a peer, and the network has no default route."""
    with open_site(tmp_path, only_ssh_open) as site:
        set_firewall(site.desk, [])
        assert "an ssh tunnel" in site.sh("meshflow up --slots 1 && meshflow up gpu --slots 1 --queues gpu")
        site.lab.readdress(site.desk)
        eventually(lambda: f"{site.desk.ip}:" in site.sh("meshflow nodes || true"), "the node has the new address")
        assert site.calls("gpu") == ["gpu", "True"]
        assert "started" not in site.sh("meshflow up")
