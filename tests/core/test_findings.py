"""The rules of `meshflow doctor`. `tests/system/test_doctor.py` causes the findings."""

from typing import Any

import pytest

from meshflow.core.findings import Route, Site, Use, is_expected, judge, listed, routes, sample, unmarked_folders
from meshflow.ids import NodeId
from meshflow.protocol.inspection import Cause, Contacts, Disk, Facts, Failure, Folder, Gpus, Port, Software
from meshflow.protocol.member import Member, PoolOffer, Status
from meshflow.protocol.needs import Needs
from meshflow.protocol.replicas import ReplicaOffer
from meshflow.protocol.structs import replace

ROOM = 1 << 40
SOFTWARE = Software("0.2.0", "3.12", "/env/bin/python", {"numpy": "2.1.0", "pip": "24.0"})


def member(name: str, **fields: Any) -> Member:
    usual = {"address": f"tcp://{name}.lab:4700", "name": name, "host": name, "queues": ("dag", "task")}
    return Member(NodeId(name), **usual | {"resources": "cpus=2"} | fields)


def node(name: str, own: Member | None = None, marks: tuple[str, ...] = (), **facts: Any) -> Site:
    seen = replace(Facts(name, SOFTWARE, Disk("/state", ROOM), Disk("/tmp", ROOM)), **facts)
    contacts = Contacts((), marks, 0.0, 0.0)
    return Site(name, f"node {name}", own or member(name), False, "0.2.0", seen.software, (0.0, 0.0), seen, contacts)


def codes(*sites: Site, **more: Any) -> list[str]:
    return [each.code for each in judge(sites, **more)]


def test_healthy_nodes_may_differ_in_patches_installers_and_further_packages() -> None:
    other = replace(SOFTWARE, packages={"numpy": "2.1.3", "pip": "25.1", "torch": "2.9"})
    assert codes(node("a"), node("b", software=other)) == []


@pytest.mark.parametrize(
    ("port", "cause", "code"),
    [
        (Port.NODE, Cause.CLOSED, "port_closed"),
        (Port.NODE, Cause.UNKNOWN_NAME, "unknown_name"),
        (Port.NODE, Cause.STRANGER, "wrong_address"),
        (Port.NODE, Cause.SILENT, "silent_node"),
        (Port.VALUES, Cause.CLOSED, "value_port_closed"),
        (Port.VALUES, Cause.SILENT, "large_packets_lost"),
        (Port.REPLICA, Cause.CLOSED, "replica_port_closed"),
    ],
)
def test_one_cause_is_one_finding_that_names_all_who_met_it(port: Port, cause: Cause, code: str) -> None:
    a, b, c = node("a"), node("b"), node("c", member("c", replica=ReplicaOffer("r", 27717)))
    a.failures = b.failures = (Failure("c", port, cause),)
    [found] = judge([a, b, c])
    assert found.code == code
    assert "node a and node b" in found.text


def test_host_that_cannot_be_reached_at_all_has_no_finding_for_its_replica() -> None:
    a, b = node("a"), node("b", member("b", replica=ReplicaOffer("r", 27717)))
    a.failures = (Failure("b", Port.NODE, Cause.CLOSED), Failure("b", Port.REPLICA, Cause.CLOSED))
    assert codes(a, b) == ["port_closed"]
    assert codes(a, node("b", has_address=False)) == ["wrong_address"]
    assert codes(a, Site("b", "node b", member("b", status=Status.DEAD))) == ["dead_node"]


def test_dead_node_behind_a_tunnel_is_found_although_no_port_has_failed() -> None:
    assert codes(node("a"), Site("b", "node b", member("b", status=Status.DEAD))) == ["dead_node"]


def test_host_without_a_route_is_one_finding() -> None:
    a, b, c = sites = node("a"), node("b"), node("c")
    a.failures = c.failures = (Failure("b", Port.NODE, Cause.CLOSED, "no answer"),)
    b.failures = tuple(Failure(each, Port.NODE, Cause.CLOSED, "network is unreachable") for each in "ac")
    assert [each.text for each in judge(sites)] == ["node b has no route to node a and node c, or none back"]


def fail(source: Site, targets: str, port: Port = Port.NODE, cause: Cause = Cause.CLOSED) -> None:
    source.failures += tuple(Failure(each, port, cause) for each in targets)


@pytest.mark.parametrize("is_mutual", [False, True])
@pytest.mark.parametrize(
    ("port", "cause", "code"),
    [
        (Port.NODE, Cause.CLOSED, "node_cut_off"),
        (Port.NODE, Cause.SILENT, "node_cut_off"),
        (Port.VALUES, Cause.CLOSED, "value_port_closed"),
        (Port.VALUES, Cause.SILENT, "large_packets_lost"),
    ],
)
def test_host_that_alone_fails_to_reach_others_is_named(port: Port, cause: Cause, code: str, is_mutual: bool) -> None:
    a, b, c = sites = node("a"), node("b"), node("c")
    fail(b, "ac", port, cause)
    for other in (a, c) if is_mutual else ():
        fail(other, "b", port, cause)
    [found] = judge(sites)
    assert (found.code, found.text[:7]) == (code, "host b ")
    assert " of b" in found.remedy


def test_host_with_the_most_failures_explains_those_of_others_toward_it() -> None:
    a, b, c = node("a"), node("b"), node("c")
    fail(a, "bc", cause=Cause.SILENT)
    fail(b, "a", cause=Cause.SILENT)
    assert codes(a, b, c) == ["node_cut_off"]


def test_command_on_a_host_that_reaches_nobody_cannot_know_whether_the_others_are_well() -> None:
    a, c = (Site(name, f"node {name}", member(name)) for name in "ac")
    fail(b := node("b"), "ac")
    fail(command := Site("", "this command", is_client=True), "ac")
    [found] = judge([a, b, c, command])
    assert found.text.startswith("host b cannot reach node a and node c")
    assert "if the others do not reach each other either" in found.remedy
    a.member, c.member = (member(name, status=Status.DEAD) for name in "ac")
    assert codes(a, b, c, command) == ["dead_node", "dead_node"]


def test_hosts_that_nobody_reaches_are_named_themselves() -> None:
    a, b, c = sites = node("a"), node("b"), node("c")
    for source, targets in ((a, "bc"), (b, "c"), (c, "b")):
        fail(source, targets)
    assert codes(*sites) == ["port_closed", "port_closed"]


def test_link_is_cut_if_a_third_host_gets_through_and_the_way_back_is_not_open() -> None:
    a, b, c = node("a"), node("b"), node("c")
    fail(a, "b")
    fail(command := Site("", "this command", is_client=True), "b")
    assert codes(a, b, c) == ["port_closed"]
    assert codes(a, unchecked := Site("b", "node b", member("b")), command) == ["port_closed"]
    assert codes(a, unchecked, c, command) == ["link_cut"]
    fail(b, "a", Port.VALUES)
    assert codes(a, b, c) == ["value_port_closed", "port_closed"]
    fail(b, "a")
    assert codes(a, b, c) == ["link_cut"]


def test_one_address_that_works_is_enough_and_is_shown() -> None:
    a, b, c = node("a", member("a", further_hosts=("10.1.0.1",))), node("b"), node("c")
    b.chosen, c.chosen = {"a": "tcp://10.1.0.1:4700"}, {"a": a.address}
    c.failures = (Failure("a", Port.NODE, Cause.CLOSED),)
    assert routes([a, b, c]) == [Route("node a", "10.1.0.1:4700", ("node b",))]
    assert [each.text for each in judge([a, b, c])] == [
        "node c cannot reach node a at a.lab:4700 or 10.1.0.1:4700 (no answer)"
    ]


def test_loopback_is_wrong_only_for_those_who_cannot_use_it() -> None:
    a, b = node("a", member("a", address="tcp://127.0.0.1:1")), node("b")
    assert codes(a, b) == []
    assert codes(a, replace(b, member=None)) == ["loopback_address"]
    b.failures = (Failure("a", Port.NODE, Cause.STRANGER, "node b"),)
    assert codes(a, b) == ["loopback_address"]


def test_older_meshflow_is_wrong_even_in_the_majority_and_another_python_in_the_minority() -> None:
    old = [Site(name, f"node {name}", member(name), version="0.2.0.dev0") for name in "xyzw"]
    odd = node("a", software=replace(SOFTWARE, python="3.11"))
    versions, pythons = judge([*old, odd, node("b"), node("c")])
    assert versions.remedy.startswith("install MeshFlow 0.2.0 there")
    assert pythons.text.startswith("Python is 3.11 on node a, but 3.12 on node b and node c")


def test_remedy_for_packages_is_a_command() -> None:
    old = replace(SOFTWARE, executable="/my env/python", packages={"numpy": "1.26.4"})
    [found] = judge([node("a"), node("b", software=old), node("c")])
    assert found.remedy == "there: '/my env/python' -m pip install numpy==2.1.0"


def test_module_must_be_only_where_its_tasks_can_run() -> None:
    sites = [node("a", software=replace(SOFTWARE, missing=("torch",)))]
    assert (
        codes(*sites, uses=[Use("fit", "gpu", module="torch"), Use("fit", "task", Needs(gpus=1), module="torch")]) == []
    )
    assert codes(*sites, uses=[Use("fit", "task", module="torch")]) == ["package_missing"]


@pytest.mark.parametrize(
    ("clock", "texts"),
    [((-4.0, -4.0), []), ((0.1, 30.0), []), ((-61.0, -60.0), ["the clock of node b is 60 s behind"])],
)
def test_late_answer_is_no_wrong_clock(clock: tuple[float, float], texts: list[str]) -> None:
    assert [each.text[:34] for each in judge([node("a"), replace(node("b"), clock=clock)])] == texts


@pytest.mark.parametrize(
    ("facts", "own", "found"),
    [
        ({"state": Disk("/state", 1 << 20)}, {}, ["disk_full"]),
        ({"state": Disk("/state", problem="it hangs")}, {}, ["disk_unusable"]),
        ({"state": Disk("/state", ROOM, "NFS")}, {}, ["state_on_network"]),
        ({"state": Disk("/state", ROOM, is_in_memory=True)}, {}, []),
        ({"state": Disk("/state", ROOM, is_in_memory=True)}, {"store": "sqlite://a/state/s"}, ["state_in_memory"]),
        ({"temporary": Disk("/tmp", 0, is_in_memory=True)}, {}, ["tmpdir_in_memory"]),
        ({"temporary": Disk("/tmp", 0, is_in_memory=True)}, {"queues": ("workflow", "dag")}, []),
        ({"dies_with_tasks": True}, {"store": "sqlite://a/state/s"}, ["store_dies_with_tasks"]),
        ({"dies_with_tasks": True}, {"store": "sqlite://a/state/s", "queues": ("workflow", "dag")}, []),
        ({"dies_with_tasks": True}, {"store": "sqlite://b/state/s", "has_store": False}, []),
        ({"gpus": Gpus(problem="no driver")}, {}, ["gpu_driver"]),
        ({"gpus": Gpus(2)}, {"resources": "gpus=1"}, []),
        ({"gpus": Gpus(1)}, {"resources": "gpus=2"}, ["gpu_missing"]),
    ],
)
def test_disks_and_devices(facts: dict[str, Any], own: dict[str, Any], found: list[str]) -> None:
    assert codes(node("a", member("a", **own), **facts)) == found


def test_nodes_of_one_host_share_its_findings() -> None:
    assert codes(*(node(name, member(name, host="h"), state=Disk("/state", 0)) for name in "ab")) == ["disk_full"]


def test_folder_is_shared_if_all_see_the_same_marks() -> None:
    def seeing(name: str, *marks: str, **more: Any) -> Site:
        return node(name, member(name, **more), marks, folders={"/data": Folder(name)})

    assert codes(seeing("a", "a", "b"), seeing("b", "a", "b"), folders=["/data"]) == []
    assert codes(seeing("a", "a"), seeing("b", "b"), folders=["/data"]) == ["folder_not_shared"]
    local = [Use("scan", "beam", folder="/data")]
    assert codes(seeing("a", "a", queues=("beam",)), seeing("b", "b"), uses=local) == []


def test_folders_without_a_mark_are_not_called_one() -> None:
    writer = node("a", member("a"), ("a",), folders={"/data": Folder("a")})
    barred = [node(name, member(name), (), folders={"/data": Folder()}) for name in "bc"]
    (finding,) = judge([writer, *barred], folders=["/data"])
    assert finding.text.endswith("there is one on node a and one or more on node b and node c")


def test_volume_that_is_gone_everywhere_is_no_finding() -> None:
    gone, uses = node("a", folders={"/data": Folder(problem="gone", exists=False)}), [Use("w", "task", folder="/data")]
    assert codes(gone, uses=uses) == []
    assert codes(gone, folders=["/data"]) == ["folder_missing"]
    assert codes(gone, node("b", marks=("b",), folders={"/data": Folder("b")}), uses=uses) == ["folder_missing"]


def test_folder_that_nobody_may_write_is_not_called_shared() -> None:
    sites = [node(name, folders={"/data": Folder()}) for name in "ab"]
    assert (codes(*sites, folders=["/data"]), unmarked_folders(sites)) == ([], ["/data"])


def test_sample_has_suspects_the_store_and_as_many_hosts_as_possible() -> None:
    crowd = [member(f"n{number}", host=f"h{number // 10}") for number in range(1000)]
    special = [member("late", status=Status.SUSPECT), member("keeper", store="sqlite://keeper/s")]
    chosen = sample(crowd + special, 16)
    assert (chosen[:2], len({each.host for each in chosen})) == (special, 16)


def test_dead_node_is_missed_unless_it_was_a_guest_or_has_a_successor() -> None:
    dead = member("lab-17", host="lab", pid=17, status=Status.DEAD)
    assert is_expected(dead, [member("other", host="lab")])
    assert not is_expected(dead, [member("lab-99", host="lab", pid=99)])
    assert not is_expected(replace(dead, lifetime_s=60), [])
    assert not is_expected(replace(dead, status=Status.LEFT), [])


def test_long_lists_are_cut() -> None:
    assert listed(map(str, range(100))) == "0, 1, 2, 3, 4 and 95 more"


@pytest.mark.parametrize("own", [{"pools": (PoolOffer("p", ("task",), "", ""),)}, {"resources": "cpus=2 duration=60"}])
def test_batch_jobs_need_their_state_folder_on_the_network(own: dict[str, Any]) -> None:
    assert codes(node("a", member("a", **own), state=Disk("/state", ROOM, "NFS"))) == []
