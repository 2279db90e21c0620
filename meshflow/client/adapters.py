"""Shared code of the adapters for other libraries."""

from collections.abc import Callable
from typing import Any

from meshflow.client.client import Client
from meshflow.moved import stored_as
from meshflow.protocol.member import Member


@stored_as("meshflow.client.adapters", "Kind")
class NamedFunction:
    """A function for one kind of work, with its own name. By this name, the mesh learns the usual duration, and
    combines short calls of one kind. With the same name for all kinds, long calls would sometimes wait behind each
    other."""

    copies_generators = True
    """Libraries rely on this for random generators in arguments: a dask array has the same numbers each time."""

    def __init__(self, function: Callable[..., Any], name: str) -> None:
        self._function = function
        self.__name__ = name

    def __call__(self, *arguments: Any) -> Any:
        return self._function(*arguments)


def slot_count(client: Client, queue: str) -> int:
    """The number of calls of this queue that the mesh runs at the same time; 0 while no node serves the queue.

    Raises:
        NoMesh: no node answers.
    """
    return sum(member.slots for member in serving_members(client, queue))


def serving_members(client: Client, queue: str) -> list[Member]:
    """The nodes that serve a queue. Raises as `slot_count`."""
    return [each.member for each in client.nodes() if each.state == "alive" and queue in each.member.queues]
