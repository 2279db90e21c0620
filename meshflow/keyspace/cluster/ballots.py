"""The answers of a voter, and its memory: the acceptor of Paxos, once for each layout.

The voters of a layout are the hosts of its keepers. They decide on the next layout.

Source: Lamport, "Paxos Made Simple", 2001.

Invariants:
1. The memory that `vote` returns is saved before the answer is sent.
2. A voter that has promised a ballot accepts no lower one.
"""

from collections.abc import Collection

from meshflow.protocol.keyspace_messages import Accepted, AskAccept, AskVote, Decided, Layout, Vote, VoterMemory

Answer = Vote | Accepted | Decided | None


def vote(memory: VoterMemory, voter: str, ask: AskVote | AskAccept) -> tuple[VoterMemory, Answer]:
    """The new memory of a voter, and its answer; None if it does not know an earlier layout yet."""
    if isinstance(ask, AskVote):
        memory = learn(memory, ask.base)
        if memory.layout.number > ask.base.number:
            return memory, Decided(memory.layout)
        promised = max(memory.promised, ask.ballot)
        memory = VoterMemory(memory.layout, promised, memory.accepted, memory.proposal)
        return memory, Vote(voter, ask.base.number + 1, promised, memory.accepted, memory.proposal)
    number = memory.layout.number + 1
    if ask.layout.number != number:
        return memory, Decided(memory.layout) if ask.layout.number < number else None
    if ask.ballot < memory.promised:
        # This is not an `Accepted`, because the asker may already use the ballot that was promised in the meantime, and
        # would count the answer for it.
        return memory, Vote(voter, number, memory.promised, memory.accepted, memory.proposal)
    return VoterMemory(memory.layout, ask.ballot, ask.ballot, ask.layout), Accepted(voter, number, ask.ballot)


def learn(memory: VoterMemory, layout: Layout) -> VoterMemory:
    """The memory of a voter after it has learned that `layout` is decided."""
    return VoterMemory(layout) if layout.number > memory.layout.number else memory


def has_majority(layout: Layout, voters: Collection[str]) -> bool:
    """Whether these are a majority of the voters of `layout`. If the number of voters is even, the first one counts
    twice, so that one of two hosts can continue alone."""
    all_voters = list(dict.fromkeys(keeper.voter for keeper in layout.keepers if keeper.voter))
    counted = all_voters + all_voters[:1] * (len(all_voters) % 2 == 0)
    return 2 * sum(voter in voters for voter in counted) > len(counted)
