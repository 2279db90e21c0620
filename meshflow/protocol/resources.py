"""Resources: what a task needs, or what a node has.

In messages and records they are a *text*, such as `cpus=4 memory=1073741824 detector=1`. Equal amounts have equal
texts, and that of a plain task is empty, so it costs one byte and no work.

`detector^KEY=1` is *borrowed* from the calling attempt with this key, which holds the detector. On its node, the text
of a job also names its *units* of named resources (`detector#0`), and the period of its rate (`~60.0`).
"""

from collections.abc import Mapping, Sequence
from functools import lru_cache
from types import MappingProxyType

from meshflow.ids import RunId, short_digest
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

_DEVICES, _BORROWED, _UNIT, _PERIOD = " @", "^", "#", "~"

_UNITS = ("bytes", "KB", "MB", "GB", "TB", "PB")


def to_text(amounts: Amounts) -> str:
    """The text of these amounts. Those that are 0 are left out."""
    names = [*BUILT_IN, *sorted(name for name in amounts if name not in BUILT_IN)]
    return " ".join(f"{name}={amounts[name]}" for name in names if amounts.get(name))


@lru_cache(maxsize=4096)
def amounts_of(text: str) -> Amounts:
    """The amounts in a text. Words that cannot be read are left out."""
    words = [word.partition("=") for word in text.partition(_DEVICES)[0].split()]
    return MappingProxyType({name: int(count) for name, _, count in words if count.isdecimal() and len(count) < 20})


def cpus_of(text: str) -> int:
    """The slots that a task with these needs takes."""
    return amounts_of(text).get(CPUS) or 1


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


def base_name(name: str) -> str:
    """The name of a resource without its lender."""
    return name.partition(_BORROWED)[0]


def has_named(text: str) -> bool:
    """Whether a text has any resource that is not built in."""
    return any(name not in BUILT_IN for name in amounts_of(text))


def lent_by(run: RunId, task: int, attempt: int, needs: Amounts) -> dict[str, int]:
    """The named resources of an attempt with these needs, under the names by which its calls borrow them."""
    named = {base_name(name): count for name, count in needs.items() if name not in BUILT_IN}
    key = short_digest(f"{run} {task} {attempt}".encode())[:16] if named else ""
    return {f"{name}{_BORROWED}{key}": count for name, count in named.items()}


def borrowing(needs: str, lent: str) -> str:
    """The needs of a task whose callers lend these resources."""
    own = amounts_of(needs)
    names = {base_name(name): name for name, count in amounts_of(lent).items() if own.get(base_name(name), 0) <= count}
    return to_text({names.get(name, name): count for name, count in own.items()})


def borrows(needs: str) -> bool:
    """Whether a job borrows anything. It then runs even on a draining node, which waits for the lender."""
    return _BORROWED in needs


def declared(needs: str) -> str:
    """The needs as their task has declared them, without lenders."""
    if not borrows(needs):
        return needs
    return to_text({base_name(name): count for name, count in amounts_of(needs).items()})


def unit(name: str, index: int) -> str:
    """One unit of a named resource."""
    return f"{name}{_UNIT}{index}"


def units_of(text: str) -> list[str]:
    """The units in the text of a job on its node."""
    return [word for word in text.split() if _UNIT in word]


def with_period(text: str, period_s: float) -> str:
    """The text of a job under a rate of the mesh with this period; 0: it is under none."""
    return f"{text} {_PERIOD}{period_s}" if period_s else text


def period_of(text: str) -> float:
    """The period in such a text."""
    return next((float(word[1:]) for word in text.partition(_DEVICES)[0].split() if word[0] == _PERIOD), 0.0)


def with_devices(text: str, devices: Sequence[str]) -> str:
    """The text of a job on its node, which names the devices that it gets."""
    return f"{text}{_DEVICES}{','.join(devices)}" if devices else text


def devices_of(text: str) -> list[str]:
    """The devices in such a text."""
    return text.partition(_DEVICES)[2].split(",") if _DEVICES in text else []


def lacking(needs: Amounts, available: Amounts) -> list[str]:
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
