"""The faults, their victims and their times: rounds that a seed determines. Pure.

Invariants:
1. The same seed and the same choice of faults and victims give the same rounds.
2. The n-th visit of a cell (fault, victim) depends only on the seed, the cell and n. So a cell that failed in a long
   experiment can be played separately, with the same seed.
3. Every chosen cell is visited before any cell is visited again.
"""

import random
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum

from meshflow.testing.chaos.plans import KINDS


class Fault(Enum):
    """The kinds of faults."""

    NONE = "none"
    """There is no fault. The other rows are compared with this one."""
    KILL = "kill"
    """SIGKILL; the node is started again after the round's `hold_s`."""
    PAUSE = "pause"
    """SIGSTOP for the node and its task processes, SIGCONT later."""
    SLOW = "slow"
    """SIGSTOP and SIGCONT in turn, so that the node has a small part of its time."""
    PARTITION = "partition"
    """Every packet from and to the host is dropped."""
    ONE_WAY = "one-way"
    """Every packet to, or every packet from the host is dropped."""
    LOSS = "loss"
    """One packet of twenty is dropped, either way."""
    LINK_DOWN = "link-down"
    """The network interface of the host is switched off."""
    SLOW_LINK = "slow-link"
    """Packets of the host pass through a slow link, and wait there."""
    DELAY = "delay"
    """Every frame from and to the host is held for a moment."""
    OUTAGE = "store-outage"
    """The file of the store is missing at its path."""
    DISK_FULL = "disk-full"
    """The disk of the host is full."""
    KILL_ALL = "kill-all"
    """SIGKILL for all nodes; all are started again."""
    WIPE = "wipe"
    """The host is killed, and returns with an empty disk."""
    MOVE = "move"
    """The host is killed, and returns at another address."""
    DEAF = "deaf"
    """New connections to the host are dropped, as by a firewall."""
    DEAF_NEWCOMER = "deaf-newcomer"
    """The same for a host whose node joins only then."""
    MUTE = "mute"
    """Every packet from the host is dropped."""
    NO_DIALLING = "no-dialling"
    """New connections from the host are dropped."""
    CUT_LINK = "cut-link"
    """Every packet between the host and one other is dropped."""
    CRAWLING_LINK = "crawling-link"
    """The host's link carries little, either way."""
    STARVED = "starved"
    """As `SLOW`, with a much smaller part of its time."""
    HANGING_DISK = "hanging-disk"
    """Writes to the disk of the host do not return."""
    NO_DATA = "no-data"
    """The host lacks the data folder, so it fails every task that needs this."""


class Victim(Enum):
    """The nodes that a fault affects."""

    SUBMITTER = "submitter"
    """The node that accepts runs, and the client that submits them."""
    OWNER = "owner"
    """A node that manages runs."""
    WORKER = "worker"
    """A node that runs tasks."""
    STORE = "store"
    """The node of the host that holds the embedded store."""
    ALL = "all"
    """Every node, or none if there is no fault."""
    PRIMARY = "primary"
    """The whole host that has the primary of a replicated store."""
    SECONDARY = "secondary"
    """One of the two other hosts with a replica."""
    MEMBER = "member"
    """One of two hosts beside the one with the embedded store."""


_ONE_NODE = (Victim.OWNER, Victim.WORKER, Victim.STORE, Victim.SUBMITTER)

CELLS: dict[Fault, tuple[Victim, ...]] = {
    Fault.NONE: (Victim.ALL,),
    Fault.KILL: _ONE_NODE,
    Fault.PAUSE: _ONE_NODE,
    Fault.SLOW: _ONE_NODE,
    Fault.PARTITION: _ONE_NODE,
    Fault.ONE_WAY: _ONE_NODE,
    Fault.LOSS: _ONE_NODE,
    Fault.LINK_DOWN: _ONE_NODE,
    Fault.SLOW_LINK: _ONE_NODE,
    Fault.DELAY: _ONE_NODE,
    Fault.OUTAGE: (Victim.STORE,),
    Fault.DISK_FULL: (Victim.OWNER, Victim.WORKER, Victim.STORE),
    Fault.KILL_ALL: (Victim.ALL,),
}
"""The possible victims of each fault."""

REPLICA_CELLS: dict[Fault, tuple[Victim, ...]] = dict.fromkeys(
    (Fault.KILL, Fault.PAUSE, Fault.PARTITION, Fault.WIPE, Fault.MOVE), (Victim.PRIMARY, Victim.SECONDARY)
)
"""The same with a replicated store."""

HALF_BROKEN = (
    *(Fault.DEAF, Fault.DEAF_NEWCOMER, Fault.MUTE, Fault.NO_DIALLING, Fault.CUT_LINK, Fault.CRAWLING_LINK),
    *(Fault.STARVED, Fault.HANGING_DISK, Fault.DISK_FULL, Fault.NO_DATA),
)

HALF_BROKEN_CELLS: dict[Fault, tuple[Victim, ...]] = dict.fromkeys(HALF_BROKEN, (Victim.MEMBER,))
HALF_BROKEN_REPLICA_CELLS: dict[Fault, tuple[Victim, ...]] = {
    fault: (Victim.SECONDARY,) if fault is Fault.DEAF_NEWCOMER else (Victim.PRIMARY, Victim.SECONDARY)
    for fault in HALF_BROKEN
}
"""The same for a host that half works, with either store."""

NETWORK = (Fault.PARTITION, Fault.ONE_WAY, Fault.LOSS, Fault.LINK_DOWN, Fault.SLOW_LINK, Fault.DELAY)
"""Faults that need a separate network for each host."""

_LEAD_S = (0.2, 2.0)
"""The time between the submission of runs and the fault: from before the first claim to the middle of most runs."""

_HOLD_S = (3.0, 9.0)
"""The duration of a fault: from about the time for detecting a silent node to much longer."""

_DURING_COUNT = 2
"""The number of runs that are submitted during the fault."""


@dataclass(frozen=True, slots=True)
class Round:
    """One fault, with the runs before and during it, until they have ended."""

    number: int
    fault: Fault
    victim: Victim
    visit: int
    """The number of visits of this cell in this experiment, including this one; it starts at 1."""
    lead_s: float
    """The time from the submission of the runs to the fault."""
    hold_s: float
    """The duration of the fault."""
    before: tuple[str, ...]
    """The kinds of the runs that are submitted before the fault."""
    during: tuple[str, ...]
    """The kinds of the runs that are submitted during the fault."""
    choice: int
    """This number determines all other choices: one of several nodes, the direction, the arguments of the runs."""


def cells(
    faults: Sequence[Fault] = (),
    victims: Sequence[Victim] = (),
    skipped: Sequence[Fault] = (),
    among: Mapping[Fault, Sequence[Victim]] = CELLS,
) -> list[tuple[Fault, Victim]]:
    """The cells of an experiment. If `faults` or `victims` is empty, all are used. `skipped` are the faults that are
    impossible here."""
    return [
        (fault, victim)
        for fault, possible in among.items()
        for victim in possible
        if fault not in skipped and (not faults or fault in faults) and (not victims or victim in victims)
    ]


def rounds(seed: int, chosen: Sequence[tuple[Fault, Victim]]) -> Iterator[Round]:
    """An endless sequence of rounds: all cells in an order that `seed` determines, then again in another order."""
    visits: Counter[tuple[Fault, Victim]] = Counter()
    order = random.Random(f"{seed}/order")
    number = 0
    while chosen:
        for cell in order.sample(chosen, len(chosen)):
            number += 1
            visits[cell] += 1
            yield _draw(seed, number, *cell, visits[cell])


def _draw(seed: int, number: int, fault: Fault, victim: Victim, visit: int) -> Round:
    rng = random.Random(f"{seed}/{fault.value}/{victim.value}/{visit}")
    return Round(
        number,
        fault,
        victim,
        visit,
        lead_s=round(rng.uniform(*_LEAD_S), 3),
        hold_s=round(rng.uniform(*_HOLD_S), 3),
        before=tuple(rng.sample(KINDS, len(KINDS))),
        during=tuple(rng.choices(KINDS, k=_DURING_COUNT)),
        choice=rng.randrange(2**31),
    )
