"""Asks the sources of earlier results one after the other, and restores the first result that holds.

Invariants:
1. Nothing is restored before `validate` has accepted it.
2. If a result cannot be found or loaded, the task runs as if there were none.
3. An error while a result is applied fails the attempt, because the task's data may have changed.
"""

import os
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING

from meshflow.attempts import cache
from meshflow.attempts.attempt import AttemptEnd, TaskAttempt
from meshflow.attempts.reuse import WRITES, Apply, Candidate, Conditions, Hit, Miss, Reason, Source, validate
from meshflow.attempts.run_client import RunClient
from meshflow.dependencies.check import own_view
from meshflow.dependencies.observer import observer
from meshflow.dependencies.paths import CodeVersion
from meshflow.errors import MeshflowError
from meshflow.models.task_data import MultiTaskData
from meshflow.protocol import dependencies
from meshflow.protocol.dependencies import Dependency, Kind
from meshflow.protocol.jobs import InstanceJob
from meshflow.protocol.requests import Answer, ExtendField, GetField, Request, SetFields
from meshflow.protocol.structs import Struct, replace
from meshflow.tasks.step import Step
from meshflow.volumes import run_folders

if TYPE_CHECKING:
    from meshflow.attempts.receipts import ReceiptEntry


class _Loaded(Struct):
    hit: Hit
    apply: Apply
    dependencies: Sequence[Dependency]


class Lookup:
    """The earlier results of one attempt. Most tasks need few of the sources, so these are imported on demand."""

    def __init__(self, attempt: TaskAttempt, client: RunClient) -> None:
        self.misses: list[Miss] = []
        """Why the results of the sources so far do not hold."""
        self._attempt = attempt
        self._client = client
        self._entry: cache.CacheEntry | ReceiptEntry | None = None
        self._is_requested = attempt.is_requested

    def find(self, data: MultiTaskData, *, is_wanted: bool) -> AttemptEnd | None:
        """The end of the task if it need not run, or must not.

        Raises:
            MeshflowError, OSError: a result could not be applied.
        """
        attempt = self._attempt
        found = None if attempt.job.directives.must_run else self._find_in_retried_run(data)
        if found is not None or not attempt.options.cache:
            return found
        self._entry = self._open_entry(data)
        if self._is_requested and is_wanted:
            return None
        for source in self._entry.sources():
            found = self._reuse(source, data)
            if found is not None:
                return found
        return None

    def save(self, ended: AttemptEnd) -> None:
        """Keep the result of a task with `cache`."""
        if self._entry is not None:
            self._entry.save(ended)

    def _find_in_retried_run(self, data: MultiTaskData) -> AttemptEnd | None:
        attempt = self._attempt
        job = attempt.job
        if job.called and job.called.offer and not attempt.task._is_wait:  # The owner has chosen the value of a wait.
            from meshflow.attempts.earlier_calls import Offer

            offer = Offer(attempt, job.called, self._client)
            self._is_requested |= offer.is_requested
            found = self._reuse(offer.candidate, data) or offer.refusal()
            if found is None and self.misses[-1].reason in (Reason.KEY, Reason.DEPENDENCY):
                offer.warn_of_repetition(self.misses[-1].text)
            return found
        if isinstance(job, InstanceJob) and job.is_reusing:
            from meshflow.attempts.earlier_rows import row_candidate

            return self._reuse(partial(row_candidate, attempt, self._client), data)
        return None

    def _open_entry(self, data: MultiTaskData) -> "cache.CacheEntry | ReceiptEntry":
        attempt = self._attempt
        if not isinstance(attempt.task, Step) or attempt.bundle.receipt_parts(attempt.defined_as) is None:
            return cache.entry_for(attempt, self._client, data)
        from meshflow.attempts.receipts import ReceiptEntry

        return ReceiptEntry(attempt, attempt.task, self._client, data)

    def _reuse(self, source: Source, data: MultiTaskData) -> AttemptEnd | None:
        now = conditions_of(self._attempt, self._client.ask)
        try:
            found = _load_if_valid(source(data, now.view), now)
        except Exception:  # A user's __reduce__ may raise anything, and so may a damaged record.
            found = Miss(Reason.UNAVAILABLE)
        if isinstance(found, Miss):
            self.misses.append(found)
            return None
        ended = found.apply()
        self._repeat_writes(found.dependencies)
        return replace(ended, outcome=ended.outcome.with_notes(found.hit.notes))

    def _repeat_writes(self, recorded: Sequence[Dependency]) -> None:
        """The data store of a retry lacks what was written below a caller that runs again."""
        run = self._attempt.run
        for write in [each for each in recorded if each.kind in WRITES]:
            values = dependencies.inline_values(write)
            if write.kind is Kind.SET:
                answer = self._client.perform(SetFields(run, "data", {write.name: values[0]}))
            else:
                answer = self._client.perform(ExtendField(run, "data", write.name, tuple(values), os.urandom(16).hex()))
            if answer is not True:
                raise MeshflowError(
                    f"the data store refuses {write.name!r}, which the task has written before the retry"
                )


def conditions_of(attempt: TaskAttempt, ask: Callable[[Request], Answer]) -> Conditions:
    """What the task finds in this process. `ask` reads from the store."""

    def stored_state(key: Dependency) -> str:
        return dependencies.get_dependency(key.name, ask(GetField(attempt.run, "data", key.name))).state

    view = own_view(CodeVersion.active())._replace(is_traced=attempt.is_traced, document=stored_state)
    if run_folders.active:
        view = run_folders.active.view(view)
    directives = attempt.job.directives
    return Conditions(view, None if directives.is_unbuilt else observer.versions, directives.needs_same_versions)


def _load_if_valid(candidate: Candidate | None, now: Conditions) -> _Loaded | Miss:
    """A result that holds, after its files were put back."""
    if candidate is None:
        return Miss(Reason.NO_RESULT)
    verdict = validate(candidate, now)
    if isinstance(verdict, Miss):
        return verdict
    apply = candidate.load() if _restore_files(candidate.dependencies) else None
    return Miss(Reason.UNAVAILABLE) if apply is None else _Loaded(verdict, apply, candidate.dependencies)


def _restore_files(recorded: Sequence[Dependency]) -> bool:
    """Put the saved files back. False: one of them no longer exists."""
    saved = [each for each in recorded if each.kind is Kind.SAVED]
    if not saved:
        return True
    from meshflow.volumes.recorded_files import restore  # Few tasks need it.

    return restore(saved)
