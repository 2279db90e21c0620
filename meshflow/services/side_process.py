"""The beginning and the end of a process that works beside a node (`node/side_processes.py`)."""

import os
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager

from meshflow.config.settings import MeshSettings, Settings
from meshflow.errors import MeshflowError
from meshflow.node.side_processes import Setup
from meshflow.protocol.structs import from_line
from meshflow.session.connection.connect import open_mesh
from meshflow.session.connection.mesh import Mesh


@contextmanager
def connect_to_node() -> Iterator[tuple[Mesh, Setup]]:
    """The mesh, and what the node wants. The process ends with the block, and when its standard input ends, which it
    does with the node at the latest. What it prints goes to the log of the node."""
    setup = from_line(sys.stdin.buffer.readline(), Setup)
    threading.Thread(target=_end_with_node, daemon=True).start()
    try:
        yield open_mesh(Settings(mesh=MeshSettings(setup.mesh, key_file=setup.key_file)), setup.address), setup
    except MeshflowError as problem:  # The node starts another process.
        print(problem, flush=True)
        os._exit(1)
    os._exit(0)


def _end_with_node() -> None:
    sys.stdin.buffer.read()
    os._exit(0)
