"""The settings that a node passes to the keeper that it starts."""

from meshflow.protocol.member import Gateway
from meshflow.protocol.structs import Struct


class RedisOptions(Struct):
    """The options of a node for the keyspace: its part, and the allowed clients."""

    port: int = 0
    """The port for clients; 0: only tasks of this node can connect."""
    bind: str = ""
    """The host to listen on; empty: loopback."""
    password: str = ""
    copies: int = 1
    """The number of further copies of each key."""
    max_memory_bytes: int = 0
    policy: str = "noeviction"
    save_s: int = 60


class KeeperOptions(Struct):
    """The options of a keeper. They contain passwords, so they are sent through a pipe. Command line arguments could be
    read by all users of the host."""

    name: str
    """The name of the node."""
    mesh: str
    seeds: tuple[str, ...]
    bind: str
    """The host on which other keepers reach this one."""
    preset: str
    """The preset of the membership."""
    advertise: str = ""
    key_file: str = ""
    store_url: str = ""
    is_borrowing: bool = False
    """Whether the store belongs to another host."""
    listener: int = -1
    """The descriptor of the socket to which programs of this user connect."""
    host: str = ""
    """The address for all other connections; empty: there is none."""
    redis: RedisOptions = RedisOptions()
    lifetime_s: int = 0
    """That of its node. The keeper of a guest only forwards requests."""
    via: tuple[Gateway, ...] = ()
    """If its node has a gateway: that of `Member`, which begins with the node. Such a keeper only forwards too."""
