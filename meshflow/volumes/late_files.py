"""Waits for a file that an earlier step has written on another host. The client of a network disk remembers for up to a
minute that a file is missing, or what it was."""

import logging
import time
from collections.abc import Callable
from typing import TypeVar

from meshflow.volumes.storage import FileChanged, MissingFile, Storage

T = TypeVar("T")

_WAIT_S = 60.0
_FIRST_PAUSE_S, _MAX_PAUSE_S = 0.05, 3.0

_log = logging.getLogger(__name__)


def when_visible(storage: Storage, key: str, use: Callable[[], T]) -> T:
    """Repeat `use` as long as the file on a folder volume is missing or differs. Raises its last error."""
    until, pause_s = time.monotonic() + _WAIT_S, 0.0
    while True:
        try:
            return use()
        except (MissingFile, FileChanged) as problem:
            if storage.folder is None or time.monotonic() >= until:
                raise
            if pause_s == _FIRST_PAUSE_S:
                _log.warning("waiting up to %g s, because a network disk may show it late: %s", _WAIT_S, problem)
        time.sleep(pause_s)
        pause_s = min(_MAX_PAUSE_S, 2 * pause_s or _FIRST_PAUSE_S)
        storage.refresh(key)
