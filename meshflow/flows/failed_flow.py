"""After a flow has failed, its task first waits until all flows that do not depend on it have ended.

A failed task ends its run, but the other flows should continue as far as possible. So the tasks note a failure in the
document of the run, and then wait for each other. They poll only while a flow has failed and others continue.
"""

from meshflow.flows.plan import Plan
from meshflow.flows.stopping import pause
from meshflow.ids import RunId
from meshflow.models.datastore import DataStoreDocument, DataStoreDocumentSection
from meshflow.models.signal import TaskSignal
from meshflow.session.runs.session import Session

_LOOK_AGAIN_S = 1.0
"""Each check takes three small requests to the store, and a failure is reported at most this much later."""

_META = DataStoreDocumentSection.Meta


def note_failure(store: DataStoreDocument, run: RunId, flow: str) -> None:
    """Tell the other flows that `flow` has failed in this run of flows. A failure in the run that this one retries does
    not count."""
    store.push(f"failed_flows.{run}", flow, section=_META)


def wait_for_others(client: Session, plan: Plan, store: DataStoreDocument, signal: TaskSignal, run: RunId) -> None:
    """Wait until no flow runs or will run, or until the run of flows must stop."""
    while True:
        ended = [task.name for task in client.run(run).view().tasks if task.state.is_final]
        failed = store.get(f"failed_flows.{run}", [], section=_META)
        if not plan.pending(ended, failed) or pause(signal, _LOOK_AGAIN_S):
            return
