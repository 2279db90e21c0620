"""Packs waiting jobs into messages of a limited size."""

from collections.abc import Mapping, Sequence

from meshflow.core.dispatch.dispatch import Dispatcher
from meshflow.core.owner.agenda import Agenda
from meshflow.core.owner.dagowner import DagOwner
from meshflow.core.owner.large_inputs import inputs_bytes
from meshflow.core.run.packs import size_for
from meshflow.ids import NodeId, RunId
from meshflow.protocol.blob_messages import BlobsNeeded
from meshflow.protocol.effects import Effect, Send
from meshflow.protocol.jobs import DagJob
from meshflow.protocol.messages import Forfeited, Offer, Wanted, Work

_MAX_MESSAGE_BYTES = 8 * 1024 * 1024
"""A message that is larger than this carries one job."""


def dispatch_jobs(dispatcher: Dispatcher, dags: Mapping[RunId, DagOwner], agenda: Agenda, now: float) -> list[Effect]:
    """Send jobs to nodes with credit, and offers to nodes that should grant some."""
    effects: list[Effect] = []
    for allotment in dispatcher.assign(now, lambda run: len(dags[run].active) if run in dags else 0, dags):
        jobs: list[DagJob] = []
        pack_size = 1 if allotment.needs else size_for(len(allotment.jobs), dispatcher.slots(allotment.to))
        of_runs: dict[RunId, list[int]] = {}
        for waiting in allotment.jobs:
            of_runs.setdefault(waiting.run, []).append(waiting.task)
        for run, tasks in of_runs.items():
            dag = dags.get(run)
            open_tasks = [] if dag is None else dag.runnable_on(tasks, allotment.to, allotment.needs)
            for _ in range(0 if allotment.needs else len(tasks) - len(open_tasks)):
                dispatcher.refund(allotment.to)
            if dag is not None:
                jobs += dag.make_jobs(open_tasks, allotment.to, now, pack_size)
            agenda.touch(run)
        if allotment.forfeited is not None:  # First, or the node would grant new credit in between.
            effects.append(Send(allotment.to, Forfeited(allotment.forfeited, allotment.backlog)))
        effects += _messages(dispatcher, dags, jobs, allotment.to, allotment.backlog)
    for to, (run, task) in dispatcher.upcoming():
        if (dag := dags.get(run)) and dag.is_waiting(task):
            values = dag.blobs.lacking(task, to, dispatcher.members)
            effects += [Send(to, BlobsNeeded(run, values))] if values else []
    effects += [Send(to, Offer(queues)) for to, queues in dispatcher.offers(now)]
    if dispatcher.with_needs.is_active:
        effects += [Send(to, Wanted(wants)) for to, wants in dispatcher.with_needs.wants(now)]
    return effects


def _messages(
    dispatcher: Dispatcher, dags: Mapping[RunId, DagOwner], jobs: Sequence[DagJob], to: NodeId, backlog: int
) -> list[Effect]:
    messages: list[Effect] = []
    batch: list[DagJob] = []
    codes: dict[str, bytes] = {}
    known: dict[str, None] = {}
    """The digests of code that the node has, or gets with these messages."""
    size_bytes = 0
    for job in jobs:
        more_bytes = len(job.profile) + (inputs_bytes(job.inputs) if job.inputs else 0)
        needed: dict[str, bytes] = {}
        if unknown := [digest for digest in job.payloads if digest not in known]:
            known.update(dict.fromkeys(unknown))
            dag = dags[job.attempt.run]
            needed = {digest: dag.code(digest) for digest in dispatcher.codes_to_send(to, unknown)}
            more_bytes += sum(map(len, needed.values()))
        if batch and size_bytes + more_bytes > _MAX_MESSAGE_BYTES:
            messages.append(Send(to, Work(tuple(batch), codes, backlog)))
            batch, codes, size_bytes = [], {}, 0
        batch.append(job)
        codes |= needed
        size_bytes += more_bytes
    if batch:
        messages.append(Send(to, Work(tuple(batch), codes, backlog)))
    return messages
