"""Who gets a value from its holder, and who from a copy."""

from types import SimpleNamespace

import pytest

from meshflow.protocol.blob_messages import AskBlob
from meshflow.values.fanout import Fanout

ASK = AskBlob(1, "run", "key", is_for_store=False, is_flexible=True)


class Holder:
    def __init__(self, *, sends_once=False):
        self.timers, self.receivers, self.referred = [], [], {}
        self.fanout = Fanout(self, self.ask, self.refer, sends_once=sends_once)

    def call_later(self, _, action, *arguments):
        self.timers.append(timer := lambda: action(*arguments))
        return SimpleNamespace(cancel=lambda: timer in self.timers and self.timers.remove(timer))

    def ask(self, node, ask=ASK):
        if self.fanout.admit(node, ask, 10**7):
            self.receivers.append(node)

    def refer(self, node, _, copy):
        if copy:
            self.referred[node] = copy

    def finish(self, node, *, is_complete=True):
        self.fanout.ended("key", node, is_complete)


def asked_by(nodes, **options):
    holder = Holder(**options)
    for node in nodes:
        holder.ask(node)
    return holder


def test_holder_sends_as_often_as_the_number_of_askers_can_be_halved():
    holder = asked_by(nodes := [f"node{number}" for number in range(63)])
    for node in holder.receivers:
        holder.finish(node)
    assert len(holder.receivers) == 6
    assert sorted([*holder.receivers, *holder.referred]) == sorted(nodes)
    assert holder.fanout.is_idle


def test_program_sends_once_also_for_those_who_ask_later():
    holder = asked_by("abc", sends_once=True)
    holder.finish("a")
    holder.ask("d")
    assert (holder.receivers, holder.referred) == (["a"], dict.fromkeys("bcd", "a"))


@pytest.mark.parametrize("sends_once", [False, True])
def test_nobody_is_referred_to_a_broken_transfer(sends_once):
    holder = asked_by("abc", sends_once=sends_once)
    holder.finish("a", is_complete=False)
    assert (holder.receivers, holder.referred) == (["a", "b"], {})


def test_slow_receiver_neither_holds_up_the_others_nor_serves_them():
    holder = asked_by("abcdefgh")
    holder.timers.pop()()
    assert holder.receivers == ["a", "b"]
    holder.finish("b")
    holder.finish("a")
    assert set(holder.referred.values()) == {"b"}
