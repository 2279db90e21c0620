"""Runs a command on another host, with the variables of a login shell there, and without the output of its banners."""

import sys
import threading
from collections.abc import Sequence
from contextlib import closing
from subprocess import CompletedProcess
from urllib.parse import quote

from meshflow.interpreter.python_version import PYTHON
from meshflow.machines import environment, node_process
from meshflow.network import remote_host
from meshflow.network.ssh import SshSession

_logins = threading.Semaphore(10)
"""sshd drops connections while more logins than this are in progress (MaxStartups), as on a jump host."""


def open_session(host: str, python: str = "") -> SshSession:
    """A session that can call `environment` and `node_process`. Raises as `SshSession`."""
    with _logins:
        return SshSession(host, (environment, node_process), (python, sys.executable))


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


def run_on(host: str, command: Sequence[str], stdin: str = "", timeout_s: float = 60.0) -> CompletedProcess[str]:
    """Run a command on a host.

    Raises:
        UsageError: `host` is not the name of a host.
        SshError: the host cannot be reached, or the command cannot be started or takes too long.
    """
    with closing(open_session(host)) as session:
        return CompletedProcess(command, *session.call(remote_host.run, [*command], stdin, timeout_s))


def run_python(
    host: str,
    arguments: Sequence[str],
    stdin: str = "",
    timeout_s: float = 60.0,
    python: str = "",
    mesh: str = "default",
) -> CompletedProcess[str]:
    """As `run_on`, for the Python of `find_environment`."""
    with closing(open_session(host, python)) as session:
        command = [find_environment(session, mesh, python)["python"], *arguments]
        return CompletedProcess(command, *session.call(remote_host.run, command, stdin, timeout_s))
