"""What does it cost that a project's folder is on only one of three hosts? `python -m benchmarks.served_folders`

The hosts are network namespaces with links of 1 Gbit/s, which needs root. The comparison with SFTP needs `sshd`.
"""

import os
import shutil
import subprocess
import tempfile
import threading
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from benchmarks.measure import Figure, Report, answer
from meshflow.testing.lab.hosts import Host, Lab
from meshflow.testing.lab.nodes import LabMesh

QUESTION = "What does it cost that a project's folder is on only one of three hosts?"

_ROUNDS = 3
_SSHD = "/usr/sbin/sshd"

_PROGRAM = """
import sys, time
from meshflow import Client, ShellTask, Volume, find_files, workflow

url, key, command, queue = sys.argv[1:]
options = {"key_filename": key, "username": "root"} if url.startswith("sftp") else {}
step = ShellTask("step", command, inputs={"raw": "raw/$name"}, outputs={"out": "out/$name"}, queue=queue)

@workflow(volume=Volume("lab", url, options), cache=True)
def flow():
    step.map(find_files("raw/$name"))

if __name__ == "__main__":
    with Client() as client:
        began = time.perf_counter()
        client.submit(flow).result()
        print(time.perf_counter() - began)
"""

_RECEIVER = """
import socket, sys
server = socket.create_server((sys.argv[1], 7000))
print(flush=True)
peer = server.accept()[0]
while peer.recv(1 << 20):
    pass
"""
_SENDER = """
import socket, sys, time
peer, block, began = socket.create_connection((sys.argv[1], 7000)), bytes(10**6), time.perf_counter()
for _ in range(1000):
    peer.sendall(block)
peer.shutdown(socket.SHUT_WR)
peer.recv(1)
print(time.perf_counter() - began)
"""


def measure() -> Report:
    """All figures. The systems take turns."""
    if os.geteuid() or not os.path.exists(_SSHD):
        return Report(QUESTION, (), skipped=("served folders: they need root and sshd",))
    values: dict[tuple[str, str], list[float]] = defaultdict(list)
    with tempfile.TemporaryDirectory() as temporary, _three_hosts(Path(temporary)) as lab:
        for _ in range(_ROUNDS):
            values["1 GB input, plain TCP", "s"].append(_wire_s(lab))
            for name, size in (("0.1 GB", 10**8), ("1 GB", 10**9)):
                with _peak_megabytes(lab) as peaks:
                    took_s = _run(lab, "served", 1, size, "wc -c < $raw > $out", queue="far")
                values[f"{name} input, served", "s"].append(took_s)
                values[f"largest process at {name}, served", "MB"].append(max(peaks))
            for kind in ("served", "sftp", "shared disk"):
                values[f"500 small files, {kind}", "s"].append(_run(lab, kind, 500, 2000, "cp $raw $out"))
            for kind in ("served", "shared disk"):
                values[f"60 steps of 2 s, {kind}", "s"].append(_run(lab, kind, 60, 10**6, "sleep 2 && cp $raw $out"))
    return Report(QUESTION, tuple(Figure(name, unit, tuple(each)) for (name, unit), each in values.items()))


@contextmanager
def _three_hosts(folder: Path) -> Iterator[Lab]:
    with Lab(folder) as lab, LabMesh(lab) as mesh:
        for name, queues in (("home", "task"), ("second", "task"), ("third", "task,far")):
            mesh.add_node(host := lab.add_host(name), "--slots", "2", "--queues", queues)
            host.limit()
        mesh.start()
        mesh.await_members()
        (lab.hosts["home"].home / "program.py").write_text(_PROGRAM)
        with _sftp_server(lab.hosts["home"], folder / "key") as server:
            try:
                yield lab
            finally:
                server.kill()


def _sftp_server(host: Host, key: Path) -> "subprocess.Popen[bytes]":
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key], check=True)
    lines = [f"HostKey {key}", f"AuthorizedKeysFile {key}.pub", f"ListenAddress {host.ip}", "PidFile none"]
    lines += ["StrictModes no", "UsePAM yes", "Subsystem sftp internal-sftp"]
    (settings := key.with_name("sshd_config")).write_text("\n".join(lines) + "\n")
    start = f'mount -t tmpfs run /run && mkdir /run/sshd && exec {_SSHD} -D -f "$0"'
    return host.start("unshare", "--mount", "sh", "-c", start, settings)


def _run(lab: Lab, kind: str, count: int, size: int, command: str, queue: str = "task") -> float:
    """The seconds from the submission to the result, in a new project with new content."""
    home, name = lab.hosts["home"], os.urandom(4).hex()
    (raw := (lab.folder if kind == "shared disk" else home.tmp) / name / "raw").mkdir(parents=True)
    for number in range(count):
        with (raw / str(number)).open("wb") as file:
            file.writelines([os.urandom(min(size, 10**6))] * max(1, size // 10**6))
    os.sync()
    url = {"served": f"/tmp/{name}", "sftp": f"sftp://{home.ip}/tmp/{name}", "shared disk": str(raw.parent)}[kind]
    before = home.traffic()
    took_s = float(home.run(home.python, "program.py", url, lab.folder / "key", command, queue))
    assert len(os.listdir(raw.parent / "out")) == count
    if size >= 10**6:
        assert ((home.traffic() - before).sent_bytes < count * size / 5) == (kind == "shared disk")
    shutil.rmtree(raw.parent)
    return took_s


def _wire_s(lab: Lab) -> float:
    home, third = lab.hosts["home"], lab.hosts["third"]
    with third.start(third.python, "-c", _RECEIVER, third.ip, stdout=subprocess.PIPE) as receiver:
        assert receiver.stdout is not None
        receiver.stdout.readline()
        return float(home.run(home.python, "-c", _SENDER, third.ip))


@contextmanager
def _peak_megabytes(lab: Lab) -> Iterator[list[float]]:
    """The peak memory of each process on the hosts, sampled during the block."""
    peaks, is_done = [0.0], threading.Event()

    def sample() -> None:
        while not is_done.is_set():
            for pid in [pid for host in lab.hosts.values() if host.spaces for pid in host.spaces.processes()]:
                with suppress(OSError, IndexError):
                    peaks.append(int(Path(f"/proc/{pid}/status").read_text().partition("VmHWM:")[2].split()[0]) / 1e3)
            time.sleep(0.3)

    (thread := threading.Thread(target=sample)).start()
    try:
        yield peaks
    finally:
        is_done.set()
        thread.join()


if __name__ == "__main__":
    answer("served_folders", measure)
