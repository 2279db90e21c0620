"""The called tasks of a dag run and of the runs that it retries, by their paths (`core/run/call_paths.py`).

The log of a retry lacks the descendants of kept callers, and the calls that the retry has not reached. So each retry
stores this *archive*, and the next retry adds the log to it.

Invariant: an end stays until another end replaces it. Whether it holds is decided when its task is called again.
"""

from collections.abc import Iterable, Iterator
from functools import cached_property

from meshflow.core.retry.history import History
from meshflow.core.retry.rewritten_files import RewrittenFiles
from meshflow.core.retry.undone_calls import RELEASED, MadeCall, UndoneCalls
from meshflow.core.retry.updated_files import expect_last_updates
from meshflow.core.run.call_paths import call_path, instance_paths
from meshflow.core.run.caught_failures import (
    CallSummary,
    Undoing,
    caught_failures,
    has_cleaned_up,
    is_undone_by_callee,
    last_rounds,
    undoing_of,
)
from meshflow.core.run.task_table import AttemptRow, attempt_rows
from meshflow.ids import NO_NODE, RunId
from meshflow.protocol.call_facts import Variables
from meshflow.protocol.earlier_calls import EarlierCall, EarlierCalls, EarlierTask
from meshflow.protocol.graph import OF_LISTS
from meshflow.protocol.inbox import ValueWait
from meshflow.protocol.noted_adapter import (
    ResourcesHeld,
    WaitChanged,
    read_noted,
)
from meshflow.protocol.outcome_adapter import with_outcome
from meshflow.protocol.outcomes import Cause, Note, Outcome, Topic
from meshflow.protocol.records import Entry, Noted, State, TaskCalled
from meshflow.protocol.structs import Struct, replace


class _LoggedCall(Struct, frozen=False):
    caller: int
    site: str
    is_cleanup: bool
    is_wait: bool
    open: dict[int, None]
    is_workflow: bool
    turn: int = 0
    answer_turn: int = 0
    read_digest: str = ""
    variables: Variables = ()
    is_renewed: bool = False
    """Whether a task in or below it has made a new result."""


class CallArchive:
    """For a dag run of `run` whose `history` is complete. Pass the stored pages to `load`, then the log to `read`."""

    def __init__(self, run: RunId, history: History) -> None:
        self.tasks: dict[str, EarlierTask] = {}
        self.calls: dict[str, dict[str, EarlierCall]] = {}
        """By the paths of their callers, and their sites."""
        self.paths: dict[int, str] = {}
        """Of all tasks in the log."""
        self.own_cleanups: dict[str, None] = {}
        """The places at which callers have cleaned up without a call."""
        self.cleaning_blocks: dict[str, str] = {}
        """By the path of a caller, a place at which it may have done so after a call, if no call has cleaned up."""
        self.rewritten = RewrittenFiles()
        self._run, self._history, self._table = run, history, history.table
        self._logged: dict[int, _LoggedCall] = {}
        """The call of each called task and instance."""
        self._made: dict[int, list[MadeCall]] = {}
        """By their callers."""
        self._latest: dict[int, dict[str, tuple[TaskCalled, list[int]]]] = {}
        """The last call with each key, and its tasks, by their callers."""
        self._failures: dict[int, AttemptRow] = {}
        self._with_instruments: dict[int, None] = {}
        self._undoing: dict[int, Undoing] = {}
        """Of the failed callers."""
        self._undone_by_callees: dict[int, dict[str, None]] = {}
        """The callers that must start afresh because of these, each with the sites of the rounds of its last loop."""
        self._turn = 0
        self._waits: dict[int, ValueWait] = {}
        self._replayed: dict[int, None] = {}
        """The kept waits and their callers, which have only passed an earlier answer on."""
        self._dags = iter({dag.result: dag for dag in self._table.called.values()}.values())
        self._callers = dict.fromkeys(task.caller for task in self._table.tasks if task.caller is not None)
        for task in range(len(history.spec.tasks)):
            self._set_path(task, history.name(task))

    def _set_path(self, task: int, path: str) -> None:
        instances = self._table.instances.get(task, ())
        labels = [self._table.tasks[each].label for each in instances]
        self.paths.update(zip((task, *instances), (path, *instance_paths(path, labels)), strict=True))

    def load(self, page: EarlierCalls) -> None:
        """Add what the old run has got from the runs before it."""
        self.tasks.update((task.path, task) for task in page.tasks)
        for call in page.calls:
            self.calls.setdefault(call.caller, {})[call.site] = call

    def read(self, entries: Iterable[Entry]) -> None:
        """Process the next entries of the log."""
        for entry in entries:
            self._turn += 1
            if isinstance(entry, TaskCalled):
                self._add_call(entry)
            elif isinstance(entry, Noted):
                change = read_noted(entry)
                if isinstance(change, WaitChanged):
                    self._change_wait(change.task, change.wait)
                elif isinstance(change, ResourcesHeld) and change.hold.instruments:
                    self._with_instruments[change.task] = None
                elif isinstance(change, Note) and change.topic is Topic.OWN_CLEANUP:
                    self.own_cleanups[change.detail] = None
            for row in attempt_rows((entry,), self._callers):
                self.rewritten.note_attempt(self.paths[row.task], row.dependencies)
            for row in attempt_rows((entry,), self._logged):
                if row.is_last:
                    self._add_result(row)
                    self._note_end(row)
                if row.is_last and (row.state is State.FAILED or row.outcome.cause is Cause.ABANDONED):
                    self._failures[row.task] = row

    def _change_wait(self, task: int, wait: ValueWait) -> None:
        """The owner may have held a kept answer, and then passed it on or asked again."""
        self._waits[task] = wait
        if task not in self._replayed:
            return
        logged = self._logged[task]
        logged.turn = self._turn if wait.is_over else 0
        if not wait.is_over:
            calls = self.calls[self.paths[logged.caller]]
            calls[logged.site] = calls[logged.site].without_answer()
            for each in self._with_calling_tasks(task):
                self._replayed.pop(each, None)

    def _add_call(self, entry: TaskCalled) -> None:
        dag, caller = next(self._dags), self.paths[entry.caller]
        tasks = [each for task in dag.tasks for each in (task, *self._table.instances.get(task, ()))]
        is_wait = len(tasks) == 1 and bool(dag.tasks[dag.result].wait_name)
        logged = _LoggedCall(entry.caller, entry.site, entry.is_cleanup, is_wait, dict.fromkeys(tasks), dag.is_workflow)
        logged.turn = self._turn if entry.kept_wait else 0
        logged.read_digest = "" if entry.facts is None else entry.facts.read_digest
        logged.variables = () if entry.facts is None else entry.facts.variables
        self._logged.update(dict.fromkeys(tasks, logged))
        if entry.kept_wait is not None:
            self._replayed.update(dict.fromkeys(self._with_calling_tasks(dag.result)))
        key = "" if len(tasks) > 1 or is_wait or entry.arguments or dag.result in self._callers else entry.key
        calls, name = self.calls.setdefault(caller, {}), dag.local_names[dag.tasks[dag.result].name]
        known = calls.setdefault(entry.site, EarlierCall(caller, entry.site, name, key))
        if known.key not in ("", entry.key):
            calls[entry.site] = replace(known, key=key, has_ended=False)
        if entry.kept_wait is None and is_wait:
            calls[entry.site] = replace(calls[entry.site], has_ended=False, wait=None)
        for task, spec in dag.tasks.items():
            self._set_path(task, f"{call_path(caller, entry.site)}/{dag.local_names[spec.name]}")
            for each in (task,) if spec.splits is None else self._table.instances.get(task, ()):
                if not spec.is_builtin and not spec.wait_name:
                    self._add_task(each, caller, dag.local_names[spec.name])
        if entry.facts is not None and entry.facts.own_cleanup:
            self.cleaning_blocks[caller] = entry.facts.own_cleanup
        may_undo = entry.is_cleanup if entry.facts is None else entry.facts.may_undo
        is_added = entry.facts is not None and entry.facts.is_added
        calls[entry.site] = replace(calls[entry.site], may_undo=may_undo, is_added=is_added)
        if logged.variables and not is_wait:
            calls[entry.site] = replace(calls[entry.site], variables=logged.variables)
        if may_undo:
            self.cleaning_blocks.pop(caller, None)
        self._latest.setdefault(entry.caller, {})[entry.key] = replace(entry, spec=b"", payloads={}), tasks
        made = MadeCall(entry.site, may_undo, [self.paths[task] for task in tasks])
        self._made.setdefault(entry.caller, []).append(made)

    def _add_task(self, task: int, caller: str, defined_as: str) -> None:
        path, view = self.paths[task], self._table.tasks[task]
        known = self.tasks.get(path) or EarlierTask(path, caller, view.name, defined_as)
        is_unrepeatable = view.at_most_once and self._history.may_have_run(task)
        self.tasks[path] = replace(known, name=view.name, is_unrepeatable=known.is_unrepeatable or is_unrepeatable)
        while is_unrepeatable and (logged := self._logged.get(task)):
            calls, task = self.calls[self.paths[logged.caller]], logged.caller
            calls[logged.site] = replace(calls[logged.site], is_unrepeatable=True)

    def _add_result(self, row: AttemptRow) -> None:
        """A task with `always` runs again with its caller. A step with temporary outputs has its receipt."""
        path, spec = self.paths[row.task], self._table.spec_of(row.task)
        if path not in self.tasks or row.state is State.SKIPPED or self._history.keepable_end(row.task) is None:
            return
        is_cleanup = (self._logged[row.task].is_cleanup or spec.always) and not spec.at_most_once
        end, code = None, spec.fingerprint.partition(OF_LISTS)[0]
        runs_always = spec.always and not spec.at_most_once
        if code and not runs_always and row.temporary is None and row.limit is None:
            summary = row.outcome.summary if row.outcome.cause is Cause.REUSED else f"kept: from run {self._run}"
            end = replace(self._history.entry_of(row), value=replace(row.value, holder=NO_NODE))
            end = with_outcome(end, Outcome(Cause.REUSED, summary, input_digest=row.outcome.input_digest))
        if row.outcome.cause is not Cause.REUSED and not is_cleanup:
            self._note_renewal(row.task)
        self.tasks[path] = replace(self.tasks[path], code=code, end=end, is_forced=False)

    def _note_end(self, row: AttemptRow) -> None:
        """A call that was cut short gets no place in the order."""
        logged = self._logged[row.task]
        if row.state is State.CANCELLED or row.outcome.cause in (Cause.RUN_STOPPED, Cause.RUN_ABORTED):
            return
        logged.open.pop(row.task, None)
        calls = self.calls[self.paths[logged.caller]]
        if logged.open:
            return
        call = calls[logged.site] if calls[logged.site].has_ended else calls.pop(logged.site)
        if row.state is State.COMPLETED:
            logged.turn = logged.turn or self._turn
            call = replace(call, is_added=False)
        if logged.is_wait and row.state is State.COMPLETED and row.task in self._waits:
            call = replace(call, wait=replace(self._waits[row.task], seq=-1))
            self._note_renewal(row.task)
        calls[logged.site] = replace(call, has_ended=True)
        if logged.is_wait and row.state is State.COMPLETED and self._table.spec_of(row.task).takes_value:
            self._note_answer(row.task)

    def _note_answer(self, task: int) -> None:
        wait = self._logged[task]
        for logged in filter(None, map(self._logged.get, self._with_calling_tasks(task))):
            calls = self.calls[self.paths[logged.caller]]
            calls[logged.site] = replace(
                calls[logged.site], was_answered=True, read_digest=logged.read_digest, variables=logged.variables
            )
            if logged is not wait:
                logged.answer_turn = max(logged.answer_turn, wait.turn)

    def _with_calling_tasks(self, task: int) -> Iterator[int]:
        """Any task of the log and its callers, from the nearest."""
        yield task
        while task in self._logged:
            task = self._logged[task].caller
            yield task

    def _note_renewal(self, task: int) -> None:
        for each in () if task in self._replayed else self._with_calling_tasks(task):
            if each not in self._logged or self._logged[each].is_renewed:
                break
            self._logged[each].is_renewed = True

    def _update_turns(self) -> None:
        """An answer that this run has not reached may belong to results that were replaced, by calls of any caller
        above it. A single task or map that has not completed replaces nothing that others have seen."""
        by_site = {(self.paths[logged.caller], logged.site): logged for logged in self._logged.values()}
        replacing = [each for each in self._logged.values() if each.is_renewed and (each.turn or each.is_workflow)]
        renewed = {self.paths[logged.caller]: None for logged in replacing}
        for caller, calls in self.calls.items():
            has_new_turns = caller in renewed or any(task.caller in renewed for task in self.with_callers(caller))
            next_turn = max((call.turn for call in calls.values()), default=0) + 1
            for site, call in calls.items():
                logged = by_site.get((caller, site))
                turn = 0 if logged is None or logged.open else logged.turn
                answer_turn = 0 if logged is None else logged.answer_turn
                if has_new_turns:
                    calls[site] = replace(call if turn else call.without_answer(), turn=turn, answer_turn=answer_turn)
                elif answer_turn and logged is not None and logged.is_renewed:
                    calls[site] = replace(call, answer_turn=next_turn)

    def close(self, with_effects: Iterable[int]) -> None:
        """The log is read. The tasks `with_effects` have done more than their results can stand for. So have the
        callers of waits, because an answer also depends on the results before its caller."""
        for task in reversed(self._latest):  # A caller needs to know of those below it.
            self._keep_caught_failures(task)
        expect_last_updates(self.tasks, {task.caller: None for task in self.tasks.values()})
        waits = [logged.caller for task, logged in self._logged.items() if self._table.spec_of(task).wait_name]
        for task in dict.fromkeys((*with_effects, *waits)):
            self.discard(self.paths[task])
        self._update_turns()
        for task, made in reversed(self._made.items()):  # An outer caller overrules the inner ones.
            if task in self._with_instruments and self._table.tasks[task].state is not State.COMPLETED:
                self.undone.start_afresh(self.paths[task], RELEASED)
            elif task in self._with_instruments:
                self.undone.release(self.paths[task])
            elif self._table.tasks[task].state is State.COMPLETED:
                self.undone.protect(self.paths[task], made)
            elif any(call.may_undo for call in made) or self.undone.has_undone(self.paths[task]):
                self.undone.start_afresh(self.paths[task])
            elif task in self._undone_by_callees:
                self.undone.repeat_setup(self.paths[task], made, self._undone_by_callees[task])

    def _keep_caught_failures(self, caller: int) -> None:
        """Like a result, a kept failure only holds for the same code and dependencies."""
        latest = self._latest[caller]
        view = self._table.tasks[caller]
        summaries = [self._summary(entry, tasks) for entry, tasks in latest.values()]
        if view.state is not State.COMPLETED:
            self._undoing[caller] = undoing_of(summaries, view.outcome)
        if is_undone_by_callee(summaries, view.outcome):
            self._undone_by_callees[caller] = {latest[key][0].site: None for key in last_rounds(summaries)}
        if all(each.facts for each in summaries) and not has_cleaned_up(summaries, view.outcome):
            self._note_fallbacks(caller)
        caught = caught_failures(summaries, view.outcome)
        calls = self.calls[self.paths[caller]]
        for summary, (key, (entry, tasks)) in zip(summaries, latest.items(), strict=True):
            calls[entry.site] = replace(
                calls[entry.site], is_overtaken=key in caught.overtaken, has_cleanups=summary.is_self_contained
            )
            for row in filter(None, map(self._failures.get, tasks)):
                self._offer_failure(row, is_kept=key in caught.kept)
            if key not in caught.kept and self._has_cleaned_up_after_failure(tasks):
                self.undone.void([self.paths[task] for task in tasks if self.paths[task] in self.tasks])

    def _summary(self, entry: TaskCalled, tasks: list[int]) -> CallSummary:
        has_completed = all(self._table.tasks[task].state is State.COMPLETED for task in tasks)
        is_wait = self._logged[tasks[0]].is_wait
        has_effects = has_completed and not is_wait
        undoing = max(self._undoing.get(task, Undoing.NONE) for task in tasks)
        if self._has_cleaned_up_after_failure(tasks):
            undoing = Undoing.CLEANED_UP
        name = self.calls[self.paths[entry.caller]][entry.site].name
        has_cleanups = any(
            self.undone.has_undone(self.paths[task]) or self._table.spec_of(task).always for task in tasks
        )
        return CallSummary(
            entry.key, name, entry.facts, not has_completed, has_effects, is_wait, undoing, has_effects and has_cleanups
        )

    def _note_fallbacks(self, caller: int) -> None:
        """None of its calls in this log has undone others."""
        calls = self.calls[self.paths[caller]]
        for entry, _ in self._latest[caller].values():
            calls[entry.site] = replace(calls[entry.site], may_undo=False)
        self._made[caller] = [call._replace(may_undo=False) for call in self._made[caller]]

    def _has_cleaned_up_after_failure(self, tasks: list[int]) -> bool:
        """For the tasks of a called workflow."""
        cleanups = [task for task in tasks if self._table.spec_of(task).always]
        has_failed = any(self._history.keepable_end(task) is None for task in tasks)
        return has_failed and any(map(self._history.may_have_run, cleanups))

    def unfinished_cleanups(self) -> Iterator[str]:
        """The names of the callers whose clean-up has failed, or was interrupted."""
        for caller, latest in self._latest.items():
            view = self._table.tasks[caller]
            entry, tasks = next(reversed(latest.values()))
            facts = entry.facts
            is_unwinding = facts is not None and facts.may_undo and (facts.is_in_handler or facts.is_cleanup)
            is_done = view.state.is_final and all(self._table.tasks[task].state is State.COMPLETED for task in tasks)
            if is_unwinding and not is_done and view.state is not State.COMPLETED:
                yield view.name

    def _offer_failure(self, row: AttemptRow, *, is_kept: bool) -> None:
        task = self.tasks.get(self.paths[row.task])
        code = self._table.spec_of(row.task).fingerprint.partition(OF_LISTS)[0]
        if task is None:
            return
        is_kept_timeout = row.outcome.cause is Cause.TIMEOUT and row.outcome.is_permanent
        is_given_up = row.outcome.cause is Cause.ABANDONED or is_kept_timeout
        if is_kept and code and (row.pickled_error or is_given_up):
            cause = Cause.TIMEOUT if is_given_up else Cause.REUSED
            outcome = Outcome(cause, row.outcome.summary, row.outcome.details).as_permanent()
            end = replace(self._history.entry_of(row), state=State.FAILED)
            self.tasks[task.path] = replace(task, code=code, end=with_outcome(end, outcome))
        elif task.end is not None and task.end.state is State.FAILED:
            self.tasks[task.path] = replace(task, end=None)

    @cached_property
    def undone(self) -> UndoneCalls:
        """Only after the whole log was read."""
        return UndoneCalls(self.tasks, self.calls)

    def logged_tasks(self) -> Iterator[tuple[int, EarlierTask]]:
        """The tasks that the old run itself has called, with their numbers."""
        return ((task, self.tasks[self.paths[task]]) for task in self._logged if self.paths[task] in self.tasks)

    def logged_waits(self) -> Iterator[tuple[str, str, str]]:
        """The name in the old run, the caller and the site of each wait that it has called."""
        for task, logged in self._logged.items():
            if logged.is_wait:
                yield self._table.tasks[task].name, self.paths[logged.caller], logged.site

    def waits_in_workflows(self) -> Iterator[tuple[str, str]]:
        """The name in the old run and the caller of each wait in a called workflow."""
        for task, logged in self._logged.items():
            if self._table.tasks[task].wait is not None and not logged.is_wait:
                yield self._table.tasks[task].name, self.paths[logged.caller]

    def with_callers(self, path: str) -> Iterator[EarlierTask]:
        """The task with this path and the tasks above it, without the root."""
        while task := self.tasks.get(path):
            yield task
            path = task.caller

    def discard(self, path: str) -> None:
        """The task must run again, and so must its callers."""
        for task in self.with_callers(path):
            self.tasks[task.path] = replace(task, end=None)
