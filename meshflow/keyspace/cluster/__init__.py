"""The keyspace on several processes and hosts: the leader, the copies, and requests that other keepers forward.

    member.py       one keeper, made of the parts below
    coordinator.py  takes part in decisions about layouts
    layouts.py      the next layout after the current one
    election.py     a proposal for the next layout
    ballots.py      the answers of a voter, and its memory
    replica.py      the keys of this keeper, as leader or follower
    shard.py        all keys, and their position in the log
    leader.py       the leader: it informs its followers, and waits for them
    forwarder.py    forwards requests of this keeper's clients to the leader
    sessions.py     requests of clients that are connected to other keepers, their *gateways*
    slots.py        the hash slots of keys

This package is pure: its input is messages, the time and requests, its output messages and answers.
`meshflow/keyspace/keeper.py` is the shell.

Guarantees, as long as no more hosts die at the same time than there are followers:
1. Answered writes are not lost. If an answer depends on a change, it is sent after all holders have this change.
2. A request is executed once, even if the leader dies before the client, which is connected to another keeper, has
   received the answer.
3. Elements that were removed for a client are put back if the client is gone and has not received them.
4. A side without the majority of the hosts refuses all requests as soon as it has noticed this.
"""
