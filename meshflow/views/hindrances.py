"""Nodes that half work, from what the nodes say about themselves and about each other. One cause gives one problem."""

from collections.abc import Iterator, Sequence

from meshflow.core.findings import is_loopback, listed
from meshflow.passwords import hide_passwords
from meshflow.protocol.client_messages import NodeStatus
from meshflow.protocol.member import AILMENTS, NO_LINK, NO_STORE, STARVED, Member, Status, common_ailment
from meshflow.protocol.structs import Struct

_KINDS = {
    "failing": ("failing_node", "{node} {detail}", "fix that host, or: meshflow stop {name}"),
    "mute": (
        "node_cut_off",
        "{node} gets messages, but its own reach no other node",
        "let that host connect to the others",
    ),
    "deaf": (
        "deaf_node",
        "{node} sends messages, but those of {others} do not reach it at {detail} in time, so it gets no work",
        "open that port in its firewall, give it another address (--advertise), or look at the speed of its link",
    ),
    "cut_off": (
        "node_cut_off",
        "{node} works and reaches the store, but is cut off from {others}",
        "let the hosts connect to {detail}, and it to them",
    ),
    "cut_link": (
        "link_cut",
        "the link between {node} and {others} is cut or very slow; their messages go through {detail}",
        "look at the routes and firewalls between these hosts",
    ),
}
"""The code, text and remedy for each kind of `Hindrance`. All but the first may cause the later ones."""

_BIND = "it listens at {detail}; for several hosts, start each node with --bind ADDRESS and the same --key-file"


class Hindered(Struct):
    """What is wrong with the node of this name, as in `Problem`."""

    node: str
    code: str
    text: str
    fix: str


def hindered(statuses: Sequence[NodeStatus]) -> list[Hindered]:
    """All that these statuses show."""
    members = {each.name: each for status in statuses for each in sorted(status.members, key=lambda each: -each.status)}
    members |= {status.member.name: status.member for status in statuses}
    witnesses: dict[str, dict[str, dict[str, str]]] = {kind: {} for kind in _KINDS}
    for status in statuses:
        for kind, name, detail in status.hindrances:
            witnesses.get(kind, {}).setdefault(name, {})[status.member.name] = detail.removeprefix("tcp://")
    found = [*_ailing([*members.values()])]
    explained = {name for name, each in members.items() if each.ailment in (NO_LINK, STARVED)}
    for kind, (code, text, fix) in _KINDS.items():
        for name, details in sorted(witnesses[kind].items(), key=lambda each: (-len(each[1]), each[0])):
            if kind != "failing" and (name in explained or details.keys() <= explained):
                continue
            explained |= set() if kind == "failing" else {name}
            node = f"node {name}" + (f" on {members[name].host}" if name in members and members[name].host else "")
            detail = hide_passwords(next(iter(details.values())))
            words = {"node": node, "name": name, "others": listed(sorted(details)), "detail": detail}
            remedy = _BIND if kind == "cut_off" and is_loopback(f"tcp://{detail}") else fix
            found.append(Hindered(name, code, text.format(**words), remedy.format(**words)))
    return found


def _ailing(members: Sequence[Member]) -> Iterator[Hindered]:
    living = [each for each in members if each.status <= Status.SUSPECT]
    is_store_down = all(each.ailment for each in living)  # That is a problem of its own.
    common = common_ailment(living)
    for each in living:
        if each.ailment and not (each.ailment == NO_STORE and is_store_down):
            lately = "" if each.ailment in (NO_STORE, STARVED) else " (now, or a few minutes ago)"
            outcome = ", like most nodes" if each.ailment == common else ", so others get its work"
            text = f"node {each.name} on {each.host} {each.ailment}{lately}{outcome}"
            yield Hindered(each.name, "ailing_node", text, f"look at {AILMENTS.get(each.ailment, 'its log')}")
