"""Makes the calls of the running task, and reads their results (`docs/internals/task-calls.md`).

Invariants:
1. A task completes only after all its calls have ended, and only if it has read, awaited or cancelled each failed one.
2. After `CallsRefused`, the task does not complete, even if its code catches the exception.
3. An ending task makes its first clean-up call after its other calls have ended.
"""

import logging
import sys
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from functools import cached_property, partial
from types import CodeType, FrameType
from typing import TYPE_CHECKING, Any

from meshflow.attempts.attempt import AttemptEnd, TaskAttempt
from meshflow.dependencies.observer import observer
from meshflow.errors import RequestFailed, TaskFailed
from meshflow.fingerprints.fingerprint import Fingerprints
from meshflow.fingerprints.unsent_changes import UnsentChanges
from meshflow.ids import workflow_of
from meshflow.models.action import Action
from meshflow.models.dag_uses import may_inspect
from meshflow.models.task_data import RETURNED, MultiTaskData, instance_results, returned_by
from meshflow.models.wiring import load_defaults, map_leaves
from meshflow.packing.datasets import dump_inline, load_data
from meshflow.pickling import random_streams, run_data
from meshflow.processes.runner import inherited_roles
from meshflow.processes.runner.call_describer import CallDescriber
from meshflow.processes.runner.call_errors import error_of
from meshflow.processes.runner.call_requests import CallRequests, Identity
from meshflow.processes.runner.call_roles import Block, Checkpoint, Role, is_last_call_of, role_of_call
from meshflow.processes.runner.call_settings import CallSettings, note_unsent_change
from meshflow.processes.runner.caller_termination import exit_if_orphaned, is_in_call_code
from meshflow.processes.runner.elapsed_time import condition_on_elapsed_time, use_of_elapsed_time
from meshflow.processes.runner.ended_calls import EndedCalls
from meshflow.processes.runner.guarded_calls import GuardedCalls
from meshflow.processes.runner.local_variables import digests_of_variables, incomparable_variables, is_concurrent
from meshflow.processes.runner.owner_channel import CallClient, CallsRefused, OwnerChannel, RunStopping
from meshflow.processes.runner.retry_warnings import RetryWarnings
from meshflow.protocol.outcomes import Cause, Note, Outcome, Topic
from meshflow.protocol.records import State, Value
from meshflow.protocol.requests import GetBlob
from meshflow.protocol.structs import replace
from meshflow.protocol.suspension import AWAIT_SUSPENDABLE, RECURSION_DEPTH, SuspendRequest
from meshflow.protocol.task_calls import (
    AWAIT_CALLS,
    CallEnd,
    CallEnds,
    CallFailure,
    CancelCall,
    ReadEnds,
    ReadValues,
    StartCall,
)
from meshflow.tasks.call_handle import CallHandle
from meshflow.tasks.call_wiring import Scope, WiredCall, code_of, evaluated, function_of, wire_call
from meshflow.tasks.deferred_calls import DeferredCalls, WorkflowCall
from meshflow.tasks.mapping import slice_size_of, with_own_streams
from meshflow.tasks.step import Step

if TYPE_CHECKING:
    from meshflow.processes.runner.awaited_calls import AwaitedCalls
    from meshflow.processes.runner.own_cleanup import OwnCleanups
    from meshflow.processes.runner.replay import Replay

_LOG = logging.getLogger("meshflow")


class TaskCaller:
    """The calls of one attempt. Any thread may use it."""

    def __init__(self, client: CallClient, attempt: TaskAttempt, *, may_forward: bool = True) -> None:
        task = attempt.task
        job = attempt.job
        bundle = attempt.bundle
        self._job = job
        self._owner = OwnerChannel(client)
        self._may_forward = may_forward and not isinstance(task, Step) and not slice_size_of(task)
        """Whether the result of a call can be that of the task. A step adds its files, and a slice is checked."""
        self._calling_loops: set[object] = set()
        self._may_suspend = attempt.may_suspend
        self._settings = CallSettings(task, job, bundle)
        self._scope = Scope(load_defaults(attempt.call_defaults), self._settings.project, job.queue)
        self._replay: Replay | None = None
        """None: no earlier attempt has made calls."""
        self._has_caught_up = False
        with self._owner.reporting_late_cleanup(attempt.defined_as):
            self._ends = EndedCalls(
                self._read_ends,
                lambda key: client.ask(GetBlob(workflow_of(job.attempt.run), key)),
            )
        salt = self._ends.salt
        if salt is None:  # This owner cannot tell whether others have used an instrument since the last attempt.
            salt = repr(job.attempt) if job.needs.declared.named else ""
        self._requests = CallRequests(bundle, self._settings, salt)
        self._lock = threading.RLock()
        self._generator_uses = random_streams.UseCounter()
        self._unread: dict[str, None] = {}
        self._unused_waits: dict[str, None] = {}
        """The calls of `wait_for` whose handles were neither read nor passed on."""
        self._unseen_answers: set[str] = set()
        """The same for `wait_for` alone, with the cancelled ones, and without those that `wait` has returned."""
        self._handled: set[str] = set()
        """The failed tasks whose errors were raised in this task."""
        self._cleanups: dict[str, None] = {}
        self._guarded = GuardedCalls()
        self._with_effects: list[str] = []
        """The keys of all calls but waits."""
        self._incomplete: dict[str, list[object]] = {}
        """The functions of their tasks, until the task has seen that a call has completed."""
        self._has_undone = False
        """Whether a call may have undone others."""
        self._checkpoint = Checkpoint()
        self._replayed_blocks: list[Block] = []
        """Those around the last call that an earlier attempt had made too."""
        self._awaited: dict[object, AwaitedCalls] = {}
        self._awaited_keys: set[str] = set()
        self._forwarded = ""
        describer = CallDescriber(task)
        self._describer = describer
        self._retry_warnings = RetryWarnings(self._ends, self._describer)
        self._unsent = UnsentChanges(lambda: describer.own_functions, note_unsent_change)
        self._task_code = code_of(task)
        self._deferred = DeferredCalls()
        self._library_deadline = ""
        """What has kept one around the latest call."""
        if job.directives.first_attempt:
            self._replay = self._read_record(attempt.defined_as)

    # --- restarts ---

    def _read_record(self, name: str) -> "Replay":
        with _unobserved():
            from meshflow.processes.runner.replay import Replay  # Most callers never restart.

        self._ends.await_void_calls()
        replay = Replay(name, self._owner.past_calls if self._ends.keeps_facts else list, self._owner.warn)
        place = self._timed_place
        with _unobserved():
            place = place or use_of_elapsed_time(self._describer.own_code)
        if place:
            replay.report_elapsed_time(place)
        return replay

    @cached_property
    def _timed_place(self) -> str:
        with _unobserved():
            place = condition_on_elapsed_time(self._describer.own_code)
        if place and self._may_suspend:
            _LOG.warning("suspend=True has no effect, because the task measures elapsed time in %s", place)
        return place

    @property
    def has_diverged(self) -> bool:
        """Whether another restart would probably repeat calls."""
        is_timed = bool(self._timed_place or self._library_deadline)
        return is_timed or (self._replay is not None and self._replay.has_diverged)

    def _check_library_deadline(self, key: str) -> None:
        from meshflow.processes.runner.library_deadlines import library_deadline  # Most callers never restart.

        self._library_deadline = library_deadline()
        if self._library_deadline and self._replay is not None:
            self._replay.note_deadline(self._library_deadline, key, has_ended=key in self._ends.by_key)

    def _now(self) -> float:
        """The time by the caller's clock (`loop_clock.py`)."""
        clock = None if self._replay is None else self._replay.clock
        return time.time() if clock is None else clock.now

    def defers_termination(self, frame: FrameType | None) -> bool:
        """SIGTERM has interrupted this frame. An exception would hit a clean-up, a replay, or a request that is on its
        way, so there the task learns of its end through its calls."""
        if not self._ends.keeps_facts or frame is None:
            return False
        exit_if_orphaned()
        is_behind = self._replay is not None and self._replay.is_behind
        must_not_raise = is_in_call_code(frame) or is_behind or self._owner.refusal is not None
        is_deferred = must_not_raise and not self._job.is_resumable
        self._owner.termination.begin(is_deferred=is_deferred)
        return is_deferred

    def _read_ends(self, action: str, request: ReadEnds) -> CallEnds:
        if action == AWAIT_CALLS and self._may_suspend:
            action = AWAIT_SUSPENDABLE
        answer = self._owner.ask(CallEnds, request, action)
        while answer.suspend is not None or answer.asks_if_blocked:
            if answer.suspend is not None:
                self._suspend(answer.suspend)
            else:
                request = replace(request, is_blocked=_is_blocked())
            answer = self._owner.ask(CallEnds, request, action)
        return answer

    def _suspend(self, request: SuspendRequest) -> None:
        """Returns only if this task or its owner declines."""
        with _unobserved():
            from meshflow.processes.runner.suspending import plan_suspension  # Few callers need it.

            suspension = plan_suspension(
                request, self._ends.count, self._ends.awaited, self._calling_loops, has_diverged=self.has_diverged
            )
        if suspension is not None:
            self._owner.suspend(suspension)

    # --- calling ---

    def call(self, entry: Callable[..., Any], arguments: Sequence[Any], keywords: Mapping[str, Any]) -> CallHandle[Any]:
        """Start a call, unless an earlier attempt has made it."""
        arguments = [*map(evaluated, arguments)]
        self._deferred.start()
        return self._prepare(entry, arguments, keywords)()

    def call_or_defer(
        self, entry: Callable[..., Any], arguments: Sequence[Any], keywords: Mapping[str, Any], code: CodeType
    ) -> CallHandle[Any]:
        """Call a workflow function. If the task might inspect the value instead, the start waits for its first use."""
        arguments = [*map(evaluated, arguments)]
        with _unobserved():
            own_code = self._describer.own_code
        if not may_inspect([code, *own_code]) or _handles_in([arguments, keywords]):
            return WorkflowCall(self._deferred, self.call(entry, arguments, keywords))
        copies = map_leaves((arguments, keywords), lambda leaf: leaf)
        make_dag = partial(entry, *copies[0], **copies[1])
        return self._deferred.add(self._prepare(entry, arguments, keywords, is_deferred=True), make_dag)

    def _prepare(
        self,
        entry: Callable[..., Any],
        arguments: Sequence[Any],
        keywords: Mapping[str, Any],
        *,
        is_deferred: bool = False,
    ) -> Callable[[], CallHandle[Any]]:
        """Identify a call, and return the function that starts it."""
        target, *rest = arguments or [None]
        given = with_own_streams(self._generator_uses, (*rest, *keywords.values()))
        arguments = (target, *given[: len(rest)])[: len(arguments)]
        call = wire_call(entry, arguments, dict(zip(keywords, given[len(rest) :], strict=True)), self._scope)
        role = self._role_of(call)
        if role.is_cleanup and self._owner.is_told_to_end and self._ends.is_behind_earlier_run:
            self._owner.leave_replay("it was interrupted while it replayed its calls")
        if not call.is_wait:
            self._checkpoint = Checkpoint.here()
        is_failing = role.is_failing and not call.arguments and not self._owner.is_stopped  # A stop lets tasks finish.
        if role.is_cleanup and (is_failing or self._owner.is_ending):
            self._cancel_open_calls()
        elif role.is_cleanup and not call.arguments:
            self._follow_guarded_calls()
        data = run_data.RunData()
        with self._lock, _unobserved(), run_data.collected(data):
            self._settings.complete_steps(call)
            describer = self._settings.describer(call)
            fingerprints = self._settings.fingerprints(describer)
            identity = self._requests.identify(call, fingerprints)
            if not call.is_wait:
                self._unsent.check_call(describer)
            pack = partial(self._pack, call, identity, fingerprints, role)
            if not is_deferred:
                return partial(self._find_or_start, call, role, identity, pack, data)
            request = pack()
        # The task may change its arrays before the call starts.
        data.blobs = {key: bytes(blob) for key, blob in data.blobs.items()}
        return partial(self._find_or_start, call, role, identity, lambda: request, data)

    def _role_of(self, call: WiredCall) -> Role:
        inherited_roles.pass_on(self._current_role)
        role = self._current_role()
        return role.as_cleanup() if all(task.runs_always for task in call.tasks) else role

    def _current_role(self) -> Role:
        is_told_to_end = self._owner.is_told_to_end
        own = role_of_call(self._task_code, has_seen_failure=is_told_to_end or bool(self._describer.seen_failures))
        is_interrupted = own.is_in_handler and not isinstance(sys.exception(), Exception)
        role = own.within(inherited_roles.inherited_role())
        return role.as_cleanup() if is_told_to_end and (role.may_undo or is_interrupted) else role

    def _pack(self, call: WiredCall, identity: Identity, fingerprints: Fingerprints, role: Role) -> StartCall:
        facts = self._describer.facts(call, role, self._now(), fingerprints)
        if role.has_handlers and self._with_effects and not call.is_wait and (blocks := self._checkpoint.blocks):
            facts = replace(facts, own_cleanup=self._own_cleanups.place_in_blocks(blocks))
        if call.is_wait or not self._with_effects or is_concurrent():
            facts = replace(facts, variables=digests_of_variables())
        facts = self._ends.earlier.complete(facts, call.dag.result_task, identity.site)
        return self._requests.request(call, identity, fingerprints, facts)

    def _find_or_start(
        self, call: WiredCall, role: Role, identity: Identity, pack: Callable[[], StartCall], data: run_data.RunData
    ) -> CallHandle[Any]:
        with self._lock, _unobserved(), run_data.collected(data):
            with self._owner.refusing():
                key = identity.key if self._replay is None else self._replay.valid_key(identity.key, self._ends.by_key)
            with self._owner.refusing_retry():
                self._ends.expect(call.dag.result_task, key, identity.site, is_harmless=role.may_undo or call.is_wait)
            end = self._ends.by_key.get(key)
            if self._replay is not None or self._may_suspend:
                self._check_library_deadline(key)
            if self._replay is not None and key in self._replay.calls:
                self._note_found(self._replay, key, is_sleep=call.is_sleep)
                self._check_left_blocks(role)
                self._check_outside_values(self._replay, key)
            if end is None:
                name = self._start_checked(call, replace(pack(), key=key), data, is_repeated=key != identity.key)
            else:
                name = end.name
            self._track(key, call)
            if not call.is_wait:
                self._has_undone |= role.may_undo
                self._retry_warnings.add(key, call.dag.result_task, identity.site, may_undo=role.may_undo)
            if role.has_handlers and not role.is_cleanup:
                self._guarded.add(key, call.dag.result_task)
        if role.has_handlers and not role.is_cleanup and is_last_call_of(self._task_code):
            for returned in self._guarded.returned():  # The block may clean up without a call.
                if self._ends.first([returned]).failure is not None:
                    self._checkpoint = Checkpoint.here(failed=returned)
        return CallHandle(name, self, key, identity.site)

    def _note_found(self, replay: "Replay", key: str, *, is_sleep: bool) -> None:
        replay.note_found(key, self._ends.by_key, is_sleep=is_sleep)
        replay.check_own_state(key, self._describer.changed_reads)
        if not replay.is_behind and not self._has_caught_up:
            self._has_caught_up = True
            self._owner.ask(CallEnds, ReadEnds(self._ends.count, has_caught_up=True))

    def _check_outside_values(self, replay: "Replay", key: str) -> None:
        """What a person has approved may have changed in a database, and no digest would tell."""
        call = replay.calls[key]
        for name, position in incomparable_variables() if call.takes_value or call.has_wait_below else ():
            if self._own_cleanups.is_from_outside(name, position):
                replay.report_incomparable(name)

    def _check_left_blocks(self, role: Role) -> None:
        """A clean-up that is repeated between two recorded calls runs after the calls that once followed it."""
        blocks = Checkpoint.here().blocks if role.has_handlers else []
        left = [block for block in self._replayed_blocks if block not in blocks]
        self._replayed_blocks = blocks
        if left and not role.is_cleanup:
            self._warn_of_own_cleanup(self._own_cleanups.place_in_blocks(left))

    @cached_property
    def _own_cleanups(self) -> "OwnCleanups":
        from meshflow.processes.runner.own_cleanup import analysis_of  # Most callers do not need it.

        return analysis_of(self._describer.own_functions)

    def _warn_of_own_cleanup(self, place: str) -> None:
        if place:
            self._owner.warn(Note(Topic.OWN_CLEANUP, place, place))

    def _start_checked(self, call: WiredCall, request: StartCall, data: run_data.RunData, *, is_repeated: bool) -> str:
        """Start a call, or attach to an open one. Returns its name."""
        if self._replay is None or request.key in self._replay.calls:
            return self._start(call, request, data)
        assert request.facts is not None
        with self._owner.refusing():
            self._replay.check_new(call.dag.result_task, request.facts)
        name = self._start(call, request, data)
        self._replay.note_new(call.dag.result_task, request.facts, is_expected=is_repeated or call.is_sleep)
        return name

    def _start(self, call: WiredCall, request: StartCall, data: run_data.RunData) -> str:
        if kept_wait := self._ends.kept_wait(request.site, [*request.arguments.values()]):
            request = replace(request, kept_wait=kept_wait)
        name = self._owner.start(call.dag.result_task, request, data)
        if request.is_cleanup:
            self._cleanups[request.key] = None
        return name

    def _track(self, key: str, call: WiredCall) -> None:
        self._unread[key] = None
        if "asyncio" in sys.modules:
            self._calling_loops.add(sys.modules["asyncio"]._get_running_loop())
        if not call.is_sleep:  # An approval does not depend on how often its caller has slept.
            self._requests.note_made(key)
        for earlier in call.arguments.values():
            self._unused_waits.pop(earlier._key, None)
            self._unseen_answers.discard(earlier._key)
        if call.is_wait and not call.is_sleep:
            self._unseen_answers.add(key)
            self._retry_warnings.add_wait(key)
        if call.is_wait:
            self._unused_waits[key] = None
        else:
            self._with_effects.append(key)
            self._incomplete[key] = [*map(function_of, call.tasks)]

    def cancel(self, key: str) -> None:
        """End a call early. Its failure, and the failures that follow from it, count as read."""
        if key not in self._ends.by_key:
            self._owner.cancel(CancelCall(key))
        self._mark_read(key)

    def _cancel_open_calls(self) -> None:
        """Invariant 3. Later calls go first, because they may wait for what the earlier ones hold."""
        keys = [key for key in [*self._unread] if key not in self._ends.by_key and key not in self._cleanups]
        for key in reversed(keys):
            self._owner.cancel(CancelCall(key))
        for key in keys:
            self._mark_read(key)

    def _follow_guarded_calls(self) -> None:
        """A clean-up begins. It waits only for returned calls, because others may run until it stops them."""
        calls = self._guarded.take_left()
        for call in calls:
            if call.is_returned:
                self._ends.first([call.key])
        for call in calls:
            if call.key not in self._ends.by_key and call.key not in self._unused_waits:
                self._owner.warn(Note(Topic.EARLY_CLEANUP, repr(call.task), call.task))

    def _cancel_await(self, key: str) -> None:
        past = None if self._replay is None else self._replay.calls.get(key)
        if past is None or not past.cancelled_turn or not past.ended_turn:
            self._owner.cancel(CancelCall(key, is_dropped=True, at=self._now()))
        if self._replay is not None:
            self._replay.cancelled.add(key)
        self._mark_read(key)

    # --- results ---

    def first(self, keys: Sequence[str]) -> str:
        """Wait for the first of these calls to end."""
        self._deferred.start()
        end = self._ends.first(keys)
        self._unseen_answers.discard(end.key)
        self._retry_warnings.sequence.note_seen(end.key)
        if end.failure is not None:
            self._note_failure(end.key, is_raised=False)
        return end.key

    def _note_failure(self, key: str, *, is_raised: bool) -> None:
        if key not in self._describer.seen_failures and key != self._checkpoint.failed:
            self._checkpoint = Checkpoint.here(failed=key, is_raised=is_raised)
        self._describer.seen_failures[key] = None

    async def ended(self, key: str) -> None:
        """Completes in the running event loop when the call has ended. Cancelling its last await cancels the call."""
        self._deferred.start()
        with _unobserved():
            import asyncio

            from meshflow.processes.runner.awaited_calls import AwaitedCalls

        if (loop := asyncio.get_running_loop()) not in self._awaited:
            delay_before = None if self._replay is None else self._replay.delay_before
            self._awaited[loop] = AwaitedCalls(self._ends, loop, delay_before)
        self._awaited_keys.add(key)
        if self._replay is not None:
            with _unobserved():
                self._replay.note_use(key)
        future = self._awaited[loop].ended(key)
        try:
            await future
        except asyncio.CancelledError:
            is_cleaning_up = (
                key in self._cleanups and self._owner.is_told_to_end and self._owner.termination.allows_calls()
            )
            if is_cleaning_up and not future.cancels_call:
                await self.ended(key)  # The task's main coroutine has ended before this one has cleaned up.
                return
            if future.cancels_call and not any(each.is_awaited(key) for each in [*self._awaited.values()]):
                self._cancel_await(key)
            raise

    def result(self, key: str) -> Any:
        """Wait for a call, and return its result. Raises the error of its failed task."""
        self._deferred.start()
        end = self._completed(key)
        values = [*end.values]
        while len(values) < end.count:
            values += self._owner.ask(CallEnds, ReadValues(key, len(values))).ends[0].values or self._owner.refuse(
                RunStopping()
            )
        results = [each for value in values for each in instance_results(self._load(value, end.name))]
        self._retry_warnings.sequence.note_seen(key, is_none=all(each is None for each in results))
        return results if end.is_map else next(iter(results), None)

    def _mark_read(self, key: str, *, raises: bool = False) -> CallEnd:
        end = self._ends.first([key])
        if self._replay is not None:
            with self._lock, _unobserved():
                self._replay.note_end(end)
        self._unread.pop(key, None)
        self._unused_waits.pop(key, None)
        if end.failure is not None:
            self._handled.add(end.failure.task)
            self._note_failure(key, is_raised=raises)
        else:
            self._incomplete.pop(key, None)
        return end

    def _completed(self, key: str) -> CallEnd:
        end = self._mark_read(key, raises=True)
        self._unseen_answers.discard(key)
        if end.failure is not None:
            raise self._error_of(end.failure)
        return end

    def _load(self, value: Value, task: str) -> MultiTaskData:
        assert run_data.fetch_for_task is not None
        content: Any = run_data.fetch_for_task(value.blob, value.size_bytes) if value.blob else value.inline
        if content is None:
            self._owner.refuse(CallsRefused(f"the result of task {task!r} is no longer in the store; retry the run"))
        return load_data(content)

    def _error_of(self, failure: CallFailure) -> BaseException:
        if failure.facts.cause is Cause.RUN_STOPPED:
            self._owner.refuse(RunStopping())
        return error_of(failure)

    # --- the end of the task ---

    def finish(self, returned: Any) -> Any:
        """Wait for all calls. Returns the result of the task whose function has returned this."""
        if self._owner.refusal is not None:
            raise self._owner.refusal
        if isinstance(returned, Action) and RETURNED in returned.data:
            returned.data[RETURNED] = (self._resolve(returned_by(returned.data)),)
        else:
            returned = self._resolve(returned)
        self._deferred.finish(self._unread)
        for key in [*self._unused_waits]:
            self.cancel(key)
        for key in self._awaited_keys & self._unread.keys():
            if (failure := self._mark_read(key).failure) is not None and failure.facts.cause is Cause.RUN_STOPPED:
                self._owner.refuse(RunStopping())
        for key in [*self._unread]:
            failure = self._ends.first([key]).failure
            if failure is not None and failure.task not in self._handled:
                error = self._error_of(failure)
                raise TaskFailed(
                    f"task {failure.task!r} has failed, and its caller has not read its .result(): {failure.summary}"
                    "; read or .cancel() each handle, also the remaining ones after a caught failure"
                ) from error
        return returned

    def _resolve(self, returned: Any) -> Any:
        """The returned value with results in place of handles. Large results do not pass through this process."""
        handles = _handles_in(returned)
        keys = [each._key for each in handles]  # Deferred calls start here, before any is awaited.
        ends = [*map(self._completed, keys)]
        is_whole = isinstance(returned, CallHandle) and not returned._path and not ends[0].is_map and ends[0].count
        is_large = any(len(end.values) < end.count or any(each.blob for each in end.values) for end in ends)
        if self._may_forward and (is_whole or is_large):
            whole = returned if is_whole else self.call(lambda value: value, (returned,), {})
            self._forwarded = self._completed(whole._key).key
            return None
        return map_leaves(returned, _result_if_handle) if handles else returned

    def note_error(self, error: BaseException) -> None:
        """This error has left the function of the task."""
        ends = filter(None, map(self._ends.by_key.get, self._with_effects))
        may_keep_calls = self._job.called is not None or any(end.failure is None for end in ends)
        if self._has_undone or not may_keep_calls:
            return
        with _unobserved():
            has_entered = self._guarded.has_entered_by_call
            own_place = self._own_cleanups.place(error, self._checkpoint, has_entered_by_call=has_entered)
            place_in_callee = self._cleanup_in_callees()
        self._warn_of_own_cleanup(own_place)
        self._warn_of_own_cleanup(place_in_callee)

    def _cleanup_in_callees(self) -> str:
        """A call that has failed, or is about to be cancelled, may undo the calls before it."""
        from meshflow.processes.runner.own_cleanup import cleanup_in_callee  # Most callers do not need it.

        ends = self._ends.by_key
        keys = [key for key in [*self._incomplete] if key not in ends or ends[key].failure is not None]
        functions = {id(each): each for key in keys for each in self._incomplete.get(key, ())}
        return next(filter(None, map(cleanup_in_callee, functions.values())), "")

    def await_cleanups(self, *, has_completed: bool = False) -> None:
        """Clean-up calls end before their caller: they may need its instrument, and a retry must follow them. The
        cancelled calls of a terminated caller may clean up too."""
        termination = self._owner.termination
        if not termination.allows_calls():
            return
        with suppress(RequestFailed):
            for key in [*self._unread] if termination.has_begun else ():
                self._ends.first([key])
            for key in [*self._cleanups]:
                end = self._ends.first([key])
                if end.failure is not None and not has_completed:
                    self._owner.warn(Note(Topic.FAILED_CLEANUP, repr(end.name), end.name))
            self._owner.await_cancelled()

    def conclude(self, ended: AttemptEnd) -> AttemptEnd:
        """The end of the attempt, as the owner must learn it."""
        inherited_roles.reset()
        self._owner.is_over.set()
        self.await_cleanups(has_completed=ended.state is State.COMPLETED)
        if self._replay is not None and self._owner.refusal is None:
            self._replay.finish(has_returned=ended.state is State.COMPLETED)
        self._warn_of_retry(has_returned=ended.state is State.COMPLETED)
        with _unobserved():
            self._unsent.finish()
        if ended.state is State.COMPLETED:
            self._warn_of_leftovers()
            ended = self._with_kept_calls(ended)
        if self._owner.is_stopped:
            outcome = Outcome(Cause.RUN_STOPPED, "its calls could not go on, because its run was ending")
            return AttemptEnd(
                State.STOPPED, outcome, dump_inline(Action.of(None).data), None, dependencies=ended.dependencies
            )
        if self._forwarded and ended.state is State.COMPLETED:
            return replace(ended, outcome=replace(ended.outcome, cause=Cause.FORWARDED, task=self._forwarded))
        if (
            ended.outcome.cause is Cause.RAISED
            and not ended.outcome.task
            and self._replay
            and self._replay.is_futile_retry
        ):
            return replace(ended, outcome=ended.outcome.with_remark("its retry has kept the results of all its calls"))
        return self._without_own_traceback(ended) if ended.outcome.task else ended

    def _with_kept_calls(self, ended: AttemptEnd) -> AttemptEnd:
        """Unlike plain Python, `retries=` does not start from the top, and not every clean-up can be found."""
        kept = () if self._replay is None else self._replay.kept_by_retry
        names = dict.fromkeys(end.name for end in map(self._ends.by_key.get, kept) if end and end.failure is None)
        if not names:
            return ended
        more = f" and {len(names) - 1} more" if len(names) > 1 else ""
        summary = f"its retry has not repeated {next(iter(names))!r}{more}"
        return replace(ended, outcome=ended.outcome.with_summary(summary))

    def _warn_of_retry(self, *, has_returned: bool) -> None:
        with _unobserved():
            notes = self._retry_warnings.repeated_setups()
            if self._owner.refusal is None and not self._owner.is_told_to_end:
                notes += self._retry_warnings.skipped_calls(has_returned=has_returned)
                notes += self._retry_warnings.kept_approvals()
                notes += self._retry_warnings.sequence.notes()
        for note in notes:
            self._owner.warn(note)

    def _warn_of_leftovers(self) -> None:
        overtaken = [*self._ends.overtaken, *(self._replay.overtaken if self._replay else ())]
        for end in map(self._ends.by_key.get, overtaken):
            if end is not None and end.failure is None:
                self._owner.warn(Note(Topic.OUT_OF_ORDER, repr(end.name), end.name))
        for end in map(self._ends.by_key.get, sorted(self._unseen_answers)):
            if end is not None and end.failure is None:
                self._owner.warn(Note(Topic.IGNORED_VALUE, repr(end.name), end.name))

    def _without_own_traceback(self, ended: AttemptEnd) -> AttemptEnd:
        """A task deep in a recursion adds no frames to an error that it only passes on."""
        is_deep = self._job.called is not None and self._job.called.depth >= RECURSION_DEPTH
        for end in [*self._ends.by_key.values()] if is_deep else ():
            if end.failure and (end.failure.task, end.failure.summary) == (ended.outcome.task, ended.outcome.summary):
                return replace(ended, outcome=replace(ended.outcome, details=end.failure.details))
        return ended


def _is_blocked() -> bool:
    with _unobserved():
        from meshflow.processes.runner.suspending import is_blocked  # Few callers need it.

        return is_blocked()


def _handles_in(value: Any) -> list[CallHandle[Any]]:
    """As `map_leaves` finds them, but without a copy, and also in a value that contains itself."""
    worklist, seen, found = [value], set(), []
    while worklist:
        each = worklist.pop()
        if isinstance(each, CallHandle):
            found.append(each)
        elif type(each) in (list, tuple, dict) and id(each) not in seen:
            seen.add(id(each))
            worklist += reversed(each.values() if type(each) is dict else each)
    return found


def _result_if_handle(leaf: Any) -> Any:
    return leaf.result() if isinstance(leaf, CallHandle) else leaf


def _unobserved() -> AbstractContextManager[object]:
    """The files that packing reads are no dependencies of the task. A pause would hide those of other threads too."""
    is_alone = sum(not thread.name.startswith("meshflow-") for thread in threading.enumerate()) == 1
    return observer.paused() if is_alone else nullcontext()
