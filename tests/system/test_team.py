"""Real accounts share a mesh of three hosts. The accounts exist only in the mount namespaces of these hosts."""

import json
import os
import pty
import subprocess
import sys
from collections.abc import Iterator

import pytest

from meshflow.testing.lab.accounts import Account, account_setup
from meshflow.testing.lab.hosts import Lab
from tests.skips import need_lab

pytestmark = [pytest.mark.system, pytest.mark.unforked]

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


class Login(Account):
    def status(self, run: str) -> dict:
        return json.loads(self.cli("status", run, "-o", "json"))

    def program(self, *lines: str) -> str:
        self.write("work.py", WORK + "\n".join(lines))
        return self.host.run(*self.prefix, sys.executable, "work.py").strip()


@pytest.fixture(scope="module")
def team(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Login]]:
    """Alice runs the nodes, and the others join as docs/team.md says."""
    need_lab()
    folder = tmp_path_factory.mktemp("team")
    setup = account_setup(folder)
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
        with bob.host.start(*bob.command, "cancel", other, stdin=terminal, stdout=terminal, stderr=terminal) as asked:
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
