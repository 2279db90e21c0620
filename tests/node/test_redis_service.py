"""Which nodes have a keeper so that keys have copies."""

from meshflow.ids import NodeId
from meshflow.node.redis_service import is_needed
from meshflow.protocol.member import Member, keeper_name
from meshflow.protocol.structs import replace


def node(number: int, host: str, name: str) -> Member:
    """A node that was started on a host."""
    return Member(NodeId(f"{number:016x}"), f"tcp://{host}:{7400 + number}", name=name, host=host)


def keeper(of: Member) -> Member:
    """The keeper of a node."""
    where = of.address.rpartition(":")[0]
    return Member(
        NodeId(f"f{of.id[1:]}"), f"{where}:9{of.id[-1]}", name=keeper_name(of.name), host=of.host, is_keeper=True
    )


def test_replica_keeper_is_needed_on_exactly_one_other_host() -> None:
    first, second, third = node(1, "192.0.2.1", "a"), node(2, "192.0.2.1", "b"), node(3, "192.0.2.2", "c")
    members = [first, second, third]
    assert not any(is_needed(each, members, 1) for each in members), "nobody has keys"
    members.append(keeper(first))
    assert [each.name for each in (second, third) if is_needed(each, members, 1)] == ["c"]
    members.append(keeper(third))
    assert not is_needed(second, members, 1)
    assert is_needed(second, members, 2)


def test_nodes_with_same_name_still_replicate_keys() -> None:
    on_hosts = [node(number, f"192.0.2.{number}", "worker") for number in (1, 2, 3)]
    assert [is_needed(each, [*on_hosts, keeper(on_hosts[0])], 1) for each in on_hosts[1:]] == [True, False]
    on_one = [node(number, "127.0.0.1", "worker") for number in (1, 2)]
    assert is_needed(on_one[1], [*on_one, keeper(on_one[0])], 1)


def test_guests_neither_count_as_keepers_nor_start_one_for_copies() -> None:
    login, guest, other = node(1, "192.0.2.1", "a"), node(2, "192.0.2.2", "b"), node(3, "192.0.2.3", "c")
    guest, other, forwarder = (replace(each, lifetime_s=60) for each in (guest, other, keeper(guest)))
    members = [login, guest, other, forwarder]
    assert [is_needed(each, members, 0) for each in (login, other)] == [True, False]
