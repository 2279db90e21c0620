"""The connections of one client, which any thread may use.

The thread that has created the client has its own connection, and so has each thread that receives events. The others
share a few: one for each would be thousands of descriptors for some hundred threads.
"""

import threading
from collections.abc import Callable
from contextlib import suppress
from threading import Semaphore
from typing import TYPE_CHECKING, Any, cast

from meshflow.errors import UsageError
from meshflow.ids import RunId
from meshflow.protocol.records import RunRecord
from meshflow.session.connection.mesh import Mesh, NoMesh

if TYPE_CHECKING:
    from concurrent.futures import Future

    from meshflow.session.connection.loop import ClientLoop
    from meshflow.session.connection.waiters import OnPending

_MAX_COUNT = 8
"""The maximum number of shared connections. The store combines requests from several of them."""


class Connections:
    """The connections to the mesh of `first`, which belongs to the current thread. Their methods block."""

    def __init__(self, first: Mesh) -> None:
        self.first = first
        self.shared = cast(Mesh, SharedMesh(first))
        """A connection for requests that any thread may use. It receives no events."""
        self.is_closed = False
        self._own = {threading.get_ident(): first}
        self._loop: ClientLoop | None = None
        self._lock = threading.Lock()

    def current(self) -> Mesh:
        """The connection for the requests of this thread.

        Raises:
            UsageError: the client was closed.
        """
        if self.is_closed:
            raise UsageError("this client was closed; make a new one, and use it within its `with` block")
        return self._own.get(threading.get_ident(), self.shared)

    def dedicated(self) -> Mesh:
        """The connection on which this thread can receive events. Raises as `current`."""
        if self.current() is self.shared:
            self._own[threading.get_ident()] = self.first.clone()
        return self.current()

    def clone(self) -> Mesh:
        """A new connection, which the caller must close. Raises as `current`."""
        return self.current().clone()

    def loop(self) -> "ClientLoop":
        """The loop that makes calls, and waits for runs on behalf of threads. It is started if necessary.

        Raises:
            NoMesh: no node answers.
        """
        with self._lock:
            if self._loop is None:
                self._loop = self.current().start_loop()
            return self._loop

    def wait_in_loop(self, run: RunId, on_pending: "OnPending | None" = None) -> "Future[RunRecord] | None":
        """The record of a run as soon as it has ended, for threads without their own connection. None: this thread must
        subscribe itself."""
        if self.current() is self.shared:
            with suppress(NoMesh):  # Subscriptions wait until there is a node again.
                return self.loop().wait(run, on_pending)
        return None

    def close(self) -> None:
        """Close the loop and all connections."""
        self.is_closed = True
        if self._loop is not None:
            self._loop.close()
        self.shared.close()
        for mesh in list(self._own.values()):
            mesh.close()
        self.first.end()


class SharedMesh:
    """Has the methods of a `Mesh`. Each call uses a free connection; if there is none, the thread waits for one."""

    def __init__(self, mesh: Mesh) -> None:
        self.now, self.sleep = mesh.now, mesh.sleep
        self.route = mesh.route
        self._mesh = mesh
        self._capacity = Semaphore(_MAX_COUNT)
        self._free: list[Mesh] = []
        """The last one is used first. So there are never more connections than simultaneous requests."""
        self._is_closed = False

    def __getattr__(self, name: str) -> Callable[..., Any]:
        def call(*arguments: Any, **keywords: Any) -> Any:
            with self._capacity:
                try:
                    mesh = self._free.pop()
                except IndexError:
                    mesh = self._mesh.clone()
                try:
                    return getattr(mesh, name)(*arguments, **keywords)
                finally:
                    if self._is_closed:
                        mesh.close()
                    self._free.append(mesh)

        return call

    def close(self) -> None:
        """Close all connections. Those in use are closed as soon as they are free."""
        self._is_closed = True
        with suppress(IndexError):
            while True:
                self._free.pop().close()
