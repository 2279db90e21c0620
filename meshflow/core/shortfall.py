"""Says in words why a job with needs fits no node, and what helps."""

import shlex
from collections.abc import Iterable, Sequence
from difflib import get_close_matches
from typing import NamedTuple

from meshflow.protocol.limits import limit_of
from meshflow.protocol.member import Member, PoolOffer
from meshflow.protocol.needs import Needs
from meshflow.protocol.resources import (
    BUILT_IN,
    CPUS,
    DURATION,
    GPUS,
    MEMORY,
    Amounts,
    amount_text,
    amounts_of,
    lacking,
    pools_of,
    size_text,
    total_of,
    with_limits,
)


class Shortfall(NamedTuple):
    """What is missing."""

    text: str
    """It follows the subject: `needs 2 gpus, but ...`."""
    fix: str
    """How to get a node that would have it."""


def shortfall(
    needs: Needs,
    queue: str,
    nodes: Sequence[tuple[str, str]],
    pools: Sequence[PoolOffer] = (),
    limits: Iterable[str] = (),
) -> Shortfall | None:
    """`nodes` are the names and resources of those that serve the queue. None: one of them fits, or the jobs of one of
    the `pools` do. `limits` are as in `Member`."""
    amounts = needs.amounts
    of_node = dict(amounts)
    for limit in map(limit_of, limits):
        of_node.pop(limit.name, None)  # Every node gets permits for the limits of the mesh.
        if 0 < limit.concurrency < (count := amounts.get(limit.name, 0)):
            rate = f" --rate {limit.rate}" if limit.starts else ""
            text = f"needs {limit.name}={count}, but the limit of the mesh is {limit.concurrency}"
            return Shortfall(text, f"meshflow limits set {limit.name} {count}{rate}")
    jobs = {f"in a job of pool {pool.name!r}": pool for pool in pools if queue in pool.queues}
    nodes = [*((name, pool.resources) for name, pool in jobs.items()), *nodes]
    missing = [(lacking(amounts, amounts_of(has)), name, amounts_of(has)) for name, has in nodes if has]
    if not all(names for names, _, _ in missing):
        return None
    fix = _node_command(of_node, queue)
    of_pools = tuple(f"{pool.name}-" for pool in pools if queue in pool.queues)
    missing = [each for each in missing if not each[1].startswith(of_pools)]  # Their pool stands for them.
    if not missing:
        wanted = ", ".join(amount_text(*each) for each in amounts.items())
        return Shortfall(f"needs {wanted} on queue {queue!r}, but no node serves it", fix)
    names, nearest, has = min(missing, key=lambda each: sum(1 - each[2].get(at, 0) / amounts[at] for at in each[0]))
    wanted, got = (" and ".join(amount_text(name, each.get(name, 0)) for name in names) for each in (amounts, has))
    text = f"needs {wanted}, but the nearest node, {nearest}, has {got}"
    offered = {name: None for _, _, each in missing for name in each if name not in BUILT_IN}
    for name in [name for name in names if name not in BUILT_IN and name not in offered]:
        text += f"; no node offers {name!r}{_similar(name, list(offered))}"
    return Shortfall(
        text, _pool_advice(jobs[nearest], {name: amounts[name] for name in names}) if nearest in jobs else fix
    )


def shortfall_among(needs: Needs, queue: str, members: Iterable[Member]) -> Shortfall | None:
    """The same for these living members."""
    able = [member for member in members if not member.is_draining]
    limits = [text for member in able for text in member.limits]
    serving = [(member.name, with_limits(member.resources, member.limits)) for member in able if queue in member.queues]
    return shortfall(needs, queue, serving, [pool for member in able for pool in pools_of(member)], limits)


def kept_by_parent(needs: Needs, queue: str, granted: Needs, members: Sequence[Member]) -> str:
    """What a job needs of the `granted` amounts of the task that waits for it, if no other node can help; otherwise
    empty."""
    if granted.borrowed:
        return ""
    kept = {name: count for name, count in granted.amounts.items() if name not in (CPUS, DURATION)}
    homes = [member for member in members if not lacking(kept, total_of(member))]
    fitting = [member for member in members if queue in member.queues and not lacking(needs.amounts, total_of(member))]
    for limit in map(limit_of, homes[0].limits if homes else ()):
        if limit.name in kept and 0 < limit.concurrency < kept[limit.name] + needs.amounts.get(limit.name, 0):
            return amount_text(limit.name, needs.amounts.get(limit.name, 0))
    if len(homes) != 1 or fitting != homes:
        return ""
    left = {name: count - kept.get(name, 0) for name, count in total_of(homes[0]).items()}
    return " and ".join(amount_text(name, needs.amounts[name]) for name in lacking(needs.amounts, left))


def _similar(name: str, offered: list[str]) -> str:
    close = get_close_matches(name, [*offered, *BUILT_IN], 3)
    if close and close[0] in BUILT_IN:
        return f"; did you mean the option {close[0]}=?"
    return f"; did you mean {' or '.join(map(repr, close))}?" if close else ""


def _node_command(amounts: Amounts, queue: str) -> str:
    return shlex.join(["meshflow", "node", *([] if queue == "task" else ["--queues", queue]), *_node_options(amounts)])


def _pool_advice(pool: PoolOffer, lacks: Amounts) -> str:
    """Only the user's own command has the partition, the account and the setup."""
    time = ["--time", f"{1 + int(1.25 * lacks[DURATION] / 3600)}h"] if DURATION in lacks else []
    return f"repeat the meshflow up of pool {pool.name!r} with {shlex.join([*time, *_node_options(lacks)])}"


def _node_options(amounts: Amounts) -> list[str]:
    words = []
    for name, count in amounts.items():
        if name == MEMORY:
            words += ["--memory", size_text(count).replace(" ", "")]
        elif name in (CPUS, GPUS):
            words += ["--slots" if name == CPUS else "--gpus", str(count)]
        elif name != DURATION:
            words += ["--offers", f"{name}={count}"]
    return words
