"""Finds the steps of a workflow function that may read temporary outputs, and adds the tasks that remove these.

Invariant: in case of doubt a step is a reader. This only delays a removal.
"""

import logging
from collections.abc import Iterator

from meshflow.models.wiring import Handle, Wiring
from meshflow.protocol.graph import AFTER_SLOT
from meshflow.tasks.file_names import FileName
from meshflow.tasks.step_call import CallableStep
from meshflow.tasks.table_operations import Join
from meshflow.tasks.table_task import TableTask
from meshflow.tasks.temporary_files import Remover
from meshflow.volumes.keys import ALL
from meshflow.volumes.patterns import Pattern

_log = logging.getLogger(__name__)


def record_reader(wiring: Wiring, step: CallableStep) -> list[str]:
    """Note a step that has its edges. Returns the earlier steps whose temporary outputs it may read."""
    before = [name for name in wiring.before(step.name) if name in wiring.readers] if step._inputs else []
    makers = {maker for name in step._inputs for maker in _makers(wiring, step, name, before)} if before else set()
    for maker in makers:
        wiring.readers[maker].append(step.name)
    if step._temporary:
        wiring.finishers += [] if wiring.readers else [_add_removers]
        wiring.readers[step.name] = []
    return [name for name in before if name in makers]


def _makers(wiring: Wiring, step: CallableStep, name: FileName, before: list[str]) -> Iterator[str]:
    if name.is_one_placeholder and name.placeholders[0] not in {*step._keywords, *step._workflow_values}:
        yield from (each for each in _sources_of(wiring, step, name.placeholders[0]) if each in wiring.readers)
        return
    for maker in map(wiring.task, before):
        assert isinstance(maker, CallableStep)
        if any(name.text == ALL or Pattern(name.text).may_overlap(Pattern(text)) for text in maker._temporary):
            yield maker.name


def _sources_of(wiring: Wiring, step: CallableStep, label: str) -> Iterator[str]:
    """The steps whose temporary outputs may be the value of this name in its rows."""
    ahead = [(parent, label) for parent in step._parents]
    seen = {*ahead}
    for name, wanted in ahead:
        task, labels = wiring.task(name), [wanted]
        if isinstance(task, CallableStep) and wanted in task._outputs.labels:
            text = [*task._outputs][task._outputs.labels.index(wanted)].text
            yield from [name] if text in task._temporary else []
            if task._passes_rows:
                continue
        if isinstance(task, TableTask):
            sides = task._operation.sides if isinstance(task._operation, Join) else ()
            labels += [wanted.removeprefix(f"{side}_") for side in sides]
        if not isinstance(task, CallableStep) or not task._passes_rows or wanted in task.result_names:
            yield from (name, *wiring.before(name))
            continue
        new = {(parent, each) for parent in task._parents for each in labels} - seen
        ahead += new
        seen |= new


def _add_removers(wiring: Wiring) -> None:
    for name, readers in wiring.readers.items():
        maker = wiring.task(name)
        assert isinstance(maker, CallableStep)
        if not readers:
            _log.warning("no later step has the temp() output of task %r as an input, so it is removed at once", name)
        mapped = [each for each in readers if wiring.task(each).splits is not None]
        queue = wiring.task([name, *readers][-1]).queue  # The nodes of the maker may be gone by then.
        handle: Handle[None] = wiring.add(Remover(wiring.unique_name(f"remove_{name}"), maker, mapped, queue), [name])
        wiring.connect(readers, handle, AFTER_SLOT)
