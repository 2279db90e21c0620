"""The decisions of a pool, with a batch system and nodes in virtual time."""

import random
from dataclasses import dataclass, field, replace
from itertools import pairwise
from typing import Any

import pytest

from meshflow.core.dispatch.constraints import Constraints
from meshflow.core.dispatch.dispatch import Dispatcher, DispatchSettings
from meshflow.core.lifetime import longest_task_s
from meshflow.core.pools import (
    Demand,
    Listed,
    Scaler,
    demand_of,
    is_paused,
    jobs_wanted,
    offer_of,
    size_of,
    submitter_of,
)
from meshflow.core.reasons import Node, of_task, of_tasks
from meshflow.core.shortfall import shortfall_among
from meshflow.ids import NodeId, RunId
from meshflow.protocol.client_messages import NodeStatus, OpenCalls
from meshflow.protocol.job_adapter import read_needs
from meshflow.protocol.member import Member
from meshflow.protocol.needs import NO_NEEDS, Needs
from meshflow.protocol.pools import JobTemplate, Pace, Phase, Pool, PoolJob
from meshflow.protocol.records import State
from meshflow.version import BUILD
from meshflow.views.nodes import NodeReport, call_counts, find_problems
from meshflow.views.pools import pool_problems, pool_reports
from meshflow.views.run import TaskView

HOUR_S, TURN_S, GB = 3600, 5, 1 << 30
LOGIN = Member(NodeId("a"), "tcp://192.0.2.1:1", name="login", host="login", mesh="m", build=BUILD, queues=("dag",))
PLAIN = "task", NO_NEEDS


def pool(name: str = "p", max_jobs: int = 20, resources: str = "cpus=4", **template: Any) -> Pool:
    own = JobTemplate(8 * HOUR_S, 300.0, resources=resources, **template)
    return Pool(name, f"{name}-abc-", "m", "login", "/shared", max_jobs, own, Pace(30.0, 10.0, 60.0, 60.0, 4))


def status(member: Member = LOGIN, **fields: Any) -> NodeStatus:
    return replace(NodeStatus(0, member, "", (), {}, (), (), 0, 0.0), **fields)


@dataclass
class Cluster:
    """A scheduler, the nodes of its jobs, and the shell of a pool. A node takes four tasks, and keeps them."""

    saved: Pool = field(default_factory=pool)
    waiting: int = 0
    starts: str = "working"
    """What becomes of a job: `working`, `idle`, `pending`, `held`, `running` without a node, or `crashing`."""
    error: str = ""
    """`refuses` all commands, or `hangs` after it has taken a job."""
    lifetime_s: int = 8 * HOUR_S
    now: float = 0.0
    jobs: dict[str, str] = field(default_factory=dict)
    submits: list[tuple[float, str]] = field(default_factory=list)
    lists: list[float] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.restart()

    def restart(self) -> None:
        self.scaler = Scaler(self.saved, lambda name: (f"no python in {name}",), self.now)

    def run(self, seconds: float) -> "Cluster":
        for _ in range(int(seconds / TURN_S)):
            self.turn()
        return self

    def turn(self, dies: str = "") -> None:
        self.now += TURN_S
        for name in [name for name, state in self.jobs.items() if state == "pending"]:
            self.jobs[name] = self.starts
            self.waiting = max(0, self.waiting - 4 * (self.starts == "working"))
        self.jobs = {name: state for name, state in self.jobs.items() if state != "crashing"}
        scaler = self.scaler
        if scaler.is_list_due(self.now):
            self.lists.append(self.now)
            if self.error == "refuses":
                scaler.list_failed("timeout", self.now)
            else:
                said = {"held": ("PENDING", "launch failed requeued held")}
                rows = [
                    Listed(f"id {name}", name, *said.get(state, (state.upper(), "Priority")))
                    for name, state in self.jobs.items()
                ]
                scaler.listed([*rows, Listed("9", "p-other-1")], self.now)
        wanted = jobs_wanted([scaler.pool], {PLAIN: self.waiting})[scaler.pool.name]
        spare = scaler.observe(self._nodes(), wanted, self.now)
        name, self.saved = scaler.next_job(self.now), scaler.pool
        if name is not None and dies != "before sbatch":
            self.submits.append((self.now, name))
            if self.error != "refuses":
                self.jobs[name] = "pending"
            if not dies:
                scaler.submitted(self.error, self.now)
                self.saved = scaler.pool
        if dies:
            self.restart()
        for id in () if dies else spare:
            del self.jobs[id.removeprefix("id ")]

    def _nodes(self) -> list[tuple[Member, NodeStatus | None]]:
        has = {"resources": f"cpus=4 memory={GB}", "lifetime_s": self.lifetime_s}
        up = [
            Member(NodeId(name), name, name=name, **has)
            for name, state in self.jobs.items()
            if state in ("working", "idle")
        ]
        asked = self.scaler.needs_status(up)
        done = {each: int(self.jobs[each.name] == "working") for each in asked}
        return [(each, status(each, done_count=done[each]) if each in done else None) for each in up]


def after_trial(**fields: Any) -> Cluster:
    return Cluster(replace(pool(), measured=f"cpus=4 memory={GB}"), **fields)


def problems(cluster: Cluster) -> list[Any]:
    return pool_problems(pool_reports([cluster.saved], [NodeReport(LOGIN, status())]))


# --- how many ---


@pytest.mark.parametrize(
    ("demand", "count"),
    [
        ({PLAIN: 9}, 3),
        ({PLAIN: 100_000}, 25_000),
        ({("task", read_needs("cpus=3")): 5}, 5),
        ({("task", read_needs(f"memory={4 * GB}")): 4, PLAIN: 4}, 3),
        ({("task", read_needs(f"memory={3 * GB}")): 1, ("task", read_needs(f"memory={3 * GB + 1}")): 1}, 1),
        ({("task", read_needs("gpus=1")): 3}, 2),
        ({("task", read_needs(f"duration={longest_task_s(8 * HOUR_S)}")): 1}, 1),
        ({("task", read_needs(f"duration={8 * HOUR_S}")): 1}, 0),
        (
            {
                ("task", read_needs("cpus=5")): 1,
                ("task", read_needs("gpus=4")): 1,
                ("task", read_needs("detector=1")): 1,
            },
            0,
        ),
        ({("other", NO_NEEDS): 1}, 0),
    ],
)
def test_jobs_are_wanted_only_for_tasks_that_fit(demand: Demand, count: int) -> None:
    assert jobs_wanted([pool(resources=f"cpus=4 memory={8 * GB} gpus=2")], demand) == {"p": count}


def test_a_task_counts_for_the_oldest_pool_with_room() -> None:
    first, second = pool("first", 3), pool("second", resources="cpus=4 gpus=1")
    assert jobs_wanted([first, second], {PLAIN: 8, ("task", read_needs("gpus=1")): 1}) == {"first": 2, "second": 1}
    busy = replace(first, jobs=(PoolJob(1, Phase.WORKING), PoolJob(2, Phase.PENDING)))
    assert jobs_wanted([busy, second], {PLAIN: 20}) == {"first": 5, "second": 3}
    assert jobs_wanted([replace(first, is_closed=True), second], {PLAIN: 8}) == {"first": 0, "second": 2}


@pytest.mark.parametrize(
    "trouble",
    [{"starts": "pending"}, {"starts": "running"}, {"starts": "crashing"}, {"starts": "idle"}, {"error": "refuses"}],
)
def test_a_pool_whose_jobs_do_not_come_leaves_the_tasks_to_the_next(trouble: dict[str, str]) -> None:
    def wanted() -> dict[str, int]:
        return jobs_wanted([cluster.saved, pool("next")], {PLAIN: 12})

    cluster = after_trial(waiting=12, **trouble)
    assert wanted() == {"p": 3, "next": 0}
    cluster.run(70)
    for _ in range(200):
        assert wanted() == {"p": 3, "next": 3}, "it keeps its places in the queue"
        if (cluster.now, cluster.starts) == (300, "pending"):
            cluster.restart()
        cluster.turn()


def test_a_pool_whose_jobs_start_keeps_its_tasks() -> None:
    cluster = after_trial(waiting=60)
    for _ in range(100):
        cluster.turn()
        assert jobs_wanted([cluster.saved, pool("next")], {PLAIN: cluster.waiting})["next"] == 0
    assert len(cluster.jobs) == 15


def test_demand_includes_calls_that_can_leave_their_host() -> None:
    calls = OpenCalls(RunId("calls:c"), "f", "task", 2, 5), OpenCalls(RunId("calls:c"), "f", "task", 0, 3, "gpus=1")
    statuses = [
        status(demand=(("task", "", 4),), calls=(*calls, replace(calls[0], needs_permanent_node=True))),
        status(waiting={"task": 7}, demand=(("task", "", 1), ("task", "gpus=1", 6))),
        status(demand=(("task", "", 100),), is_behind=True),
    ]
    assert demand_of(statuses) == {PLAIN: 10, ("task", read_needs("gpus=1")): 9}
    assert [(each.function, each.waiting) for each in call_counts([NodeReport(LOGIN, statuses[0])])] == [("f", 17)]


def test_an_owner_reports_any_number_of_needs_in_few_lines() -> None:
    dispatcher, run = Dispatcher(DispatchSettings(), LOGIN.id), RunId("r/d")
    dispatcher.push_tasks(run, range(3), Constraints("task"), 0)
    for task in range(3, 1003):
        dispatcher.push_tasks(run, [task], Constraints("task", needs=Needs(memory_bytes=GB + task)), 0)
    dispatcher.push_tasks(run, [1003], Constraints("task", needs=Needs(gpus=1)), 0)
    lines = dispatcher.demand_lines
    assert (lines[0], lines[-1], sum(count for *_, count in lines)) == (("task", "", 3), ("task", "gpus=1", 1), 1004)
    assert len(lines) < 20


def test_only_a_permanent_node_of_its_host_and_mesh_submits() -> None:
    changes: list[dict[str, Any]] = [
        {"host": "b"},
        {"mesh": "copy"},
        {"lifetime_s": 9},
        {"is_draining": True},
    ]
    others = [replace(LOGIN, id=NodeId(str(place)), **each) for place, each in enumerate(changes)]
    assert (submitter_of(pool(), others), submitter_of(pool(), [*others, LOGIN])) == (None, LOGIN.id)


# --- when ---


def test_a_trial_shows_the_size_of_jobs_and_then_an_idle_pool_is_silent() -> None:
    cluster = Cluster(pool(resources=""), starts="idle", lifetime_s=7 * HOUR_S).run(120)
    assert [at for at, _ in cluster.submits] == [TURN_S]
    assert size_of(cluster.saved) == {"cpus": 4, "memory": GB, "duration": 7 * HOUR_S - 120}
    cluster.jobs.clear()
    count = len(cluster.run(60).lists)
    assert (len(cluster.run(HOUR_S).lists), len(cluster.submits), cluster.saved.jobs) == (count, 1, ())


def test_tasks_get_jobs_after_their_wait_and_no_more_than_they_need() -> None:
    cluster = after_trial(waiting=10).run(25)
    cluster.waiting = 0
    assert not cluster.run(10).submits
    cluster.waiting = 10
    assert [at for at, _ in cluster.run(600).submits] == [70, 80, 90]


def test_a_full_scheduler_has_four_pending_jobs_and_one_question_a_minute() -> None:
    cluster = after_trial(waiting=100_000, starts="pending").run(HOUR_S)
    assert len(cluster.submits) == 4
    assert {later - at for at, later in pairwise(cluster.lists)} == {60}
    assert offer_of(cluster.saved).activity == "has submitted a job, which is pending (Priority)"
    cluster.starts = "working"
    assert len(cluster.run(HOUR_S).submits) == 20
    assert min(later - at for (at, _), (later, _) in pairwise(cluster.submits)) == 10


def test_a_full_pool_replaces_a_job_as_soon_as_a_list_lacks_it() -> None:
    cluster = after_trial(waiting=100_000).run(600)
    del cluster.jobs["p-abc-1"]
    assert cluster.run(60).submits[20:] == [(cluster.lists[-1], "p-abc-21")]


def test_pending_jobs_are_cancelled_when_nothing_has_waited_for_the_idle_time() -> None:
    cluster = after_trial(waiting=100, starts="pending").run(300)
    cluster.waiting = 4
    assert len(cluster.run(290).jobs) == 4
    assert list(cluster.run(200).jobs) == ["p-abc-1"]
    assert (len(cluster.submits), cluster.saved.failures) == (4, ())


def test_pending_jobs_of_an_earlier_template_are_replaced() -> None:
    cluster = after_trial(waiting=4, starts="pending").run(120)
    cluster.saved = replace(cluster.saved, first_number=cluster.saved.next_number)
    cluster.restart()
    assert list(cluster.run(200).jobs) == ["p-abc-2"]


def test_errors_lengthen_the_pauses_and_the_pool_never_gives_up() -> None:
    cluster = after_trial(waiting=4, error="refuses").run(10 * HOUR_S)
    assert [later - at for at, later in pairwise(cluster.lists)][:6] == [120, 240, 480, 900, 900, 900]
    assert [each.code for each in problems(cluster)] == ["batch_error"]
    cluster.error = ""
    assert list(cluster.run(1000).jobs.values()) == ["working"]
    assert not problems(cluster)


# --- crashes and failures ---


def test_a_job_is_not_doubled_if_its_command_hangs() -> None:
    cluster = after_trial(waiting=4, starts="pending", error="hangs").run(HOUR_S)
    assert len(cluster.submits) == 1
    assert [(job.phase, job.id) for job in cluster.saved.jobs] == [(Phase.PENDING, "id p-abc-1")]
    assert not problems(cluster)


@pytest.mark.parametrize("seed", range(10))
def test_no_job_is_doubled_or_forgotten_wherever_the_process_dies(seed: int) -> None:
    rng, cluster = random.Random(seed), after_trial(waiting=12, starts="pending")
    for _ in range(200):
        is_due = len(cluster.saved.jobs) < 3 and rng.random() < 0.1
        cluster.run(rng.choice([0, 30]) * is_due)
        cluster.turn(rng.choice(["before sbatch", "after sbatch"]) if is_due or rng.random() < 0.05 else "")
        assert {cluster.saved.job_name(job) for job in cluster.saved.jobs} >= cluster.jobs.keys()
        assert len(cluster.jobs) <= 3
    assert len(cluster.run(300).jobs) == len(cluster.submits) == len(cluster.saved.jobs) == 3


def test_a_pool_from_a_backup_adopts_the_jobs_that_came_later() -> None:
    cluster = after_trial(waiting=12, starts="pending").run(40)
    backup = cluster.saved
    assert (len(backup.jobs), len(cluster.run(100).jobs)) == (1, 3)
    cluster.saved = backup
    cluster.restart()
    assert (len(cluster.run(300).submits), len(cluster.saved.jobs), cluster.saved.next_number) == (3, 3, 4)


def test_three_jobs_that_never_join_pause_the_pool_and_show_their_output() -> None:
    cluster = Cluster(starts="crashing").run(20)
    assert [each.code for each in problems(cluster)] == ["pool_job_failed"]
    assert len(cluster.run(HOUR_S).submits) == 3
    (problem,) = problems(cluster)
    assert problem.text == "pool 'p' is paused after 3 failed jobs; p-abc-3 ended without joining the mesh"
    assert problem.output == tuple(f"p-abc-{number}: no python in p-abc-{number}" for number in (1, 2, 3))


@pytest.mark.parametrize("fault", ["crashing", "held"])
def test_a_pool_that_has_worked_tries_one_job_at_a_time_until_its_fault_has_passed(fault: str) -> None:
    cluster = after_trial(waiting=40, starts=fault).run(2 * HOUR_S)
    pauses_s = [later - at for (at, _), (later, _) in pairwise(cluster.submits)]
    assert pauses_s[-1] == max(pauses_s) >= 600
    assert len(cluster.submits) < 25
    (problem,) = [each for each in problems(cluster) if each.code == "pool_job_failed"]
    assert ("requeued held" in problem.text, is_paused(cluster.saved)) == (fault == "held", False)
    assert "failed jobs" in offer_of(cluster.saved).activity
    cluster.starts = "working"
    assert [*cluster.run(900).jobs.values()] == ["working"] * 10
    assert not problems(cluster)


def test_a_failing_pool_is_silent_while_nothing_waits() -> None:
    cluster = after_trial(waiting=4, starts="crashing").run(600)
    cluster.waiting, count = 0, len(cluster.submits)
    assert len(cluster.run(HOUR_S).submits) == count


def test_a_job_that_is_held_after_a_failed_launch_is_replaced() -> None:
    cluster = after_trial(waiting=4, starts="held").run(40)
    cluster.starts = "working"
    assert cluster.run(120).jobs == {"p-abc-2": "working"}


def test_nodes_that_take_none_of_the_waiting_tasks_are_failures() -> None:
    cluster = after_trial(waiting=4, starts="idle")
    for _ in range(6):
        assert len(cluster.run(300).jobs) <= 1
        cluster.jobs.clear()
    assert "took none of the tasks" in problems(cluster)[0].text


@pytest.mark.parametrize("life_s", [20, 300])
def test_nodes_that_join_and_die_at_once_are_failures(life_s: int) -> None:
    saved = replace(pool(max_jobs=1), measured=f"cpus=4 memory={GB}")
    cluster = Cluster(saved, starts="idle")
    for _ in range(6):
        cluster.waiting = 4
        while not cluster.jobs:
            cluster.turn()
        cluster.waiting = 0
        cluster.run(life_s).jobs.clear()
    assert len(cluster.run(120).submits) == 6
    assert ["ended soon after it had joined" in each.text for each in problems(cluster)] == [True] * (life_s == 20)


def test_a_job_that_runs_without_joining_shows_its_output() -> None:
    cluster = Cluster(starts="running")
    assert not problems(cluster.run(40))
    assert [(each.code, each.output) for each in problems(cluster.run(60))] == [
        ("pool_job_late", ("no python in p-abc-1",))
    ]
    assert "does not join" in offer_of(cluster.saved).activity
    cluster.jobs["p-abc-1"] = "idle"
    assert not problems(cluster.run(TURN_S))


def test_a_requeued_job_is_pending_again_and_is_cancelled_if_nothing_waits() -> None:
    cluster = after_trial(waiting=4).run(120)
    cluster.jobs["p-abc-1"], cluster.starts = "pending", "pending"
    (report,) = pool_reports([cluster.run(60).saved], [NodeReport(LOGIN, status())])
    assert [(job.state, job.reason) for job in report.jobs] == [("pending", "Priority")]
    assert (cluster.run(400).jobs, cluster.saved.failures) == ({}, ())


@pytest.mark.parametrize("is_restarted", [True, False])
def test_jobs_that_end_while_the_mesh_is_down_are_no_failures(is_restarted: bool) -> None:
    cluster = after_trial(waiting=100, starts="pending").run(200)
    cluster.jobs.clear()
    cluster.now += HOUR_S
    if is_restarted:
        cluster.restart()
    assert len(cluster.run(200).jobs) == 4
    assert not is_paused(cluster.saved)


# --- what people are told ---


GPU = offer_of(replace(pool("gpu", queues=("task", "big")), measured=f"cpus=4 memory={GB} gpus=4"))
SUBMITTER = Node("login", ("workflow", "dag"), 2, (), pools=(GPU,))
DESKTOP = Node("desk", ("task",), 2, (), resources="cpus=2")
PAUSED = SUBMITTER._replace(pools=(replace(GPU, is_paused=True, activity="is paused"),))


@pytest.mark.parametrize(
    ("fields", "nodes", "code", "text"),
    [
        ({}, [SUBMITTER], "waiting_for_pool", "waits for a node: pool 'gpu' is about to submit a job"),
        ({"queue": "big"}, [SUBMITTER, DESKTOP], "waiting_for_pool", "pool 'gpu'"),
        ({"needs": "gpus=4"}, [SUBMITTER, DESKTOP], "waiting_for_pool", "pool 'gpu'"),
        ({"needs": "gpus=4"}, [PAUSED, DESKTOP], "pool_paused", "pool 'gpu' is paused"),
        ({"needs": "cpus=2"}, [SUBMITTER, DESKTOP], "starting", "is about to start"),
        ({"needs": "gpus=8"}, [SUBMITTER, DESKTOP], "no_node_with_resource", "in a job of pool 'gpu', has 4 gpus"),
        ({"queue": "other"}, [SUBMITTER], "no_node_for_queue", "no node serves queue 'other'"),
        ({"at_most_once": True}, [SUBMITTER], "no_node_for_queue", "at_most_once only if it has a duration"),
        ({"at_most_once": True, "needs": "duration=60"}, [SUBMITTER], "waiting_for_pool", "pool 'gpu'"),
    ],
)
def test_reasons_know_of_pools(fields: dict[str, Any], nodes: list[Node], code: str, text: str) -> None:
    task = replace(TaskView("fit", "task", State.QUEUED), **fields)
    reason = of_task(task, nodes)
    assert reason.code == code
    assert text in reason.text
    assert code in [each.code for each in of_tasks([TaskView("plain", "task", State.QUEUED), task], nodes)]


def test_a_duration_beyond_a_job_is_told_with_both_times() -> None:
    login = replace(LOGIN, pools=(offer_of(pool()),))
    lack = shortfall_among(read_needs(f"duration={8 * HOUR_S}"), "task", [login])
    assert lack is not None
    assert lack.text == "needs 8 h of time, but the nearest node, in a job of pool 'p', has 7.9 h of time"
    assert lack.fix == "repeat the meshflow up of pool 'p' with --time 11h"
    assert shortfall_among(read_needs(f"memory={100 * GB}"), "task", [login]) is None, "only the trial shows the memory"


def test_a_suspended_job_is_shown_as_such() -> None:
    own = replace(pool(max_jobs=1), jobs=(PoolJob(1, Phase.WORKING, "7", "SUSPENDED"),))
    assert [job.state for job in pool_reports([own], [NodeReport(LOGIN, status())])[0].jobs] == ["suspended"]
    assert "has suspended" in offer_of(own).activity


@pytest.mark.parametrize("is_paused", [False, True])
def test_status_does_not_miss_a_node_for_the_queue_of_a_pool(is_paused: bool) -> None:
    login = replace(LOGIN, pools=(replace(GPU, is_paused=is_paused),))
    reports = [
        NodeReport(login, status(login, waiting={"task": 3, "dag": 1}, waiting_for_permanent={"task": 2, "dag": 1}))
    ]
    assert [(each.text[:6], each.fix) for each in find_problems(reports, [])] == [
        ("2 task", "meshflow node --queues task")
    ]


@pytest.mark.parametrize(
    ("reason", "codes"),
    [
        ("Priority", []),
        ("PartitionTimeLimit", ["pool_job_stuck"]),
        ("JobHeldUser", ["pool_job_stuck"]),
        ("QOSMaxWallDurationPerJobLimit", ["pool_job_stuck"]),
    ],
)
def test_a_job_that_will_be_pending_for_ever_is_a_problem(reason: str, codes: list[str]) -> None:
    own = replace(pool(), jobs=(PoolJob(1, phase=Phase.PENDING, state="PENDING", reason=reason),))
    assert [each.code for each in pool_problems(pool_reports([own], [NodeReport(LOGIN, status())]))] == codes
