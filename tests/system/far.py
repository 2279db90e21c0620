"""A laptop that is far from the hosts of a lab. All of them log in to each other.

laptop --- line --- switch --- lab1, further hosts
"""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from meshflow.testing.lab.hosts import Host, Lab
from meshflow.testing.lab.line_model import Quality
from meshflow.testing.lab.lines import Line
from meshflow.testing.lab.ssh import SshKeys, enable_ssh
from tests.skips import need_ssh_lab

SERVER = "lab1"
CONNECT = f"ssh://{SERVER}"

SHORT_LINE = Quality(round_trip_s=0.02)
"""Long enough that requests which are sent together leave before the first answer arrives."""


@dataclass(frozen=True, slots=True)
class FarLab:
    """The hosts, and the line of the laptop."""

    lab: Lab
    server: Host
    laptop: Host
    line: Line

    def cli(self, *words: str) -> str:
        """The output of a `meshflow` command on the laptop, which reaches the mesh of the server over ssh."""
        return self.laptop.run("meshflow", "--connect", CONNECT, *words)


@contextmanager
def far_lab(folder: Path, *further_hosts: str, quality: Quality = SHORT_LINE) -> Iterator[FarLab]:
    """A new lab without a mesh; skips the test if there can be none."""
    need_ssh_lab()
    with Lab(folder) as lab:
        keys = SshKeys(lab.folder)
        for name in (SERVER, *further_hosts, "laptop"):
            enable_ssh(lab.add_host(name), keys)
        laptop = lab.hosts["laptop"]
        with Line(laptop, quality) as line:
            yield FarLab(lab, lab.hosts[SERVER], laptop, line)
