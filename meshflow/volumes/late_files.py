"""Waits for a file that an earlier step has written on another host. The client of a network disk remembers for up to a
minute that a file is missing, or what it was."""

import logging
import time
from collections.abc import Callable
from typing import TypeVar

from meshflow.system import file_systems
from meshflow.volumes.storage import FileChanged, MissingFile, Storage

T = TypeVar("T")

_WAIT_S = 60.0
_LOCAL_WAIT_S = 1.0
"""On a disk of this host, only another step that is replacing the file can hide it."""
_FIRST_PAUSE_S, _MAX_PAUSE_S = 0.05, 3.0

_log = logging.getLogger(__name__)


def when_visible(storage: Storage, key: str, use: Callable[[], T]) -> T:
    """Repeat `use` as long as the file on a folder volume is missing or differs. Raises its last error."""
    began_at, pause_s = time.monotonic(), 0.0
    while True:
        try:
            return use()
        except (MissingFile, FileChanged) as problem:
            if storage.folder is None:
                raise
            is_local = file_systems.is_local(f"{storage.folder}/{key}")
            if time.monotonic() - began_at >= (_LOCAL_WAIT_S if is_local else _WAIT_S):
                raise
            if pause_s == _FIRST_PAUSE_S and not is_local:
                _log.warning("waiting up to %g s, because a network disk may show it late: %s", _WAIT_S, problem)
        time.sleep(pause_s)
        pause_s = min(_MAX_PAUSE_S, 2 * pause_s or _FIRST_PAUSE_S)
        storage.refresh(key)
