"""The namespaces of one host: its network, its name and its mounts.

They have no names, so any number of labs can exist at once. A shell holds them, and waits on a pipe of this process.
When the pipe closes, however this process ends, the shell kills all that runs under the host's name, and the kernel
removes the interfaces and mounts. Process ids are those of the machine, so that a test can signal what a task reports.
"""

import ctypes
import os
import shlex
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from meshflow.errors import UsageError

_HOLD = """
set +e
trap '' PIPE
echo ready
read line
while
    found=
    for process in /proc/[0-9]*; do
        if [ $process != /proc/$$ ] && [ $process/ns/uts -ef /proc/$$/ns/uts ]; then
            found=1
            kill -9 ${process#/proc/}
        fi
    done
    [ "$found" ]
do sleep 0.01; done 2>/dev/null
"""

_FOLDERS_OF_THREAD = 0x200
"""CLONE_FS. Only a thread that shares its working folder with no other may change to other mounts."""

_COMMAND_S = 120.0


class LabFailed(UsageError):
    """A host could not be made, a program on it has failed, or a node did not start."""


def run(*command: str, text: str = "", environment: Mapping[str, str] | None = None) -> str:
    """The output of a program, which gets `text` as its input.

    Raises:
        LabFailed: the program has failed.
    """
    done = subprocess.run(command, input=text, capture_output=True, text=True, env=environment, timeout=_COMMAND_S)
    if done.returncode:
        raise LabFailed(f"`{shlex.join(command)}` failed: {done.stderr.strip() or done.returncode}")
    return done.stdout


class Spaces:
    """New namespaces, until `close`."""

    def __init__(self, setup: Sequence[str], within: "Spaces | None" = None) -> None:
        """The shell commands of `setup` run in them first. They begin with the mounts of `within`, or of this thread.

        Raises:
            LabFailed: the kernel refuses, or a command has failed.
        """
        apart = ["unshare", "--net", "--uts", "--mount", "sh", "-ec", "\n".join([*setup, _HOLD])]
        self._holder = subprocess.Popen(
            [*(within.prefix if within else ()), *apart],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            cwd="/",
            start_new_session=True,
        )
        self.pid = self._holder.pid
        """A process in them, by which `ip` and /proc know them."""
        assert self._holder.stdout is not None
        said = b""
        for line in self._holder.stdout:
            if line == b"ready\n":
                return
            said += line
        self.close()
        raise LabFailed(f"a host could not be made: {said.decode(errors='replace').strip()}")

    @property
    def prefix(self) -> list[str]:
        """The beginning of a command that runs in them. It keeps its process id and the path of its working folder."""
        return ["sh", "-c", f'exec nsenter -t {self.pid} --net --uts --mount env -C "$PWD" "$@"', "sh"]

    def processes(self) -> list[int]:
        """The ids of all that was started in them, and still runs."""
        own, found = os.readlink(f"/proc/{self.pid}/ns/uts"), []
        for folder in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):
                if int(folder.name) != self.pid and os.readlink(folder / "ns/uts") == own:
                    found.append(int(folder.name))
        return found

    @contextmanager
    def entered(self) -> Iterator[None]:
        """Give this thread their network and mounts. Threads and sockets that it makes meanwhile keep them."""
        with open("/proc/thread-self/ns/net") as network, open("/proc/thread-self/ns/mnt") as mounts:
            try:
                with open(f"/proc/{self.pid}/ns/net") as new_network, open(f"/proc/{self.pid}/ns/mnt") as new_mounts:
                    _enter(new_network.fileno(), new_mounts.fileno())
                yield
            finally:
                _enter(network.fileno(), mounts.fileno())

    def close(self) -> None:
        """Kill all that runs in them, and wait for this."""
        if self._holder.returncode is None:
            self._holder.communicate(b"\n")  # A line, because a fork of this process may hold the pipe open.


def _enter(*descriptors: int) -> None:
    library, folder = ctypes.CDLL(None, use_errno=True), os.getcwd()
    if library.unshare(_FOLDERS_OF_THREAD) or any(library.setns(each, 0) for each in descriptors):
        raise LabFailed(f"the lab could not be entered: {os.strerror(ctypes.get_errno())}")
    os.chdir(folder)
