"""Real accounts share a mesh of three hosts. The accounts exist only in the mount namespaces of these hosts."""

import json
import os
import pty
import stat
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from shlex import quote

import pytest

from meshflow.testing.lab.hosts import PACKAGE, Host, Lab
from tests.skips import need_lab

pytestmark = [pytest.mark.system, pytest.mark.unforked]

IDS = {"alice": 61001, "bob": 61002, "61003": 61003}
"""The last account has no entry in /etc/passwd."""

WORK = """
import os, time
import meshflow
from meshflow import task, workflow

@task
def nap(number):
    time.sleep(0.2)

@task
def read():
    return open("/tmp/bob/lab.key").read()

@task
def submit():
    with meshflow.Client() as client:
        return client.submit("simple").id

@workflow
def naps(count: int):
    return nap.map(list(range(count)))

@workflow
def reading():
    return read()

@workflow
def listing():
    return meshflow.ShellTask("list", "ls /tmp/bob")()

@workflow
def writing():
    return meshflow.ShellTask("write", "date > out.txt", outputs=["out.txt"])()

@workflow
def submitting():
    return submit()

@workflow
def asking():
    return meshflow.wait_for("answer")

client = meshflow.Client()
"""


class Login:
    """An account on a host."""

    def __init__(self, account: str, host: Host, **variables: str) -> None:
        self.host, home, number = host, f"/tmp/{account}", IDS[account]
        host.run("install", "-d", "-m700", f"-o{number}", home)
        variables |= {"HOME": home, "PATH": os.defpath, "PYTHONPATH": str(PACKAGE), "USER": "root"}
        self.prefix = ["setpriv", f"--reuid={number}", f"--regid={number}", "--clear-groups", "env", "-i", "-C", home]
        self.prefix += [f"{name}={value}" for name, value in variables.items()]
        self.command = [*self.prefix, sys.executable, "-m", "meshflow"]

    def cli(self, *words: str) -> str:
        return self.host.run(*self.command, *words).strip()

    def status(self, run: str) -> dict:
        return json.loads(self.cli("status", run, "-o", "json"))

    def write(self, name: str, text: str) -> None:
        self.host.run(*self.prefix, "sh", "-c", f"umask 077; cat > {name}", text=text)

    def program(self, *lines: str) -> str:
        self.write("work.py", WORK + "\n".join(lines))
        return self.host.run(*self.prefix, sys.executable, "work.py").strip()


def mounts_for_python() -> Iterator[str]:
    """Python may be in a private folder. On a lab host, a folder with only Python and MeshFlow replaces that folder."""
    closed: dict[Path, list[Path]] = {}
    for path in sorted({Path(each).resolve() for each in (sys.base_prefix, sys.prefix, PACKAGE)}):
        for parent in [each for each in path.parents if not each.stat().st_mode & stat.S_IXOTH][-1:]:
            closed.setdefault(parent, []).append(path)
    for parent, paths in closed.items():
        yield "view=$(mktemp -d -p /tmp); chmod 755 $view"
        for path in paths:
            target = f"$view/{quote(str(path.relative_to(parent)))}"
            yield f"mkdir -p {target}; mount --bind {quote(str(path))} {target}"
        yield f"mount --rbind $view {quote(str(parent))}"


@pytest.fixture(scope="module")
def team(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Login]]:
    """Alice runs the nodes, and the others join as docs/team.md says."""
    need_lab()
    folder = tmp_path_factory.mktemp("team")
    entries = [f"{name}:x:{IDS[name]}:{IDS[name]}::/tmp/{name}:/bin/sh\n" for name in ("alice", "bob")]
    (folder / "passwd").write_text("".join(["root:x:0:0::/root:/bin/sh\n", *entries]))
    setup = [f"mount --bind {quote(str(folder / 'passwd'))} /etc/passwd", *mounts_for_python()]
    with Lab(folder / "lab") as lab:
        hosts = [lab.add_host(f"lab{number}", setup=setup) for number in (1, 2, 3)]
        logins = {"alice@lab1": (alice := Login("alice", hosts[0]))}
        alice.cli("up", "--slots=1")
        key = hosts[0].run("cat", alice.cli("key", "make"))
        address = json.loads(alice.cli("nodes", "-o", "json"))["items"][0]["address"]
        for user in ("alice@lab2", "alice@lab3", "bob@lab1", "bob@lab2", "bob@lab3", "61003@lab3"):
            account, host = user.split("@")
            variables = {"MESHFLOW_KEY_FILE": f"/tmp/{account}/lab.key", "MESHFLOW_MESH__JOIN": address}
            logins[user] = Login(account, lab.hosts[host], **variables)
            logins[user].write("lab.key", key)
            if account == "alice":
                logins[user].cli("up", "--slots=1", "--join", address)
        yield logins


def test_a_colleague_without_the_key_is_told_how_to_join(team) -> None:
    bob = Login("bob", team["bob@lab1"].host)
    _, error = bob.host.start(*bob.command, "status", stderr=subprocess.PIPE, text=True).communicate()
    assert "the nodes on this host belong to alice" in error
    assert "MESHFLOW_KEY_FILE" in error


def test_a_terminal_asks_before_it_cancels_the_run_of_a_colleague(team) -> None:
    alice, bob = team["alice@lab1"], team["bob@lab1"]
    own, other = (each.cli("submit", "simple", "--in=1h") for each in (team["bob@lab2"], alice))
    assert bob.cli("cancel", "@last", "--mine").startswith(own)
    for answer, code, stopped_by in ((b"\n", 1, None), (b"y\n", 0, "bob@lab1")):
        keys, terminal = pty.openpty()
        with bob.host.start(*bob.command, "cancel", "@last", stdin=terminal, stdout=terminal, stderr=terminal) as asked:
            os.close(terminal)
            shown = b""
            while b"[y/N]" not in shown:
                shown += os.read(keys, 4096)
            os.write(keys, answer)
        os.close(keys)
        assert b"belongs to alice@lab1" in shown
        assert (asked.returncode, alice.status(other)["stopped_by"]) == (code, stopped_by)
    retried = team["61003@lab3"].cli("retry", other)
    assert alice.status(retried)["user"] == "61003@lab3"


def test_permission_errors_name_the_account_of_the_node(team) -> None:
    lines = team["bob@lab1"].program(
        "for run in map(client.submit, [reading, listing, writing]):",
        "    run.wait()",
        "    print(run.reason.splitlines()[0])",
        "print(client.submit(os.listdir, '/tmp/bob').exception().__notes__)",
        "assert len(client.submit(bytes.upper, bytes(5_000_000)).result()) == 5_000_000",
    )
    assert ["the node runs tasks as alice@lab" in line for line in lines.splitlines()] == [True] * 4, lines


def test_runs_that_nodes_create_belong_to_the_user_who_has_caused_them(team) -> None:
    users = team["bob@lab2"].program(
        "plan = client.schedules.add('* * * * * *', 'simple', timezone='UTC')",
        "print(client.run(client.submit(submitting).result()).record.user)",
        "while not (last := client.schedules.all()[0].last): time.sleep(0.1)",
        "client.schedules.remove(plan.id)",
        "print(last.user)",
    )
    assert users.split() == ["bob@lab2"] * 2


def test_a_sent_value_names_its_sender(team) -> None:
    run = team["alice@lab2"].program("print(client.submit(asking).id)")
    team["bob@lab3"].program(f"run = client.run({run!r})", "run.send('answer', 1)", "run.wait()")
    assert "sent by bob@lab3" in team["alice@lab1"].cli("status", run)


def test_a_colleague_gets_slots_beside_many_runs_with_a_high_priority(team) -> None:
    alice = team["alice@lab1"]
    alice.program("for _ in range(12): client.submit(naps, {'count': 500}, priority=5)")
    team["bob@lab2"].program("client.submit(naps, {'count': 6}).result()")
    assert alice.cli("cancel", "naps", "--mine").count("is asked to end") == 12
