"""Lost nodes, and one notification for each problem of a mesh."""

import random
from types import SimpleNamespace

import pytest

from meshflow.core.membership.membership import Membership
from meshflow.core.membership.membership_settings import PRESETS
from meshflow.core.mesh_health import MeshHealth, bare_status
from meshflow.ids import NodeId
from meshflow.protocol.client_messages import DiskSpace, Health, HealthRecord, Hindrance
from meshflow.protocol.member import NO_DISK, Member, Status
from meshflow.protocol.structs import replace
from meshflow.version import BUILD
from meshflow.views.health import incidents

LOW = {"disks": (DiskSpace("/", 1, 100, True),)}


class Nodes:
    """Nodes whose membership forgets a dead node at once, on a network that loses a quarter of the messages."""

    def __init__(self, names: str) -> None:
        self.members: dict[str, Member] = {}
        self.health: dict[str, MeshHealth] = {}
        self.symptoms: dict[str, dict] = {}
        self.sent_count, self.rng = 0, random.Random(1)
        for name in names:
            self.start(name)

    def start(self, node: str, **fields: object) -> None:
        member = Member(NodeId(node), f"tcp://{node}:1", name=node, host=node, build=BUILD, notifies=True)
        self.members[node] = replace(member, **fields)
        self._rebuild()

    def kill(self, node: str) -> None:
        dead = replace(self.members.pop(node), status=Status.DEAD)
        self._rebuild()
        for each in self.health.values():
            each.died(dead, self.rng.random())

    def _rebuild(self) -> None:
        records = {node: each.record for node, each in self.health.items()}
        self.health = {}
        for node, me in self.members.items():
            membership = Membership(me, PRESETS["lan"], self.rng, known=self.members.values())
            self.health[node] = MeshHealth(membership, incidents, records.get(node, HealthRecord()))

    def run(self, rounds: int = 40) -> list[str]:
        """The notifications of all nodes."""
        told = []
        for node, health in [*self.health.items()] * rounds:
            symptoms = self.symptoms.get(node)
            sends, changes = health.poll(symptoms and replace(bare_status(self.members[node]), **symptoms), 0.0)
            told += [f"{'+' if each.is_open else '-'}{each.code} {each.subject}" for each in changes]
            for sender, send in (pending := [(node, send) for send in sends]):
                self.sent_count += 1
                if self.rng.random() > 0.25:
                    pending += [(send.to, each) for each in self.health[send.to].handle(sender, send.message)]
        return told


@pytest.mark.parametrize("victim", "abc")
def test_any_lost_node_is_reported_once_and_so_is_its_return(victim: str) -> None:
    nodes = Nodes("abc")
    assert (nodes.run(), nodes.sent_count) == ([], 0)
    nodes.kill(victim)
    assert nodes.run() == [f"+lost_node {victim}"]
    nodes.start("1")  # The new reporter has never known the victim.
    assert nodes.run() == []
    nodes.start("0", name=victim, host=victim)
    assert nodes.run() == [f"-lost_node {victim}"]
    nodes.sent_count = 0
    assert (nodes.run(), nodes.sent_count) == ([], 0)


@pytest.mark.parametrize("fields", [{"is_draining": True}, {"lifetime_s": 60}, {"is_keeper": True}])
def test_an_expected_end_is_no_trouble(fields: dict) -> None:
    nodes = Nodes("a")
    nodes.start("b", **fields)
    nodes.kill("b")
    assert nodes.run() == []


def test_a_dismissal_at_one_node_reaches_all() -> None:
    nodes = Nodes("abc")
    nodes.kill("c")
    nodes.run()
    nodes.health["b"].handle(NodeId("client"), Health(dismissed=(NodeId("c"),)))
    assert nodes.run() == ["-lost_node c"]
    assert all(not each.lost and each.is_dismissed(*each.record.incidents) for each in nodes.health.values())


def test_a_new_node_replaces_one_lost_node_with_a_default_name() -> None:
    nodes = Nodes("")
    for pid in (1, 2, 3):
        nodes.start(str(pid), host="lab", pid=pid, name=f"lab-{pid}")
    nodes.kill("1")
    nodes.kill("2")
    assert sorted(nodes.run()) == ["+lost_node lab-1", "+lost_node lab-2"]
    nodes.start("4", host="lab", pid=4, name="lab-4")
    assert (len(nodes.run()), len(nodes.health["4"].lost)) == (1, 1)


def test_problems_do_not_end_with_the_death_of_their_node() -> None:
    nodes = Nodes("ab")
    nodes.start("c", ailment=NO_DISK)
    nodes.symptoms["c"] = LOW | {"store_error": "full"}
    assert nodes.run() == ["+disk_low c", "+ailing_node c"]
    nodes.kill("c")
    assert nodes.run() == ["+lost_node c"]
    nodes.start("d", name="c", host="c")
    assert sorted(nodes.run()) == ["-ailing_node c", "-disk_low c", "-lost_node c"]


def test_only_a_node_with_recipients_reports_and_only_what_lasts() -> None:
    nodes = Nodes("b")
    nodes.start("a", notifies=False)
    nodes.symptoms["b"] = LOW
    assert nodes.run(2) == []
    nodes.symptoms = {"a": {"hindrances": (Hindrance("failing", "b", "fails"),)}}
    assert nodes.run() == ["+failing_node b"]


@pytest.mark.parametrize(("survivors", "told"), [("", ["+lost_node c"]), ("b", [])])
def test_a_node_that_stays_away_after_a_power_cut_is_lost(survivors: str, told: list[str]) -> None:
    saved, nodes = Nodes("abc").health["a"].saved_record, Nodes(survivors)
    for name in {"a", "b"} - {*survivors}:
        nodes.start(name.upper(), name=name, host=name)
    membership = Membership(nodes.members["A"], PRESETS["lan"], nodes.rng, known=nodes.members.values())
    nodes.health["A"] = MeshHealth(membership, incidents, saved)
    assert nodes.run(40) == []
    assert nodes.run(50) == told


def test_a_node_that_becomes_the_reporter_again_observes_anew() -> None:
    me = Nodes("b").members["b"]
    living = [me]
    health = MeshHealth(SimpleNamespace(me=me, nodes=lambda: living), incidents, HealthRecord())

    def announcements(rounds: int) -> int:
        return sum(len(health.poll(replace(bare_status(me), **LOW), 0.0)[1]) for _ in range(rounds))

    assert announcements(2) == 0
    living.append(Nodes("a").members["a"])
    assert announcements(40) == 0
    living.pop()
    assert announcements(2) == 0
    assert announcements(40) == 1


@pytest.mark.parametrize(("incarnation", "is_lost"), [(1, True), (2, False)])
def test_a_node_is_back_only_after_it_has_refuted_its_death(incarnation: int, is_lost: bool) -> None:
    nodes = Nodes("a")
    nodes.start("b", incarnation=1)
    nodes.kill("b")
    nodes.start("b", incarnation=incarnation)
    nodes.health["a"].poll(None, 0.0)
    assert bool(nodes.health["a"].lost) == is_lost
