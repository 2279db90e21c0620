"""The messages between a node and its fork server (see `runner/fork_server.py`): records of a fixed size over a stream
socket."""

import struct
from enum import IntEnum
from typing import Any, NamedTuple


class Endpoints(NamedTuple):
    """The descriptors of a task process, which come with the command to fork it."""

    jobs: int
    """The process's end of the job queue."""
    channel: int
    """The process's end of the socket for messages in both directions."""
    stdout: int
    stderr: int
    progress: int
    """The page on which the process shows its progress in a batch of calls."""


class ProcessSetup(NamedTuple):
    """The data that a new task process gets from its fork server."""

    endpoints: Endpoints
    fork_server: int
    """The process id of the fork server."""
    mark: str
    """The mark of the programs that the process starts."""


class Imports(NamedTuple):
    """What a new fork server must import."""

    modules: tuple[str, ...]
    variables: dict[bytes, bytes | None]
    """The changes of the environment during the imports; None: the variable is removed."""
    folder: bytes
    """The current folder during the imports; empty: that of the node."""
    is_setting: bool = False
    """Whether these are the modules of `node.preload`."""
    interpreter: Any = None
    """An `Interpreter`, whose module takes long to import. None: the Python of the node."""


FIRST_SERVER = 1 << 31
"""Fork servers have numbers from here on, task processes have lower ones."""


class Command(IntEnum):
    """A message from the node to its fork server."""

    SPAWN = 0
    """Fork the process; comes with its `Endpoints`."""
    TERMINATE = 1
    """Send SIGTERM to the process and all its child processes."""
    KILL = 2
    """Send SIGKILL to the process. Its child processes are killed after its death."""
    RETIRE = 3
    """The process will end normally. Programs that its tasks have left running may continue."""
    FORK_SERVER = 4
    """Fork another fork server; comes with its control socket, and a file with its `Imports`. For all other commands
    and reports, it is a process like those of tasks."""
    EXIT = 5
    """End this fork server, which has no processes. The number means nothing."""
    WAKE = 6
    """Let a process notice its SIGTERM (`runner/termination.py`)."""


class Report(IntEnum):
    """A message from the fork server to its node."""

    SPAWNED = 0
    """The detail is the process id."""
    REFUSED = 1
    """The process could not be forked; the detail is an errno."""
    EXITED = 2
    """The process and all its child processes are dead. The detail is its wait status."""
    OUT_OF_MEMORY = 3
    """As `EXITED`, if the kernel has killed the process for lack of memory. The detail is its peak in MiB."""


COMMAND = struct.Struct("=BI")
"""A command, and the number of its process. The node assigns these numbers, and never uses one twice."""
REPORT = struct.Struct("=BIi")
"""A report, the number of its process, and the detail."""
