"""Channels: a message reaches all subscribers of this moment, and nobody else."""

from meshflow.keyspace.channels import Listeners, add, remove
from meshflow.keyspace.client import Client
from meshflow.keyspace.glob import matcher
from meshflow.keyspace.replies import Push, Reply, Several
from meshflow.keyspace.table import ALL, FIRST, NO_KEYS, command


def _subscriptions(client: Client, word: bytes) -> tuple[Listeners, dict[bytes, None]]:
    """The subscriptions of all clients, and of this one, of the kind that the command `word` makes."""
    channels = client.engine.channels
    return {
        b"subscribe": (channels.by_name, client.channels),
        b"psubscribe": (channels.by_pattern, client.patterns),
        b"ssubscribe": (channels.by_shard, client.shard_channels),
    }[word]


@command("SUBSCRIBE", "pubsub noscript", NO_KEYS, word=b"subscribe")
@command("PSUBSCRIBE", "pubsub noscript", NO_KEYS, word=b"psubscribe")
@command("SSUBSCRIBE", "pubsub noscript", ALL, word=b"ssubscribe")
def subscribe(client: Client, first: bytes, *more: bytes, word: bytes) -> Reply:
    listeners, own = _subscriptions(client, word)
    replies = []
    for channel in (first, *more):
        add(listeners, own, channel, client)
        if client.engine.channels.on_listening is not None:
            client.engine.channels.on_listening(channel)
        replies.append(Push([word, channel, _count(client, word)]))
    client.guard()
    return Several(replies)


@command("UNSUBSCRIBE", "pubsub noscript", NO_KEYS, word=b"subscribe")
@command("PUNSUBSCRIBE", "pubsub noscript", NO_KEYS, word=b"psubscribe")
@command("SUNSUBSCRIBE", "pubsub noscript", ALL, word=b"ssubscribe")
def unsubscribe(client: Client, *channels: bytes, word: bytes) -> Reply:
    """End the subscriptions to `channels`, or to all if there are none in the request."""
    listeners, own = _subscriptions(client, word)
    answer = word.replace(b"sub", b"unsub")
    replies = []
    for channel in channels or list(own):
        remove(listeners, own, channel, client)
        replies.append(Push([answer, channel, _count(client, word)]))
    client.guard()
    return Several(replies or [Push([answer, None, _count(client, word)])])


def _count(client: Client, word: bytes) -> int:
    return len(client.shard_channels) if word == b"ssubscribe" else len(client.channels) + len(client.patterns)


@command("PUBLISH", "pubsub fast", NO_KEYS, is_shard=False)
@command("SPUBLISH", "pubsub fast", FIRST, is_shard=True)
def publish(client: Client, channel: bytes, message: bytes, *, is_shard: bool) -> Reply:
    return client.engine.channels.publish(channel, message, is_shard=is_shard)


@command("PUBSUB CHANNELS", "pubsub", NO_KEYS)
def pubsub_channels(client: Client, pattern: bytes = b"*") -> Reply:
    matches = matcher(pattern)
    return [channel for channel in client.engine.channels.by_name if matches(channel)]


@command("PUBSUB SHARDCHANNELS", "pubsub", NO_KEYS)
def pubsub_shardchannels(client: Client, pattern: bytes = b"*") -> Reply:
    matches = matcher(pattern)
    return [channel for channel in client.engine.channels.by_shard if matches(channel)]


@command("PUBSUB NUMSUB", "pubsub", NO_KEYS)
def pubsub_numsub(client: Client, *channels: bytes) -> Reply:
    return [each for channel in channels for each in (channel, len(client.engine.channels.by_name.get(channel, ())))]


@command("PUBSUB SHARDNUMSUB", "pubsub", NO_KEYS)
def pubsub_shardnumsub(client: Client, *channels: bytes) -> Reply:
    return [each for channel in channels for each in (channel, len(client.engine.channels.by_shard.get(channel, ())))]


@command("PUBSUB NUMPAT", "pubsub", NO_KEYS)
def pubsub_numpat(client: Client) -> Reply:
    return len(client.engine.channels.by_pattern)
