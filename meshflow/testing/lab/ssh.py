"""Logins between the hosts of a lab, with a real `sshd` and with keys that are made for the lab."""

import os
import shutil
from pathlib import Path

from meshflow.testing.lab.hosts import Host
from meshflow.testing.lab.spaces import LabFailed, run

SSH_PORT = 22

_SESSION_VARIABLES = ("SLURM_CONF", "PATH", "PYTHONPATH", "TMPDIR", "LANG", "MESHFLOW_")
"""The beginnings of the names of a host's variables that a login gets too."""


def find_sshd() -> str | None:
    """The path of the server; None: it or the client is not installed."""
    if shutil.which("ssh") is None:
        return None
    return shutil.which("sshd", path=f"{os.environ['PATH']}{os.pathsep}/usr/sbin")


class SshKeys:
    """A new key for all servers and one for all users, in a folder that all hosts see."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        for key in ("host", "user"):
            run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", str(folder / key))
        (folder / "known").write_text(f"* {(folder / 'host.pub').read_text('ascii')}", "ascii")

    @property
    def server_settings(self) -> str:
        """Lines for `sshd_config`."""
        return (
            f'HostKey "{self._folder}/host"\n'
            f'AuthorizedKeysFile "{self._folder}/user.pub"\n'
            "PidFile none\n"
            "StrictModes no\n"
        )

    @property
    def client_settings(self) -> str:
        """Lines for `~/.ssh/config`."""
        return f'IdentityFile "{self._folder}/user"\nGlobalKnownHostsFile "{self._folder}/known"\n'


def enable_ssh(host: Host, keys: SshKeys) -> None:
    """Let the host log in to all hosts with these keys, and start its own server, which ends with the lab. On the host
    and in its logins, `meshflow` and `python` are those beside `host.python`. Later changes of `host.environment` do
    not reach the logins.

    Raises:
        LabFailed: ssh is not installed, or the server did not start.
    """
    sshd = find_sshd()
    if sshd is None:
        raise LabFailed("there is no program sshd or ssh (packages openssh-server, openssh-client)")
    host.environment["PATH"] = f"{Path(host.python).parent}{os.pathsep}{host.environment['PATH']}"
    host.environment.pop("SSH_AUTH_SOCK", None)

    (host.home / ".ssh").mkdir(0o700)
    # The default exchange of keys takes much more CPU time.
    (host.home / ".ssh/config").write_text(f"{keys.client_settings}KexAlgorithms curve25519-sha256\n", "utf-8")

    accounts = host.folder / "passwd"
    accounts.write_text(f"root:*:0:0::{host.home}:/bin/sh\nsshd:*:100:65534::/run/sshd:/bin/false\n", "utf-8")
    host.run("mount", "--bind", accounts, "/etc/passwd")
    host.run("sh", "-ec", "mount -t tmpfs run /run; mkdir /run/sshd")

    variables = [f'"{name}={text}"' for name, text in host.variables().items() if name.startswith(_SESSION_VARIABLES)]
    settings = host.folder / "sshd_config"
    settings.write_text(f"{keys.server_settings}PasswordAuthentication no\nSetEnv {' '.join(variables)}\n", "utf-8")
    host.run(sshd, "-f", settings)
