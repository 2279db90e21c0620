"""Objects of `multiprocessing.Manager` in arguments and results: dicts, queues, locks and others, which exist in a
process of the manager.

To use them, a process needs the key of the manager, which the processes of a pool inherit. So the key is sent together
with these objects.

Invariants:
1. The key is sent only with these objects, and is in no message or log.
2. Such an object exists until the calls that use it have ended, as in a pool. After that, the manager may remove it.
"""

import sys
from typing import Any

from meshflow.moved import stored_as

runs_tasks = False
"""Whether this is a process that a node has started to run tasks."""

pickled_count = 0
"""The number of managed objects that this process has put into payloads."""


def is_proxy(value: object) -> bool:
    """Whether the value is an object of a `multiprocessing.Manager`."""
    managers = sys.modules.get("multiprocessing.managers")
    return managers is not None and isinstance(value, managers.BaseProxy)


def reduce_proxy(value: Any) -> Any:
    """The instructions to create such an object again in another process."""
    global pickled_count
    from multiprocessing import current_process, managers

    reduced = value.__reduce__()
    if not isinstance(reduced, tuple) or reduced[0] is not managers.RebuildProxy:  # type: ignore[attr-defined]
        return reduced
    pickled_count += 1
    make, token, serializer, keywords = reduced[1]
    key = bytes(value._authkey)
    is_process_key = key == current_process().authkey
    return _rebuild_proxy, (make, token, serializer, {**keywords, "authkey": key}, is_process_key)


@stored_as("meshflow.models.managed", "_made_again")
def _rebuild_proxy(make: Any, token: Any, serializer: str, keywords: dict[str, Any], is_process_key: bool) -> Any:
    from multiprocessing import current_process, managers

    if is_process_key and runs_tasks:
        # Objects within such an object, and processes that the task starts, must work, too.
        current_process().authkey = keywords["authkey"]
    return managers.RebuildProxy(make, token, serializer, keywords)  # type: ignore[attr-defined]
