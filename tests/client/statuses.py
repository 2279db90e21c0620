"""The answer of a node that only says who it is."""

from meshflow.protocol.client_messages import NodeStatus


def bare_status(member, number=0):
    return NodeStatus(number, member, "test", (), {}, (), (member,), 0, 0.0)
