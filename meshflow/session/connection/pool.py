"""The mesh as threads of a program share it that have no connection to themselves.

One for each thread would be thousands of descriptors for some hundred threads.
"""

from collections.abc import Callable
from contextlib import suppress
from threading import Semaphore
from typing import Any

from meshflow.session.connection.mesh import Mesh

_MAX_COUNT = 8
"""The maximum number of connections. The store combines requests from several of them."""


class SharedMesh:
    """Has the methods of a `Mesh`. Each call uses a free connection; if there is none, the thread waits for one."""

    def __init__(self, mesh: Mesh) -> None:
        self.now, self.sleep = mesh.now, mesh.sleep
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
