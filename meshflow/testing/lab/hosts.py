"""A lab: hosts on a switch, which reach each other and nobody else.

A host has its own network, name, boot id, home, `/tmp` and `/dev/shm`, and does not see the folders of the others. The
rest of the machine's files are shared, as is the lab's own folder. Its cable carries 1 Gbit/s in each direction.

Without root's rights, a lab can only be a set of folders for each host, and all share the loopback interface.
"""

import json
import os
import shutil
import signal
import subprocess
import sys
import uuid
from collections.abc import Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from shlex import quote
from typing import Any, Literal, Self

from meshflow.testing.lab.spaces import LabFailed, Spaces, run

SUBNET = "10.213.77"
"""The first host has the address that ends in 1, and so on."""

SWITCH = f"{SUBNET}.254"
"""The address of those who are `inside` the lab."""

BRIDGE, INTERFACE = "switch", "e0"
"""The names of the switch's interface, and of each host's."""

GIGABIT = "rate 1gbit burst 256kb latency 50ms"
"""The usual limits of a cable, in the words of `tc-tbf`."""

PACKAGE = Path(__file__).parents[3]

Direction = Literal["input", "output"]

_BRIDGE_MAC = "02:00:00:00:00:01"
"""A fixed address, so that it does not change with the connected interfaces."""

_PROGRAMS = ("ip", "tc", "mount", "unshare", "nsenter", "hostname")
_FOLDERS = ("home", "run", "state", "tmp")
_TMP = Path("/tmp")
_TABLE = "inet meshflow_lab"
_LOCAL_NAMES = "127.0.0.1 localhost\n::1 localhost\n"

_SPARE_NUMBERS = range(253, 128, -1)
"""The last numbers of the addresses that `Lab.readdress` gives out."""

_FORMAT = 'mkfs.ext4 -q -m 0 "$1/image" $2; mount -o loop,discard "$1/image" "$1"; chmod 700 "$1"'
"""The image is in memory, below its own mount, so it goes with the lab."""

_FREEZE = """
trap '' HUP INT TERM PIPE
mountpoint -q "$1" && cd "$1" && fsfreeze --freeze . || exit
echo frozen
timeout 300 sh -c 'read line'
fsfreeze --unfreeze .
"""


def unavailable_reason() -> str:
    """The reason why hosts cannot have namespaces here; empty: they can."""
    if os.geteuid() != 0:
        return "not run as root"
    if missing := [program for program in _PROGRAMS if shutil.which(program) is None]:
        return f"there is no program {' or '.join(missing)} (packages iproute2, util-linux, mount, hostname)"
    return _kernel_refusal()


@cache
def _kernel_refusal() -> str:
    try:
        links = ["ip link add name br0 type bridge", "ip link add name e0 type veth"]
        Spaces([*links, f"tc qdisc add dev e0 root tbf {GIGABIT}"]).close()
    except LabFailed as problem:
        return str(problem)
    return ""


def _places_of_programs() -> Iterator[Path]:
    """The folders of `PATH`, and the links in them, which may lead anywhere."""
    for folder in os.get_exec_path():
        with suppress(OSError), os.scandir(folder) as entries:
            yield Path(folder)
            yield from (Path(each) for each in entries if each.is_symlink())


@dataclass(frozen=True, slots=True)
class Traffic:
    """What has passed a host's interface, with the headers of packets."""

    received_bytes: int
    sent_bytes: int

    def __sub__(self, earlier: "Traffic") -> "Traffic":
        return Traffic(self.received_bytes - earlier.received_bytes, self.sent_bytes - earlier.sent_bytes)


class Host:
    """One host; `Lab.add_host` makes it. The methods raise `LabFailed` if a program that they need fails."""

    def __init__(self, name: str, ip: str, folder: Path, spaces: Spaces | None, switch: Spaces | None) -> None:
        self.name, self.ip, self.folder = name, ip, folder
        self.spaces = spaces
        self.home, self.tmp = folder / "home", folder / "tmp"
        """`tmp` is what the host knows as `/tmp`."""
        self.cable = f"to{ip.rpartition('.')[2]}"
        """The interface at the switch that leads to this host."""
        self.switch_port = self.cable
        """The interface that is plugged into the switch: the cable, or the end of a `Line`."""
        self.bridge = BRIDGE
        """The switch, or the private network of a `Router`."""
        self.gateway: str | None = None
        """The address of its `Router`; None: it has none."""
        self.prefix = spaces.prefix if spaces else []
        """The beginning of a command that runs on this host."""
        self.python = sys.executable
        """The interpreter of its nodes and programs. Another one gives it other packages, or another MeshFlow."""
        own = ("MESHFLOW_", "LIGHTFLOW_", "XDG_", "PYTHONPATH")
        self.environment = {name: text for name, text in os.environ.items() if not name.startswith(own)} | {
            "HOME": str(self.home),
            "TMPDIR": str(_TMP if spaces else self.tmp),
            "MESHFLOW_RUNTIME_DIR": str(folder / "run"),
            "MESHFLOW_STATE_DIR": str(folder / "state"),
        }
        """What its programs see."""
        self.shared: Sequence[str] = ()
        """The entries of its `/tmp` that are those of the machine."""
        self.has_real_disk = False
        self._switch = switch.prefix if switch else []
        self._is_connected = False

    # --- programs ---

    def start(self, *command: str | Path, **options: Any) -> "subprocess.Popen[Any]":
        """Start a program in the home folder. `options` are those of `Popen`."""
        words = [*self.prefix, *(("env", "-C", self.home) if "cwd" not in options else ()), *command]
        usual: dict[str, Any] = {"cwd": "/", "env": self.variables(), "start_new_session": True}
        return subprocess.Popen(words, **usual | options)

    def run(self, *command: str | Path, text: str = "") -> str:
        """The output of a program that runs in the home folder, with `text` as its input."""
        words = map(str, ("env", "-C", "/", *self.prefix, "env", "-C", self.home, *command))
        return run(*words, text=text, environment=self.variables())

    def variables(self) -> dict[str, str]:
        """The whole environment of its programs."""
        return ({"PYTHONPATH": str(PACKAGE)} if self.python == sys.executable else {}) | self.environment

    def signal_all(self, number: signal.Signals) -> None:
        """Send a signal to all that runs on the host."""
        for pid in self._spaces.processes():
            with suppress(ProcessLookupError):
                os.kill(pid, number)

    def wipe(self) -> None:
        """Empty its folders. Nothing may run on it."""
        for path in [path for each in _FOLDERS for path in (self.folder / each).iterdir()]:
            if path.parent == self.tmp and path.name in self.shared:
                continue
            if path.is_symlink() or not path.is_dir():
                path.unlink()
            else:
                shutil.rmtree(path)

    @property
    def _spaces(self) -> Spaces:
        if self.spaces is None:
            raise LabFailed(f"the host {self.name!r} has no namespaces")
        return self.spaces

    @contextmanager
    def frozen_disk(self) -> Iterator[None]:
        """In this block, all writes to its disk hang. This needs `has_real_disk`.

        A process that waits for a frozen disk cannot be killed. So a shell outside the lab thaws it when its pipe
        closes, however this process ends, and at the latest after five minutes. No thread of this process may write to
        the disk, because it would keep the pipe open.
        """
        if not self.has_real_disk:
            raise LabFailed(f"the host {self.name!r} has no disk that can be frozen")
        command = ["nsenter", "-t", str(self._spaces.pid), "--mount", "sh", "-c", _FREEZE, "sh", str(self.folder)]
        pipe = subprocess.PIPE
        with subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=subprocess.STDOUT, start_new_session=True) as sh:
            assert sh.stdout is not None
            if (said := sh.stdout.readline()) != b"frozen\n":
                raise LabFailed(f"the disk of {self.name!r} could not be frozen: {said.decode(errors='replace')}")
            try:
                yield
            finally:
                sh.communicate(b"\n")  # A line, because a fork of this process may hold the pipe open.

    # --- the network ---

    def traffic(self) -> Traffic:
        """The counters since the host was made."""
        counts = Path(f"/proc/{self._spaces.pid}/net/dev").read_text("ascii").partition(f" {INTERFACE}:")[2].split()
        return Traffic(int(counts[0]), int(counts[8]))

    def limit(self, sending: str = GIGABIT, receiving: str = GIGABIT) -> None:
        """Set the limits of its cable, in the words of `tc-tbf`."""
        self._configure(f"tc qdisc replace dev {INTERFACE} root tbf {sending}")
        self._configure(f"tc qdisc replace dev {self.cable} root tbf {receiving}", at_switch=True)

    def unlimit(self) -> None:
        """Let its cable carry as much as the machine can."""
        self._configure(f"tc qdisc del dev {INTERFACE} root")
        self._configure(f"tc qdisc del dev {self.cable} root", at_switch=True)

    def plug(self, *, is_in: bool) -> None:
        """Put its cable in, or pull it out. The host sees this."""
        self._configure(f"ip link set {INTERFACE} {'up' if is_in else 'down'}")

    def connect(self, *, is_on: bool) -> None:
        """Let the switch carry its packets, or lose them. Nobody is told: both ends still see their link."""
        self.configure_switch(f"ip link set {self.switch_port} {f'master {self.bridge}' if is_on else 'nomaster'}")
        self._is_connected = is_on

    def reconnect(self, *, switch_port: str, bridge: str) -> None:
        """Change how it is plugged in. If the switch has lost its packets, it still does."""
        was_connected = self._is_connected
        self.connect(is_on=False)
        self.switch_port = switch_port
        self.bridge = bridge
        self.connect(is_on=was_connected)

    @contextmanager
    def asleep(self) -> Iterator[None]:
        """In this block, its processes stand still and its packets are lost, as with a closed laptop. Its clocks go on.
        `connect` cuts only the line."""
        self.connect(is_on=False)
        self.signal_all(signal.SIGSTOP)
        try:
            yield
        finally:
            self.signal_all(signal.SIGCONT)
            self.connect(is_on=True)

    def drop(self, *directions: Direction, percent: int = 100, only_new: bool = False, peer: str = "") -> None:
        """Make the host deaf (`input`) or mute (`output`), for a share of its packets; with no direction, neither. This
        needs `nft`. `peer`: only toward this address. `only_new`: only for packets that begin a connection; those who
        are `inside` the lab still reach its servers."""
        spared = f"ip saddr {SWITCH} tcp dport > 1023 accept" if only_new else ""
        chance = f"numgen random mod 100 < {percent}" if percent < 100 else ""
        kind = "tcp flags & (syn|ack) == syn" if only_new else ""
        peers = {"input": f"ip saddr {peer}", "output": f"ip daddr {peer}"} if peer else {}
        chains = "".join(
            f"chain {each} {{\ntype filter hook {each} priority 0; policy accept;\n{spared}\n"
            f'{each[0]}ifname "{INTERFACE}" {peers.get(each, "")} {kind} {chance} counter drop\n}}\n'
            for each in directions
        )
        self._configure("nft -f -", f"add table {_TABLE}\ndelete table {_TABLE}\ntable {_TABLE} {{\n{chains}}}\n")

    def dropped(self) -> dict[str, int]:
        """The packets that were dropped in each direction since `drop`."""
        listed = json.loads(self._configure(f"nft -j list table {_TABLE}"))
        rules = [each["rule"] for each in listed["nftables"] if "rule" in each]
        return {
            rule["chain"]: part["counter"]["packets"] for rule in rules for part in rule["expr"] if "counter" in part
        }

    def move(self, ip: str) -> None:
        """Give it another address in place of the one that it has."""
        self._configure(f"ip -4 addr flush dev {INTERFACE}; ip addr add {ip}/24 dev {INTERFACE}")
        self.ip = ip
        if self.gateway is not None:
            self._configure(f"ip route replace default via {self.gateway}")

    @property
    def switch_prefix(self) -> list[str]:
        """The beginning of a command that runs at the switch."""
        return self._switch

    def configure_switch(self, script: str) -> None:
        """Run shell commands at the switch."""
        self._configure(script, at_switch=True)

    def _configure(self, script: str, text: str = "", *, at_switch: bool = False) -> str:
        on_host = self._spaces.prefix
        return run("env", "-C", "/", *(self._switch if at_switch else on_host), "sh", "-ec", script, text=text)


class Lab:
    """A switch without hosts. Use it in a `with` block: at its end, or that of this process, nothing runs on them."""

    def __init__(self, folder: Path, *, shared: Iterable[Path | str] = (), is_isolated: bool = True) -> None:
        """`folder` gets the folders of the hosts. Of the machine's `/tmp`, hosts see only the entries that contain this
        folder, MeshFlow, Python, a program of `PATH`, or one of `shared`. `is_isolated`: with namespaces.

        Raises:
            LabFailed: there can be no namespaces here.
        """
        if is_isolated and (reason := unavailable_reason()):
            raise LabFailed(f"there can be no hosts here: {reason}")
        self.folder = folder.resolve()
        self.hosts: dict[str, Host] = {}
        (self.folder / "hosts").mkdir(parents=True)
        self._names = self.folder / "hosts.txt"
        self._names.write_text(_LOCAL_NAMES, "ascii")
        self._spare_numbers = iter(_SPARE_NUMBERS)
        needed = (self.folder, PACKAGE, sys.prefix, sys.base_prefix, *_places_of_programs(), *shared)
        paths = [path for each in needed if _TMP in (path := Path(os.path.realpath(each))).parents and path.exists()]
        self._shared = sorted({path.relative_to(_TMP).parts[0] for path in paths})
        setup = [
            "ip link set lo up",
            f"ip link add {BRIDGE} address {_BRIDGE_MAC} up type bridge",
            f"ip addr add {SWITCH}/24 dev {BRIDGE}",
        ]
        self._switch = Spaces(setup) if is_isolated else None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def add_host(
        self, name: str, *, disk_bytes: int | None = None, has_real_disk: bool = False, setup: Sequence[str] = ()
    ) -> Host:
        """A new host. With `disk_bytes`, its folders are on a disk of that size, which is seen only `inside` the lab.
        `has_real_disk`: this is an image with ext4, which needs `mkfs.ext4` and a loop device.
        The shell commands of `setup` run on it first, and may mount what only this host has.

        Raises:
            LabFailed: a command has failed.
        """
        folder = self.folder / "hosts" / name
        folder.mkdir(mode=0o700)
        if self._switch and disk_bytes:
            options = f"size={disk_bytes},mode=0700"
            run("env", "-C", "/", *self._switch.prefix, "mount", "-t", "tmpfs", "-o", options, "disk", str(folder))
            if has_real_disk:
                size = f"{disk_bytes // 1024}K"
                run("env", "-C", "/", *self._switch.prefix, "sh", "-ec", _FORMAT, "sh", str(folder), size)
        if self._switch is None:
            for each in _FOLDERS:
                (folder / each).mkdir(mode=0o700)
            self.hosts[name] = Host(name, "127.0.0.1", folder, None, None)
            return self.hosts[name]
        ip = f"{SUBNET}.{len(self.hosts) + 1}"
        with self._names.open("a", encoding="ascii") as names:
            names.write(f"{ip} {name}\n")
        spaces = Spaces([*self._boot(folder), *setup], self._switch)
        host = self.hosts[name] = Host(name, ip, folder, spaces, self._switch)
        host.shared, host.has_real_disk = self._shared, has_real_disk and bool(disk_bytes)
        host._configure(f"ip link add {host.cable} up type veth peer {INTERFACE} netns {spaces.pid}", at_switch=True)
        host.connect(is_on=True)
        host.move(ip)
        host.plug(is_in=True)
        host.limit()
        return host

    def readdress(self, host: Host, network: str | None = None) -> None:
        """Give a host an address that no host has had, and let its name lead there. Its connections go silent.
        `network`: the first three numbers of the address; None: those that it has."""
        host.move(f"{network or host.ip.rpartition('.')[0]}.{next(self._spare_numbers)}")
        names = "".join(f"{each.ip} {each.name}\n" for each in self.hosts.values())
        self._names.write_text(_LOCAL_NAMES + names, "ascii")

    def _boot(self, folder: Path) -> list[str]:
        own = quote(str(folder))
        return [
            f"hostname {quote(folder.name)}; ip link set lo up",
            f"cd {own}; mkdir -m 700 {' '.join(_FOLDERS)}; chmod 1777 tmp",
            f"mount --bind {quote(str(self._names))} /etc/hosts",
            f"echo {uuid.uuid4()} > boot_id; mount --bind boot_id /proc/sys/kernel/random/boot_id",
            "mount -t tmpfs shm /dev/shm",
            f"mount -t tmpfs hosts {quote(str(folder.parent))}; mkdir {own}; mount --no-canonicalize --bind . {own}",
            f"cd {own}",
            *(f"{'mkdir' if (_TMP / each).is_dir() else 'touch'} tmp/{quote(each)}" for each in self._shared),
            *(f"mount --rbind /tmp/{each} tmp/{each}" for each in map(quote, self._shared)),
            "mount --rbind tmp /tmp; cd /",
        ]

    def inside(self) -> AbstractContextManager[None]:
        """In this block, the calling thread is at the switch: it reaches all hosts, and sees their disks."""
        return self._switch.entered() if self._switch else nullcontext()

    def close(self) -> None:
        """Kill all that runs in namespaces of the lab. Its folder stays."""
        for spaces in (*(host.spaces for host in self.hosts.values()), self._switch):
            if spaces is not None:
                spaces.close()
