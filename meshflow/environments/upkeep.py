"""Lists the builds of a root (`builds.py`), and removes those that are unfinished or unused.

A build is in use while a process names it in its command or its variables. A host sees only its own processes, so
nodes renew the marks of such builds, and a recent mark of another host counts as use.
"""

import json
import os
import shutil
import socket
import tempfile
import threading
import time
from contextlib import suppress
from functools import cache
from pathlib import Path

from meshflow.network.private import PrivateFolder
from meshflow.protocol.structs import Struct

BUILDS, BUILT = "meshflow-builds", "built.json"
UNUSED_S = 30 * 86400.0
RENEW_S = 600.0
_ELSEWHERE_S = 6 * RENEW_S
_BUILD_S = 86400.0
"""No build takes longer."""


class Kept(Struct):
    """A complete build."""

    link: Path
    name: str
    prefix: str
    used_at: float
    is_in_use: bool

    def size_bytes(self) -> int:
        """The size of its files. That of a user's own folder does not count."""
        paths = (os.path.join(folder, name) for folder, _, names in os.walk(self.link) for name in names)
        return sum(os.lstat(path).st_size for path in paths)


def local_folder() -> PrivateFolder:
    """The place for locks and package caches."""
    return PrivateFolder(Path(tempfile.gettempdir(), f"meshflow-{os.getuid()}"), "environments", "TMPDIR")


def _own_mark(build: Path) -> Path:
    return build / f"used-{socket.gethostname()}"


def mark_used(build: Path) -> None:
    """Note that this host uses a build now, unless it may only read the root."""
    with suppress(OSError):
        _own_mark(build).touch()


def _links(root: Path) -> list[Path]:
    return [each for each in root.glob("*") if each.is_symlink() and each.readlink().parent == Path(BUILDS)]


def kept(root: Path) -> list[Kept]:
    """The builds, the one that was used last first. Renews the marks of those that this host uses."""
    found, links = [], _links(root)
    processes = _process_texts() if links else []
    for link in links:
        with suppress(OSError, ValueError):  # Another host removes it.
            built = json.loads((link / BUILT).read_bytes())
            is_used_here = any(os.fsencode(link.readlink()) in each for each in processes)
            if is_used_here:
                mark_used(link)
            marks = {each: each.stat().st_mtime for each in link.glob("used-*")}
            elsewhere = [
                at for each, at in marks.items() if each != _own_mark(link) and at > time.time() - _ELSEWHERE_S
            ]
            used_at = max(marks.values(), default=link.lstat().st_mtime)
            found.append(Kept(link, built["name"], built["prefix"], used_at, is_used_here or bool(elsewhere)))
    return sorted(found, key=lambda each: -each.used_at)


@cache
def keep_renewing(root: Path) -> None:
    """From now on, let other hosts see which builds this host uses. A thread does it, because the disk may hang."""

    def renew() -> None:
        while True:
            time.sleep(RENEW_S)
            with suppress(OSError):
                kept(root)

    threading.Thread(target=renew, name="meshflow-environments", daemon=True).start()


def _process_texts() -> list[bytes]:
    texts = []
    for pid in filter(str.isdigit, os.listdir("/proc") if os.path.isdir("/proc") else ()):
        with suppress(OSError):
            texts.append(Path(f"/proc/{pid}/environ").read_bytes() + Path(f"/proc/{pid}/cmdline").read_bytes())
    return texts


def unused(root: Path, age_s: float) -> list[Kept]:
    """The builds that nobody has used for this time."""
    return [each for each in kept(root) if not each.is_in_use and each.used_at <= time.time() - age_s]


def remove(build: Kept) -> None:
    """Unless it was used since it was listed. The link goes first, so that nobody finds a part of it."""
    with suppress(OSError):
        if any(mark.stat().st_mtime > build.used_at for mark in build.link.glob("used-*")):
            return
        folder = build.link.parent / build.link.readlink()
        build.link.unlink()
        finish(folder)


def finish(folder: Path) -> None:
    """Remove the package cache of a build that has ended, and the build too unless it has a link."""
    with suppress(OSError):
        if all(link.readlink().name != folder.name for link in _links(folder.parents[1])):
            shutil.rmtree(folder, ignore_errors=True)
    shutil.rmtree(local_folder().path / folder.name, ignore_errors=True)


def remove_unfinished(root: Path) -> None:
    """Remove what killed processes have left, and links whose builds were deleted."""
    for link in _links(root):
        with suppress(OSError):
            if not link.exists():
                link.unlink()
    for folder in root.glob(f"{BUILDS}/*-*-*"):
        host, pid, _ = folder.name.rsplit("-", 2)
        with suppress(OSError, ValueError):
            has_ended = host == socket.gethostname() and not _is_running(int(pid))
            if has_ended or folder.stat().st_mtime < time.time() - _BUILD_S:
                finish(folder)


def _is_running(pid: int) -> bool:
    with suppress(ProcessLookupError):
        os.kill(pid, 0)
        return True
    return False
