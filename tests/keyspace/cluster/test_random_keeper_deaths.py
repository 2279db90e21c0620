"""Keepers die at random while clients push and pop: nothing that was answered is lost."""

import random
from functools import partial

import pytest

from tests.keyspace.cluster.world import Client, Node, World


class Game:
    """Producers push numbers, consumers pop them with BLPOP, and hosts and clients die meanwhile."""

    def __init__(self, seed: int, hosts: int = 3) -> None:
        self.world = World(seed, hosts)
        self.rng = random.Random(seed)
        self.world.run(3.0)
        self.keys = ["a", "b", "c"]
        self.pushed: set[int] = set()
        """Those of which the client was told that they are there."""
        self.popped: list[int] = []
        self.next_number = 0
        self.is_over = False
        for _ in range(3):
            self.produce()
            self.consume()
        self.world.after(1.0, self.strike)

    def any_node(self) -> Node:
        return self.rng.choice(list(self.world.nodes.values()))

    def produce(self) -> None:
        """A producer: pushes, waits for the answer, and so on; a lost connection is made anew."""
        client = Client(self.any_node())

        def push() -> None:
            if self.is_over:
                return
            self.next_number += 1
            number, before = self.next_number, len(client.replies)
            client.send(["RPUSH", self.rng.choice(self.keys), number])
            look(number, before)

        def look(number: int, before: int) -> None:
            if client.is_lost:
                self.world.after(0.2, self.produce)
            elif len(client.replies) == before:
                self.world.after(0.003, lambda: look(number, before))
            else:
                if isinstance(client.replies[-1], int):
                    self.pushed.add(number)
                self.world.after(self.rng.uniform(0, 0.02), push)

        push()

    def consume(self) -> None:
        """A consumer, who may die with an answer unread."""
        client = Client(self.any_node())
        key = self.rng.choice(self.keys)

        def pop() -> None:
            before = len(client.replies)
            client.send(["BLPOP", key, 0.5])
            look(before)

        def look(before: int) -> None:
            if len(client.replies) == before:
                # What had arrived before the connection broke can still be read.
                self.world.after(*((0.2, self.consume) if client.is_lost else (0.003, lambda: look(before))))
            elif not client.is_lost and self.rng.random() < 0.05:
                client.leave(has_got_all=False)
                self.world.after(0.0, self.consume)
            else:
                if isinstance(client.replies[-1], list):
                    self.popped.append(int(client.replies[-1][1]))
                if client.is_lost:
                    self.world.after(0.2, self.consume)
                elif not self.is_over:
                    pop()

        pop()

    def strike(self) -> None:
        """Kill a keeper; its host has another one soon, and the others time to take over."""
        if self.is_over:
            return
        node = self.any_node()
        self.world.kill(node)
        self.world.after(self.rng.uniform(0.1, 2.0), partial(self.world.start, node.host))
        self.world.after(self.rng.uniform(4.0, 6.0), self.strike)

    def left(self) -> set[int]:
        """What is still there in the end."""
        client = Client(self.any_node())
        return {int(each) for key in self.keys for each in client.ask("LRANGE", key, 0, -1)}


@pytest.mark.slow
def test_no_pushed_element_is_lost_when_keepers_die() -> None:
    game = Game(0)
    game.world.run(10.0)
    game.is_over = True
    game.world.run(6.0)
    assert len(game.pushed) > 500
    assert game.pushed - set(game.popped) - game.left() == set()
