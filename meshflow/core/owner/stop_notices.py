"""The messages to nodes when a dag run must end early."""

from meshflow.core.owner.active_attempts import ActiveAttempts
from meshflow.core.run.dagrun import DagRun
from meshflow.ids import NodeId, RunId
from meshflow.protocol.effects import Effect, Send
from meshflow.protocol.messages import Cancel, Stopping
from meshflow.protocol.outcomes import Cause, Outcome
from meshflow.protocol.records import Stop

WORKFLOW_STOPPED = Outcome(Cause.STOP_REQUESTED, "a task asked the workflow to stop")
DAG_STOPPED = Outcome(Cause.STOP_REQUESTED, "a task asked this dag run to stop")


def stop_messages(run: RunId, fold: DagRun, active: ActiveAttempts, *nodes: NodeId) -> list[Effect]:
    """If the run is stopping, tell these nodes, or all nodes with attempts of the run. This is sent at once, and again
    whenever a node lists its attempts, because it may be lost or arrive before the job."""
    effects: list[Effect] = []
    for node in (nodes or active.nodes) if fold.stop is not Stop.NONE else ():
        if attempts := tuple([attempt for _, attempt in active.at(node)]):
            effects.append(Send(node, Stopping(run)))
            halted = tuple([each for each in attempts if fold.is_halted(each.task)]) if fold.stop is Stop.CANCEL else ()
            effects += [Send(node, Cancel(halted))] if halted else []
    return effects
