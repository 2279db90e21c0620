"""When seeds are contacted."""

import math

from meshflow.core.membership.membership import MAX_SEEDS, Seeds


def nobody(address: str) -> list[str]:
    return []


def test_a_seed_is_due_at_once() -> None:
    seeds = Seeds(0.5, 3.0)
    assert seeds.next_at() == math.inf
    seeds.add(["a", "b"], now=7.0)
    assert seeds.next_at() == 7.0
    assert seeds.take_due(7.0, nobody) == ["a", "b"]


def test_each_contact_doubles_the_time_to_the_next_up_to_a_limit() -> None:
    seeds = Seeds(0.5, 3.0)
    seeds.add(["a"], now=0.0)
    waits, now = [], 0.0
    for _ in range(5):
        assert seeds.take_due(now, nobody) == ["a"]
        waits.append(seeds.next_at() - now)
        now = seeds.next_at()
    assert waits == [0.5, 1.0, 2.0, 3.0, 3.0]


def test_seed_that_is_a_member_is_rechecked_later_with_backoff_reset() -> None:
    seeds = Seeds(0.5, 3.0)
    seeds.add(["a"], now=0.0)
    assert seeds.take_due(0.0, nobody) == ["a"]
    assert seeds.take_due(0.5, nobody) == ["a"]
    assert seeds.take_due(1.5, lambda _: ["ann"]) == []
    assert seeds.take_due(4.4, nobody) == []
    assert seeds.take_due(4.5, nobody) == ["a"]
    assert seeds.next_at() == 5.0


def test_naming_a_seed_again_contacts_it_at_once() -> None:
    seeds = Seeds(0.5, 3.0)
    seeds.add(["a"], now=0.0)
    assert seeds.take_due(0.0, nobody) == ["a"]
    seeds.add(["a"], now=0.1)
    assert seeds.take_due(0.1, nobody) == ["a"]


def test_there_is_a_limit_to_the_number_of_seeds() -> None:
    seeds = Seeds(0.5, 3.0)
    seeds.add([str(number) for number in range(MAX_SEEDS + 5)], now=0.0)
    assert len(seeds.take_due(0.0, nobody)) == MAX_SEEDS
