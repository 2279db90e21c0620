"""What `meshflow doctor` asks an *inspector*, a process on the host that it checks, and what this answers.

The inspector reads a line of JSON for each request, and writes one for its answer. First it describes its host, and
leaves a *mark* in each folder. When all inspectors have done so, it tries to reach the others, and looks for their
marks. At the end of its input it removes its own. A node passes these lines on without reading them.

A retry sends only `AskChanges`, as often as it needs.
"""

from enum import Enum

from meshflow.protocol.dependencies import Dependency
from meshflow.protocol.folders import FolderIdentity
from meshflow.protocol.structs import Struct, field

CHANGES_SIGN = b"?"
"""It precedes the JSON of `AskChanges`."""


class AskFacts(Struct):
    """The first request. Answered by Facts."""

    mesh: str
    folders: tuple[str, ...] = ()
    modules: tuple[str, ...] = ()
    address: str = ""
    """The address that the node announces."""
    toward: tuple[str, ...] | None = None
    """For a host without a node: listen as a node would that joins these addresses. None: do not listen."""


class Disk(Struct):
    """The place of a folder, which need not exist yet."""

    path: str
    free_bytes: int = 0
    network: str = ""
    """The kind of its network file system; empty: it is local."""
    is_in_memory: bool = False
    problem: str = ""


class Folder(Struct):
    """A folder that should be shared."""

    mark: str = ""
    """The path of the file that the inspector has left there; empty: it may not write."""
    problem: str = ""
    """Why it cannot even be read."""
    exists: bool = True
    identity: FolderIdentity | None = None
    """With `mark` as its marker. None: there is no mark."""


class Gpus(Struct):
    """What the driver says."""

    count: int | None = None
    """None: the driver was not asked, or has failed."""
    unknown: tuple[str, ...] = ()
    """The entries of `CUDA_VISIBLE_DEVICES` that it does not list."""
    problem: str = ""


class Software(Struct):
    """What a Python process has."""

    version: str
    """That of MeshFlow."""
    python: str
    """The minor version: `3.12`."""
    executable: str
    packages: dict[str, str] = field(default_factory=dict)
    """`{distribution: version}`."""
    missing: tuple[str, ...] = ()
    """Those of `AskFacts.modules` that cannot be found."""


class Facts(Struct):
    """What an inspector sees on its host."""

    host: str
    software: Software
    state: Disk
    temporary: Disk
    gpus: Gpus = Gpus()
    folders: dict[str, Folder] = field(default_factory=dict)
    address: str = ""
    """Where it listens; empty: it was not asked to, or has only loopback."""
    has_address: bool = True
    """Whether `AskFacts.address` is one of this host."""
    dies_with_tasks: bool = False
    """Whether the kernel kills all processes here if one runs out of memory."""


class Target(Struct):
    """A node or an inspector, to which others should be able to connect."""

    id: str
    address: str
    is_node: bool = True
    has_test_value: bool = False
    """Whether it offers `TEST_VALUE`."""
    replica_port: int = 0
    further: tuple[str, ...] = ()
    """Its other addresses. One that works is enough."""


class AskContacts(Struct):
    """The second request. Answered by Contacts."""

    targets: tuple[Target, ...]
    marks: tuple[str, ...]
    identities: dict[str, FolderIdentity] = field(default_factory=dict)
    """By their marks. For the other marks, it only counts whether they exist."""


class Port(Enum):
    """The ports of a target."""

    NODE = "node"
    VALUES = "values"
    REPLICA = "replica"


class Cause(Enum):
    """Why a port is of no use."""

    CLOSED = "closed"
    UNKNOWN_NAME = "unknown_name"
    SILENT = "silent"
    """It accepts the connection, but nothing answers."""
    STRANGER = "stranger"
    """Another node or program answers."""


class Failure(Struct):
    """A connection that has failed."""

    target: str
    port: Port
    cause: Cause
    detail: str = ""


class Contacts(Struct):
    """What an inspector has seen of the others."""

    failures: tuple[Failure, ...]
    marks: tuple[str, ...]
    """Those that it has found."""
    began_at: float
    ended_at: float
    """The wall clock of its host."""
    chosen: dict[str, str] = field(default_factory=dict)
    """`{id: address}`: at which of their addresses it has tried the targets that have several."""


class AskChanges(Struct):
    """Look at these files, variables, packages and programs as a task would. Answered by Changes."""

    used: tuple[Dependency, ...]


class Changes(Struct):
    """For each of them its state, or for a version both for people. None: it is as it was recorded."""

    states: tuple[str | None, ...]
