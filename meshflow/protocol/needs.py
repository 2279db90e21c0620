"""What a job needs of its node. Stores and messages have it as text (`job_adapter.py`)."""

from collections.abc import Iterable
from functools import lru_cache
from types import MappingProxyType
from typing import NamedTuple

from meshflow.ids import RunId, short_digest
from meshflow.protocol.resources import BUILT_IN, CPUS, DURATION, GPUS, MEMORY, Amounts
from meshflow.protocol.structs import Struct, replace


class Loan(NamedTuple):
    """An amount of a named resource that an attempt holds, and lends to the tasks that it calls."""

    name: str
    amount: int
    lender: str
    """A digest of that attempt."""


class Unit(NamedTuple):
    """One of the instruments that a node offers under a name."""

    name: str
    number: int


class WaitingRun(NamedTuple):
    """A dag run, or the calls of a client, whose jobs wait for GPUs."""

    run: RunId
    user: str
    priority: int


class Needs(Struct):
    """The resources of one attempt; 0: not declared. The node fills the last three fields, which never leave it.

    The needs of a plain task are false. Code that runs for every job compares with `NO_NEEDS`, which costs no call.
    """

    cpus: int = 0
    memory_bytes: int = 0
    gpus: int = 0
    duration_s: int = 0
    """The time that the node must have left."""
    named: tuple[tuple[str, int], ...] = ()
    """The amounts of what nodes offer by name, and of the limits of the mesh; sorted."""
    borrowed: tuple[Loan, ...] = ()
    """The named resources that come from callers instead; sorted. The job then runs on the node of the lender, even if
    that node is draining."""

    devices: tuple[str, ...] = ()
    """The GPUs that the job has got."""
    units: tuple[Unit, ...] = ()
    """The instruments that the job has got."""
    period_s: float = 0.0
    """The longest period among the rates of the mesh that apply to the job; 0: none applies."""

    @staticmethod
    def of(amounts: Amounts) -> "Needs":
        """The needs with these amounts."""
        named = [(name, count) for name, count in amounts.items() if count and name not in BUILT_IN]
        return Needs(
            cpus=amounts.get(CPUS, 0),
            memory_bytes=amounts.get(MEMORY, 0),
            gpus=amounts.get(GPUS, 0),
            duration_s=amounts.get(DURATION, 0),
            named=tuple(sorted(named)),
        )

    def __bool__(self) -> bool:
        return self != NO_NEEDS

    @property
    def slots(self) -> int:
        """The number of slots that the job takes."""
        return self.cpus or 1

    @property
    def amounts(self) -> Amounts:
        """What the node must set aside, by name. Borrowed resources and amounts of 0 are left out."""
        return _amounts(self)

    @property
    def declared(self) -> "Needs":
        """The needs as their task has declared them, with nothing borrowed."""
        if not self.borrowed:
            return self
        return replace(self.updated({loan.name: loan.amount for loan in self.borrowed}), borrowed=())

    def updated(self, amounts: Amounts) -> "Needs":
        """The needs with other amounts for these names, and without the fields of the node."""
        return replace(Needs.of({**self.amounts, **amounts}), borrowed=self.borrowed)

    def lent_by(self, run: RunId, task: int, attempt: int) -> tuple[Loan, ...]:
        """What the calls of an attempt with these needs may borrow from it."""
        named = self.declared.named
        if not named:
            return ()
        lender = short_digest(f"{run} {task} {attempt}".encode())[:16]
        return tuple([Loan(name, count, lender) for name, count in named])

    def borrowing(self, lent: Iterable[Loan]) -> "Needs":
        """The needs of the task if its callers lend these resources. It borrows each of which enough is lent."""
        own = dict(self.named)
        loans = [loan._replace(amount=own[loan.name]) for loan in lent if 0 < own.get(loan.name, 0) <= loan.amount]
        rest = self.updated({loan.name: 0 for loan in loans})
        return replace(rest, borrowed=tuple(sorted([*self.borrowed, *loans])))


NO_NEEDS = Needs()
"""Those of a plain task, which takes one slot without a booking."""


@lru_cache(maxsize=4096)
def _amounts(needs: Needs) -> Amounts:
    built_in = (CPUS, needs.cpus), (MEMORY, needs.memory_bytes), (GPUS, needs.gpus), (DURATION, needs.duration_s)
    return MappingProxyType({name: count for name, count in (*built_in, *needs.named) if count})
