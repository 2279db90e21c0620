"""Meshes on this machine that last as long as a block of code or a program, and clients of whatever mesh there is."""

import atexit
import os
import sys
import threading
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from typing import TYPE_CHECKING, NoReturn

from meshflow.client.client import Client, given_config
from meshflow.client.private_mesh import NodePlan, PrivateMesh
from meshflow.config.config import Config
from meshflow.errors import UsageError
from meshflow.session.connection.mesh import NoMesh
from meshflow.session.runs.session import find_shared_client, shared_clients

DEFAULT_QUEUES = ("workflow", "dag", "task")

_lock = threading.RLock()
_shared: dict[tuple[int, str | None], tuple[Client, ExitStack]] = {}
"""The clients of `shared_client`, with the keys of `session.shared_clients`, and the stacks that close them and their
meshes."""


def local(
    slots: int | None = None, *, queues: Sequence[str] = DEFAULT_QUEUES, config: Config | None = None
) -> "LocalMesh":
    """Start a node on this machine that ends with the block and leaves no files. Calls can import everything that this
    program can import.

        with meshflow.local() as client:
            print(client.gather(client.map(len, ["a", "bc"])))

    `slots` is the number of calls and tasks at the same time; None: one for each core. `queues` are the queues that the
    node serves. `config` contains the folders of workflows and libraries; None: as for the command line.

    Raises:
        UsageError: `slots`, `queues` or `config` is not valid.
    """
    if slots is not None and not (isinstance(slots, int) and slots > 0):
        raise UsageError(f"slots must be a whole number above 0, or None for one for each core, not {slots!r}")
    if isinstance(queues, str) or not queues or not all(isinstance(name, str) and name for name in queues):
        raise UsageError(f"queues must be a list of names, such as ['task', 'gpu'], not {queues!r}")
    return LocalMesh(given_config(config), NodePlan("local", tuple(queues), slots or 0))


class LocalMesh:
    """A mesh of one node for a `with` block. The block gets a client of the mesh."""

    def __init__(self, config: Config, plan: NodePlan) -> None:
        self._config = config
        self._plan = plan
        self._opened = ExitStack()

    def __enter__(self) -> Client:
        """Raises:
        NodeDidNotStart: the node ended at once, or was not ready in time; the text contains its output.
        """
        libraries = [os.path.abspath(folder) for folder in sys.path if os.path.isdir(folder or os.curdir)]
        with ExitStack() as opened:
            mesh = opened.enter_context(PrivateMesh(self._config, [self._plan], libraries))
            client = opened.enter_context(Client(self._config, mesh=mesh.connect()))
            self._opened = opened.pop_all()
        return client

    def __exit__(self, *exception: object) -> None:
        self._opened.close()

    if not TYPE_CHECKING:  # For mypy, this attribute does not exist.

        def __getattr__(self, name: str) -> NoReturn:
            raise AttributeError(
                f"meshflow.local() has no {name!r} before its mesh is started; write: with meshflow.local() as client: "
                f"client.{name}...      or, where no block lasts, as in a notebook: client = meshflow.shared_client()"
            )


def shared_client(connect: str | None = None) -> Client:
    """A client that exists as long as the program, for notebooks and libraries. Each call returns the same one, unless
    it was closed.

    It is connected to the node at `connect` (`host:port`). With None, it uses the mesh that the configuration names, or
    that runs on this host. If there is none, it starts a local mesh, which ends with the program.

    Raises:
        NoMesh: no node answers at `connect`, or at the address of the configuration.
        WrongKey: a node is there, but refuses the key of this client.
        NodeDidNotStart: the local mesh could not be started.
    """
    key = (os.getpid(), connect)
    with _lock:
        if key in _shared and _shared[key][0].is_closed:
            _shared.pop(key)[1].close()
        if key not in _shared:
            opened = ExitStack()
            client, _ = open_client(opened, connect)
            _shared[key] = client, opened
            shared_clients[key] = client
            atexit.register(_close, key[0], opened)
        return _shared[key][0]


def open_client(
    opened: ExitStack, connect: str | None, *, slots: int | None = None, queues: Sequence[str] = DEFAULT_QUEUES
) -> tuple[Client, bool]:
    """A client of the requested mesh, and whether this is a new local mesh. The mesh is that of the node at `connect`,
    or else the one that the configuration names or that runs on this host. Only if there is none, a local mesh is
    started. A mesh from `shared_client` counts as running if it has these slots and queues. `opened` closes the client.

    Raises:
        NoMesh: a mesh was named, and does not answer: work that was meant for it must not begin here.
        WrongKey: one is there and refuses the key of this client.
        NodeDidNotStart: as `local`.
    """
    config = Config.from_file(None, strict=False)
    try:
        return opened.enter_context(Client(config, connect)), False
    except NoMesh:
        if connect or config.settings.mesh.connect or config.settings.mesh.join:
            raise
    if (shared_clients := find_shared_client(connect)) is not None:
        serving = [member.slots for member in shared_clients.mesh.living() if set(queues) <= {*member.queues}]
        if sum(serving) >= (slots or 1):
            with suppress(NoMesh):  # This mesh has ended.
                return opened.enter_context(Client(config, mesh=shared_clients.mesh.clone())), False
    return opened.enter_context(local(slots, queues=queues, config=config)), True


def _close(process_id: int, opened: ExitStack) -> None:
    if process_id == os.getpid():  # A fork inherits the registration, but must not close the mesh.
        opened.close()
