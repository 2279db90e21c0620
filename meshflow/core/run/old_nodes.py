"""What nodes of version 0.1.0 cannot do. This is asked only while the mesh has one."""

from collections.abc import Iterable, Iterator, Sequence

from meshflow.core.dispatch.dispatch import STREAMING_BUILD
from meshflow.protocol.graph import AFTER_FILES_SLOT, AFTER_SLOT, FILES_SLOT, DagDefinition, Tasks, TaskSpec
from meshflow.protocol.member import Member

_LATER_NAMES = (
    *(b"meshflow.tasks." + name for name in (b"step_call", b"step_log", b"function_step", b"output_check")),
    *(b"meshflow.models." + name for name in (b"job_needs", b"return_task", b"streams")),
    *(b"meshflow." + name for name in (b"client.load_task", b"interpreter.", b"pickling.", b"session.", b"sources.")),
    *(b"\x8c%c%b" % (len(name), name) for name in (b"PartOf", b"LabelledFileNames", b"_is_async")),
)
"""Modules, classes and attributes that they lack, as these stand in a pickle."""


def is_old(member: Member) -> bool:
    """Whether it is such a node."""
    return member.build < STREAMING_BUILD and not member.is_keeper


class LaterTasks:
    """The tasks of a dag that such a node cannot load, or would misread."""

    def __init__(self, definition: DagDefinition) -> None:
        self._payloads = {
            digest: any(name in data for name in _LATER_NAMES) for digest, data in definition.payloads.items()
        }
        self.kinds = [each for each in Tasks.of(definition.spec.tasks).kinds() if each in self]

    def __contains__(self, task: TaskSpec) -> bool:
        return self._payloads.get(task.payload) or bool(task.needs_code) or any("*" in name for name in task.files)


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
