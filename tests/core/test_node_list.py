"""Names of nodes, kept for those that are gone."""

from meshflow.core.upkeep.node_list import add_member_names, add_stored_names
from meshflow.ids import NodeId
from meshflow.protocol.member import Member
from meshflow.protocol.requests import RegisterNode


def member(number: int, name: str = "") -> Member:
    """A member whose id follows from its number."""
    return Member(NodeId(f"{number:016x}"), f"tcp://127.0.0.1:{number + 1}", name=name)


def test_a_node_that_is_gone_keeps_its_name() -> None:
    names: dict[NodeId, str] = {}

    add_member_names(names, [member(1, "lab1"), member(2)])
    add_member_names(names, [member(2)])

    assert names == {member(1).id: "lab1", member(2).id: member(2).id}


def test_names_of_nodes_long_gone_are_dropped_oldest_first() -> None:
    names: dict[NodeId, str] = {}

    for number in range(1000):
        add_member_names(names, [member(number, f"n{number}")])

    assert len(names) == 257
    assert next(iter(names.values())) == "n743"
    assert names[member(999).id] == "n999"


def test_names_from_the_store_do_not_replace_those_of_members_and_are_dropped_first() -> None:
    names = {member(1).id: "now"}

    add_stored_names(
        names, [RegisterNode(member(1).id, "", 2.0, "before"), RegisterNode(member(2).id, "", 1.0, "gone")]
    )
    add_stored_names(names, [RegisterNode(member(3).id, "", 0.5)])

    assert list(names.items()) == [(member(2).id, "gone"), (member(1).id, "now")]


def test_names_loaded_from_store_are_limited_to_newest() -> None:
    names: dict[NodeId, str] = {}

    add_stored_names(
        names, [RegisterNode(member(number).id, "", float(number), f"n{number}") for number in range(1000)]
    )

    assert (len(names), names.get(member(999).id), names.get(member(743).id)) == (256, "n999", None)
