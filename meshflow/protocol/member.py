"""The record of a member as other nodes see it. It is immutable, shared by reference, and replaced as a whole."""

from collections.abc import Iterable, Sequence
from enum import IntEnum
from typing import NamedTuple

from meshflow.ids import NodeId
from meshflow.protocol.links import SlowLink
from meshflow.protocol.replicas import ReplicaOffer
from meshflow.protocol.structs import Struct, replace
from meshflow.version import OLDEST_BUILD

MAX_FURTHER_HOSTS = 7
"""The most further addresses of a member that are announced and tried."""

FIRST_BUILD_WITH_GATEWAYS = 11

MAX_GATEWAYS = 3
"""The most gateways between a member and those that reach each other directly."""

MAX_HOPS = 2 * MAX_GATEWAYS + 2
"""The most nodes that pass a message on: from a client of one leaf up to its root, and from another root down."""

MANAGEMENT_QUEUES = ("workflow", "dag")
"""The default queues of workflow runs and dag runs."""

NO_STORE = "gets no answer from the store"
NO_DISK = "waits for a disk that does not answer"
NO_LINK = "has a link on which large values crawl"
STARVED = "is often stopped, for lack of CPU time or memory"
AILMENTS = {
    NO_STORE: "its way to the store",
    NO_DISK: "its disks and mounts",
    NO_LINK: "its network",
    STARVED: "the load and the free memory of its host",
}
"""The ailments of members, each with the place of its cause."""

SLOW_INPUT = "gets its input too slowly"
"""A further cause of stuck attempts. It is no ailment, because the link of the other side may be the slow one."""


class Status(IntEnum):
    """The believed status of a member. For the same incarnation, the higher one counts (SWIM, section 4.2)."""

    ALIVE = 0
    SUSPECT = 1
    DEAD = 2
    LEFT = 3


class PoolOffer(Struct, tag=86):
    """The nodes that a pool starts when tasks wait for them (`core/pools.py`)."""

    name: str
    queues: tuple[str, ...]
    resources: str
    """What each has, as in `Member`."""
    activity: str
    """What the pool is doing, for people. It follows the pool's name in a sentence."""
    is_paused: bool = False


def is_client_name(host: str) -> bool:
    """A client that serves a folder has a name that begins with `account@host`, which no host can have."""
    return "@" in host


class HostPath(NamedTuple):
    """A folder of a host. Nodes report it as its `str()`."""

    host: str
    path: str

    @property
    def is_of_client(self) -> bool:
        """Whether a client serves the folder (`docs/internals/client.md`)."""
        return is_client_name(self.host)

    @classmethod
    def parse(cls, text: str) -> "HostPath":
        """The inverse of `str()`."""
        path, _, host = text.rpartition(" on ")
        return cls(host, path)

    def contains(self, other: "HostPath") -> bool:
        """Whether the other folder is this one, or below it."""
        return self.host == other.host and f"{other.path}/".startswith(f"{self.path.rstrip('/')}/")

    def __str__(self) -> str:
        return f"{self.path} on {self.host}"


class FolderClaims(NamedTuple):
    """The folders of renamed and replaced hosts that a node serves in their place (`folders.server_of`)."""

    view: str
    """A digest of its kernel and its mount namespace. Nodes with the same view have the same files."""
    names: tuple[str, ...] = ()
    """The present and former names of its host, except those that another host has too."""
    is_only_host: bool = False
    """Whether no other host can join the mesh, so that every other name is a former one."""
    rebound: tuple[HostPath, ...] = ()
    """The folders that users have bound to this host."""
    missing: tuple[HostPath, ...] = ()
    """The folders that it would claim, but does not have."""
    returned: tuple[HostPath, ...] = ()
    """The folders that were `rebound` until their host came back, since the start of the node."""


class Endpoints(NamedTuple):
    """Several addresses, of which a connection uses the first at which `node` answers. `str()` is the main one."""

    node: NodeId | None
    """None: any node."""
    addresses: tuple[str, ...]
    gateways: tuple[str, ...] = ()
    """The addresses of nodes that pass messages on to `node`. They are tried too."""

    def __str__(self) -> str:
        return self.addresses[0]


class Gateway(NamedTuple):
    """A node through which a member is reached (`network/forwarding.py`)."""

    node: NodeId
    addresses: tuple[str, ...]


Destination = str | Endpoints
"""Where to connect to: any node at one address, or a certain node at one of several."""


class Member(Struct, tag=46):
    """One node's record in the view."""

    id: NodeId
    address: str
    """The address of its ROUTER socket, for example `tcp://192.0.2.7:40213`."""
    incarnation: int = 0
    """Only the member itself increases it, to refute a suspicion or to change the fields below."""
    status: Status = Status.ALIVE
    name: str = ""
    host: str = ""
    pid: int = 0
    queues: tuple[str, ...] = ()
    slots: int = 0
    store: str = ""
    """A name of the store that this node uses, without secrets. It is the same for all nodes with this store."""
    has_store: bool = True
    """Whether it has direct access to this store; False: it uses the store through another node."""
    is_draining: bool = False
    """Whether it is draining, and accepts no new jobs and no new runs."""
    is_keeper: bool = False
    """Not a node, but a process that only stores Redis keys (`keyspace/cluster/`)."""
    mesh: str = ""
    """The name of its mesh. Empty: any mesh, as for nodes that do not send this field."""
    build: int = 0
    """The runs that it can manage: see `version.BUILD`."""
    resources: str = ""
    """All that it has (`resources.py`), with the time that it has left. Empty: it gets no jobs with needs."""
    store_generation: int = 0
    """How often its store has moved (`store/location.py`); 0 also if that store has not answered it yet."""
    replica: ReplicaOffer | None = None
    store_id: str = ""
    """The id of the MongoDB database that its URL names, which is the same under all names. Empty: unknown."""
    lifetime_s: int = 0
    """The time that it had at its start, if it is a guest (`core/lifetime.py`); 0: it is permanent."""
    pools: tuple[PoolOffer, ...] = ()
    """Those whose jobs it submits."""
    further_hosts: tuple[str, ...] = ()
    """The other numeric addresses of its host, if it listens on all interfaces. The port is that of `address`."""
    software: str = ""
    """A digest of the packages that it had at its start (`software.py`)."""
    ailment: str = ""
    """What keeps it from working, for people; it follows its name in a sentence. Empty: it is well."""
    limits: tuple[str, ...] = ()
    """The limits of the mesh for which it gets permits, each as in `Limit.text`."""
    notifies: bool = False
    """Whether the node has recipients for notifications about the mesh (`core/mesh_health.py`)."""
    folder_claims: FolderClaims | None = None
    """None: it serves only the very folders to which runs were bound."""
    notified_states: tuple[str, ...] = ()
    """The states of runs, including `waiting`, for which the node has recipients (`core/notice_relay.py`)."""
    python: str = ""
    """The minor version of its Python: `3.11`. Empty: unknown."""
    client_folders: tuple[HostPath, ...] = ()
    """The folders that clients serve through this node (`node/client_folders.py`)."""
    via: tuple[Gateway, ...] = ()
    """If others cannot connect to it: its gateway, then the gateway of that one, and so on."""
    disk_groups: tuple[str, ...] = ()
    """Members without a common group write to different disks (`system/shared_disks.py`). Empty: unknown."""
    link: SlowLink | None = None
    """None: it is near the store, as far as it knows."""

    @property
    def addresses(self) -> tuple[str, ...]:
        """Its main address, and then the further ones."""
        port = self.address.rpartition(":")[2]
        hosts = (f"[{host}]" if ":" in host else host for host in self.further_hosts[:MAX_FURTHER_HOSTS])
        return (self.address, *(f"tcp://{host}:{port}" for host in hosts))

    @property
    def destination(self) -> Destination:
        """Where others connect to."""
        if self.via:
            gateways = [address for gateway in self.via for address in gateway.addresses]
            return Endpoints(self.id, self.addresses, (*dict.fromkeys(gateways),))
        return Endpoints(self.id, self.addresses) if self.further_hosts else self.address

    def destination_from(self, entry: str) -> Destination:
        """The same for somebody who reaches only the node at the address `entry`; empty: it reaches all."""
        return Endpoints(self.id, (entry,), (entry,)) if entry else self.destination

    @property
    def as_gateway(self) -> tuple[Gateway, ...]:
        """The `via` of a member that has this one as its gateway."""
        return (Gateway(self.id, self.addresses), *self.via)

    @property
    def node_name(self) -> str:
        """Its name; for a keeper, that of its node."""
        return self.name.removesuffix(keeper_name("")) if self.is_keeper else self.name

    @property
    def is_guest(self) -> bool:
        """Whether it will end soon, and so must own nothing that others need."""
        return self.lifetime_s > 0

    @property
    def is_outdated(self) -> bool:
        """Whether it is a node that is too old to work with this version."""
        return self.build < OLDEST_BUILD and not self.is_keeper

    @property
    def is_staying(self) -> bool:
        """Whether it has no plan to end."""
        return not self.is_draining and not self.is_guest

    @property
    def may_own(self) -> bool:
        """Whether it takes on runs and schedules."""
        return self.is_staying and not self.via

    @property
    def pool_queues(self) -> list[str]:
        """The queues for which its pools start nodes."""
        return [queue for pool in self.pools if not pool.is_paused for queue in pool.queues]

    def is_behind(self, node: NodeId) -> bool:
        """Whether its messages pass this node, as one of its gateways."""
        return any(gateway.node == node for gateway in self.via)

    def is_foreign_to(self, mesh: str) -> bool:
        """Whether it belongs to a different mesh."""
        return bool(self.mesh and mesh) and self.mesh != mesh


def with_fallback_queues(living: Sequence[Member]) -> Sequence[Member]:
    """The members as managers of runs: while no node serves one of the `MANAGEMENT_QUEUES`, every permanent node gets
    this queue. Managing a run takes no slot, so a mesh needs no node for that alone."""
    able = [each for each in living if each.may_own and not each.is_keeper]
    unserved = [queue for queue in MANAGEMENT_QUEUES if not any(queue in each.queues for each in able)]
    if not unserved:
        return living
    fallbacks = {each.id: replace(each, queues=(*each.queues, *unserved)) for each in able}
    return [fallbacks.get(each.id, each) for each in living]


def may_share_disks(one: Member, other: Member) -> bool:
    """Whether a path may lead to the same file for both."""
    if one.host == other.host or not one.disk_groups or not other.disk_groups:
        return True
    return any(group in other.disk_groups for group in one.disk_groups)


def keeper_name(node: str) -> str:
    """The name of a node's keeper."""
    return f"{node}-redis"


def upgrade_steps(members: Iterable[Member]) -> str:
    """The sentence that refuses the outdated ones of the living members; empty: there are none."""
    names = sorted(
        {f"{each.name} on {each.host}" for each in members if each.is_outdated and each.status < Status.DEAD}
    )
    return ", ".join(names) and (
        f"nodes of an older MeshFlow cannot work with this version ({', '.join(names)}); stop them all (meshflow stop "
        "NODE, or meshflow down), upgrade MeshFlow there, and start them again; stores and programs keep working"
    )


def common_ailment(members: Sequence[Member]) -> str:
    """The ailment that most of them have, whose cause is none of their hosts; empty: there is none."""
    ailments = [each.ailment for each in members if each.ailment]
    return next((each for each in dict.fromkeys(ailments) if 2 * ailments.count(each) > len(members)), "")
