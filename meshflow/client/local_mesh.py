"""Meshes on this machine that last as long as a block of code or a program, and clients of whatever mesh there is."""

import atexit
import logging
import os
import sys
import threading
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from typing import TYPE_CHECKING, Self

from meshflow.client.client import Client, given_config
from meshflow.config.amounts import count, memory_bytes, named_amounts, read
from meshflow.config.config import Config
from meshflow.errors import MeshflowError, UsageError
from meshflow.session.connection.mesh import NoMesh
from meshflow.session.runs.session import find_shared_client, shared_clients
from meshflow.system.platforms import require_linux

if TYPE_CHECKING:
    from meshflow.client.private_mesh import NodePlan, PrivateMesh

DEFAULT_QUEUES = ("workflow", "dag", "task")

_LOG = logging.getLogger(__name__)

_lock = threading.RLock()
_shared: dict[tuple[int, str | None], tuple[Client, ExitStack]] = {}
"""The clients of `shared_client`, with the keys of `session.shared_clients`, and the stacks that close them and their
meshes."""


def local(
    slots: int | None = None,
    *,
    queues: Sequence[str] = DEFAULT_QUEUES,
    config: Config | None = None,
    memory: int | str | None = None,
    gpus: int | None = None,
    offers: Mapping[str, int] | None = None,
) -> "LocalClient":
    """A client for a `with` block, which starts a node on this machine. The node ends with the block and leaves no
    files. Calls can import everything that this program can import. Tasks that call tasks clean up first, as after
    `cancel`.

        with meshflow.local() as client:
            print(client.gather(client.map(len, ["a", "bc"])))

    `slots` is the number of calls and tasks at the same time; None: one for each core. `queues` are the queues that the
    node serves. `config` contains the folders of workflows and libraries; None: as for the command line.
    `memory`, `gpus` and `offers` are what the node has for tasks; None: as the settings say, or all that there is.

    Raises:
        UsageError: an argument is not valid.
    """
    require_linux("meshflow.local()")
    from meshflow.client.private_mesh import NodePlan

    if slots is not None and not (isinstance(slots, int) and slots > 0):
        raise UsageError(f"slots must be a whole number above 0, or None for one for each core, not {slots!r}")
    if isinstance(queues, str) or not queues or not all(isinstance(name, str) and name for name in queues):
        raise UsageError(f"queues must be a list of names, such as ['task', 'gpu'], not {queues!r}")
    resources = _resources(memory, gpus, offers)
    return LocalClient(given_config(config), NodePlan("local", tuple(queues), slots or 0, resources=resources))


def _resources(memory: int | str | None, gpus: int | None, offers: Mapping[str, int] | None) -> dict[str, object]:
    size_bytes = None if memory is None else read("memory", memory_bytes, memory)
    gpus = None if gpus is None else read("gpus", count, gpus)
    named = read("offers", named_amounts, {} if offers is None else offers)
    words = [f"{name}={number}" for name, number in named.items()]
    return {"memory": size_bytes, "gpus": gpus, "offers": words}


class LocalClient(Client):
    """What `local` returns: a client whose `with` block starts and ends a mesh of one node."""

    _WHY_UNCONNECTED = (
        "the mesh of meshflow.local() is not started; write: with meshflow.local() as client: client.submit(...)      "
        "or, where no block lasts, as in a notebook: client = meshflow.shared_client()"
    )

    def __init__(self, config: Config, plan: "NodePlan") -> None:
        self.config = config
        self._plan = plan
        self._resources = ExitStack()

    def __repr__(self) -> str:
        return "<Client: not started>" if self._connections is None else super().__repr__()

    def __enter__(self) -> Self:
        """Raises:
        NodeDidNotStart: the node ended at once, or was not ready in time; the text contains its output.
        """
        from meshflow.client.private_mesh import PrivateMesh

        libraries = [os.path.abspath(folder) for folder in sys.path if os.path.isdir(folder or os.curdir)]
        vars(self).pop("_calls", None)  # Those of an earlier block are closed.
        with ExitStack() as resources:
            mesh = resources.enter_context(PrivateMesh(self.config, [self._plan], libraries))
            super().__init__(self.config, mesh=mesh.connect())
            resources.callback(self.close)
            resources.callback(self._clean_up, mesh)
            self._resources = resources.pop_all()
        return self

    def __exit__(self, *exception: object) -> None:
        self._resources.close()

    def _clean_up(self, mesh: "PrivateMesh") -> None:
        from meshflow.client.final_cleanup import clean_up_callers

        with suppress(MeshflowError):  # Without its node, nothing can clean up.
            mesh.check_alive()
            clean_up_callers(self.config, mesh.connect(), "its local mesh was closed", _LOG.warning)


LocalClient.__name__ = "Client"  # In displays and messages, it is a client like any other.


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
            resources = ExitStack()
            client, _ = open_client(resources, connect)
            _shared[key] = client, resources
            shared_clients[key] = client
            atexit.register(_close, key[0], resources)
        return _shared[key][0]


def open_client(
    resources: ExitStack, connect: str | None, *, slots: int | None = None, queues: Sequence[str] = DEFAULT_QUEUES
) -> tuple[Client, bool]:
    """A client of the requested mesh, and whether this is a new local mesh. The mesh is that of the node at `connect`,
    or else the one that the configuration names or that runs on this host. Only if there is none, a local mesh is
    started. A mesh from `shared_client` counts as running if it has these slots and queues. `resources` closes the
    client.

    Raises:
        NoMesh: a mesh was named, and does not answer: work that was meant for it must not begin here.
        WrongKey: one is there and refuses the key of this client.
        NodeDidNotStart: as `local`.
    """
    config = Config.from_file(None, strict=False)
    try:
        return resources.enter_context(Client(config, connect)), False
    except NoMesh:
        if connect or config.settings.mesh.connect or config.settings.mesh.join:
            raise
    if (shared := find_shared_client(connect)) is not None:
        serving = [member.slots for member in shared.mesh.living() if set(queues) <= {*member.queues}]
        if sum(serving) >= (slots or 1):
            with suppress(NoMesh):  # This mesh has ended.
                return resources.enter_context(Client(config, mesh=shared.mesh.clone())), False
    return resources.enter_context(local(slots, queues=queues, config=config)), True


def _close(process_id: int, resources: ExitStack) -> None:
    if process_id == os.getpid():  # A fork inherits the registration, but must not close the mesh.
        resources.close()
