"""Opens and completes the history in the private node of a command."""

import json
import os
import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING

from meshflow.config.config import Config
from meshflow.node.store_locator import GivenStore
from meshflow.protocol import catalog
from meshflow.protocol.requests import RemoveNodes
from meshflow.protocol.resources import size_text
from meshflow.session.history import bound
from meshflow.session.history.command_store import CommandStore
from meshflow.session.history.history_file import HistoryFile
from meshflow.session.history.interrupted import end_runs, end_runs_of_dead_commands
from meshflow.session.history.locks import CommandLocks
from meshflow.session.history.overflow import OverflowStore
from meshflow.session.history.place import CannotKeep, Place
from meshflow.store.base import BUSY_S, Store
from meshflow.store.open import is_mongo, open_store, sqlite_path
from meshflow.store.sqlite import SqliteStore
from meshflow.store.value_files import RESERVED_BYTES, ValueFiles

if TYPE_CHECKING:
    from meshflow.session.history.mirror import MirroredStore

_CLEAN_EVERY_S, _CLEAN_LIMIT_S = 3600.0, 1.0

_REMOTE_ANSWER_S = 3.0
"""A run does not wait longer for a server, whatever timeout the settings give."""


class Recorder:
    """The history of one command. `options` are the folder, queues, slots and resources of its node.

    Raises:
        MeshflowError, OSError: the store cannot be written.
    """

    def __init__(self, place: Place, options: list[object]) -> None:
        self._place = place
        self.node_lock = place.command_locks.node_file
        self._path = sqlite_path(place.url, None) if place.url and not is_mongo(place.url) else None
        with ExitStack() as opened:
            opened.enter_context(place.command_locks.hold_as_node())
            self._store = _open_remote(place) if self._path is None else HistoryFile(self._path)
            _check_writing(self._store, _REMOTE_ANSWER_S if self._path is None else BUSY_S)
            opened.callback(self._store.close)
            if self._path is not None and shutil.disk_usage(self._path).free < RESERVED_BYTES:
                raise CannotKeep(f"the disk of {self._path} is nearly full")
            self._opened = opened.pop_all()
        self._fallback = _with_fallback(self._store, self._path, Path(place.temporary_folder))
        self._fallback.on_move = place.command_locks.note_moved
        self._view = CommandStore(
            self._fallback,
            place.command,
            json.dumps([*options, place.output_file]).encode(),
            os.getcwd(),
        )
        files = None if self._path is None else ValueFiles(self._path)
        self.for_node = GivenStore(self._view, files, is_mongo(place.url))

    def gaps(self) -> str:
        """A note about what the history lacks; empty: nothing."""
        cause = f"the disk of {self._path} had no room"
        if self._fallback.was_unavailable:
            cause = f"the store {self._path or 'of your mesh'} was unavailable"
        if self._fallback.has_moved:
            return f"{cause}, so this run is not kept, and cannot be retried"
        if self._fallback.lacks_values:
            return f"{cause}, so this run is kept without some large results; a retry would compute them again"
        return ""

    def finish(self) -> str:
        """End the runs that the stopped node has left open, remove those that have gone on elsewhere, and apply the
        bounds. Returns a note for the user, or an empty text. Raises as the store."""
        place, store, folder = self._place, self._store, Path(self._place.locks)
        with self._view.in_use, self._opened:
            end_runs(store, place.command, time.time())
            if self._view.node_entries:
                store.perform([*map(catalog.remove, self._view.node_entries)])
            if self._fallback.has_moved:
                bound.remove_runs_of(store, place.command)
            place.command_locks.remove()
            bound.note_cached(store, place.command, self._view.cached)
            end_runs_of_dead_commands(store, folder, wait_s=0.0)
            living = {place.command, *(each.id for each in CommandLocks.all_in(folder) if not each.has_ended(0.0))}
            own_bytes = bound.trim(store, place.max_runs, place.max_bytes, living, self._view.used)[place.command]
            if self._path is not None and _is_due(folder / "last.cleaning"):
                bound.remove_unused(store, _CLEAN_LIMIT_S)
        if not 0 < place.max_bytes < own_bytes:
            return ""
        return (
            f"this run and its cache take {size_text(own_bytes)}, and the history holds {size_text(place.max_bytes)}, "
            "so a later run will remove them; to keep them, raise the setting history.size"
        )


def _with_fallback(history: Store, path: Path | None, folder: Path) -> "OverflowStore | MirroredStore":
    """The history, with a temporary store in `folder` for the time when it fails."""
    if path is not None:
        return OverflowStore(history, path, folder)
    from meshflow.session.history.mirror import MirroredStore  # It imports the client.

    return MirroredStore(history, SqliteStore(folder / "mirror.sqlite"))


def _open_remote(place: Place) -> Store:
    if place.url:
        return open_store(place.url)
    from meshflow.session.connection.connect import open_mesh

    config = Config()
    config.load_from_dict({"mesh": place.mesh})
    others = {name: value for name, value in os.environ.items() if not name.startswith("MESHFLOW_")}
    return open_mesh(config.settings, environ=others | place.environ)


def _check_writing(store: Store, limit_s: float) -> None:
    """Send a write that changes nothing. A store that does not answer in time is left to the thread."""
    thread = ThreadPoolExecutor(1)
    try:
        thread.submit(store.perform, [RemoveNodes(before=0.0)]).result(limit_s)
    except TimeoutError:
        raise CannotKeep(f"the store of your mesh has not answered within {limit_s:g} s") from None
    finally:
        thread.shutdown(wait=False)


def _is_due(stamp: Path) -> bool:
    """Whether the time for a cleaning has come. The file has the time of the last one."""
    is_new = not stamp.exists()
    is_due = not is_new and abs(time.time() - stamp.stat().st_mtime) > _CLEAN_EVERY_S
    if is_new or is_due:
        stamp.touch()
    return is_due
