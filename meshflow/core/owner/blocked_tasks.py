"""Finds the tasks of a dag run that hold limits or instruments, and can only go on with further ones.

Invariant: in doubt, a task is not blocked. Any work, timer or `wait_for` below it could end with a cancellation.
"""

import math
from collections import Counter
from collections.abc import Iterator, Sequence

from meshflow.core.dispatch.constraints import Constraints, match
from meshflow.core.owner.dagowner import DagOwner
from meshflow.core.owner.task_states import ENDED, LIMITED, QUEUED, RUNNING, SUSPENDED, THROTTLED, UPSTREAM
from meshflow.core.run.holders import absent_holder, tasks_below
from meshflow.protocol.limits import limit_of
from meshflow.protocol.member import Member
from meshflow.protocol.permits import BlockedTask, Resource, Use
from meshflow.protocol.resources import amounts_of
from meshflow.protocol.waits import Mismatch

_SHORT_TIMEOUT_S = 60.0
"""A caller with such a timeout ends its deadlock itself."""


class BlockedTasks:
    """One look at `dag`. `members` are alive."""

    def __init__(self, dag: DagOwner, members: Sequence[Member]) -> None:
        self._dag = dag
        self._fold = dag.fold
        self._states = dag.scheduler.states.codes
        self._members = members
        self._hosts = {member.id: member.host for member in members}
        self._gate_holders = dag.scheduler.limits.holders if dag.scheduler.limits else {}
        self._limits = {each.name: each.concurrency for member in members for each in map(limit_of, member.limits)}
        self._offers: dict[str, Counter[str]] = {}
        """The amounts by name and host."""
        for member in members:
            for name, count in amounts_of(member.resources).items():
                self._offers.setdefault(name, Counter())[member.host] += count

    def all(self) -> list[BlockedTask]:
        """This also asks the callers whether they do anything but wait, so a task is found at the second look."""
        holders = [task for task in self._fold.started_on if task in self._fold.calls.holds]
        roots = {self._fold.calls.root_of(task) for task in (*holders, *self._gate_holders)}
        return [*filter(None, map(self._blocked, sorted(roots)))]

    def _blocked(self, root: int) -> BlockedTask | None:
        if not (self._is_waiting(root) and all(map(self._is_waiting, tasks_below(self._fold, root)))):
            return None
        tasks = [root, *tasks_below(self._fold, root)]
        options = tuple(self._options(tasks))
        running = [task for task in tasks if self._states[task] == RUNNING]
        if not options or not all(options) or not self._dag.calls.confirm_blocked(running):
            return None
        callers = [self._fold.calls.callers[task] for task in tasks if task in self._fold.calls.callers]
        held = [use for task in tasks if task in self._gate_holders for use in self._of_gate(task)]
        held += [use for task in running for use in self._of_needs(task, self._host_of(task))]
        return BlockedTask(
            run=self._dag.run,
            task=root,
            progress=sum(caller.turn for caller in callers) + sum(self._fold.attempts[task] for task in tasks),
            held=tuple(held),
            options=options,
            is_caller=bool(callers),
            is_ending=bool(callers) and callers[0].ending is not None,
            created_at=self._dag.created_at,
        )

    def _is_waiting(self, task: int) -> bool:
        state = self._states[task]
        if state == RUNNING:
            timeout_s = self._fold.tasks.shapes[task].timeout_s or math.inf
            return task in self._dag.calls.waiters and timeout_s > _SHORT_TIMEOUT_S
        if state == SUSPENDED:
            suspension = self._fold.history.suspensions.get(task)
            return suspension is not None and suspension.timeout_s is None
        return state in (UPSTREAM, THROTTLED, LIMITED, QUEUED, ENDED)

    def _host_of(self, task: int) -> str:
        return self._hosts.get(self._fold.started_on[task][2], "")

    def _options(self, tasks: Sequence[int]) -> Iterator[tuple[Use, ...]]:
        """An empty option needs nothing that is counted."""
        limited: dict[str, int] = {}
        queued: dict[Constraints, int] = {}
        for task in tasks:
            if self._states[task] == LIMITED and absent_holder(self._fold, task) is None:
                limited.setdefault(self._fold.tasks.shapes[task].limit, task)
            elif self._states[task] == QUEUED:
                queued.setdefault(self._dag.placement.constraints(task), task)
        yield from map(self._of_gate, limited.values())
        for constraints, task in queued.items():
            hosts = self._hosts_for(constraints) if constraints.needs else []
            yield from dict.fromkeys(tuple(self._of_needs(task, host)) for host in hosts) or [()]

    def _hosts_for(self, constraints: Constraints) -> list[str]:
        """The hosts that may ever run the task. An empty name stands for the future nodes of pools."""
        mismatches = match(constraints, self._members).mismatches
        able = [each for each in self._members if mismatches.get(each.id) not in (Mismatch.QUEUE, Mismatch.RESOURCES)]
        pools = [amounts_of(pool.resources) for member in self._members for pool in member.pools]
        may_grow = any(name in pool for pool in pools for name, _ in constraints.needs.named)
        return sorted({member.host for member in able}) + ([""] if may_grow else [])

    def _of_gate(self, task: int) -> tuple[Use, ...]:
        limit = limit_of(self._fold.tasks.shapes[task].limit)
        resource = Resource(f"the concurrency of {limit.name!r}", f"{self._dag.run} {limit.text}")
        return (Use(self._fold.tasks.names[task], resource, 1, limit.concurrency),) if limit.concurrency else ()

    def _of_needs(self, task: int, host: str) -> Iterator[Use]:
        title = self._fold.tasks.names[task]
        needs = self._fold.needs.of(task, self._fold.tasks.shapes[task])
        for name, count in needs.named:
            if name in self._offers and self._offers[name][host]:
                yield Use(title, Resource(repr(name), host), count, self._offers[name][host])
            elif self._limits.get(name):
                yield Use(title, Resource(f"the limit {name!r}"), count, self._limits[name])
        for name, count, lender in needs.borrowed:
            lent = sum(loan.amount for loan in self._fold.calls.of_task[task].lent if loan.name == name)
            yield Use(title, Resource(f"the borrowed {name!r}", lender), count, lent)
