"""The problems of a mesh that cause a notification."""

from collections.abc import Sequence

from meshflow.protocol.client_messages import Incident, NodeStatus
from meshflow.views.nodes import NodeReport, find_problems

NOTIFIED_CODES = (
    *("lost_node", "ailing_node", "failing_node", "link_cut", "deaf_node", "node_cut_off"),
    *("disk_low", "replica_missing", "store_at_risk", "store_down", "store_error"),
)


def incidents(statuses: Sequence[NodeStatus]) -> list[Incident]:
    """The warnings of `status` that people are notified of. If no living node has the store, the errors of the store
    are left out: the store's node is reported as lost, or has left on purpose."""
    has_store = any(status.member.has_store for status in statuses)
    return [
        Incident(each.code, each.subject, each.place, each.text, each.fix)
        for each in find_problems([NodeReport(status.member, status) for status in statuses], ())
        if each.code in NOTIFIED_CODES and (has_store or each.code != "store_error")
    ]
