"""What nodes of version 0.1.0 cannot do. This is asked only while the mesh has one."""

import re
from collections.abc import Iterable, Iterator, Sequence

from meshflow.core.dispatch.dispatch import STREAMING_BUILD
from meshflow.protocol.graph import AFTER_FILES_SLOT, AFTER_SLOT, FILES_SLOT, DagDefinition, Tasks, TaskSpec
from meshflow.protocol.member import Member

_LATER_NAMES = re.compile(
    rb"meshflow\.(?:tasks\.(?:step_call|step_log|file_finder|function_step|output_check)|client\.load_task"
    rb"|models\.(?:job_needs|return_task|streams)|(?:dependencies|interpreter|packing|pickling|session|sources)\.\w)"
    rb"|\x8c\x06PartOf|\x8c\x11LabelledFileNames"
)
"""Modules and classes that they lack, as these stand in a pickle."""


def is_old(member: Member) -> bool:
    """Whether it is such a node."""
    return member.build < STREAMING_BUILD and not member.is_keeper


class LaterTasks:
    """The tasks of a dag that such a node cannot load, or would misread."""

    def __init__(self, definition: DagDefinition) -> None:
        self._payloads = {digest for digest, payload in definition.payloads.items() if _LATER_NAMES.search(payload)}
        self.kinds = [each for each in Tasks.of(definition.spec.tasks).kinds() if each in self]

    def __contains__(self, task: TaskSpec) -> bool:
        return task.payload in self._payloads or any("*" in name for name in task.files)


def queues_for_later_nodes(workflow_queue: str, dags: Iterable[DagDefinition]) -> Iterator[str]:
    """The queues on which a run of these dags needs a node of a later version."""
    for dag in dags:
        queues = [each.queue for each in LaterTasks(dag).kinds]
        has_options = any(each.always or each.skip_failed or each.needs for each in Tasks.of(dag.spec.tasks).kinds())
        has_edges = any(edge.slot in (AFTER_SLOT, AFTER_FILES_SLOT, FILES_SLOT) for edge in dag.spec.edges)
        if queues or has_options or has_edges:
            yield from (workflow_queue, dag.spec.queue, *queues)


def only_old(queue: str, members: Sequence[Member]) -> list[Member]:
    """The nodes that serve a queue, if all of them are old."""
    serving = [each for each in members if queue in each.queues and not each.is_draining]
    return serving if all(map(is_old, serving)) else []
