"""How long does a run stand still when its owner is killed?

From `kill -9` of the node that drives a dag run until another has claimed the run and the first task started after the
kill runs. The nodes look for silent peers as the preset `local` says.

Then the same where all others stood still when the owner was killed, as on a laptop that sleeps: from when they go on.
"""

import os
import signal
import time

from benchmarks.measure import Figure, Report
from benchmarks.mesh import WORKFLOWS
from meshflow.client.client import Client
from meshflow.client.private_mesh import NodePlan, PrivateMesh
from meshflow.config.config import Config
from meshflow.queue.const import JobType
from meshflow.queue.models import JobStartedEvent
from meshflow.session.runs.handle import RunHandle
from meshflow.views.follower import RunUpdate

PLANS = (
    NodePlan("first", ("workflow", "dag")),
    NodePlan("second", ("workflow", "dag")),
    NodePlan("left", ("task",), slots=1),
    NodePlan("right", ("task",), slots=1),
)
RUNS = 5
STOOD_S = 5.0
"""How long the others stand still."""
_WARM_TASKS = 5
_LONGEST_S = 30.0


def measure() -> Report:
    """Each kill on a mesh of its own, of four nodes: two that drive runs, two that run tasks."""
    figures = (
        Figure("kill -9 of the owner", "s", tuple(still_s() for _ in range(RUNS)), "< 5"),
        Figure("from when others, who stood still, go on", "s", tuple(still_s(STOOD_S) for _ in range(RUNS)), "< 5"),
    )
    return Report("How long does a run stand still when its owner is killed?", figures)


def still_s(stood_s: float = 0.0) -> float:
    """How long one run stood still; with `stood_s`, after the other nodes had done so themselves for that long."""
    config = Config()
    with PrivateMesh(config, PLANS) as mesh, Client(config, mesh=mesh.connect()) as client:
        run = client.submit(WORKFLOWS / "steps.py")
        following = run.follow(with_output=False)
        started = 0
        while started < _WARM_TASKS:
            started += sum(_task_started_at(news) > 0.0 for news in following.step())
        owner, *others = _processes(client, run)
        stopped = others if stood_s else []
        for process in stopped:
            os.kill(process, signal.SIGSTOP)
        os.kill(owner, signal.SIGKILL)
        time.sleep(stood_s)
        for process in stopped:
            os.kill(process, signal.SIGCONT)
        killed_at = time.time()
        while time.time() < killed_at + _LONGEST_S:
            for news in following.step():
                at = _task_started_at(news)
                if at > killed_at:
                    return at - killed_at
    raise AssertionError(f"the run did not go on within {_LONGEST_S:g} s")


def _task_started_at(news: RunUpdate) -> float:
    """The wall clock of a task's start; 0 for other news."""
    if isinstance(news, JobStartedEvent) and news.type == JobType.Task:
        return news.event_time.timestamp()
    return 0.0


def _processes(client: Client, run: RunHandle) -> list[int]:
    """Of all nodes, that which drives the dag run first."""
    (owner,) = {record.owner for record in client.open_jobs() if record.parent == run.id}
    members = [node.member for node in client.nodes()]
    return [member.pid for member in sorted(members, key=lambda member: member.id != owner)]
