"""What a run would do, as `--dry-run` and `--adopt` find it."""

import re
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from enum import StrEnum

_NUMBERED = re.compile(r"(.+)_\d+")
"""The further calls of a step."""


class Prospect(StrEnum):
    """What becomes of a task."""

    KEPT = "kept"
    """Its receipt holds."""
    ADOPTED = "adopted"
    """It has got a receipt for the outputs that were there."""
    RUN = "run"
    MAY_RUN = "may_run"
    """It depends on what other tasks will make, or on the cache of the mesh."""
    FAIL = "fail"
    """It cannot start."""
    LEFT_OUT = "left_out"
    """`--only` does not ask for it, or for a task before it."""


@dataclass(frozen=True, slots=True)
class PlannedTask:
    """A task, or an instance of a mapped one."""

    dag: str
    step: str
    """The name without the number of its instance or call."""
    task: str
    prospect: Prospect
    why: str = ""
    label: str = ""
    """Names its row."""
    has_rows: bool = False
    """Whether it stands for all instances of a map whose rows are not known yet."""


@dataclass(frozen=True, slots=True)
class PlannedStep:
    """All tasks of one step."""

    dag: str
    name: str
    tasks: tuple[PlannedTask, ...]

    @property
    def counts(self) -> Counter[Prospect]:
        """The number of its tasks for each prospect."""
        return Counter(each.prospect for each in self.tasks)


@dataclass(frozen=True, slots=True, repr=False)
class RunPlan:
    """What a run of a workflow would do now."""

    workflow: str
    tasks: tuple[PlannedTask, ...]
    """In the order of the workflow. `find_files` and skipped tasks are not among them."""
    notes: tuple[str, ...] = ()
    """What the run would say about its kept results."""

    @property
    def steps(self) -> list[PlannedStep]:
        """The tasks by their steps."""
        groups: dict[tuple[str, str], list[PlannedTask]] = {}
        for each in self.tasks:
            groups.setdefault((each.dag, each.step), []).append(each)
        return [PlannedStep(dag, name, tuple(tasks)) for (dag, name), tasks in groups.items()]

    @property
    def counts(self) -> Counter[Prospect]:
        """The number of tasks for each prospect."""
        return Counter(each.prospect for each in self.tasks)

    def __repr__(self) -> str:
        counts = ", ".join(f"{count} {prospect}" for prospect, count in self.counts.items())
        return f"<RunPlan of {self.workflow!r}: {counts or 'no tasks'}>"


def step_names(names: Sequence[str]) -> Iterator[str]:
    """For each task of a dag, the name of its step."""
    bases = [found[1] if (found := _NUMBERED.fullmatch(name)) else name for name in names]
    counts = Counter(bases)
    return (base if counts[base] > 1 else name for name, base in zip(names, bases, strict=True))
