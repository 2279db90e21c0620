"""For a dry run: which kept steps would make their temporary outputs again, and what may follow from this.

In its `DagRun`, only the kept tasks have ended.
"""

from collections.abc import Callable, Collection, Iterable, Mapping

from meshflow.core.run.dagrun import DagRun
from meshflow.protocol.graph import AFTER_SLOT


def makers_to_run(
    run: DagRun, running: Iterable[int], unmade: Mapping[int, str], lacks: Callable[[int], Iterable[str]]
) -> dict[int, tuple[str, int | None]]:
    """The makers that the `running` tasks need, directly or not, each with a file and its reader. None: the maker
    must have its outputs, because nothing follows it, or because it is among the `unmade`."""
    absent = run.temporaries.absent
    found: dict[int, tuple[str, int | None]] = {maker: (name, None) for maker, name in unmade.items()}
    for name, maker in absent.items():
        if run.is_last(maker):
            found.setdefault(maker, (name, None))
    ahead = [*running, *found]
    for reader in ahead:
        for name in lacks(reader):
            if name in absent and absent[name] not in found:
                found[absent[name]] = name, reader
                ahead.append(absent[name])
    return found


def tasks_in_doubt(run: DagRun, remade: Collection[int], settled: Collection[int]) -> dict[int, str]:
    """The tasks that may run after all, each with the reason. Of the `settled` ones, it is known what they read."""
    shapes, known = run.tasks.shapes, dict.fromkeys([*remade, *settled])
    makers: dict[int, dict[int, None]] = {}
    for maker in run.temporaries.absent.values():
        makers.setdefault(run.mapped_of(maker), {})[maker] = None
    readers = _readers(run)
    doubts, new = dict[int, str](), [*remade]
    unended = [task for task in range(run.total_count) if not run.states[task].is_final and shapes[task].has_files]
    while True:
        for task in run.below(new):
            doubts.setdefault(task, "a step before it may make its temporary outputs again")
        unsure, new = [task for task in (*unended, *doubts) if task not in known], []
        for step, own in makers.items():
            reading = [task for task in unsure if run.mapped_of(task) in readers.get(step, (run.mapped_of(task),))]
            new += [task for task in run.above(reading) if task in own and task not in known and task not in doubts]
        if not new:
            return doubts
        doubts.update(dict.fromkeys(new, "a step that may run reads its temporary outputs"))


def _readers(run: DagRun) -> dict[int, list[int]]:
    """For each step with a remover: the steps for which this waits. Of any other step, all may read the outputs."""
    found = {}
    for task in (task for task, spec in enumerate(run.spec.tasks) if spec.is_remover):
        edges = run.parents(task)
        for maker in (parent for parent, slot in edges if slot != AFTER_SLOT):
            found[maker] = [parent for parent, slot in edges if slot == AFTER_SLOT]
    return found
