"""What nodes of version 0.1.0 cannot do. This is asked only while the mesh has one."""

from collections.abc import Iterable, Iterator, Sequence

from meshflow.core.dispatch.dispatch import STREAMING_BUILD
from meshflow.protocol.graph import AFTER_FILES_SLOT, AFTER_SLOT, FILES_SLOT, DagDefinition, Tasks, TaskSpec
from meshflow.protocol.member import Member
from meshflow.protocol.structs import replace

_LATER_NAMES = (
    *(b"meshflow.tasks." + name for name in (b"step_call", b"step_log", b"function_step", b"output_check")),
    *(b"meshflow.models." + name for name in (b"job_needs", b"return_task", b"streams")),
    *(b"meshflow.models." + name for name in (b"caller", b"module_values")),
    *(b"meshflow." + name for name in (b"client.load_task", b"interpreter.", b"pickling.", b"session.", b"sources.")),
    *(b"\x8c%c%b" % (len(name), name) for name in (b"PartOf", b"LabelledFileNames", b"_is_async")),
)
"""Modules, classes and attributes that they lack, as these stand in a pickle."""

_SETTINGS = b"mf:sets."
"""The key of the settings of libraries and the seeds in a bundle."""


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
        self.with_settings = {digest: None for digest, data in definition.payloads.items() if _SETTINGS in data}
        """The payloads that it would run without the settings of their script, as its version always has. It gets them
        only on queues that no other node serves."""

    @property
    def is_empty(self) -> bool:
        """Whether it may have any task."""
        return not self.kinds and not self.with_settings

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


def for_calls(members: Sequence[Member]) -> list[Member]:
    """The members, of which old ones keep only the queues that no other node serves. They ignore the settings of a
    caller, and cannot load calls with seeded generators, values of modules, or a cache."""
    served = {queue for each in members if not is_old(each) and not each.is_draining for queue in each.queues}
    return [
        replace(each, queues=tuple(queue for queue in each.queues if queue not in served)) if is_old(each) else each
        for each in members
    ]


def only_old(queue: str, members: Sequence[Member]) -> list[Member]:
    """The nodes that serve a queue, if all of them are old."""
    serving = [each for each in members if queue in each.queues and not each.is_draining]
    return serving if all(map(is_old, serving)) else []


def ignored_settings(queue: str, members: Sequence[Member]) -> str:
    """The warning for work on this queue that has seeds or settings of libraries; empty: they will hold."""
    names = ", ".join(sorted(each.name for each in only_old(queue, members)))
    return names and (
        f"the seeds and settings of libraries that the program has made do not hold on the queue {queue!r}, "
        f"because all its nodes have MeshFlow 0.1.0; upgrade {names}, or start another node"
    )
