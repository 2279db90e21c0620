"""Turns the reports of nodes about the attempts of one dag run into entries of its log.

Invariant: a report about an attempt that is not current (`active_attempts.py`) is acknowledged and discarded.
"""

from collections.abc import Iterable, Sequence
from typing import assert_never

from meshflow.core.dispatch.dispatch import Dispatcher
from meshflow.core.owner.attempts import Attempts
from meshflow.core.owner.blob_tracker import BlobTracker
from meshflow.core.owner.folder_placement import RETURN_DELAY_S
from meshflow.core.owner.ranking import Ranking
from meshflow.core.owner.receipts import Receipts
from meshflow.core.owner.remakes import Recall, Remakes
from meshflow.core.owner.scheduler import DagScheduler
from meshflow.core.owner.task_placement import TaskPlacement
from meshflow.core.run.called_jobs import resolve_report
from meshflow.core.run.caller_reports import caller_report, is_cleanup_cut_short
from meshflow.core.run.chains import ChainLength
from meshflow.core.run.packs import end_entry, split_completed
from meshflow.core.run.retries import (
    finished_entry,
    is_declined,
    out_of_memory_entry,
    retry_wait_s,
    returned_entry,
    suspended_entry,
)
from meshflow.ids import NodeId
from meshflow.protocol.effects import Effect, Emit
from meshflow.protocol.events import ResultDiscarded
from meshflow.protocol.messages import Completed, Finished, Output, Reports, Returned
from meshflow.protocol.noted_adapter import as_noted
from meshflow.protocol.outcome_adapter import read_outcome, with_outcome
from meshflow.protocol.outcomes import Cause, Outcome, Topic
from meshflow.protocol.records import State, Stop, StopAsked, TaskEnded, Value
from meshflow.protocol.structs import replace


class ReportHandler:
    """Accepts the reports for the dag run of `scheduler`."""

    def __init__(
        self,
        scheduler: DagScheduler,
        attempts: Attempts,
        placement: TaskPlacement,
        dispatcher: Dispatcher,
        blobs: BlobTracker,
        ranking: Ranking,
        chain_length: ChainLength,
    ) -> None:
        self.receipts = Receipts()
        self.list_lengths: dict[int, int] = {}
        """The lengths of the lists that tasks have returned. They are only a hint for pools, and not in the log."""
        self._scheduler, self._attempts, self._placement, self._dispatcher = scheduler, attempts, placement, dispatcher
        self._blobs, self._ranking, self._chain_length = blobs, ranking, chain_length
        self._fold, self._active = scheduler.fold, scheduler.active
        self._remakes = Remakes(scheduler.fold)

    def accept(self, sender: NodeId, message: Reports, now: float) -> list[Effect]:
        """Process the reports that are new. After a missing report, accept none, so that they are sent again."""
        effects: list[Effect] = []
        for report in self.receipts.take(sender, message):
            match report:
                case Finished():
                    effects += self._finished(sender, report, now)
                case Completed():
                    effects += self._pack_completed(sender, report, now)
                case Output(chunk=chunk):
                    self._scheduler.log.add(requests=[chunk], size_bytes=len(chunk.data))
                case Returned() if report.lacks and self._may_arrive(sender, report, now):
                    effects += self._returned(sender, Returned(report.attempt), now + RETURN_DELAY_S)
                case Returned():
                    effects += self._returned(sender, report)
                case _:
                    assert_never(report)
        self._active.note_contact(sender, now)
        return effects

    def recall_outdated(self) -> list[Effect]:
        """After a claim: repeat the tasks whose temporary inputs the log shows to have changed."""
        return self._recall(self._remakes.outdated())

    def _finished(self, sender: NodeId, report: Finished, now: float) -> list[Effect]:
        attempt, task, stop = report.attempt, report.attempt.task, self._fold.stop
        if not self._active.is_current(attempt, sender):
            self._blobs.discard(task, report.value)
            self._attempts.dying.remove(attempt)
            self._keep_cleanup_notes(report)
            return [Emit(ResultDiscarded(*attempt, sender))]
        if report.facts is not None and report.facts.cause is Cause.SUSPENDED:
            return self._suspended(sender, report)
        is_ending = False
        if task in self._fold.calls.callers:
            if is_cleanup_cut_short(report, self._fold):
                return self._attempts.lose(task, "its process has ended during its clean-up")
            report = caller_report(report, self._fold)
            is_ending = self._fold.calls.callers[task].ending is not None
        if report.state is State.CANCELLED and stop is not Stop.CANCEL and not is_ending:
            why = "an owner that did not count it had it ended"
            return self._attempts.lose(task, why, is_preempted=True, is_excused=True)
        if report.state is State.FAILED and stop is Stop.NONE and self._hand_back(sender, report):
            return self._returned(sender, Returned(attempt))
        if report.state is State.QUEUED and read_outcome(report).cause is Cause.FOLDER_UNAVAILABLE:
            if self._placement.lacks_folder(task, sender):
                self._scheduler.requeue_all()
            return self._returned(sender, Returned(attempt), now + RETURN_DELAY_S)
        if report.state is State.QUEUED and read_outcome(report).cause is Cause.NEEDS_PROJECT:
            failure = self._placement.project_failure(task, read_outcome(report))
            if failure is None:
                if self._placement.lacks_project(task, sender, read_outcome(report)):
                    self._scheduler.requeue_all()
                return self._returned(sender, Returned(attempt))
            report = with_outcome(replace(report, state=State.FAILED), failure)
        passed = self._blobs.passed_to(task) if self._fold.held and not self._active.is_first(task) else None
        if not self._attempts.remove(task):  # In its chain, it has got an input that no longer counts.
            self._blobs.discard(task, report.value)
            if stop is Stop.NONE:
                self._attempts.abandon_followers(attempt, sender)
            return [Emit(ResultDiscarded(*attempt, sender))]
        if is_declined(report):
            return self._declined(report)
        if report.files:
            self._blobs.files.note(sender, report.files)
            if self._placement.folders:
                self._placement.folders.note_files(task, sender, sum(report.files.values()))
        self._blobs.freed = sender
        if self._fold.calls.callers:
            report = resolve_report(report, self._fold.calls)
        end = finished_entry(report, self._fold, self._attempts.names.get(sender, sender))
        self._ranking.note_end(end)
        if end.state is State.COMPLETED:
            effects = self._completed(sender, report, end, now)
            return effects if passed is None else effects + self._blobs.drop_passed(passed, sender)
        if end.state is State.FAILED:
            return self._failed(sender, report, end, now)
        return self._attempts.end(end)

    def _keep_cleanup_notes(self, report: Finished) -> None:
        """The end of a cancelled call is in the log before its task has cleaned up."""
        for note in report.facts.notes if report.facts and not self._fold.is_done else ():
            if note.topic in (Topic.FAILED_CLEANUP, Topic.KILLED_CLEANUP):
                self._scheduler.record(as_noted(note))

    def _suspended(self, sender: NodeId, report: Finished) -> list[Effect]:
        task = report.attempt.task
        if self._fold.tasks.shapes[task].at_most_once:
            return self._attempts.lose(task, "it was terminated with its node")
        end = suspended_entry(report, self._attempts.names.get(sender, sender))
        return self._attempts.end(end) if self._attempts.remove(task) else []

    def _hand_back(self, sender: NodeId, report: Finished) -> bool:
        """Whether the node could not load the task, and another node is left to try."""
        outcome, task = read_outcome(report), report.attempt.task
        if outcome.cause is not Cause.UNLOADABLE or self._has_unwound(task):
            return False
        return self._placement.hand_back(task, sender, outcome.summary)

    def _has_unwound(self, task: int) -> bool:
        """Whether a failed caller has cleaned up. Then only its own `retries` repeat it, because they start afresh."""
        caller = self._fold.calls.callers.get(task)
        return caller is not None and (caller.has_unwound or caller.ending is not None)

    def _completed(self, sender: NodeId, report: Finished, end: TaskEnded, now: float) -> list[Effect]:
        self._chain_length.note_duration(end.ended_at - end.started_at, end.value.size_bytes if end.value.holder else 0)
        caught = next((note.error for note in end.facts.notes if note.error), None) if end.facts else None
        if caught is None:
            self._placement.completed((end.task,), sender, now, end.value.size_bytes + sum(report.files.values()))
        elif self._placement.failed(end.task, sender, outcome := Outcome(Cause.RAISED, caught.line, error=caught), now):
            self._blobs.discard(end.task, end.value)  # It has only the errors of durable calls.
            excused = replace(end, state=State.FAILED, value=Value(), retry=True, is_excused=True)
            return self._attempts.end(with_outcome(excused, outcome), now)
        if report.length:
            self.list_lengths[end.task] = report.length
        effects = self._attempts.log_end(end)
        if end.rows:
            effects += [] if end.follows else self._end_kept(end, report.kept)
            self._scheduler.make_ready(self._fold.open_of(self._fold.instances(end.task)))
        if end.temporary is not None:
            self._placement.probes.forget((end.task,))  # If it must run again, its inputs may be removed by then.
            effects += self._recall(self._remakes.after(end))
        return effects

    def _failed(self, sender: NodeId, report: Finished, end: TaskEnded, now: float) -> list[Effect]:
        task, spec = end.task, self._fold.tasks.shapes[end.task]
        outcome = read_outcome(report)
        may_replay = not self._has_unwound(task)
        if may_replay and outcome.cause is Cause.OUT_OF_MEMORY:
            end = out_of_memory_entry(end, self._fold, self._dispatcher.with_needs.totals(spec.queue))
        elif may_replay and self._placement.failed(task, sender, outcome, now):
            end = replace(end, retry=True, is_excused=True)
        if not end.retry:
            if remark := self._placement.faults.earlier_error(self._placement.forget(task)):
                end = with_outcome(end, read_outcome(end).with_remark(remark))
            return self._attempts.end(end)
        delay_s = 0.0 if end.needs or end.is_excused else retry_wait_s(spec, self._fold.history.failures[task] + 1)
        return self._attempts.end(end, now + delay_s)

    def _declined(self, report: Finished) -> list[Effect]:
        """A probe has found no result, or a split needs all rows."""
        task = report.attempt.task
        effects = self._attempts.log_end(finished_entry(report, self._fold, ""))
        if report.temporary is not None:
            self._placement.probes.examined[task] = None
            effects += self._recall(self._remakes.for_reader(task, report.temporary.absent))
        self._scheduler.reschedule(task)
        return effects

    def _end_kept(self, split: TaskEnded, kept: Sequence[TaskEnded]) -> list[Effect]:
        """Log the ends of the instances that their split has answered from receipts."""
        instances, effects = self._fold.instances(split.task), list[Effect]()
        for each in kept:
            if 0 <= each.task < len(instances) and self._fold.is_open(task := instances[each.task]):
                fields = Value(each.value.inline, size_bytes=len(each.value.inline)), each.limit, each.reason
                end = TaskEnded(task, 1, State.COMPLETED, *fields, each.started_at, each.ended_at, split.node)
                end = replace(end, dependencies=each.dependencies, temporary=each.temporary, facts=each.facts)
                self._scheduler.record(end, len(end.value.inline) + len(end.dependencies))
                effects += self._recall(self._remakes.after(end))
        return effects

    def _recall(self, recalls: Iterable[Recall]) -> list[Effect]:
        effects: list[Effect] = []
        for tasks, why, entry in recalls:
            self._placement.probes.forget(tasks)
            effects += self._attempts.take_back(tasks, why)
            self._scheduler.record(entry)
            effects += self._attempts.stop_messages() if isinstance(entry, StopAsked) else []
        return effects

    def _pack_completed(self, sender: NodeId, report: Completed, now: float) -> list[Effect]:
        if not self._fold.started_on.keys() >= set(report.tasks):  # In a chain, each end starts the next task.
            return [effect for each in split_completed(report) for effect in self._finished(sender, each, now)]
        name = self._attempts.names.get(sender, sender)
        end, stale = end_entry(report, lambda first, tasks: self._active.take_pack(sender, first, tasks), name)
        if end.tasks:
            self._ranking.note_end(end)
            self._placement.completed(end.tasks, sender, now)
            self._scheduler.record(end, sum(map(len, end.values)))
        for attempt in stale:
            self._attempts.dying.remove(attempt)
        return [Emit(ResultDiscarded(*attempt, sender)) for attempt in stale]

    def _may_arrive(self, sender: NodeId, report: Returned, now: float) -> bool:
        """Whether the inputs that an attempt lacks are on nodes that have just returned, or on far ones that may return
        before any other node could make these values."""
        fold, absences = self._fold, self._dispatcher.absences
        if not self._active.is_current(report.attempt, sender):
            return False

        def is_awaited(producer: int) -> bool:
            holder = fold.held[producer].holder
            if holder in self._dispatcher.members:
                return absences.is_new(holder, now)
            return now < absences.awaited_until(holder) and not self._placement.candidates(producer)

        producers = fold.producers(report.attempt.task)
        lacking = [each for each in producers if each in fold.held and fold.held[each].blob in report.lacks]
        return bool(lacking) and all(map(is_awaited, lacking))

    def _returned(self, sender: NodeId, report: Returned, retry_at: float | None = None) -> list[Effect]:
        if report.lacks_code:
            self._dispatcher.forget_codes(sender)
        self._attempts.dying.remove(report.attempt)
        if not self._active.is_current(report.attempt, sender) or not self._attempts.remove(report.attempt.task):
            return []
        task, number = report.attempt.task, report.attempt.attempt
        if self._active.returned.get(task, 0) == number - 1 and self._fold.only_child(task) is not None:
            self._active.returned[task] = number
        end, lost_inputs = returned_entry(report.attempt, report.lacks, self._fold, self._attempts.max_losses)
        return self._attempts.end(end, retry_at, lost_inputs)
