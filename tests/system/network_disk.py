"""A real network file system: sshfs, whose server is a process at the other end of a pipe."""

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.patience import PATIENCE_S
from tests.skips import needs
from tests.system.real_mesh import eventually

_SERVER = "/usr/lib/openssh/sftp-server"


@contextmanager
def network_disk(folder: Path) -> Iterator[tuple[Path, int]]:
    """The mount, below `folder`, and the id of the process that serves it."""
    if os.geteuid() or not (shutil.which("sshfs") and os.path.exists(_SERVER) and os.path.exists("/dev/fuse")):
        pytest.skip(needs("sshfs"))
    exported, mount = folder / "exported", folder / "mount"
    exported.mkdir(0o700)
    mount.mkdir()
    pipe = subprocess.PIPE
    with subprocess.Popen([_SERVER], stdin=pipe, stdout=pipe) as server:
        command = ["sshfs", "-f", "-o", "passive,dir_cache=no", f":{exported}", str(mount)]
        with subprocess.Popen(command, stdin=server.stdout, stdout=server.stdin) as client:
            try:
                eventually(lambda: mount.is_mount() or client.poll() is not None, "the disk is mounted")
                if client.poll() is not None:
                    pytest.skip(needs("sshfs", "it cannot mount here"))
                yield mount, server.pid
            finally:
                server.kill()
                client.kill()
                subprocess.run(["umount", "--lazy", str(mount)], capture_output=True, timeout=PATIENCE_S)
