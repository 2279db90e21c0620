"""Hosts with a real sshd. Each has its own network, name, processes, accounts and folders, and ends with the tests.

    laptop --- lab1 --- switch --- lab2, lab3

The laptop reaches only lab1, and the others do not reach it. lab2 and lab3 share their home folder. All hosts have
a banner and startup files that print. Each account is root under another name, with the shell of that name.
"""

import os
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from meshflow.testing.lab import hosts as lab_hosts
from meshflow.testing.lab.ssh import SshKeys, find_sshd
from tests.patience import PATIENCE_S
from tests.skips import need_ssh_lab
from tests.system.real_mesh import eventually, is_running

ADDRESSES = {"lab1": "10.213.77.1", "lab2": "10.213.77.2", "lab3": "10.213.77.3", "laptop": "10.213.80.2"}
GATE = "10.213.80.1"
"""The address of lab1 for the laptop."""
PASSWORD = "open sesame"
_HASH = "$6$meshflow$Y7pgjR2RJ.LGHsWAWHaHNgsiRtTUbdoAO7KdeqP7erGuXqSCNeEns5sASYqM/ew5dBJZfvjSd0IMwf6P9E6Mn."
SHELLS = ("bash", "tcsh", "fish", "zsh")

_USUAL_CABLES = (
    "laptop link del e0",
    "laptop link add v0 up type veth peer name plaptop netns {lab1}",
    f"laptop addr add {ADDRESSES['laptop']}/24 dev v0",
    "lab1 link set plaptop up",
    f"lab1 addr add {GATE}/24 dev plaptop",
)
_SERVER = """
Banner {root}/banner
PermitRootLogin yes
AllowTcpForwarding {forwarding}
SetEnv TMPDIR={folder}/tmp
Match User guest
    PubkeyAuthentication no
"""
_CLIENT = """
Host login
    HostName {gate}
Host inner
    HostName {lab2}
    ProxyJump login
Host closed
    HostName {lab2}
    Port 23
Host *
    RequestTTY force
"""
_BOOT = """
set -e
for file in passwd shadow hosts; do mount --bind "$1/$file" /etc/$file; done
mount -t tmpfs run /run
mkdir /run/sshd
"$2" -D -f "$1/sshd_config" -E "$1/sshd.log" </dev/null &
exec "$3" -c 'import signal, sys; signal.signal(signal.SIGCHLD, signal.SIG_IGN); sys.stdin.read()'
"""


class Host:
    """One of the hosts."""

    def __init__(self, machine: lab_hosts.Host, root: Path, keys: SshKeys) -> None:
        self.machine, self.name = machine, (name := machine.name)
        self.folder = root / name
        self.home = root / "homes" / ("shared home" if name in ("lab2", "lab3") else name)
        for folder in (self.folder / "tmp", self.home / ".ssh", self.home / ".config/fish"):
            folder.mkdir(0o700, parents=True, exist_ok=True)
        shells = {"root": "/bin/bash", "guest": "/bin/sh"} | {each: shutil.which(each) for each in SHELLS}
        forwarding = "yes" if name == "lab1" else "no"
        files = {
            "passwd": "".join(f"{user}:x:0:0::{self.home}:{shell}\n" for user, shell in shells.items())
            + "sshd:x:100:65534::/run/sshd:/bin/false\n",
            "shadow": "".join(f"{user}:{_HASH}:20000::::::\n" for user in shells),
            "hosts": "".join(
                f"{address} {host}\n" for host, address in {"localhost": "127.0.0.1", **ADDRESSES}.items()
            ),
            "sshd_config": keys.server_settings + _SERVER.format(root=root, folder=self.folder, forwarding=forwarding),
            "sshd.log": "",
        }
        for file, text in files.items():
            (self.folder / file).write_text(text)
        (self.home / ".ssh/config").write_text(_CLIENT.format(gate=GATE, **ADDRESSES) + keys.client_settings)
        (self.home / ".ssh/config").chmod(0o600)
        for file in (".bashrc", ".bash_profile", ".cshrc", ".zshenv", ".config/fish/config.fish"):
            (self.home / file).write_text("printf 'Your quota is [1, 2]'\nsh -c 'echo Maintenance on Monday >&2'\n")
        apart = ["unshare", "--pid", "--fork", "--kill-child", "--mount-proc"]
        boot = ["sh", "-c", _BOOT, "sh", str(self.folder), str(find_sshd()), sys.executable]
        self.init = machine.start(*apart, *boot, stdin=subprocess.PIPE)

    def start(self, *command: str, **more: Any) -> "subprocess.Popen[str]":
        """Start a command in the home folder. `meshflow` and `python` are those of the tests."""
        spaces = f"/proc/{self.init.pid}/ns"
        enter = ["nsenter", f"--net={spaces}/net", f"--uts={spaces}/uts", f"--mount={spaces}/mnt"]
        enter += [f"--pid={spaces}/pid_for_children", "env", "-C", str(self.home)]
        path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        variables = {"HOME": str(self.home), "TMPDIR": str(self.folder / "tmp"), "PATH": path}
        streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        options = streams | {"env": variables, "text": True, "start_new_session": True} | more
        return subprocess.Popen([*enter, *command], **options)

    def run(self, line: str, code: int | None = 0, timeout_s: float = PATIENCE_S) -> "subprocess.CompletedProcess[str]":
        """Run a command line, which must end with this code; None: any."""
        with self.start(*shlex.split(line)) as process:
            try:
                output, errors = process.communicate(timeout=timeout_s)
            finally:
                process.kill()
        assert code in (None, process.returncode), f"{line}: {process.returncode}\n{output}\n{errors}"
        return subprocess.CompletedProcess(line, process.returncode, output, errors)

    def processes(self) -> dict[int, str]:
        """The command lines of all that runs there, except the server and the first process, by our process ids."""
        own, found = os.readlink(f"/proc/{self.init.pid}/ns/pid_for_children"), {}
        for folder in Path("/proc").glob("[0-9]*"):
            try:
                if os.readlink(folder / "ns/pid") == own and is_running(int(folder.name)):
                    found[int(folder.name)] = (folder / "cmdline").read_text().replace("\0", " ")
            except OSError:
                continue
        return {pid: line for pid, line in found.items() if "[listener]" not in line and "SIGCHLD" not in line}

    def files(self) -> list[str]:
        """The names of the files that MeshFlow has there. Those of the store's large values have their folder."""
        found = [*self.home.glob(".local/state/meshflow/**/*"), *self.folder.glob("tmp/**/*")]
        files = [path for path in found if not path.is_dir()]
        return sorted("/".join(path.parts[-2 if path.parent.name == "store.sqlite.values" else -1 :]) for path in files)

    @property
    def login_count(self) -> int:
        """The number of logins so far."""
        return (self.folder / "sshd.log").read_text().count("Accepted ")


@contextmanager
def running_hosts(root: Path, cables: Sequence[str] = ()) -> Iterator[dict[str, Host]]:
    """The hosts by name; skips the test if there can be none. `cables` replace the laptop's cable: each is the name of
    a host, and then words for `ip` there, in which `{name}` stands for the network of a host."""
    need_ssh_lab()
    keys = SshKeys(root)
    (root / "banner").write_text("Authorized users only\n")
    with ExitStack() as stack:
        lab = stack.enter_context(lab_hosts.Lab(root / "lab"))
        networks = {name: lab.add_host(name).spaces.pid for name in ADDRESSES}
        for name, *words in (line.format(**networks).split() for line in cables or _USUAL_CABLES):
            lab.hosts[name].run("ip", *words)
        hosts = {name: Host(machine, root, keys) for name, machine in lab.hosts.items()}
        for host in hosts.values():
            stack.enter_context(host.init)
        for host in hosts.values():
            eventually(lambda host=host: "listening" in (host.folder / "sshd.log").read_text(), "sshd listens")
        yield hosts
