"""How long do 100 MB take between a laptop and its lab, compared with scp? `python -m benchmarks.far_laptop`

The laptop is a network namespace behind a line of 40 ms and 20 Mbit/s, and reaches only the ssh port. This needs root.
Times are from the start of a command to its exit. Meanwhile, `meshflow status` runs again and again.
"""

import os
import subprocess
import tempfile
import time
from collections import defaultdict
from pathlib import Path

from benchmarks.measure import Figure, Report, answer
from meshflow.testing.lab.firewalls import set_firewall
from meshflow.testing.lab.hosts import Host, Lab
from meshflow.testing.lab.line_model import Quality
from meshflow.testing.lab.lines import Line
from meshflow.testing.lab.ssh import SshKeys, enable_ssh, find_sshd

QUESTION = "How long do 100 MB take between a laptop and its lab, compared with scp?"

_ROUNDS = 2
_SIZE_BYTES = 10**8
_LINE = Quality(round_trip_s=0.04, bits_per_s=20e6)
_STATUS_PAUSE_S = 5.0
_SSH_PORT = 22
_MESHFLOW = "meshflow --connect ssh://lab"

_MAKE = """
from pathlib import Path
from meshflow import ShellTask, task, workflow

@workflow
def make():
    ShellTask("copy", "cp data out", inputs=["data"], outputs=["out"])()
    return task(lambda: Path("data").read_bytes(), name="read")()
"""

_SEND = f"""
from pathlib import Path
from meshflow import Client, task, workflow

data = Path("data").read_bytes()
with Client(connect="ssh://lab") as client:
    assert client.submit(workflow(lambda: task(len, name="size")(data))).result() == {_SIZE_BYTES}
"""

_STEPS = {
    "upload": '"wc -c <data >size", inputs=["data"], outputs=["size"]',
    "download": f'"head -c {_SIZE_BYTES} /dev/urandom >made", outputs=["made"]',
}

_COMMANDS = {
    "to the lab, scp": "scp -O data lab:copy",
    "to the lab, argument of a run": "python send.py",
    "to the lab, input of a project": f"{_MESHFLOW} run upload.py",
    "from the lab, scp": "scp -O lab:project/data got",
    "from the lab, result of a run": f"{_MESHFLOW} result make -O got.pkl",
    "from the lab, served file": f"{_MESHFLOW} files make --to files",
    "from the lab, output of a project": f"{_MESHFLOW} run download.py",
}


def measure() -> Report:
    """All figures. The commands take turns."""
    if os.geteuid() or find_sshd() is None:
        return Report(QUESTION, (), skipped=("far laptop: it needs root and sshd",))
    values: dict[str, list[float]] = defaultdict(list)
    with tempfile.TemporaryDirectory() as temporary, Lab(Path(temporary)) as lab:
        laptop = _prepare(lab)
        with Line(laptop, _LINE):
            for _ in range(_ROUNDS):
                (laptop.home / "data").write_bytes(os.urandom(_SIZE_BYTES))
                laptop.run("rm", "-rf", "got", "got.pkl", "files")
                for name, command in _COMMANDS.items():
                    took_s, status_s = _time(laptop, command)
                    values[name].append(took_s)
                    values[f"slowest status {name}"].append(status_s)
    return Report(QUESTION, tuple(Figure(name, "s", tuple(each)) for name, each in values.items()))


def _prepare(lab: Lab) -> Host:
    """A mesh with a run that has a large result and a large file. Returns the laptop."""
    keys = SshKeys(lab.folder)
    server = lab.add_host("lab")
    laptop = lab.add_host("laptop")
    for host in (server, laptop):
        enable_ssh(host, keys)
    set_firewall(server, [_SSH_PORT])
    (project := server.home / "project").mkdir()
    (project / "data").write_bytes(os.urandom(_SIZE_BYTES))
    (project / "make.py").write_text(_MAKE)
    server.run("sh", "-c", "meshflow up --slots 2 && cd project && meshflow submit make.py --wait")
    (laptop.home / "send.py").write_text(_SEND)
    for name, step in _STEPS.items():
        script = f"from meshflow import *\n{name} = workflow(lambda: ShellTask('step', {step})(), name={name!r})"
        (laptop.home / f"{name}.py").write_text(script)
    return laptop


def _time(laptop: Host, command: str) -> tuple[float, float]:
    """The seconds of the command, and of the slowest `status` meanwhile."""
    timed = f"began=$(date +%s.%N) && {command} >&2 && echo $began $(date +%s.%N)"
    slowest_s = 0.0
    with laptop.start("sh", "-c", timed, stdout=subprocess.PIPE, text=True) as process:
        while _is_running_after_pause(process):
            began_at = time.monotonic()
            laptop.run(*_MESHFLOW.split(), "status")
            slowest_s = max(slowest_s, time.monotonic() - began_at)
        output, _ = process.communicate()
    began, ended = map(float, output.split())
    return ended - began, slowest_s


def _is_running_after_pause(process: "subprocess.Popen[str]") -> bool:
    try:
        process.wait(_STATUS_PAUSE_S)
    except subprocess.TimeoutExpired:
        return True
    return False


if __name__ == "__main__":
    answer("far_laptop", measure)
