"""The few peers to which a node talks."""

import random

import networkx as nx
import pytest

from meshflow.core.membership.neighbours import MOST, Neighbours
from meshflow.ids import NodeId

IDS = [NodeId(f"n{number}") for number in range(200)]


def chosen(neighbours: Neighbours) -> set[NodeId]:
    return set(neighbours.rotation.sample(len(IDS)))


def neighbours_of(me: NodeId, members: list[NodeId]) -> set[NodeId]:
    return chosen(Neighbours(me, random.Random(1), [each for each in members if each != me]))


def test_in_a_small_mesh_all_peers_are_neighbours() -> None:
    assert neighbours_of(IDS[0], IDS[: MOST + 1]) == set(IDS[1 : MOST + 1])


@pytest.mark.parametrize("count", [MOST + 2, 50, 200])
def test_neighbours_are_few_and_mutual_and_news_has_short_ways(count: int) -> None:
    graph = nx.DiGraph({me: neighbours_of(me, IDS[:count]) for me in IDS[:count]})
    assert all(graph.has_edge(peer, me) for me, peer in graph.edges)
    assert all(MOST // 2 <= degree <= MOST for _, degree in graph.out_degree)
    assert nx.diameter(graph) <= 4


def test_a_death_changes_only_the_neighbours_of_the_dead_members_neighbours() -> None:
    dead, *others = members = IDS[:60]
    changed = {me for me in others if neighbours_of(me, members) != neighbours_of(me, others)}
    assert changed == neighbours_of(dead, members)


@pytest.mark.parametrize("seed", range(5))
def test_neighbours_do_not_depend_on_the_order_in_which_members_came_and_went(seed: int) -> None:
    rng, (me, *candidates) = random.Random(seed), IDS[: 2 * MOST + 4]
    neighbours, living = Neighbours(me, rng), []
    for peer in rng.choices(candidates, k=300):
        if peer in living:
            living.remove(peer)
            neighbours.remove(peer)
        else:
            living.append(peer)
            neighbours.add(peer)
        assert chosen(neighbours) == neighbours_of(me, living)
