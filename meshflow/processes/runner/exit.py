"""The end of a task process after its last task: like the end of a program, but without steps that have no visible
effect.

Normally, Python destroys all modules at the end. In a forked process, this copies most of the memory that is shared
with the fork server, and takes several times as long as a short task. So only objects of the user's code are destroyed:
exit handlers are called, and these objects are finalized. If something is still open after that, Python's normal way is
used.
"""

import atexit
import gc
import os
import sys
import threading
from contextlib import suppress
from itertools import islice

from meshflow.interpreter import loaded_modules
from meshflow.system import process_tree

NO_CHILDREN = 93
"""The exit code of a process that has left no running programs, so that nobody must search for them."""

_HARMLESS = ("pipe:", "anon_inode:", "/memfd:", "/dev/null")
"""Open descriptors of these kinds do not prevent a quick end, because nobody waits for their data."""

_SOCKETS = 2
"""The number of sockets to the node."""


def exit_quickly(module_count: int) -> None:
    """End this process at once, if this is safe. Otherwise this returns, and the process must end like any other
    program. The caller must no longer need any data of the tasks. `module_count` is the number of modules that were
    imported before the tasks."""
    if any(not thread.daemon for thread in threading.enumerate() if thread is not threading.main_thread()):
        return
    atexit._run_exitfuncs()
    for name in list(islice(reversed(sys.modules), max(0, len(sys.modules) - module_count))):  # the latest ones
        if not is_installed(name):
            del sys.modules[name]
    gc.collect(2 if gc.get_objects(2) else 1)  # A full collection also frees Python's stocks, and copies their pages.
    for stream in (sys.stdout, sys.stderr):
        with suppress(OSError, ValueError, AttributeError):  # A task may have closed or replaced them.
            stream.flush()
    if not process_tree.has_children() and not _has_open_files():
        os._exit(NO_CHILDREN)


def is_installed(module: str) -> bool:
    """Whether an imported module belongs to Python or to an installed package, and not to the user."""
    file = loaded_modules.file_of(sys.modules.get(module))
    return loaded_modules.is_installed(file) if file else module in sys.builtin_module_names


def _has_open_files() -> bool:
    """Whether there is an open file that may have unwritten data, or a lock that blocks other processes."""
    try:
        kinds = [kind for kind in process_tree.descriptors().values() if not kind.startswith(_HARMLESS)]
    except OSError:  # No descriptor is left for the list.
        return True
    return len(kinds) > _SOCKETS or not all(kind.startswith("socket:") for kind in kinds)
