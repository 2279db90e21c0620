"""What a voter may say, and that no two layouts are ever decided in the same place, whatever the network does."""

import random

import pytest

from meshflow.ids import NodeId
from meshflow.keyspace.cluster import ballots
from meshflow.keyspace.cluster.ballots import has_majority, learn, vote
from meshflow.keyspace.cluster.election import Election
from meshflow.protocol.keyspace_messages import (
    Accepted,
    AskAccept,
    AskVote,
    Ballot,
    Decided,
    Keeper,
    Layout,
    ShardHolders,
    Vote,
    VoterMemory,
)

KEEPERS = [Keeper(NodeId(f"node{number}"), f"host{number}") for number in range(5)]
ONE, TWO = Ballot(1, NodeId("one")), Ballot(1, NodeId("two"))


def layout(number: int, *keepers: int) -> Layout:
    chosen = tuple(KEEPERS[each] for each in keepers)
    return Layout(number, chosen, (ShardHolders(number, (chosen[0].node,)),))


BASE = layout(1, 0, 1, 2)


# --- one voter ---


def test_a_voter_accepts_nothing_below_what_it_has_promised() -> None:
    memory, _ = vote(VoterMemory(BASE), "host0", AskVote(BASE, TWO))

    after, answer = vote(memory, "host0", AskAccept(ONE, layout(2, 0)))

    assert after == memory
    assert isinstance(answer, Accepted | Vote)
    assert answer.ballot == TWO


def test_a_promise_is_not_taken_back_by_a_lower_one() -> None:
    memory, _ = vote(VoterMemory(BASE), "host0", AskVote(BASE, TWO))
    after, answer = vote(memory, "host0", AskVote(BASE, ONE))
    assert (after, answer) == (memory, Vote("host0", 2, TWO))


def test_voter_reports_accepted_value_to_later_ballots() -> None:
    wish = layout(2, 0, 1)
    memory, accepted = vote(VoterMemory(BASE), "host0", AskAccept(ONE, wish))
    assert accepted == Accepted("host0", 2, ONE)

    memory, answer = vote(memory, "host0", AskVote(BASE, TWO))

    assert answer == Vote("host0", 2, TWO, ONE, wish)
    assert memory == VoterMemory(BASE, TWO, ONE, wish)


def test_lagging_voter_learns_decided_layout_from_vote_request() -> None:
    newer = layout(5, 0, 1, 2)
    memory = VoterMemory(BASE, TWO, TWO, layout(2, 1))
    assert vote(memory, "host0", AskVote(newer, ONE)) == (VoterMemory(newer, ONE), Vote("host0", 6, ONE))


def test_voter_ignores_accept_request_with_unknown_base_layout() -> None:
    memory = VoterMemory(BASE, ONE)
    assert vote(memory, "host0", AskAccept(TWO, layout(3, 0))) == (memory, None)


@pytest.mark.parametrize("ask", [AskVote(BASE, TWO), AskAccept(TWO, layout(2, 1)), AskAccept(TWO, layout(3, 1))])
def test_request_about_decided_layout_is_answered_with_decision(ask: AskVote | AskAccept) -> None:
    memory = VoterMemory(layout(3, 0, 1, 2), ONE)
    assert vote(memory, "host0", ask) == (memory, Decided(memory.layout))


def test_older_layout_does_not_replace_decided_one() -> None:
    memory = VoterMemory(layout(3, 0), ONE, ONE, layout(4, 1))
    assert learn(memory, BASE) is memory
    assert learn(memory, layout(3, 0)) is memory
    assert learn(memory, layout(4, 2)) == VoterMemory(layout(4, 2))


# --- majorities ---


def test_of_two_hosts_only_the_first_has_majority_alone() -> None:
    two = layout(1, 0, 1)
    assert has_majority(two, {"host0"})
    assert not has_majority(two, {"host1"})


@pytest.mark.parametrize("count", range(1, 6))
def test_two_majorities_always_have_a_host_in_common(count: int) -> None:
    all_of_them = layout(1, *range(count))
    sides = [{f"host{each}" for each in range(count) if bits >> each & 1} for bits in range(2**count)]
    for side in sides:
        others = {f"host{each}" for each in range(count)} - side
        assert has_majority(all_of_them, side) != has_majority(all_of_them, others)


def test_several_keepers_of_a_host_have_one_vote_together() -> None:
    crowded = Layout(1, (*KEEPERS[:3], *(Keeper(NodeId(f"more{each}"), "host2") for each in range(9))))
    assert not has_majority(crowded, {"host2"})
    assert has_majority(crowded, {"host0", "host1"})


def test_hosts_outside_layout_have_no_vote() -> None:
    assert not has_majority(BASE, {"host0", "host3", "host4"})


# --- elections ---


def test_rejection_is_not_counted_as_acceptance_of_later_ballot() -> None:
    """The answer to the first attempt names the ballot of the second, which the voter has promised meanwhile."""
    election = Election(NodeId("one"), random.Random(0))
    first = election.propose(BASE, layout(2, 0), 0.0)
    second = election.propose(BASE, layout(2, 1), 9.0)
    assert first is not None
    assert second is not None
    for voter in ("host0", "host1"):
        memory, _ = vote(VoterMemory(BASE), voter, second)
        _, refusal = vote(memory, voter, AskAccept(first.ballot, layout(2, 0)))
        assert isinstance(refusal, Accepted | Vote)
        assert not isinstance(election.handle(refusal), Decided)


class Game:
    """Proposers and voters whose messages are lost, doubled, and late."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        self.voters = {keeper.voter: VoterMemory(BASE if keeper in BASE.keepers else Layout()) for keeper in KEEPERS}
        self.proposers = {keeper.node: (Election(keeper.node, self.rng), BASE) for keeper in KEEPERS[:2]}
        self.on_their_way: list[tuple[str, AskVote | AskAccept | Vote | Accepted | Decided]] = []
        self.decided = {1: BASE}
        self.accepted: dict[Layout, set[str]] = {}
        """Who has ever accepted what."""
        self.now = 0.0

    def play(self, steps: int) -> None:
        for _ in range(steps):
            if not self.on_their_way or self.rng.random() < 0.05:
                self.propose(self.rng.choice(list(self.proposers)))
                continue
            at = self.rng.randrange(len(self.on_their_way))
            to, message = self.on_their_way[at]
            fate = self.rng.random()
            if fate < 0.9:
                del self.on_their_way[at]
            if fate > 0.1:
                self.arrive(to, message)

    def propose(self, node: NodeId) -> None:
        """Ask for any keepers at all."""
        self.now += 1.0
        election, base = self.proposers[node]
        wish = layout(base.number + 1, *self.rng.sample(range(5), self.rng.randint(1, 5)))
        ask = election.propose(base, wish, self.now)
        assert ask is not None
        self.tell_voters(ask)

    def tell_voters(self, message: AskVote | AskAccept | Decided) -> None:
        self.on_their_way += [(voter, message) for voter in self.voters]

    def arrive(self, to: str, message: AskVote | AskAccept | Vote | Accepted | Decided) -> None:
        if isinstance(message, Decided):
            self.learn(to, message.layout)
        elif isinstance(message, AskVote | AskAccept):
            self.voters[to], answer = ballots.vote(self.voters[to], to, message)
            proposal = self.voters[to].proposal
            if proposal is not None:
                self.accepted.setdefault(proposal, set()).add(to)
            if answer is not None:
                self.on_their_way.append((message.ballot.node, answer))
        else:
            election, base = self.proposers[NodeId(to)]
            result = election.handle(message)
            if result is not None:
                self.tell_voters(result)
            if isinstance(result, Decided):
                assert has_majority(base, self.accepted.get(result.layout, ())), "most have not accepted it"
                self.learn(to, result.layout)

    def learn(self, who: str, decided: Layout) -> None:
        assert self.decided.setdefault(decided.number, decided) == decided, "two layouts were decided"
        if who in self.voters:
            self.voters[who] = ballots.learn(self.voters[who], decided)
        elif decided.number > self.proposers[NodeId(who)][1].number:
            election, _ = self.proposers[NodeId(who)]
            election.close()
            self.proposers[NodeId(who)] = election, decided


def test_only_one_layout_is_decided_per_number_under_message_faults() -> None:
    furthest = 0
    for seed in range(300):
        game = Game(seed)
        try:
            game.play(150)
        except AssertionError as problem:
            raise AssertionError(f"seed {seed}") from problem
        furthest = max(furthest, *game.decided)
    assert furthest > 4
