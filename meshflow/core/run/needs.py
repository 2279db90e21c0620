"""What the next attempt at each task of a dag run needs: its options, those of its row, and more memory or time after
it has run out. All of this follows from the log, so it survives the owner."""

from collections import Counter
from collections.abc import Sequence

from meshflow.protocol.graph import TaskSpec
from meshflow.protocol.resources import CPUS, MEMORY, Amounts, amounts_of, borrowing, declared, lacking, to_text

MAX_RAISES = 3
"""How often a task or call is tried again with more memory."""

_SPLIT = to_text({CPUS: 1})
"""Splitting a list is little work, but only nodes that know needs can do it for a task that has some."""


class Needs:
    """The needs of the tasks that differ from those in their definition."""

    def __init__(self) -> None:
        self.own: dict[int, str] = {}
        self.raises: Counter[int] = Counter()

    def of(self, task: int, spec: TaskSpec) -> str:
        """Those of a task with this definition."""
        return self.own.get(task) or first_needs(spec)

    def add_rows(self, instances: Sequence[int], spec: TaskSpec, rows: str) -> None:
        """A mapped task was split."""
        self.own.update(zip(instances, of_rows(spec, rows), strict=False))

    def borrow(self, task: int, spec: TaskSpec, lent: str) -> None:
        """The callers of a task lend these resources."""
        if (needs := self.of(task, spec)) and (borrowed := borrowing(needs, lent)) != needs:
            self.own[task] = borrowed

    def note_raise(self, task: int, needs: str) -> None:
        """A task has run out of memory, and needs this from now on."""
        self.own[task] = needs
        self.raises[task] += 1


def first_needs(spec: TaskSpec) -> str:
    """Those of the first attempt at a task with this definition."""
    return spec.needs if spec.splits is None else _SPLIT if spec.needs or spec.needs_code else ""


def of_rows(spec: TaskSpec, rows: str) -> list[str]:
    """Those of the instances of a mapped task, from the lines that its split has reported; none without lines."""
    lines = rows.split("\n") if rows and spec.needs_code else []
    merged = {line: to_text({**amounts_of(spec.needs), **amounts_of(line)}) for line in dict.fromkeys(lines)}
    return [merged[line] or _SPLIT for line in lines]


def with_more_memory(needs: str, peak_bytes: int, nodes: Sequence[Amounts]) -> str:
    """The needs after an attempt has run out of memory at this peak: twice as much, or all that the largest of the
    `nodes` has. Empty: none of them has more than was not enough."""
    amounts = amounts_of(needs)
    too_little = max(amounts.get(MEMORY, 0), peak_bytes)
    largest = max((node.get(MEMORY, 0) for node in nodes if not lacking(amounts_of(declared(needs)), node)), default=0)
    if not 0 < too_little < largest:
        return ""
    return to_text({**amounts, MEMORY: min(_rounded_up(2 * too_little), largest)})


def memory_advice(more: str) -> str:
    """What helps a task that is not tried again, from the result of `with_more_memory`."""
    return f"give it {memory_option(amounts_of(more)[MEMORY])}" if more else "no node has more memory for it"


def memory_option(size_bytes: int) -> str:
    """The option for this much memory, as it is written. It is never more, which the largest node might not have."""
    count, unit = (size_bytes >> 30, "GB") if size_bytes % (1 << 30) == 0 else (size_bytes >> 20, "MB")
    return f'memory="{count} {unit}"'


def _rounded_up(size_bytes: int) -> int:
    """Whole MB, or whole GB from 4 on."""
    unit = 1 << (30 if size_bytes >= 4 << 30 else 20)
    return -(-size_bytes // unit) * unit
