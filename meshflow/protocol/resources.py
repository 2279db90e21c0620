"""Amounts of resources by name, and what nodes and pools have of them. `needs.py` has what jobs need.

In messages and records, amounts are a *text*, such as `cpus=4 memory=1073741824 detector=1`. Equal amounts have equal
texts.
"""

from collections.abc import Mapping
from functools import lru_cache
from types import MappingProxyType
from typing import TypeVar

from meshflow.protocol.limits import limit_of
from meshflow.protocol.member import Member, PoolOffer
from meshflow.protocol.structs import replace

CPUS = "cpus"
MEMORY = "memory"
"""In bytes."""
GPUS = "gpus"
DURATION = "duration"
"""In seconds. It is compared with the time that a node has left, and is not used up."""
BUILT_IN = (CPUS, MEMORY, GPUS, DURATION)
"""All other names are those that nodes offer."""

Amounts = Mapping[str, int]

MAX_AMOUNT = 1 << 60

K = TypeVar("K")

_UNITS = ("bytes", "KB", "MB", "GB", "TB", "PB")


def to_text(amounts: Amounts) -> str:
    """The text of these amounts. Those that are 0 are left out."""
    names = [*BUILT_IN, *sorted(name for name in amounts if name not in BUILT_IN)]
    return " ".join(f"{name}={amounts[name]}" for name in names if amounts.get(name))


@lru_cache(maxsize=4096)
def amounts_of(text: str) -> Amounts:
    """The amounts in a text. Words that cannot be read are left out."""
    words = [word.partition("=") for word in text.split()]
    return MappingProxyType({name: int(count) for name, _, count in words if count.isdecimal() and len(count) < 20})


def total_of(member: Member) -> Amounts:
    """All that a node has, with the limits of the mesh. It is nothing for a node of version 0.1.0."""
    return amounts_of(with_limits(member.resources, member.limits) if member.limits else member.resources)


@lru_cache(maxsize=1024)
def with_limits(text: str, limits: tuple[str, ...]) -> str:
    """These resources, and the limits of `Member.limits`, which every node may use up."""
    shared = {limit.name: limit.concurrency or MAX_AMOUNT for limit in map(limit_of, limits)}
    return to_text({**shared, **amounts_of(text)}) if shared else text


def pools_of(member: Member) -> tuple[PoolOffer, ...]:
    """Its pools, with the limits that their nodes will have."""
    return tuple([replace(pool, resources=with_limits(pool.resources, member.limits)) for pool in member.pools])


def lacking(needs: Mapping[K, int], available: Mapping[K, int]) -> list[K]:
    """The names of which less is available than is needed. Without a `DURATION`, there is time for everything."""
    return [name for name, count in needs.items() if count > available.get(name, count if name == DURATION else 0)]


def size_text(size_bytes: int) -> str:
    """A size as the option `memory` takes it, with three digits at most: `1.5 GB`."""
    power = min(max(0, size_bytes.bit_length() - 1) // 10, len(_UNITS) - 1)
    count = size_bytes / (1 << 10 * power)
    return f"{count:.0f} {_UNITS[power]}" if count >= 100 else f"{count:.3g} {_UNITS[power]}"


def amount_text(name: str, count: int) -> str:
    """One amount for people: `4 cpus`, `30 GB of memory`, `detector=1`."""
    if name == MEMORY:
        return f"{size_text(count)} of memory"
    if name == DURATION:
        length_s, unit = next(each for each in ((3600, "h"), (60, "min"), (1, "s")) if max(1, count) >= each[0])
        return f"{round(count / length_s, 1):g} {unit} of time"
    if name in BUILT_IN:
        return f"{count} {name.removesuffix('s') if count == 1 else name}"
    return f"{name}={count}"


def describe(text: str) -> str:
    """All amounts of a text, for people."""
    return ", ".join(amount_text(name, count) for name, count in amounts_of(text).items())
