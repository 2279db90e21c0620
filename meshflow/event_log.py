"""The log of a node: one line for each event, at the level in the table below.

INFO is for the normal life of a node, WARNING for losses that were repaired, ERROR for problems that a person must
solve.
"""

import logging

from meshflow.passwords import hide_passwords
from meshflow.protocol.events import (
    Event,
    JobRequeued,
    MemberDied,
    MemberJoined,
    MemberLeft,
    MemberSuspected,
    MemberUpdated,
    OutdatedRefused,
    Refuted,
    ResultDiscarded,
    RunClaimed,
    RunFinished,
    RunLost,
    StoreCleaned,
    StoreProblem,
    StrangerRefused,
)
from meshflow.protocol.member import Member, upgrade_steps

_LOG = logging.getLogger("meshflow.node")

_LEVELS: dict[type, tuple[int, str]] = {
    MemberJoined: (logging.INFO, "a node has joined"),
    StrangerRefused: (
        logging.WARNING,
        "a node was refused because it names another mesh (--mesh, mesh.name)",
    ),
    MemberUpdated: (logging.DEBUG, "a node has changed its description"),
    MemberSuspected: (logging.INFO, "a node does not answer"),
    MemberDied: (logging.WARNING, "a node is dead; its tasks and runs go to other nodes"),
    MemberLeft: (logging.INFO, "a node has left"),
    Refuted: (
        logging.WARNING,
        "others suspected that this node is dead; it was slow or disconnected, and has replied",
    ),
    RunClaimed: (logging.INFO, "this node now manages a run"),
    RunLost: (logging.WARNING, "another node has taken a run over"),
    RunFinished: (logging.INFO, "a run has ended"),
    JobRequeued: (logging.WARNING, "an attempt was lost"),
    ResultDiscarded: (logging.INFO, "a result was discarded, because its attempt is no longer valid"),
    StoreCleaned: (logging.INFO, "old runs, or data without a run, were removed from the store"),
    StoreProblem: (logging.ERROR, "the store has refused a valid request"),
}


def log_event(event: Event, build: int = 0) -> None:
    """Write an event of the core to the log of a node with this build (0: unknown)."""
    if isinstance(event, OutdatedRefused):
        _LOG.error("a node was refused, and told to leave: %s", upgrade_steps([event.member]))
        return
    level, text = _LEVELS[type(event)]
    if _LOG.isEnabledFor(level):
        _LOG.log(level, "%s %s", text, hide_passwords(" ".join(_details(event))))
    if isinstance(event, MemberJoined) and build and not event.member.is_keeper and event.member.build != build:
        relation = "lacks features of this one" if event.member.build < build else "has features that this one lacks"
        log_problem(
            f"node {event.member.name} has a version of MeshFlow that {relation}; "
            "the newest nodes that serve a run's queue manage it; upgrade the others"
        )


def log_problem(text: str) -> None:
    """Write a problem outside the core to the log, once."""
    _LOG.warning("%s", hide_passwords(text))


def _details(event: Event) -> list[str]:
    details = []
    for name in event.__struct_fields__:
        value = getattr(event, name)
        if isinstance(value, Member):
            details += [f"node={value.name or value.id}", f"address={value.address}"]
        elif value != "" and name not in ("arguments", "facts"):
            details.append(f"{name}={value}")
    return details
