"""Ends `meshflow run` if its tasks wait only for calls that its node can never run."""

import time
from typing import TYPE_CHECKING

from meshflow.core.reasons import WAITING_FOR_CALLS, of_run
from meshflow.errors import WorkflowError
from meshflow.session.runs.explanation import nodes_of

if TYPE_CHECKING:
    from meshflow.session.connection.mesh import Mesh
    from meshflow.views.run import RunView

_CHECK_S = 1.0

_FIXES = {
    "no_node_for_queue": "`meshflow run` serves only the queues that it finds before the start, so name the queue in "
    "the definition of the task, as in @task(queue=...)",
    "no_node_with_resource": "request less, or declare this machine's resources with --memory, --gpus or --offers",
}


class StuckCalls:
    """Watches a run on the only node of this mesh."""

    def __init__(self, mesh: "Mesh") -> None:
        self._mesh = mesh
        self._check_at = 0.0
        self._counts = (0, 0)

    def check(self, view: "RunView") -> None:
        """Raises WorkflowError if nothing has happened since the last check, and nothing can happen."""
        if time.monotonic() < self._check_at:
            return
        self._check_at = time.monotonic() + _CHECK_S
        before, self._counts = self._counts, (view.counts.done, view.counts.total)
        if before != self._counts:
            return
        causes = of_run(view, nodes_of(self._mesh.nodes()), time.time()).because
        waits = [each for each in causes if each.code != WAITING_FOR_CALLS]
        if waits and all(each.code in _FIXES for each in waits):
            raise WorkflowError(f"{waits[0]}; {_FIXES[waits[0].code]}")
