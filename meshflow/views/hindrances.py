"""Nodes that half work, from what the nodes say about themselves and about each other. One cause gives one problem."""

from collections.abc import Iterator, Sequence

from meshflow.core.findings import listed
from meshflow.protocol.client_messages import NodeStatus
from meshflow.protocol.member import AILMENTS, NO_STORE, Member, Status
from meshflow.protocol.structs import Struct


class Hindered(Struct):
    """What is wrong with the node of this name, as in `Problem`."""

    node: str
    code: str
    text: str
    fix: str


def hindered(statuses: Sequence[NodeStatus]) -> list[Hindered]:
    """All that these statuses show."""
    members = {each.name: each for status in statuses for each in status.members}
    members |= {status.member.name: status.member for status in statuses}
    witnesses: dict[tuple[str, str], dict[str, str]] = {}
    for status in statuses:
        for code, node, detail in status.hindrances:
            witnesses.setdefault((code, node), {})[status.member.name] = detail
    found = [*_ailing([*members.values()])]
    for (code, node), details in witnesses.items():
        place = f"node {node}" + (f" on {members[node].host}" if node in members and members[node].host else "")
        others, (first, detail) = listed(sorted(details)), next(iter(details.items()))
        address = detail.removeprefix("tcp://")
        if code == "deaf":
            text = f"{place} sends messages, but those of {others} do not reach it at {address}, so it gets no work"
            fix = (
                f"open TCP port {address.rpartition(':')[2]} in its firewall, or give it another address (--advertise)"
            )
            found.append(Hindered(node, "deaf_node", text, fix))
        elif code == "cut_off" and ("deaf", node) not in witnesses:
            text = f"{place} works and reaches the store, but is cut off from {others}"
            found.append(Hindered(node, "node_cut_off", text, f"let the hosts connect to {address}, and it to them"))
        elif code == "cut_link" and not (
            first < node and [*details] == [first] and node in witnesses.get((code, first), ())
        ):
            text = f"the link between {place} and {others} is cut; their messages go through {detail}"
            found.append(Hindered(node, "link_cut", text, "look at the routes and firewalls between these hosts"))
        elif code == "failing":
            found.append(
                Hindered(node, "failing_node", f"{place} {detail}", f"mend that host, or: meshflow stop {node}")
            )
    return found


def _ailing(members: Sequence[Member]) -> Iterator[Hindered]:
    living = [each for each in members if each.status <= Status.SUSPECT]
    is_store_down = all(each.ailment for each in living)  # That is a problem of its own.
    for each in living:
        if each.ailment and not (each.ailment == NO_STORE and is_store_down):
            text = f"node {each.name} on {each.host} {each.ailment}, so others get its work"
            fix = f"look at {AILMENTS.get(each.ailment, 'its log')}"
            yield Hindered(each.name, "ailing_node", text, fix)
