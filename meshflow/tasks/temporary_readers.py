"""Finds the steps of a workflow function that may read temporary outputs, and adds the tasks that remove these.

Invariant: in case of doubt a step is a reader. This only delays a removal.
"""

import logging
from collections.abc import Iterator
from string import Template
from typing import cast

from meshflow.models.wiring import Handle, Wiring
from meshflow.protocol.graph import AFTER_SLOT
from meshflow.tasks.file_names import FileName
from meshflow.tasks.step_call import CallableStep
from meshflow.tasks.step_graph import pattern_columns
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
    for maker in sorted(makers):
        wiring.readers[maker].append(step.name)
        step._earlier_temporary += cast(CallableStep, wiring.task(maker))._temporary
    if step._temporary:
        wiring.finishers += [] if wiring.readers else [_add_removers]
        wiring.readers[step.name] = []
    return [name for name in before if name in makers]


def _makers(wiring: Wiring, step: CallableStep, name: FileName, before: list[str]) -> Iterator[str]:
    """A name that begins with a label, such as `$bam*`, stands for what begins like that output."""
    start = Template.pattern.match(name.text)
    label = start and (start["named"] or start["braced"])
    is_of_rows = label and label not in {*step._keywords, *step._workflow_values}
    outputs = _outputs_named(wiring, step, label) if label and is_of_rows else None
    if not outputs and not name.is_one_placeholder:  # It begins with another value, such as a sample.
        outputs = None
    texts = [name.text] if outputs is None or start is None else [each + name.text[start.end() :] for each in outputs]
    for maker in map(wiring.task, before):
        assert isinstance(maker, CallableStep)
        if outputs is not None and name.is_one_placeholder:
            is_read = not {*texts}.isdisjoint(maker._temporary)
        else:
            is_read = any(Pattern(one).may_overlap(Pattern(other)) for one in texts for other in maker._temporary)
        if is_read or name.text == ALL:
            yield maker.name


def _outputs_named(wiring: Wiring, step: CallableStep, label: str) -> list[str] | None:
    """The outputs, as they are written, that may be the value of this name in the rows of a step. None: any may be."""
    ahead, found = [(parent, label) for parent in step._parents], []
    seen = {*ahead}
    for name, wanted in ahead:
        task, labels = wiring.task(name), [wanted]
        if (
            not isinstance(task, CallableStep)
            or not task._passes_rows
            or wanted in (*task.result_names, *pattern_columns(wiring, name))
        ):
            if name in wiring.readers or not wiring.readers.keys().isdisjoint(wiring.before(name)):
                return None
        elif wanted in task._outputs.labels:
            found.append([*task._outputs][task._outputs.labels.index(wanted)].text)
        else:
            if isinstance(task, TableTask) and isinstance(task._operation, Join):
                labels += [wanted.removeprefix(f"{side}_") for side in task._operation.sides]
            new = {(parent, each) for parent in task._parents for each in labels} - seen
            ahead += new
            seen |= new
    return found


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
