"""Serves the folders of this computer to the runs that need them (`docs/internals/client.md#a-project-on-the-client`).

Invariants:
1. A folder is served only until its runs have ended, or the client is closed.
2. The mesh cannot choose the folder. It is one that this client has submitted, or one that has the token of its run.
"""

import atexit
import logging
import os
import shlex
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING

from meshflow.ids import RunId
from meshflow.passwords import hide_passwords
from meshflow.protocol import wire
from meshflow.protocol.folders import BoundFolder
from meshflow.protocol.graph import WorkflowSpec
from meshflow.protocol.member import HostPath
from meshflow.protocol.records import RunRecord
from meshflow.protocol.requests import GetBlob

if TYPE_CHECKING:
    from meshflow.session.connection.loop import ClientLoop
    from meshflow.session.runs.session import Session

_log = logging.getLogger(__name__)


class OwnFolders:
    """Those of one client, which `connect` has led to its mesh. Any thread may use them."""

    def __init__(self, session: "Session", connect: str) -> None:
        self._program = f"meshflow --connect {shlex.quote(hide_passwords(connect))}" if connect else "meshflow"
        self._session = session
        self._loop: ClientLoop | None = None
        """A loop of its own, because the callbacks of calls may block the other one."""
        self._runs: dict[RunId, tuple[HostPath, ...]] = {}
        self._lock = threading.Lock()

    def is_needed_by(self, run: RunId) -> bool:
        """Whether the run would wait if this client were closed."""
        return run in self._runs

    @contextmanager
    def serving(self, run: RunId, folders: Sequence[BoundFolder]) -> Iterator[None]:
        """Serve those of the folders of a run that this computer has. The block creates the run, whose first steps then
        find the offer."""
        loop = self._offer(run, folders)
        try:
            yield
        except BaseException:
            if loop is not None:
                self.withdraw(run)
            raise
        if loop is not None:
            loop.wait(run).add_done_callback(lambda _: self.withdraw(run))

    def _offer(self, run: RunId, folders: Sequence[BoundFolder]) -> "ClientLoop | None":
        """None: there is nothing new to serve."""
        if not any(each.identity.is_of_client for each in folders):
            return None
        from meshflow.system.folder_identity import is_own_folder  # Few programs need it.

        places = tuple(each.place for each in folders if is_own_folder(each.identity))
        with self._lock:
            if not places or run in self._runs:
                return None
            if self._loop is None:
                self._loop = self._session.mesh.start_loop()
                atexit.register(self.close)
            loop = self._loop
            self._runs[run] = places
        host = self._session.mesh.nearest_host()
        loop.soon(lambda: loop.transfers().offers.add(places, loop.living(), host))
        return loop

    def resume(self, record: RunRecord) -> None:
        """The same for a run that another command has submitted. Only a client without a node can have such a run."""
        if record.state.is_final or record.run in self._runs:
            return
        mesh = self._session.mesh
        if mesh.is_offline or mesh.has_own_node() or not any(map(os.path.isdir, record.folders)):
            return
        with self.serving(record.run, marked_folders(self._session, record.run)):
            pass

    def withdraw(self, run: RunId) -> None:
        """The run has ended, or was not created."""
        loop = self._loop
        places = self._runs.pop(run, None)
        if loop is not None and places is not None:
            loop.soon(lambda: loop.transfers().offers.remove(places))

    def close(self) -> None:
        """Stop serving, and name the runs that must wait for this reason."""
        loop, self._loop = self._loop, None
        if loop is None:
            return
        atexit.unregister(self.close)
        runs, self._runs = self._runs, {}
        loop.close()
        for run in runs:
            _log.warning("the run waits for the files of this computer; to go on: %s logs -f %s", self._program, run)


def marked_folders(session: "Session", run: RunId) -> tuple[BoundFolder, ...]:
    """Those folders of a stored run whose token is on this computer."""
    from meshflow.system.folder_identity import is_marked  # Few programs need it.

    stored = session.ask(GetBlob(run, "workflow"))
    folders = wire.decode(WorkflowSpec, stored).folders if isinstance(stored, bytes) else ()
    return tuple(each for each in folders if is_marked(each.identity))
