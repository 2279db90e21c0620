"""Channels: their subscribers and their messages."""

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING

from meshflow.keyspace.glob import matcher
from meshflow.keyspace.replies import Push
from meshflow.keyspace.resp import write

if TYPE_CHECKING:
    from meshflow.keyspace.client import Client

Listeners = dict[bytes, dict["Client", None]]


class Channels:
    """Subscriptions by channel and by pattern."""

    def __init__(self, with_output: dict["Client", None]) -> None:
        self.by_name: Listeners = {}
        self.by_pattern: Listeners = {}
        self.by_shard: Listeners = {}
        """The channels of SSUBSCRIBE. Their names are independent of other channels."""
        self._with_output = with_output
        """The clients with new output."""
        self.published: list[tuple[bytes, bytes, bool]] = []
        """The messages that were published here: channel, message, and whether it is a channel of SSUBSCRIBE. The code
        that sends them to other keepers empties this list."""

        self.on_listening: Callable[[bytes], None] | None = None
        """This function is called with each channel and pattern to which a client newly subscribes."""

    def publish(self, channel: bytes, message: bytes, *, is_shard: bool = False) -> int:
        """Send a message to all clients that listen to `channel`. Returns the number of deliveries at this keeper."""
        self.published.append((channel, message, is_shard))
        return self.deliver(channel, message, is_shard=is_shard)

    def deliver(self, channel: bytes, message: bytes, *, is_shard: bool = False) -> int:
        """The same for messages that were published at other nodes."""
        if is_shard:
            return self._push(self.by_shard.get(channel, ()), Push([b"smessage", channel, message]))
        count = self._push(self.by_name.get(channel, ()), Push([b"message", channel, message]))
        for pattern, clients in self.by_pattern.items():
            if matcher(pattern)(channel):
                count += self._push(clients, Push([b"pmessage", pattern, channel, message]))
        return count

    def unsubscribe_all(self, client: "Client") -> None:
        """End all subscriptions of `client`."""
        for listeners, subscriptions in (
            (self.by_name, client.channels),
            (self.by_pattern, client.patterns),
            (self.by_shard, client.shard_channels),
        ):
            for channel in list(subscriptions):
                remove(listeners, subscriptions, channel, client)

    def _push(self, clients: Iterable["Client"], message: Push) -> int:
        encoded: dict[int, bytes] = {}
        count = 0
        for count, client in enumerate(clients, 1):  # noqa: B007
            if client.protocol not in encoded:
                encoded[client.protocol] = write(message, client.protocol)
            client.output.append(encoded[client.protocol])
            self._with_output[client] = None
        return count


def add(listeners: Listeners, subscriptions: dict[bytes, None], channel: bytes, client: "Client") -> None:
    """Subscribe `client` to `channel`. `subscriptions` contains all its subscriptions of the same kind."""
    listeners.setdefault(channel, {})[client] = None
    subscriptions[channel] = None


def remove(listeners: Listeners, subscriptions: dict[bytes, None], channel: bytes, client: "Client") -> None:
    """End the subscription of `client` to `channel`, if there is one."""
    if channel in subscriptions:
        del subscriptions[channel]
        del listeners[channel][client]
        if not listeners[channel]:
            del listeners[channel]
