"""Channels: a message reaches all subscribers of this moment, and nobody else."""

from collections.abc import Sequence
from typing import NamedTuple

from meshflow.keyspace.channels import Listeners, add, remove
from meshflow.keyspace.client import Client
from meshflow.keyspace.glob import matcher
from meshflow.keyspace.replies import Push, Reply, Several
from meshflow.keyspace.table import ALL, FIRST, NO_KEYS, command


class Kind(NamedTuple):
    """One of the three kinds of subscriptions."""

    word: bytes
    """The first word of an answer, which follows `un` when a subscription ends."""
    listeners: Listeners
    subscriptions: dict[bytes, None]


def _kind(client: Client, word: bytes) -> Kind:
    channels = client.engine.channels
    return {
        b"subscribe": Kind(word, channels.by_name, client.channels),
        b"psubscribe": Kind(word, channels.by_pattern, client.patterns),
        b"ssubscribe": Kind(word, channels.by_shard, client.shard_channels),
    }[word]


def _subscribe(client: Client, word: bytes, channels: Sequence[bytes]) -> Reply:
    kind = _kind(client, word)
    replies = []
    for channel in channels:
        add(kind.listeners, kind.subscriptions, channel, client)
        if client.engine.channels.on_listening is not None:
            client.engine.channels.on_listening(channel)
        replies.append(Push([word, channel, _count(client, word)]))
    client.guard()
    return Several(replies)


def _unsubscribe(client: Client, word: bytes, channels: Sequence[bytes]) -> Reply:
    """End the subscriptions to `channels`, or to all if there are none in the request."""
    kind = _kind(client, word)
    answer = word.replace(b"sub", b"unsub")
    replies = []
    for channel in channels or list(kind.subscriptions):
        remove(kind.listeners, kind.subscriptions, channel, client)
        replies.append(Push([answer, channel, _count(client, word)]))
    client.guard()
    return Several(replies or [Push([answer, None, _count(client, word)])])


def _count(client: Client, word: bytes) -> int:
    return len(client.shard_channels) if word == b"ssubscribe" else len(client.channels) + len(client.patterns)


@command("SUBSCRIBE", "pubsub noscript", NO_KEYS)
def subscribe(client: Client, channel: bytes, *channels: bytes) -> Reply:
    return _subscribe(client, b"subscribe", (channel, *channels))


@command("PSUBSCRIBE", "pubsub noscript", NO_KEYS)
def psubscribe(client: Client, pattern: bytes, *patterns: bytes) -> Reply:
    return _subscribe(client, b"psubscribe", (pattern, *patterns))


@command("SSUBSCRIBE", "pubsub noscript", ALL)
def ssubscribe(client: Client, channel: bytes, *channels: bytes) -> Reply:
    return _subscribe(client, b"ssubscribe", (channel, *channels))


@command("UNSUBSCRIBE", "pubsub noscript", NO_KEYS)
def unsubscribe(client: Client, *channels: bytes) -> Reply:
    return _unsubscribe(client, b"subscribe", channels)


@command("PUNSUBSCRIBE", "pubsub noscript", NO_KEYS)
def punsubscribe(client: Client, *patterns: bytes) -> Reply:
    return _unsubscribe(client, b"psubscribe", patterns)


@command("SUNSUBSCRIBE", "pubsub noscript", ALL)
def sunsubscribe(client: Client, *channels: bytes) -> Reply:
    return _unsubscribe(client, b"ssubscribe", channels)


@command("PUBLISH", "pubsub fast", NO_KEYS)
def publish(client: Client, channel: bytes, message: bytes) -> Reply:
    return client.engine.channels.publish(channel, message)


@command("SPUBLISH", "pubsub fast", FIRST)
def spublish(client: Client, channel: bytes, message: bytes) -> Reply:
    return client.engine.channels.publish_shard(channel, message)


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
