"""One host half works for as long as the runs last, and the others must hardly notice.

1. All runs end, and pass the other checks, while the fault lasts.
2. No task starts twice unless the broken host has had a part in it.
3. While runs are open, no more than `STANDSTILL_S` pass in which no task runs on a healthy host or ends. Only a wait
   whose value is held for the order of values may take `HELD_VALUE_S`, as it does without a fault.
4. A node that others cannot reach claims no run, once it has had the time to notice.
5. A healthy node loses no run.
6. The status of the healthy nodes names the host.
"""

import math
import random

from meshflow.ids import RunId, workflow_of
from meshflow.protocol.events import RunClaimed, RunLost
from meshflow.protocol.outcomes import Cause, ErrorInfo, ErrorKind, Outcome
from meshflow.protocol.records import State
from meshflow.testing.sim.cluster import HELD_VALUE_S, Cluster
from meshflow.testing.sim.programs import Options, Program, define, workflow
from meshflow.testing.sim.violation import require
from meshflow.testing.sim.world import Execution

STANDSTILL_S = 15.0
BREAKS_WITHIN_S = 3.0

_END_S = 240.0
_LOOK_S = 1.0
_NOTICE_S = 5.0
_SLOWNESS, _LAG_S = 5.0, 0.2

_FULL_DISK = Outcome(Cause.RAISED, "OSError: No space left on device", error=ErrorInfo(ErrorKind.HOST, "OSError"))
_NO_DETECTOR = Outcome(Cause.RAISED, "ValueError: no detector", error=ErrorInfo(ErrorKind.OTHER, "ValueError"))

FAULTS = ("deaf", "deaf-newcomer", "mute", "cut-link", "no-store", "slow", "hanging-disk", "full-disk", "failing")

BLOCKING_FAULTS = ("no-store", "hanging-disk")
"""An `at_most_once` task is never moved, so it would wait for as long as these last."""

_EVIDENT_COUNTS = {"hanging-disk": 1, "full-disk": 1, "failing": 12, "slow": math.inf}
"""The number of tasks that must have gone wrong on the host before the others can know."""

_UNREACHED = ("deaf", "deaf-newcomer", "mute")


class BrokenHost:
    """One of the `FAULTS` on one node of a cluster."""

    def __init__(self, cluster: Cluster, fault: str, rng: random.Random) -> None:
        self._cluster, self._fault, self._rng = cluster, fault, rng
        self._victim = rng.choice(cluster.alive())
        self._broken_at = 0.0
        self._is_named = False
        self._runs: list[RunId] = []
        self._holds: list[tuple[float, RunId]] = []
        """Each time at which a run was seen to hold a value."""

    def run(self, run_count: int) -> None:
        """Submit runs before and after the fault begins, wait for their ends, and check the promises.

        Raises:
            Violation: one is broken.
        """
        cluster, rng = self._cluster, self._rng
        for number in range(run_count):
            cluster.world.clock.after(rng.uniform(0.0, 8.0) * bool(number), self._submit)
        cluster.run(rng.uniform(0.0, BREAKS_WITHIN_S))
        self._broken_at = cluster.now
        self._break()
        while cluster.now < self._broken_at + _END_S and not self._is_over(run_count):
            cluster.run(_LOOK_S)
            self._holds += [(cluster.now, run) for run in sorted(cluster.runs_that_hold_values())]
            cluster.nodes[self._victim].report_store_waits()
            self._is_named |= self._names_victim()
        require(self._is_over(run_count), f"{self._fault}: the runs have not ended after {_END_S:g} s")
        for run in self._runs:
            record = cluster.record(run)
            require(record.state is State.COMPLETED, f"{self._fault}: a run is {record.state.value}: {record.reason}")
        self._check_starts()
        self._check_standstill()
        self._check_owners()
        failed_count = sum(each.node == self._victim and each.state is not State.COMPLETED for each in self._executions)
        is_evident = failed_count >= _EVIDENT_COUNTS.get(self._fault, 0)
        require(self._is_named or not is_evident, f"{self._fault}: no status names the host")

    @property
    def _executions(self) -> list[Execution]:
        return self._cluster.world.executions

    def _is_over(self, run_count: int) -> bool:
        return len(self._runs) == run_count and self._cluster.run_until_final(0.0)

    def _submit(self) -> None:
        """A map with a task after it, a long task, and a sub-dag. Only errors of the user's code need retries."""
        rng = self._rng
        tasks = {
            "list": Program(0.02, is_large=True),
            "load": Program(rng.choice((0.05, 1.0)), rows=rng.choice((3, 12)), is_large=rng.random() < 0.5),
            "merge": Program(0.3, (("start_dag", "sub"), ("join_dags", "mine"))),
            "long": Program(20.0),
        }
        options: dict[str, Options] = {name: {"retries": int(self._fault == "failing")} for name in (*tasks, "s")}
        options["load"]["splits"] = ("list",)
        dags = [
            define("main", tasks, [("list", "load"), ("load", "merge")], options),
            define("sub", {"s": Program(0.1)}, [], options, autostart=False),
        ]
        self._runs.append(self._cluster.submit(workflow("study", dags), dags))

    def _break(self) -> None:
        cluster, fault = self._cluster, self._fault
        if fault == "deaf-newcomer":
            self._victim = cluster.add_node()
        victim, network, others = self._victim, cluster.network, cluster.alive()
        life = cluster.nodes[victim].life
        if fault in ("deaf", "deaf-newcomer"):
            network.cut(others, [victim])
        elif fault == "mute":
            network.cut([victim], others)
        elif fault == "cut-link":
            peer = self._rng.choice([each for each in others if each != victim])
            network.cut([victim], [peer])
            network.cut([peer], [victim] if self._rng.random() < 0.7 else [])
        elif fault == "no-store":
            cluster.store_faults.cut_off[victim] = None
        elif fault == "slow":
            life.slowness, network.lag_s[victim] = _SLOWNESS, _LAG_S
        elif fault == "hanging-disk":
            life.is_hanging = True
        else:
            life.error = _FULL_DISK if fault == "full-disk" else _NO_DETECTOR

    def _names_victim(self) -> bool:
        nodes = self._cluster.nodes
        name, statuses = nodes[self._victim].core.membership.me.name, [*map(self._cluster.status, nodes)]
        is_ailing = any(each.ailment and each.name == name for status in statuses for each in status.members)
        return is_ailing or any(each.node == name for status in statuses for each in status.hindrances)

    def _check_starts(self) -> None:
        """The results on a host that is cut off are lost, and with them the work that is made of them."""
        by_task: dict[tuple[str, int], list[Execution]] = {}
        for each in self._executions:
            if not each.has_planned_failure:
                by_task.setdefault(each.attempt[:2], []).append(each)
        is_cut_off = self._fault in (*_UNREACHED, "no-store")
        touched = {each.attempt.run: None for each in self._executions if each.node == self._victim and is_cut_off}
        for (run, _), executions in by_task.items():
            healthy = [each for each in executions if each.node != self._victim]
            is_fed = run in touched and executions[0].name != "long"
            require(len(healthy) <= 1 or is_fed, f"{self._fault}: a task has started again: {healthy}")
            is_harmless = self._fault not in ("cut-link", "slow", "deaf-newcomer") or len(executions) == 1
            require(is_harmless, f"{self._fault}: a task has started again: {executions}")

    def _check_standstill(self) -> None:
        useful = [each for each in self._executions if each.node != self._victim or self._fault in ("slow", "cut-link")]
        busy_until = 0.0
        for each in sorted(useful, key=lambda each: each.started_at):
            waited_s = each.started_at - max(busy_until, self._broken_at)
            limit_s = HELD_VALUE_S + _LOOK_S if self._was_held(each) else STANDSTILL_S
            require(waited_s <= limit_s, f"{self._fault}: nothing has moved for {waited_s:.1f} s before {each}")
            worked_until = None if each.is_caller else each.ended_at  # A caller mostly waits.
            busy_until = max(busy_until, worked_until or each.started_at)

    def _was_held(self, execution: Execution) -> bool:
        own_run = workflow_of(execution.attempt.run)
        times = (at for at, run in self._holds if run == own_run)
        return execution.wait is not None and any(0 <= execution.started_at - at <= 2 * _LOOK_S for at in times)

    def _check_owners(self) -> None:
        noticed_at = self._broken_at + (0.0 if self._fault == "deaf-newcomer" else _NOTICE_S)
        for at, node, event in self._cluster.world.events:
            is_wrong = self._fault in _UNREACHED and node == self._victim and at >= noticed_at
            require(not (is_wrong and isinstance(event, RunClaimed)), f"{self._fault}: the host has claimed: {event}")
            require(
                not (node != self._victim and isinstance(event, RunLost)), f"{self._fault}: a healthy node: {event}"
            )
