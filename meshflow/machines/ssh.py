"""The ssh session with a host that may get a node, and the folder and the Python for that node."""

import sys
import threading
from urllib.parse import quote

from meshflow.environments import installer
from meshflow.interpreter.python_version import PYTHON
from meshflow.machines import environment, node_process, roster, succession, user_service
from meshflow.network.ssh import SshSession

_logins = threading.Semaphore(10)
"""sshd drops connections while more logins than this are in progress (MaxStartups), as on a jump host."""


def open_session(host: str, python: str = "", *, may_ask: bool = True) -> SshSession:
    """A session that can call `environment`, `node_process`, `roster` and `succession`. Raises as `SshSession`."""
    with _logins:
        modules = (installer, environment, user_service, node_process, roster, succession)
        return SshSession(host, modules, (python, sys.executable), may_ask=may_ask)


def find_environment(session: SshSession, mesh: str, python: str = "") -> "environment.Environment":
    """The Python for a node on this host: `python`, or that of its last node, or the one that `up` has installed, or
    the one with the same path as here, or that of a login shell.

    Raises:
        SshError: none has MeshFlow and the minor version of this one.
    """
    folder = session.call(node_process.folder_for, mesh, quote(session.host, safe=""))
    guesses = [session.call(node_process.noted, folder).get("python"), environment.python_in(folder), sys.executable]
    return session.call(environment.find, python, [*filter(None, guesses)], PYTHON)
