"""The process that looks at one host (`protocol/inspection.py`). It is the same beside a node, over ssh, and here.

Invariants:
1. Each look has a time limit, and what hangs is reported as such.
2. It creates no files but its marks, and removes these however it is told to end.
"""

import os
import random
import re
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from meshflow.dependencies.versions import Versions
from meshflow.errors import MeshflowError
from meshflow.ids import new_node_id
from meshflow.machines.doctor import ports
from meshflow.network.address import Address, advertised_address, is_own, parse_address, resolve
from meshflow.network.client_connection import ClientConnection
from meshflow.network.folder import find_key, runtime_folder, state_path
from meshflow.node.inspectors import PREFIX
from meshflow.pickling.pickler import load_restricted
from meshflow.processes.supervisor.launcher import task_environment
from meshflow.protocol.inspection import (
    CHANGES_SIGN,
    AskChanges,
    AskContacts,
    AskFacts,
    Cause,
    Changes,
    Contacts,
    Disk,
    Facts,
    Failure,
    Folder,
    Gpus,
    Port,
    Software,
)
from meshflow.protocol.structs import from_line, to_line
from meshflow.session.connection.mesh import Dial
from meshflow.sources import distributions
from meshflow.system import folder_identity, host_resources, out_of_memory
from meshflow.system.file_systems import is_in_memory, network_file_system
from meshflow.system.time_limit import results_within
from meshflow.version import __version__
from meshflow.volumes.recorded_files import differences_on_host

_DISK_S = 5.0
_DRIVER_S = 20.0
"""As for a node that starts."""

FACTS_S = 2 * _DISK_S + _DRIVER_S + ports.CONNECT_S
CONTACTS_S = _DISK_S + ports.CHOICE_S + ports.LIMIT_S
"""The longest times for its two answers."""

_LIFETIME_S = 600
"""A connection of ssh may break without an end of the input."""

_HANGS = f"it does not answer within {_DISK_S:g} s"
_RESERVED = ".meshflow"
"""The folder of a volume that tasks do not see."""


def main() -> None:
    """Answer the requests on standard input."""
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGALRM):
        signal.signal(number, lambda *_: sys.exit(1))
    signal.alarm(_LIFETIME_S)
    inspector = Inspector()
    try:
        if sys.stdin.buffer.peek(1).startswith(CHANGES_SIGN):  # type: ignore[union-attr]
            for line in sys.stdin.buffer:
                _tell(_changes(from_line(line.removeprefix(CHANGES_SIGN), AskChanges)))
        _serve(AskFacts, inspector.facts)
        _serve(AskContacts, inspector.contacts)
        sys.stdin.buffer.read()
    finally:
        inspector.close()
    os._exit(0)  # Threads that hang may hold what Python needs for its end.


def _serve(kind: type, answer: Callable[[Any], Facts | Contacts]) -> None:
    if line := sys.stdin.buffer.readline():
        _tell(answer(from_line(line, kind)))


def _tell(answer: Facts | Contacts | Changes) -> None:
    print(PREFIX.decode() + to_line(answer), flush=True)


class Inspector:
    """The looks at this host."""

    def __init__(self) -> None:
        self._mesh = ""
        self._has_node = True
        self._marks: list[str] = []
        self._listener: socket.socket | None = None

    def facts(self, ask: AskFacts) -> Facts:
        """Describe this host, and mark the folders."""
        self._mesh, self._has_node = ask.mesh, ask.toward is None
        temporary = os.environ.get("TMPDIR") or "/tmp"
        try:
            state = str(state_path(ask.mesh, os.environ))
        except MeshflowError:  # There is no home folder. A node that uses the store of another one runs without.
            state = temporary
        disks = results_within(_DISK_S, {path: partial(_disk, path) for path in (state, temporary)})
        folders = results_within(_DISK_S, {path: partial(self._mark, path) for path in ask.folders})
        return Facts(
            socket.gethostname(),
            software(ask.modules),
            disks.get(state, Disk(state, problem=_HANGS)),
            disks.get(temporary, Disk(temporary, problem=_HANGS)),
            _gpus(),
            {path: folders.get(path, Folder(problem=_HANGS)) for path in ask.folders},
            "" if ask.toward is None else self._listen(ask.toward),
            results_within(ports.CONNECT_S, {0: partial(_is_own, ask.address)}).get(0, True),
            out_of_memory.kills_all(),
        )

    def contacts(self, ask: AskContacts) -> Contacts:
        """Try the targets, and look for the marks."""
        began_at, dial = time.time(), self._dial() if self._has_node else None
        tries: dict[tuple[str, Port], Callable[[], Failure | None]] = {}
        choices = {each.id: partial(ports.choose_address, each, dial) for each in ask.targets if each.further}
        chosen = results_within(ports.CHOICE_S, choices)
        for target in ask.targets:
            tries[target.id, Port.NODE] = partial(ports.try_node, chosen.get(target.id, target), dial)
            if target.replica_port:
                tries[target.id, Port.REPLICA] = partial(ports.try_port, target, Port.REPLICA)
        tried = results_within(ports.LIMIT_S, tries)
        failures = (tried.get(key, Failure(*key, Cause.SILENT)) for key in tries)
        looks = {mark: partial(os.path.exists, mark) for mark in ask.marks}
        looks |= {
            mark: partial(folder_identity.sees, each, is_new=True)
            for mark, each in ask.identities.items()
            if mark in looks
        }
        seen = results_within(_DISK_S, looks)
        addresses = {node: target.address for node, target in chosen.items()}
        return Contacts(tuple(filter(None, failures)), tuple(filter(seen.get, seen)), began_at, time.time(), addresses)

    def close(self) -> None:
        """Remove the marks."""
        results_within(_DISK_S, {mark: partial(_remove, mark) for mark in self._marks})

    def _mark(self, folder: str) -> Folder:
        try:
            os.scandir(folder).close()
        except OSError as error:
            return Folder(problem=str(error.strerror).lower(), exists=not isinstance(error, FileNotFoundError))
        for place in (_RESERVED, "") if os.path.isdir(os.path.join(folder, _RESERVED)) else ("",):
            marker = os.path.join(place, f".meshflow-doctor-{os.urandom(8).hex()}")
            self._marks.append(mark := os.path.join(folder, marker))
            if (identity := folder_identity.identify(folder, marker)) and identity.marker:
                return Folder(mark, identity=identity)
        return Folder()

    def _listen(self, toward: tuple[str, ...]) -> str:
        """The kernel accepts the connections, and nothing is read from them."""
        seeds = [parse_address(each) for each in toward]
        everywhere = Address("::" if any(seed.is_ipv6 for seed in seeds) else "0.0.0.0", 0)
        with suppress(MeshflowError, OSError):
            own = advertised_address(everywhere, seeds)
            family = socket.AF_INET6 if own.is_ipv6 else socket.AF_INET
            self._listener = socket.create_server((own.host, 0), family=family)
            return str(Address(own.host, self._listener.getsockname()[1]))
        return ""

    def _dial(self) -> Dial:
        """A node names its key file in the environment."""
        runtime, state = runtime_folder(self._mesh, os.environ), state_path(self._mesh, os.environ)
        key, *others = find_key(runtime, state, os.environ.get("MESHFLOW_KEY_FILE", "")).keys
        return lambda address: ClientConnection(new_node_id(random.SystemRandom()), key, address, others=others)


def software(modules: tuple[str, ...] = ()) -> Software:
    """What this Python has. Nothing is imported."""
    packages: dict[str, str] = {}
    for each in distributions.installed():
        if versions := Path(each.folder).stem.split("-")[1:]:
            packages.setdefault(each.name.replace("_", "-"), versions[0])
    missing = [name for name in modules if name.isidentifier() and name not in sys.modules and not find_spec(name)]
    return Software(__version__, "{}.{}".format(*sys.version_info), sys.executable, packages, tuple(missing))


def _changes(ask: AskChanges) -> Changes:
    os.environ.update(task_environment())
    found = differences_on_host(ask.used, load_restricted) | Versions().differences(ask.used)
    return Changes(tuple(map(found.get, ask.used)))


def _is_own(address: str) -> bool:
    with suppress(MeshflowError):
        return is_own(resolve(parse_address(address)).host)
    return True


def _remove(mark: str) -> None:
    with suppress(OSError):
        os.unlink(mark)


def _disk(path: str) -> Disk:
    try:
        folder = next(each for each in (Path(path).absolute(), *Path(path).absolute().parents) if each.exists())
        usage = os.statvfs(folder)
    except OSError as error:
        return Disk(path, problem=str(error.strerror).lower())
    free_bytes = 0 if usage.f_files and not usage.f_favail else usage.f_bavail * usage.f_frsize
    problem = "" if os.access(folder, os.W_OK | os.X_OK) else f"{folder} may not be written"
    return Disk(path, free_bytes, network_file_system(folder), is_in_memory(folder), problem)


def _gpus() -> Gpus:
    is_chosen = any(name in os.environ for name in (*host_resources.DEVICE_VARIABLES, "SLURM_JOB_ID"))
    chosen = [each.name for each in host_resources.devices()] if "CUDA_VISIBLE_DEVICES" in os.environ else []
    if is_chosen and not chosen:
        return Gpus()
    if (program := shutil.which("nvidia-smi")) is None:
        is_unseen = os.path.exists("/dev/nvidia0") and not chosen
        return Gpus(problem="there is /dev/nvidia0, but nvidia-smi is not in PATH" if is_unseen else "")
    try:
        ended = subprocess.run([program, "-L"], stdin=subprocess.DEVNULL, capture_output=True, timeout=_DRIVER_S)
    except (OSError, subprocess.TimeoutExpired) as error:
        return Gpus(problem=f"nvidia-smi {getattr(error, 'strerror', None) or 'does not answer'}")
    listed = (ended.stdout + ended.stderr).decode(errors="replace").strip()
    if ended.returncode:
        return Gpus(problem=f"nvidia-smi fails: {listed.partition(chr(10))[0][:200] or ended.returncode}")
    numbers = re.findall(r"^GPU (\d+):", listed, re.MULTILINE)
    unknown = tuple(name for name in chosen if name not in numbers and f"UUID: {name}" not in listed)
    return Gpus(len(re.findall("UUID: ", listed)), unknown)
