"""A workflow run that the node which receives it from a client owns from the first moment.

Its record, its claim and its first log entries are one commit, in the embedded store with the records of its dag runs.
Otherwise a node must find the run, read it, claim it and start it, and each of these steps waits for the store.

Invariants:
1. The record is written first, and names the owner. So a node that finds the run sees that it already has an owner.
2. The logs of dag runs that start automatically are claimed in the same commit. Their records follow when the log of
   the workflow run contains them. A claim without a record means nothing: the later owner of the dag run claims it
   again.
3. Unusual cases are left to `claims.py`: a retry, whose logs already have entries, a start in the future, an invalid
   definition.
"""

from collections.abc import Callable, Sequence

from meshflow.core.owner.claims import Load
from meshflow.core.owner.definitions import Definitions, definition_of
from meshflow.core.owner.ranking import earlier_of, earlier_requests
from meshflow.core.run.provenance import instant
from meshflow.core.run.workflowrun import WorkflowRun
from meshflow.errors import PeerError
from meshflow.ids import NodeId, RunId, dag_run_id, dag_run_name, workflow_of
from meshflow.protocol.graph import WorkflowSpec
from meshflow.protocol.records import Batch, Claimed, Entry, RunRecord, State, Stop
from meshflow.protocol.requests import Append, CreateRun, Request, SetFields
from meshflow.protocol.structs import Struct, replace

FIRST_EPOCH = 1


class Admission(Struct):
    """The requests that create a run, and its dag runs."""

    requests: tuple[Request, ...]
    """The first request creates the run, and the second one claims it. The next ones claim its dag runs, in the order
    of `dags`, and the others read their earlier durations."""
    workflow: Load
    dags: tuple[Load, ...]
    then: tuple[Request, ...]
    """What may be written in the same commit if all of them succeed: the records of the dag runs, and the start."""
    reads: tuple[int, ...]
    """The number of requests for the earlier durations of each dag run."""

    def claimed_dags(self, answers: Sequence[object]) -> list[Load]:
        """The dag runs that this node has got, by the answers to the requests."""
        start = 2 + len(self.dags)
        for load, count in zip(self.dags, self.reads, strict=True):
            load.earlier = earlier_of(answers[start : start + count])
            start += count
        return [load for load, is_mine in zip(self.dags, answers[2:], strict=False) if is_mine is True]


def admit(
    create: CreateRun, me: NodeId, definitions: Definitions, accepts: Callable[[RunId, str, bool], bool], wall_at: float
) -> Admission | None:
    """The requests that create a run which `me` owns from the beginning; None: this node should not own it. `accepts`
    returns whether this node accepts a run on a queue. Its last argument tells whether this would be the node's first
    one of this workflow run."""
    record, blobs = create.record, create.blobs
    if not _is_plain(record) or "workflow" not in blobs or not accepts(record.run, record.queue, True):
        return None
    dags: list[Load] = []
    try:
        spec = definition_of(record.run, blobs["workflow"], definitions)
        assert isinstance(spec, WorkflowSpec), record.run
        fold = WorkflowRun(spec)
        started = fold.missing_autostart()
        for each in started:
            fold.apply(each)
            run = dag_run_id(record.run, each.name)
            if accepts(run, fold.queue_of(each.name), not dags):
                definition = definition_of(run, blobs.get(f"dag/{each.dag}"), definitions)
                dags.append(Load(run, batches=[_claim(run, me, wall_at)], definition=definition))
    except PeerError:
        return None
    record = owned(record, me, wall_at)
    batch = _claim(record.run, me, wall_at, *started)
    reads = [earlier_requests(record.workflow, load.definition, wall_at) for load in dags]
    requests: tuple[Request, ...] = (
        replace(create, record=record),
        Append(batch),
        *(Append(load.batches[0]) for load in dags),
        *(request for each in reads for request in each),
    )
    for load in dags:
        load.record = owned(dag_record(record, fold, dag_run_name(load.run), wall_at), me, wall_at)
    then: tuple[Request, ...] = (
        *(CreateRun(load.record, {}) for load in dags if load.record),
        note_start(record.run, wall_at),
    )
    workflow = Load(record.run, record, batches=[batch], definition=spec)
    return Admission(requests, workflow, tuple(dags), then, tuple(map(len, reads)))


def dag_record(workflow: RunRecord, fold: WorkflowRun, name: str, wall_at: float) -> RunRecord:
    """The initial record of a dag run."""
    return RunRecord(
        run=dag_run_id(workflow.run, name),
        name=name,
        workflow=workflow.workflow,
        queue=fold.queue_of(name),
        parent=workflow.run,
        created_at=wall_at,
        data=fold.dags[name].data,
        trace=workflow.trace,
        keep_going=workflow.keep_going,
        user=workflow.user,
    )


def note_start(run: RunId, wall_at: float) -> SetFields:
    """The request that writes the start of a workflow run into its document."""
    return SetFields(run, "meta", {"start_time": instant(wall_at)})


def owned(record: RunRecord, me: NodeId, wall_at: float) -> RunRecord:
    """The record of a new run that has an owner."""
    return replace(record, state=State.RUNNING, owner=me, epoch=FIRST_EPOCH, started_at=wall_at)


def _is_plain(record: RunRecord) -> bool:
    is_new = record.state is State.QUEUED and record.stop is Stop.NONE and record.retry_of is None
    is_workflow = record.run == workflow_of(record.run) and record.parent is None and record.schedule is None
    return is_new and is_workflow and record.start_at is None


def _claim(run: RunId, me: NodeId, wall_at: float, *entries: Entry) -> Batch:
    """Its token is none of `claims.py`: this node may find the record before the log has this, and claim the run."""
    return Batch(run, 0, f"{me}/admit", (Claimed(me, FIRST_EPOCH), *entries), wall_at)
