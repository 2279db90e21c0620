"""Checks in a history whether the promises were kept. Pure: it knows only the events, not the mesh.

For every accepted run, and every other run in the store:

1. It has ended. All observations of its end agree, and it was completed with the right answer. A run that has lost an
   `at_most_once` task has failed instead, with this reason: the log shows that the task was handed out, and a fault has
   hit the node of the task, or a node that managed its dag run, at a time at which it can have been the cause.
2. Its log, and that of each of its dag runs, has one end and nothing after it. Epochs begin at 1 and rise by one.
3. Each task has one recorded end, from an attempt that was handed out and really ran.
4. No task began before the tasks that it follows had completed their work, or ended before the tasks that it waits for.
5. An `at_most_once` task began at most once.
6. Each write of a task that the store has answered is in the store, and none is there twice.
7. With a replicated store, it never stood still for longer than `MAX_PAUSE_S`, and the set became whole again.
8. While a host half worked, neither it nor its submission stood still for longer than `MAX_HALF_BROKEN_PAUSE_S`, and a
   task that began on another host began again only after it had failed there.
9. Its files on the submitter's disk have the right bytes, although the hosts of its steps do not see that disk.

A fault without evidence that it was applied proves nothing, so it is also a finding. If an experiment was interrupted,
missing observations are no findings.
"""

import math
from collections import Counter, defaultdict
from collections.abc import Container, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum

from meshflow.testing.chaos.history import (
    Accepted,
    Applied,
    BrokenOff,
    Claimed,
    Completed,
    Event,
    FilesRead,
    FolderSought,
    Found,
    LoggedEnd,
    LoggedRunEnd,
    LoggedStart,
    Observed,
    Proved,
    Refused,
    Repaired,
    Started,
    Stored,
    Submitted,
    Written,
)
from meshflow.testing.chaos.pauses import FaultWindow, fault_windows, pauses
from meshflow.testing.chaos.plans import Plan

COMPLETED, FAILED, LOST = "completed", "failed", "lost"

ONCE_LOST = "it may run at most once"
"""The reason of a run that failed because such a task was lost."""

MAX_PAUSE_S = 10.0
"""The longest time for which the loss of a host may hold a run if the store is replicated."""

MAX_HALF_BROKEN_PAUSE_S = 15.0
"""The same for a host that half works."""

_GRACE_S = 10.0
"""The time after the end of a fault in which it may still cost an attempt, because nodes first declare each other dead,
and then alive again."""


class Finding(Enum):
    """The kinds of broken promises."""

    LOST = "lost"
    """An accepted run did not end, or ended with a wrong result."""
    DOUBLED = "doubled"
    """A thing that may exist once exists twice."""
    ORDER = "order"
    """A step came before a step that it must follow."""
    STALLED = "stalled"
    """A run stood still for too long."""
    RESTARTED = "restarted"
    """A task on a healthy host began again."""
    UNREPAIRED = "unrepaired"
    """The mesh or its set of replicas did not become whole again."""
    UNPROVED = "unproved"
    """There is no proof that a fault was applied, or that a folder was served."""


@dataclass(frozen=True, slots=True)
class Problem:
    """One broken promise."""

    finding: Finding
    round: int
    run: str
    """Empty: the problem does not belong to a run."""
    text: str


@dataclass(slots=True)
class _Run:
    """The history of one workflow run and its dag runs."""

    id: str
    submitted: Submitted
    accepted_at: float
    """Infinity: the client never got an answer."""
    is_awaited: bool
    """Whether the experiment had enough time to see its end."""
    is_read: bool
    """Whether the experiment had enough time to read its logs."""
    observed: list[Observed] = field(default_factory=list)
    started: dict[str, list[Started]] = field(default_factory=lambda: defaultdict(list))
    completed: dict[str, list[Completed]] = field(default_factory=lambda: defaultdict(list))
    written: list[Written] = field(default_factory=list)
    stored: list[Stored] = field(default_factory=list)
    files: list[FilesRead] = field(default_factory=list)
    sought: list[FolderSought] = field(default_factory=list)
    logs: dict[str, list[Claimed | LoggedStart | LoggedEnd | LoggedRunEnd]] = field(
        default_factory=lambda: defaultdict(list)
    )

    @property
    def plan(self) -> Plan:
        return self.submitted.plan

    @property
    def is_completed(self) -> bool:
        return bool(self.observed) and self.observed[-1].state == COMPLETED


def check(history: Sequence[Event]) -> list[Problem]:
    """All broken promises in this history, in the order of its runs."""
    windows = fault_windows(history)
    broken = {event.round: event.nodes for event in history if isinstance(event, Applied) and event.is_partial}
    problems = [
        Problem(finding, run.submitted.round, run.id, text)
        for run in _runs(history)
        for finding, text in (
            *_check_end(run, windows),
            *_check_logs(run),
            *_check_tasks(run),
            *_check_order(run),
            *_check_once(run),
            *_check_writes(run),
            *_check_files(run),
            *_check_restarts(run, broken),
        )
    ]
    return [*problems, *_check_recovery(history, broken), *_check_submissions(history, broken), *_check_faults(history)]


def _runs(history: Iterable[Event]) -> list[_Run]:
    submitted = {event.mark: event for event in history if isinstance(event, Submitted)}
    accepted_at = {event.run: event.at for event in history if isinstance(event, Accepted)}
    ends = [event for event in history if isinstance(event, BrokenOff)]
    runs: dict[str, _Run] = {}
    for event in history:
        if isinstance(event, Accepted | Found) and event.run not in runs:
            submission = submitted[event.mark]
            is_awaited = all(submission.round != end.round for end in ends)
            is_read = is_awaited and all(event.run not in end.unread for end in ends)
            at = accepted_at.get(event.run, math.inf)
            runs[event.run] = _Run(event.run, submission, at, is_awaited, is_read)
    for event in history:
        match event:
            case Observed() if event.run in runs:
                runs[event.run].observed.append(event)
            case Started() if event.run in runs:
                runs[event.run].started[event.task].append(event)
            case Completed() if event.run in runs:
                runs[event.run].completed[event.task].append(event)
            case Written() if event.run in runs:
                runs[event.run].written.append(event)
            case Stored() if event.run in runs:
                runs[event.run].stored.append(event)
            case FilesRead() if event.run in runs:
                runs[event.run].files.append(event)
            case FolderSought() if event.run in runs:
                runs[event.run].sought.append(event)
            case Claimed() | LoggedStart() | LoggedEnd() | LoggedRunEnd():
                run = runs.get(event.run.partition("/")[0])
                if run is not None:
                    run.logs[event.run].append(event)
    return list(runs.values())


Verdict = tuple[Finding, str]


def _check_end(run: _Run, windows: Sequence[FaultWindow]) -> Iterable[Verdict]:
    if not run.observed:
        if run.is_awaited:
            yield Finding.LOST, "it was accepted, and nobody has seen it since"
        return
    last = run.observed[-1]
    if not last.is_final:
        yield Finding.LOST, f"it has not ended; after {last.delay_s:.1f} s it is {last.state}"
        return
    finals = dict.fromkeys((each.state, each.answer) for each in run.observed if each.is_final)
    if len(finals) > 1:
        yield Finding.DOUBLED, f"it was seen to end in several ways: {list(finals)}"
    if run.plan.once and last.state == FAILED and ONCE_LOST in last.reason:
        if run.is_read and (reason := _unexplained_loss(run, windows)):
            yield Finding.LOST, f"it is {FAILED}: {last.reason}; but {reason}"
    elif last.state != COMPLETED:
        yield Finding.LOST, f"it is {last.state}: {last.reason or 'without a reason'}"
    if last.state == COMPLETED and last.answer != run.plan.answer:
        yield Finding.LOST, f"its answer is {last.answer!r:.200}, not {run.plan.answer!r:.200}"


def _unexplained_loss(run: _Run, windows: Iterable[FaultWindow]) -> str:
    """The reason why no fault can have cost this run its `at_most_once` task; empty: a fault can."""
    failed = [
        (log, entry)
        for log in run.logs.values()
        for entry in log
        if isinstance(entry, LoggedEnd) and entry.task in run.plan.once and entry.state == FAILED
    ]
    if not failed:
        return "no such task has failed"
    log, end = failed[0]
    dispatched = [(entry.task, entry.attempt) for entry in log if isinstance(entry, LoggedStart)]
    if (end.task, end.attempt) not in dispatched:
        return f"attempt {end.attempt} of {end.task} was never handed out"
    nodes = dict.fromkeys([end.node, *(entry.node for entry in log if isinstance(entry, Claimed))])
    began_at = min((note.at for note in run.started[end.task]), default=-math.inf)
    ended_at = run.accepted_at + run.observed[-1].delay_s
    for window in windows:
        if window.began_at <= ended_at and began_at <= window.ended_at + _GRACE_S and nodes.keys() & set(window.nodes):
            return ""
    return f"no fault had hit {' or '.join(nodes)} at the time"


def _check_logs(run: _Run) -> Iterable[Verdict]:
    if not run.is_read and not run.logs:
        return
    for name, log in {run.id: [], **run.logs}.items():
        epochs = [entry.epoch for entry in log if isinstance(entry, Claimed)]
        if epochs != list(range(1, len(epochs) + 1)) or not epochs:
            yield Finding.DOUBLED, f"the epochs of {name} do not rise by one from 1: {epochs}"
        ends = [entry for entry in log if isinstance(entry, LoggedRunEnd)]
        if len(ends) > 1:
            yield Finding.DOUBLED, f"{name} has {len(ends)} recorded ends"
        if not ends:
            yield Finding.LOST, f"{name} has no recorded end"
        elif log[-1] is not ends[-1]:
            yield Finding.ORDER, f"in the log of {name} there is more after its end: {log[-1]}"
        if [entry.seq for entry in log] != sorted(entry.seq for entry in log):
            yield Finding.ORDER, f"the log of {name} is not in order"


def _check_tasks(run: _Run) -> Iterable[Verdict]:
    logs = [entry for log in run.logs.values() for entry in log]
    dispatched = {(entry.task, entry.attempt) for entry in logs if isinstance(entry, LoggedStart)}
    ends = [entry for entry in logs if isinstance(entry, LoggedEnd)]
    last = Counter(entry.task for entry in ends if entry.is_last)
    for task, count in last.items():
        if count > 1:
            yield Finding.DOUBLED, f"{task} has {count} recorded ends"
    outcomes = [entry for entry in ends if entry.state != LOST]  # A lost attempt may go on.
    for (task, attempt), count in Counter((entry.task, entry.attempt) for entry in outcomes).items():
        if count > 1 and last[task] < 2:
            yield Finding.DOUBLED, f"attempt {attempt} of {task} has {count} recorded ends"
    for entry in ends:
        if entry.state != COMPLETED:
            continue
        if (entry.task, entry.attempt) not in dispatched:
            yield Finding.ORDER, f"attempt {entry.attempt} of {entry.task} was never handed out, and has a result"
        if not run.completed[entry.task] and entry.task not in run.plan.waits:
            yield Finding.ORDER, f"{entry.task} has a recorded result, and never did its work"
    if run.is_completed and (run.is_read or run.logs):
        completed = {entry.task for entry in ends if entry.is_last and entry.state == COMPLETED}
        planned = (*run.plan.after, *run.plan.waits)
        missing = [task for task in planned if task not in completed]
        more = [task for task in completed if task not in planned]
        if missing:
            yield Finding.LOST, f"the run is completed without a result of {', '.join(missing)}"
        if more:
            yield Finding.DOUBLED, f"the run has tasks that nobody asked for: {', '.join(more)}"


def _check_order(run: _Run) -> Iterable[Verdict]:
    done_at = {task: min(note.at for note in notes) for task, notes in run.completed.items() if notes}
    for task, before in run.plan.after.items():
        for note in run.started[task]:
            early = [other for other in before if done_at.get(other, note.at) >= note.at]
            if early:
                yield Finding.ORDER, f"{task} began before {', '.join(early)} had done its work"
    for task, awaited in run.plan.joins.items():
        for done in run.completed[task]:
            early = [other for other in awaited if done_at.get(other, done.at) >= done.at]
            if early:
                yield Finding.ORDER, f"{task} did not wait for {', '.join(early)}"


def _check_once(run: _Run) -> Iterable[Verdict]:
    for task in run.plan.once:
        if len(run.started[task]) > 1:
            nodes = ", ".join(note.node for note in run.started[task])
            yield Finding.DOUBLED, f"{task} may run at most once, and began {len(run.started[task])} times, on {nodes}"


def _check_writes(run: _Run) -> Iterable[Verdict]:
    if run.written and run.is_read and not run.stored:
        yield Finding.LOST, "its tasks have written values, and nobody has seen them since"
    for stored in run.stored:
        counts = Counter(stored.values)
        for write in run.written:
            if write.at < stored.at and not counts[write.value]:
                yield Finding.LOST, f"the store lacks {write.value}, which it has confirmed to {write.task}"
        for value, count in counts.items():
            if count > 1:
                yield Finding.DOUBLED, f"{value} was written once, and is in the store {count} times"


def _check_files(run: _Run) -> Iterable[Verdict]:
    if not run.plan.files or not run.is_completed:
        return
    if run.is_awaited and not run.files:
        yield Finding.LOST, "nobody has seen its files"
    was_served = bool(run.sought) and not any(note.is_visible for note in run.sought)
    for read in run.files:
        wrong = [name for name in run.plan.files | read.digests if read.digests.get(name) != run.plan.files.get(name)]
        if wrong:
            yield Finding.LOST, f"these files are missing, unexpected or have wrong bytes: {', '.join(wrong)}"
        if read.must_be_served and not was_served:
            yield Finding.UNPROVED, "nothing shows that its folder was served"


def _check_restarts(run: _Run, broken: Mapping[int, Sequence[str]]) -> Iterable[Verdict]:
    """`broken` has the hosts that half worked, by their rounds."""
    if run.submitted.round not in broken or not run.is_read:
        return
    ends = [entry for log in run.logs.values() for entry in log if isinstance(entry, LoggedEnd)]
    failures = Counter((end.task, end.node) for end in ends if end.state == FAILED)
    completions = {(end.task, end.node) for end in ends if end.state == COMPLETED}
    for task, notes in run.started.items():
        nodes = [note.node for note in sorted(notes, key=lambda note: note.at)]
        first = nodes[0] if nodes else ""
        if first in broken[run.submitted.round] and nodes.count(first) == 1 and (task, first) in completions:
            continue  # The first attempt was ahead whenever its node returned, so no work was repeated.
        for node, count in Counter(nodes[:-1]).items():
            if node not in broken[run.submitted.round] and count > failures[task, node]:
                yield Finding.RESTARTED, f"{task} began again although {node} was healthy: on {', '.join(nodes)}"


def _check_submissions(history: Sequence[Event], broken: Container[int]) -> Iterable[Problem]:
    submitted = {event.mark: event for event in history if isinstance(event, Submitted)}
    free_at = -math.inf  # The client submits one run after the other.
    for answer in (event for event in history if isinstance(event, Accepted | Refused)):
        submission = submitted[answer.mark]
        waited_s, free_at = answer.at - max(submission.at, free_at), answer.at
        if submission.round in broken and waited_s > MAX_HALF_BROKEN_PAUSE_S:
            text = f"a submission took {waited_s:.1f} s; the limit is {MAX_HALF_BROKEN_PAUSE_S:g} s"
            yield Problem(Finding.STALLED, submission.round, getattr(answer, "run", ""), text)


def _check_recovery(history: Sequence[Event], broken: Container[int]) -> Iterable[Problem]:
    for pause in pauses(history):
        limit_s = MAX_HALF_BROKEN_PAUSE_S if pause.round in broken else MAX_PAUSE_S
        if pause.duration_s > limit_s:
            text = f"it stood still for {pause.duration_s:.1f} s; the limit is {limit_s:g} s"
            yield Problem(Finding.STALLED, pause.round, pause.run, text)
    for event in history:
        if isinstance(event, Repaired) and not event.is_whole:
            yield Problem(Finding.UNREPAIRED, event.round, "", "not every host takes part again")


def _check_faults(history: Iterable[Event]) -> Iterable[Problem]:
    proofs: dict[int, list[Proved]] = defaultdict(list)
    incomplete = [event.round for event in history if isinstance(event, BrokenOff)]
    for event in history:
        if isinstance(event, Proved):
            proofs[event.round].append(event)
    for event in history:
        if isinstance(event, Applied):
            found = proofs[event.round]
            failed = [proof.text for proof in found if not proof.is_applied]
            if failed or not (found or event.round in incomplete):
                text = "; ".join(failed) or "nothing shows that it was applied"
                yield Problem(Finding.UNPROVED, event.round, "", f"{event.fault} of {event.victim}: {text}")
