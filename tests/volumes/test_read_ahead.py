"""Lookups of many calls share their round trips, and give what single lookups give."""

import pytest

from meshflow.volumes import read_ahead
from meshflow.volumes.errors import MissingFile
from meshflow.volumes.server_link import Answer, ServerLink


class CountingLink(ServerLink):
    """Answers a number with its successor, and a negative one with an error."""

    def __init__(self):
        self.round_trip_count = 0

    def answers_to(self, requests):
        self.round_trip_count += 1
        numbers = [each["number"] for each in requests]
        return [Answer(error=MissingFile(str(each))) if each < 0 else Answer(each + 1) for each in numbers]


def chain_of(link, length):
    def follow(number):
        with read_ahead.repeatable():
            for _ in range(length):
                number = link.look_up({"number": number})
        return number

    return follow


def test_a_group_costs_as_many_round_trips_as_its_longest_chain():
    link = CountingLink()
    starts = range(0, 1000, 10)
    assert [*read_ahead.each(chain_of(link, 3), starts)] == [each + 3 for each in starts]
    assert link.round_trip_count == 3


def test_a_chain_of_any_length_ends():
    assert [*read_ahead.each(chain_of(CountingLink(), 50), [0, 100])] == [50, 150]


def test_an_error_reaches_only_the_call_that_has_asked():
    follow = chain_of(CountingLink(), 1)

    def guarded(number):
        try:
            return follow(number)
        except Exception as problem:
            return type(problem)

    assert [*read_ahead.each(guarded, [1, -1, 2])] == [2, MissingFile, 3]
    with pytest.raises(MissingFile):
        [*read_ahead.each(follow, [1, -1])]


def test_a_call_with_effects_is_not_repeated():
    link = CountingLink()
    begun = []

    def note(number):
        begun.append(number)
        return link.look_up({"number": number})

    assert [*read_ahead.each(note, [1, 2])] == [2, 3]
    assert begun == [1, 2]
