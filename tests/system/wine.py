"""A Python for Windows under Wine. `python -m tests.system.wine FOLDER` installs it, with micromamba, pip and ld.

There is no OpenSSH for it, so its `ssh.exe` passes arguments and streams on to the `ssh` of a Linux host.
"""

import io
import json
import os
import secrets
import socket
import subprocess
import sys
import threading
import zipfile
from collections.abc import Iterator
from configparser import ConfigParser
from contextlib import contextmanager, suppress
from pathlib import Path

from tests.system.sshd import Host

ROOT = Path(__file__).parents[2]

_SSH = """
import json, os, socket, sys, threading
peer = socket.create_connection(("127.0.0.1", {port}))
peer.sendall(json.dumps([{secret!r}, *sys.argv[1:]]).encode() + b"\\n")
peer.recv(1)
def send():
    while data := sys.stdin.buffer.raw.read(65536):
        peer.sendall(data)
    peer.shutdown(socket.SHUT_WR)
threading.Thread(target=send, daemon=True).start()
while data := peer.recv(65536):
    sys.stdout.buffer.write(data)
    sys.stdout.buffer.flush()
os._exit(0)
"""


def install(folder: Path) -> None:
    """cryptography needs a library that Wine 8 lacks; its one function has an older name."""
    python = folder / "python"
    version = f"{sys.version_info.major}.{sys.version_info.minor}"  # A client needs that of the nodes.
    create = ["micromamba", "create", "-y", "-p", python, "--platform", "win-64", "-c", "conda-forge"]
    subprocess.run([*create, f"python={version}"], check=True)
    (setup := ConfigParser()).read(ROOT / "setup.cfg")
    wanted = [*setup["options"]["install_requires"].strip().splitlines(), "colorama"]
    wheels = ["--platform", "win_amd64", "--python-version", version, "--only-binary", ":all:", "--no-compile"]
    target = ["--target", python / "Lib/site-packages"]
    subprocess.run([sys.executable, "-m", "pip", "install", *target, *wheels, *wanted], check=True)
    (exports := folder / "exports.def").write_text("EXPORTS\nProcessPrng = advapi32.SystemFunction036\n")
    link = ["ld", "-m", "i386pep", "--shared", "--entry", "0", "-o", python / "bcryptprimitives.dll", exports]
    subprocess.run(link, check=True)


@contextmanager
def windows_python(folder: Path, host: Host) -> Iterator[list[str]]:
    """The command that starts it."""
    python, secret = folder / "python/python.exe", secrets.token_hex()
    wine = [
        "env",
        f"WINEPREFIX={folder}/prefix",
        "WINEDEBUG=-all",
        f"WINEPATH=Z:{folder};Z:{folder}/python/Library/bin",
    ]
    if not (folder / "prefix").exists():  # The first start prints messages.
        subprocess.run([*wine, "wine", "wineboot"], check=True)
        subprocess.run([*wine, "wineserver", "-w"], check=True)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        with zipfile.ZipFile(archive := io.BytesIO(), "w") as program:
            program.writestr("__main__.py", _SSH.format(port=listener.getsockname()[1], secret=secret))
        launcher = next(python.parent.rglob("distlib/t64.exe")).read_bytes()  # Debian's pip lacks it.
        (folder / "ssh.exe").write_bytes(launcher + f"#!Z:{python} -IS\n".encode() + archive.getvalue())
        (thread := threading.Thread(target=_serve, args=(listener, secret, host))).start()
        try:
            yield [*wine, f"PYTHONPATH=Z:{ROOT}", "wine", str(python)]
        finally:
            subprocess.run([*wine, "wineserver", "-k"], check=False)
            listener.shutdown(socket.SHUT_RDWR)
            thread.join()


def _serve(listener: socket.socket, secret: str, host: Host) -> None:
    started = []
    with suppress(OSError):
        while True:
            with listener.accept()[0] as peer, peer.makefile("rb") as lines:
                given, *arguments = json.loads(lines.readline())
                if given == secret:
                    peer.sendall(b"\n")
                    started.append(host.start("ssh", *arguments, stdin=peer, stdout=peer, stderr=subprocess.DEVNULL))
    for process in started:
        process.kill()
        process.wait()


if __name__ == "__main__":
    install(Path(os.path.abspath(sys.argv[1])))
