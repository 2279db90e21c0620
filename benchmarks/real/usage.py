"""The CPU time and the memory of a process and all its descendants, from /proc. Standard library only.

Memory is the sum of the proportional set sizes, in which a page that several processes share counts once. Files in
memory count once too, with all their pages, whether they are mapped or not. Other files count only while mapped.

As a program, this watches the memory of its parent until its input ends, and prints the peak.
"""

import ctypes
import os
import select
import subprocess
import sys
import time
from contextlib import contextmanager, suppress
from pathlib import Path
from types import SimpleNamespace

_SET_CHILD_SUBREAPER = 36
_MIN_PAUSE_S = 0.05
_PAUSE_FACTOR = 10
"""The watcher takes no more than a tenth of a core."""


def adopt_orphans():
    """Keep daemons among the descendants of this process."""
    ctypes.CDLL(None).prctl(_SET_CHILD_SUBREAPER, 1, 0, 0, 0)


def tree(root, without):
    """The fields of /proc/PID/stat after the name, for the process and its descendants, by their ids."""
    found, children = [], {}
    for name in filter(str.isdecimal, os.listdir("/proc")):
        with suppress(OSError):  # It has just ended.
            fields = Path(f"/proc/{name}/stat").read_bytes().rpartition(b")")[2].split()
            (found if int(name) == root else children.setdefault(int(fields[1]), [])).append((int(name), fields))
    for pid, _ in found:
        found += [each for each in children.get(pid, ()) if each[0] != without]
    return dict(found)


def cpu_s(without=0):
    """The CPU time so far, with that of descendants that have ended."""
    ticks = sum(int(field) for fields in tree(os.getpid(), without).values() for field in fields[11:15])
    return ticks / os.sysconf("SC_CLK_TCK")


def memory_bytes(root, without=0):
    private_bytes = mapped_bytes = 0
    files = {}
    for pid in tree(root, without):
        with suppress(OSError, KeyError):  # It has ended.
            lines = map(str.split, Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()[1:])
            sizes = {name: 1024 * int(size) for name, size, _ in lines}
            private_bytes += sizes["Pss:"] - sizes["Pss_Shmem:"]
            mapped_bytes += sizes["Pss_Shmem:"]
            for entry in list(os.scandir(f"/proc/{pid}/fd")):
                with suppress(OSError):  # It was closed.
                    if os.readlink(entry.path).startswith(("/memfd:", "/dev/shm/")):
                        state = os.stat(entry.path)
                        files[state.st_dev, state.st_ino] = state.st_blocks * 512
    return private_bytes + max(mapped_bytes, sum(files.values()))


@contextmanager
def watched_memory():
    """Gives an object with the `pid` of the watcher. After the block, it has the `peak_bytes` of this process and its
    descendants."""
    with subprocess.Popen([sys.executable, "-S", __file__], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as watcher:
        watcher.stdout.readline()
        memory = SimpleNamespace(pid=watcher.pid)
        yield memory
        watcher.stdin.close()
        memory.peak_bytes = int(watcher.stdout.read())


def _watch():
    def look():
        began_s = time.process_time()
        sizes.append(memory_bytes(os.getppid(), without=os.getpid()))
        return max(_MIN_PAUSE_S, _PAUSE_FACTOR * (time.process_time() - began_s))

    sizes = []
    pause_s = look()
    print("ready", flush=True)
    while not select.select([sys.stdin], [], [], pause_s)[0]:
        pause_s = look()
    look()
    return max(sizes)


if __name__ == "__main__":
    print(_watch())
