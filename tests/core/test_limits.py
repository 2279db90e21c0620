"""`concurrency` and `rate`: which ready tasks are released, and when."""

import math

import pytest

from meshflow import task as as_task
from meshflow import workflow
from meshflow.core.owner.limits import Limits
from meshflow.core.run.dagrun import DagRun
from meshflow.errors import UsageError
from meshflow.models import Workflow
from meshflow.protocol.limits import Limit, limit_of
from meshflow.protocol.records import State
from meshflow.session.runs.durable import pack_calls
from meshflow.tasks import ShellTask
from tests.core.builders import dag, ended, finished, started, task
from tests.core.noding import Noding
from tests.core.owning import Blueprints


def admit(limits, tasks):
    held = limits.hold_back(tasks)
    return [task for task in tasks if task not in held]


def limited(concurrency: int = 0, starts: int = 0, edges: str = ""):
    """The tasks 0 to 3 share a limit for each second; task 4 has none."""
    limit = Limit(concurrency, starts, float(bool(starts)), "fetch").text
    return dag("a b c d free", edges, *(task(name, limit=limit) for name in "abcd"))


def waiting(concurrency: int = 0, starts: int = 0) -> Limits:
    limits = Limits(DagRun(limited(concurrency, starts)))
    assert admit(limits, range(5)) == [4]
    return limits


def test_a_place_is_free_when_its_attempt_has_ended_and_a_retry_waits_again() -> None:
    limits = waiting(concurrency=2)
    assert (limits.release(0.0), limits.release(9.0), limits.deadline()) == ([0, 1], [], math.inf)
    limits.note(ended(0, State.FAILED, retry=True))
    assert (admit(limits, [0, 1]), limits.release(9.0)) == ([1], [2])


def test_the_rate_counts_from_the_request_however_long_the_job_has_waited() -> None:
    limits = waiting(starts=2)
    assert (limits.release(0.0), limits.release(50.0)) == ([0, 1], [])
    limits.begin(0, 52.0)
    limits.begin(1, 52.0)
    limits.note(ended(0))
    assert (limits.release(50.5), limits.deadline(), limits.release(51.5)) == ([], 51.5, [2])
    assert (limits.deadline(), limits.release(53.0)) == (53.0, [3])


def test_a_kept_result_does_not_count_for_the_rate() -> None:
    limits = waiting(starts=1)
    assert limits.release(0.0) == [0]
    limits.note(ended(0))
    assert limits.release(0.0) == [1]


def test_a_new_owner_waits_for_a_period_and_counts_what_it_adopts() -> None:
    fold = DagRun(limited(concurrency=3, starts=9))
    fold.apply(started(0))
    limits = Limits(fold)
    limits.take_over(10.0)
    limits.note(started(1))
    assert (admit(limits, [2, 3]), limits.release(10.9), limits.deadline(), limits.release(11.0)) == ([], [], 11.0, [2])


def test_held_tasks_are_in_no_queue_and_let_others_pass() -> None:
    noding = Noding(blueprints=Blueprints(limited(concurrency=1)))
    noding.submit()
    noding.settle()
    assert (sorted(start.job.name for start in noding.starts), noding.node.status.waiting) == (["a", "free"], {})
    for start in [*noding.starts]:
        noding.node.reported(finished(start.job.attempt), 0.0)
    noding.settle()
    assert [start.job.name for start in noding.starts[2:]] == ["b"]


def test_all_calls_of_a_function_or_step_share_their_limit() -> None:
    fetch, get = as_task(name="fetch", rate="100/min")(lambda x: x), ShellTask("get", "true", concurrency=2)

    @workflow(concurrency=2)
    def flow() -> None:
        fetch(1), fetch.options(name="other")(2), fetch.map([3]), get(), get(), get.options(name="more")()

    (made,) = Workflow.from_function(flow).make_dags({}).values()
    assert [*map(limit_of, made.spec().limits)] == [Limit(2, 100, 60.0, "<lambda>"), Limit(2, 0, 0.0, "get")]
    assert get.options(rate="5/s").fingerprint_parts() == get.fingerprint_parts()


def test_a_durable_function_keeps_its_own_keyword_rate() -> None:
    assert not pack_calls(lambda x, rate: x, [(1,)], rate=44100).dags["calls"].spec.limits
    assert pack_calls(lambda x: x, [(1,), (2,)], rate="1/2s").dags["calls"].spec.limits == ["0 1 2.0 calls"]


@pytest.mark.parametrize("rate", [5, "5", "0/s", "0.5/s", "5/", "5/0s", "5/eon"])
def test_a_rate_needs_a_count_and_a_time(rate: str) -> None:
    with pytest.raises(UsageError, match='such as "5/s"'):
        ShellTask("get", "true", rate=rate)
