"""Refuses a submission that the nodes of version 0.1.0 in the mesh would fail, or would run without its options."""

import logging
from collections.abc import Sequence
from contextlib import suppress

from meshflow.core.run.old_nodes import LaterTasks, ignored_settings, is_old, only_old, queues_for_later_nodes
from meshflow.errors import UsageError
from meshflow.packing.submission import Submission
from meshflow.protocol.graph import Tasks
from meshflow.protocol.member import Member
from meshflow.protocol.records import RunRecord
from meshflow.session.connection.mesh import Mesh, NoMesh

_LOG = logging.getLogger(__name__)


def check_nodes(record: RunRecord, submission: Submission, mesh: Mesh) -> None:
    """Warns if tasks will run without the settings of their script, as 0.1.0 has always run them.

    Raises:
        UsageError: the message names the nodes to upgrade.
    """
    if _obstacle(record, submission, mesh.living()):
        with suppress(NoMesh):
            mesh.nodes()  # They may have been upgraded since this client has last heard of them.
        if obstacle := _obstacle(record, submission, mesh.living()):
            raise UsageError(f"workflow {record.name!r} was not accepted: {obstacle}")
    if any(map(is_old, members := mesh.living())):
        for warning in filter(None, [ignored_settings(queue, members) for queue in _queues_with_settings(submission)]):
            _LOG.warning("workflow %r: %s", record.name, warning)


def _queues_with_settings(submission: Submission) -> dict[str, None]:
    queues: dict[str, None] = {}
    for dag in submission.dags.values():
        payloads = LaterTasks(dag).with_settings
        queues |= {each.queue: None for each in Tasks.of(dag.spec.tasks).kinds() if each.payload in payloads}
    return queues


def _obstacle(record: RunRecord, submission: Submission, members: Sequence[Member]) -> str:
    if not (old := [*filter(is_old, members)]):
        return ""
    is_watch = record.schedule is not None and record.schedule.watch is not None
    if is_watch or record.keep_going:  # Such a node drops these from each record that it passes on.
        return f"nodes of MeshFlow 0.1.0 do not know {'watches' if is_watch else '--keep-going'}; upgrade {_names(old)}"
    for queue in dict.fromkeys(queues_for_later_nodes(record.queue, submission.dags.values())):
        if (old := only_old(queue, members)) and not any(queue in each.pool_queues for each in members):
            return (
                f"it uses features that MeshFlow 0.1.0 lacks, and all nodes for the queue {queue!r} have this version; "
                f"upgrade {_names(old)}, or start another node"
            )
    return ""


def _names(members: Sequence[Member]) -> str:
    return ", ".join(sorted(each.name for each in members))
