"""What the next attempt at each task of a dag run needs: its options, those of its row, and more memory or time after
it has run out. All of this follows from the log, so it survives the owner."""

from collections import Counter
from collections.abc import Container, Sequence

from meshflow.protocol.graph import TaskSpec
from meshflow.protocol.job_adapter import read_needs, read_row_needs
from meshflow.protocol.needs import NO_NEEDS, Loan, Needs
from meshflow.protocol.resources import MEMORY, Amounts, lacking
from meshflow.protocol.structs import replace

MAX_RAISES = 3
"""How often a task or call is tried again with more memory."""

_SPLIT = Needs(cpus=1)
"""Splitting a list is little work, but only nodes that know needs can do it for a task that has some."""


class RunNeeds:
    """The needs of the tasks that differ from those in their definition."""

    def __init__(self) -> None:
        self.own: dict[int, Needs] = {}
        self.raises: Counter[int] = Counter()

    def of(self, task: int, spec: TaskSpec) -> Needs:
        """Those of a task with this definition."""
        return self.own[task] if task in self.own else first_needs(spec)

    def add_rows(self, instances: Sequence[int], spec: TaskSpec, rows: str) -> None:
        """A mapped task was split."""
        self.own.update(zip(instances, of_rows(spec, rows), strict=False))

    def borrow(self, task: int, spec: TaskSpec, lent: Sequence[Loan]) -> None:
        """The callers of a task lend these resources."""
        needs = self.of(task, spec).borrowing(lent)
        if needs.borrowed:
            self.own[task] = needs

    def names(self, task: int, spec: TaskSpec) -> list[str]:
        """The named resources of a task, including borrowed ones."""
        return [name for name, _ in self.of(task, spec).declared.named]

    def change_lender(self, task: int, names: Container[str], lender: str) -> None:
        """If a task borrows these resources, they come from another attempt now."""
        if task in self.own:
            self.own[task] = replace(self.own[task], borrowed=with_lender(self.own[task].borrowed, names, lender))

    def note_raise(self, task: int, needs: Needs) -> None:
        """A task has run out of memory, and needs this from now on."""
        self.own[task] = needs
        self.raises[task] += 1


def with_lender(loans: Sequence[Loan], names: Container[str], lender: str) -> tuple[Loan, ...]:
    """The loans, with another lender for these names."""
    return tuple([loan._replace(lender=lender) if loan.name in names else loan for loan in loans])


def first_needs(spec: TaskSpec) -> Needs:
    """Those of the first attempt at a task with this definition."""
    if spec.splits is None:
        return read_needs(spec.needs)
    return _SPLIT if spec.needs or spec.needs_code else NO_NEEDS


def of_rows(spec: TaskSpec, rows: str) -> list[Needs]:
    """Those of the instances of a mapped task, from the lines that its split has reported; none without lines."""
    reported = read_row_needs(rows) if spec.needs_code else []
    common = read_needs(spec.needs)
    merged = {own: common.updated(own.amounts) or _SPLIT for own in dict.fromkeys(reported)}
    return [merged[own] for own in reported]


def with_more_memory(needs: Needs, peak_bytes: int, nodes: Sequence[Amounts]) -> Needs | None:
    """The needs after an attempt has run out of memory at this peak: twice as much, or all that the largest of the
    `nodes` has. None: none of them has more than was not enough."""
    too_little = max(needs.memory_bytes, peak_bytes)
    largest = max((node.get(MEMORY, 0) for node in nodes if not lacking(needs.declared.amounts, node)), default=0)
    if not 0 < too_little < largest:
        return None
    return replace(needs, memory_bytes=min(_rounded_up(2 * too_little), largest))


def memory_advice(more: Needs | None) -> str:
    """What helps a task that is not tried again, from the result of `with_more_memory`."""
    return f"give it {memory_option(more.memory_bytes)}" if more else "no node has more memory for it"


def memory_option(size_bytes: int) -> str:
    """The option for this much memory, as it is written. It is never more, which the largest node might not have."""
    count, unit = (size_bytes >> 30, "GB") if size_bytes % (1 << 30) == 0 else (size_bytes >> 20, "MB")
    return f'memory="{count} {unit}"'


def _rounded_up(size_bytes: int) -> int:
    """Whole MB, or whole GB from 4 on."""
    unit = 1 << (30 if size_bytes >= 4 << 30 else 20)
    return -(-size_bytes // unit) * unit
