"""The ssh session with a host that may get a node, and the folder and the Python for that node."""

import sys
import threading
from urllib.parse import quote

from meshflow.environments import installer
from meshflow.interpreter.python_version import PYTHON
from meshflow.machines import environment, node_process, succession
from meshflow.network.ssh import SshSession

_logins = threading.Semaphore(10)
"""sshd drops connections while more logins than this are in progress (MaxStartups), as on a jump host."""


def open_session(host: str, python: str = "") -> SshSession:
    """A session that can call `environment`, `node_process` and `succession`. Raises as `SshSession`."""
    with _logins:
        return SshSession(host, (installer, environment, node_process, succession), (python, sys.executable))


def folder_on(session: SshSession, mesh: str) -> str:
    """The folder of the node that `up` starts on this host."""
    return session.call(node_process.folder_of, mesh, quote(session.host, safe=""))


def find_environment(session: SshSession, mesh: str, python: str = "") -> "environment.Environment":
    """The Python for a node on this host: `python`, or the one that `up` has installed, or the one with the same path
    as here, or that of a login shell.

    Raises:
        SshError: none has MeshFlow and the minor version of this one.
    """
    guesses = [environment.python_in(folder_on(session, mesh)), sys.executable]
    return session.call(environment.find, python, guesses, PYTHON)
