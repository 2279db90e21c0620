"""Users share the slots first, at one owner and across owners."""

from collections import Counter, deque
from functools import partial

import pytest

from meshflow.core.dispatch.fair_share import FairShare
from meshflow.core.dispatch.queue import JobQueue
from meshflow.core.worker.credit import Credit


def running_jobs(owners: dict[str, list[tuple[str, int]]], slots: int) -> Counter[tuple[str, int]]:
    """Each owner has long workflows, given as user and priority. One node ends its oldest job 200 times. Returns the
    percentage of the slots for each user and priority."""
    held, queues, kinds, used = deque(), {}, {}, Counter()
    credit = Credit(1.0, lambda: Counter(owner for owner, _ in held))
    for owner, workflows in owners.items():
        shares = FairShare(lambda run: {"task": sum(each == run for _, each in held)})
        shares.count_other_owners = partial(credit.user_turns.count_other_owners, owner)
        queue = queues[owner] = JobQueue(shares, "task")
        for number, (user, priority) in enumerate(workflows):
            kinds[run := f"{owner}{number}/d:1"] = user, priority
            shares.add(run, f"workflow{number}", user)
            queue.push_tasks(run, range(300), priority)
        credit.offered(owner, 99, queue.priority, queue.user_priorities)
    for now in range(200):
        credit.grant(slots - len(held), 0, now)
        for owner, queue in queues.items():
            granted, received = credit.totals(owner)
            held.extend((owner, job.run) for job in queue.pop_for(["node"] * (granted - received), now))
            credit.arrived(owner, granted - received, 99, queue.priority, queue.user_priorities)
        assert len(held) == slots
        used.update(kinds[run] for _, run in held)
        owner, run = held.popleft()
        queues[owner]._shares.invalidate(run)
    return Counter({kind: count / slots / 2 for kind, count in used.items()})


@pytest.mark.parametrize("priority", [0, 9])
@pytest.mark.parametrize("slots", [1, 2, 8])
def test_neither_many_workflows_nor_a_priority_take_the_share_of_a_colleague(slots, priority) -> None:
    many, one = [("ann", priority)] * 20, [("bob", 0)]
    assert 45 <= running_jobs({"a": many + one}, slots)["bob", 0] <= 55
    assert 45 <= running_jobs({"a": many, "b": many, "c": many, "d": one}, slots)["bob", 0] <= 55


@pytest.mark.parametrize("slots", [1, 2, 3, 16])
def test_an_owner_favours_the_user_who_has_no_other_owner(slots) -> None:
    many = [("ann", 0)] * 5
    assert 40 <= running_jobs({"a": many, "b": many, "c": many, "d": [*many, ("bob", 0)]}, slots)["bob", 0] <= 60


def test_priorities_order_the_jobs_of_one_user_across_owners() -> None:
    used = running_jobs({"a": [("ann", 0)], "b": [("ann", 0), ("ann", 1)], "c": [("bob", -1)]}, 4)
    assert used == {("ann", 1): 50, ("bob", -1): 50}


def test_the_programs_of_one_user_have_one_share() -> None:
    credit = Credit(1.0)
    for client, user in {"a": "ann", "b": "ann", "c": "ann", "d": "bob"}.items():
        credit.offered(client, 99, None, {user: 0})
    credit.grant(8, 0, 0.0)
    assert credit.totals("d") == (4, 0)
