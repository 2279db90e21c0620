"""The process of MongoDB's server.

Invariants:
1. It accepts only connections with a certificate of the mesh, also from this host.
2. It ends with the thread that has started it, and keeps the lock of its folder until then.
3. It has a session of its own, so it is not suspended with its node, and shares the cores fairly with all tasks.
"""

import errno
import os
import re
import shutil
import socket
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

from meshflow.errors import UsageError
from meshflow.replication.certificates import Certificates
from meshflow.replication.disk_watch import full_disk
from meshflow.replication.folder import Identity, ReplicaFolder
from meshflow.system.file_systems import network_file_system

PORT = 27717
"""The port of a server, unless it is taken."""

OLDEST_VERSION = 8, 0
"""The oldest server that is used. A set keeps to the features of this one, so that hosts may have different ones."""

_PARAMETERS = {
    "enableLocalhostAuthBypass": "false",
    "diagnosticDataCollectionEnabled": "false",
    # Otherwise a replica listens to a silent primary for 13 s, and no write has a majority.
    "oplogFetcherSteadyStateMaxFetcherRestarts": 0,
    "oplogNetworkTimeoutBufferSeconds": 2,
    # Otherwise a replica applies each write of a batch by itself. A majority does not wait for this.
    "oplogBatchDelayMillis": 10,
    # Otherwise a primary with less than 500 MB free refuses the empty indexes of a new store, and stays primary.
    "indexBuildMinAvailableDiskSpaceMB": 0,
    # Otherwise it lingers for 15 s after SIGTERM.
    "shutdownTimeoutMillisForSignaledShutdown": 500,
    # The time that a backup may take.
    "minSnapshotHistoryWindowInSeconds": 1800,
}

_WITH_PARENT = """\
import ctypes, os, signal, sys
ctypes.CDLL(None).prctl(1, signal.SIGTERM)
if os.getppid() == int(sys.argv[1]):
    os.execv(sys.argv[2], sys.argv[2:])
"""

_STOP_S = 20.0
_MAX_LOG_BYTES = 16 * 1024 * 1024
_TAIL_BYTES = 64 * 1024

_MESSAGE = re.compile(r'"(?:errmsg|msg|error)":"([^"]*)"')

_INSTALL = "conda install -c conda-forge mongodb"


def find_program(state: Path) -> str:
    """The path of a `mongod` that can keep a replica in this state folder.

    Raises:
        UsageError: there is none; the message says why.
    """
    if kind := network_file_system(state):
        raise UsageError(f"its state folder {state} is on {kind}; put it on a local disk with MESHFLOW_STATE_DIR")
    program = shutil.which("mongod") or shutil.which("mongod", path=Path(sys.prefix, "bin"))
    if program is None:
        raise UsageError(f"mongod is not installed; for example: {_INSTALL}")
    try:
        answer = subprocess.run([program, "--version"], capture_output=True, text=True, timeout=60, check=False)
    except (OSError, subprocess.TimeoutExpired) as problem:
        raise UsageError(f"{program} does not start: {problem}") from problem
    found = re.search(r"db version v(\d+)\.(\d+)", answer.stdout)
    if found is None:
        reason = answer.stderr.strip()[-200:] or "it needs a processor with AVX or ARMv8.2"
        raise UsageError(f"{program} does not start (exit code {answer.returncode}): {reason}")
    if (int(found[1]), int(found[2])) < OLDEST_VERSION:
        raise UsageError(f"{program} has version {found[1]}.{found[2]}, and 8.0 is the oldest that is used: {_INSTALL}")
    return os.path.abspath(program)


def free_port(bind: str, *wishes: int) -> int:
    """The first of these ports at which nothing listens; 0 stands for any.

    Raises:
        OSError: all are taken.
    """
    family = socket.AF_INET6 if ":" in bind else socket.AF_INET
    for port in wishes[:-1]:
        with suppress(OSError), socket.create_server((bind, port), family=family) as listener:
            return int(listener.getsockname()[1])
    with socket.create_server((bind, wishes[-1]), family=family) as listener:
        return int(listener.getsockname()[1])


class Server:
    """A running server for the replica in `folder`, whose lock this process holds.

    Raises:
        OSError: it cannot be started.
    """

    def __init__(self, program: str, folder: ReplicaFolder, identity: Identity, bind: str, files: Certificates) -> None:
        assert folder.lock is not None
        self._log, self._is_killed = folder.log, False
        folder.data.mkdir(0o700, exist_ok=True)
        command = [
            *(program, "--quiet", "--dbpath", str(folder.data), "--replSet", identity.replica_set),
            *("--bind_ip", bind, "--port", str(identity.port), "--nounixsocket", *(["--ipv6"] if ":" in bind else [])),
            *("--auth", "--clusterAuthMode", "x509", "--tlsMode", "requireTLS", "--tlsAllowInvalidHostnames"),
            *("--tlsCAFile", str(files.authorities), "--tlsCertificateKeyFile", str(files.own)),
            *("--wiredTigerCacheSizeGB", "0.25", "--oplogSize", "1024"),
            *(f"--setParameter={name}={value}" for name, value in _PARAMETERS.items()),
        ]
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(
                [sys.executable, "-I", "-S", "-c", _WITH_PARENT, str(os.getpid()), *command],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=folder.path,
                pass_fds=[folder.lock],
                start_new_session=True,
                umask=0o077,
            )

    def failure(self) -> str:
        """Why it has ended; empty while it runs."""
        if (code := self._process.poll()) is None:
            return ""
        if self._is_killed:
            return "its server was ended, so that another one becomes primary"
        log = self._log_since_start()
        if os.strerror(errno.ENOSPC) in log:
            return full_disk(self._log.parents[1])
        error = re.search(r'"s":"[EF]".*', log)
        cause = f" ({': '.join(_MESSAGE.findall(error[0])):.300})" if error else ""
        return f"mongod has ended with exit code {code}{cause}; its log is {self._log}"

    def trim_log(self) -> None:
        """Keep the log small. Its previous part stays beside it."""
        with suppress(OSError):
            if self._log.stat().st_size > _MAX_LOG_BYTES:
                shutil.copyfile(self._log, self._log.with_suffix(".log.1"))
                os.truncate(self._log, 0)

    def stop(self) -> None:
        """End it. A primary first passes on its role."""
        self._process.terminate()
        try:
            self._process.wait(_STOP_S)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()

    def kill(self) -> None:
        """Silence it at once, without waiting for its disk. Any thread may call this."""
        self._is_killed = True
        self._process.kill()

    def _log_since_start(self) -> str:
        with suppress(OSError), self._log.open("rb") as log:
            log.seek(max(0, log.seek(0, os.SEEK_END) - _TAIL_BYTES))
            return log.read().decode(errors="replace").rpartition("MongoDB starting")[2]
        return ""
