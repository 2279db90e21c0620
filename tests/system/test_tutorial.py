"""The tutorials, followed from top to bottom: their files are saved, their commands run, and the output is compared.

Each machine is a home folder with a loopback address of its own, and a script in place of `ssh` enters it.
`test_up.py` uses the real one.
"""

import os
import re
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from meshflow.config.config import EXAMPLES
from meshflow.machines import node_process
from tests.patience import PATIENCE_S
from tests.skips import needs_program
from tests.source_tree import ROOT

pytestmark = pytest.mark.system

BLOCK = re.compile(r"(?:`(\w+\.py)`[^`\n]*:\n\n)?^```(\w+)\n(.*?)^```", re.MULTILINE | re.DOTALL)
"""The file that the sentence before a block names, the language of the block, and its text."""
COMMAND = re.compile(r"^(lab\d|laptop)\$ (.*)\n((?:(?!\w+\$ ).*\n)*)", re.MULTILINE)
SSH = """#!/bin/sh
[ "$1" = -G ] && exit
while [ "$1" != -- ]; do shift; done
cd "$HOME/../$2" && HOME=$PWD TMPDIR=$PWD SHELL=sh SSH_CONNECTION="127.0.26.1 1 127.0.26.${2#lab} 22" exec "$3"
"""
UP = ".local/state/meshflow/default/up"
RUN_FAILED = 3


class Lab:
    """The machines of the tutorial."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.nodes: dict[str, subprocess.Popen[str]] = {}
        for machine in ("lab1", "lab2", "lab3", "laptop"):
            self.folder(machine).mkdir(parents=True)
        (root / "ssh").write_text(SSH)
        (root / "ssh").chmod(0o700)

    def folder(self, machine: str) -> Path:
        return self.root / machine / "aluminium"

    def start(self, machine: str, command: str) -> subprocess.Popen[str]:
        home = str(self.root / machine)
        environment = {
            **{name: value for name, value in os.environ.items() if not name.startswith(("MESHFLOW_", "XDG_"))},
            **{"HOME": home, "TMPDIR": home, "PYTHONPATH": str(ROOT)},
            "PATH": os.pathsep.join([str(self.root), str(Path(sys.executable).parent), os.environ["PATH"]]),
        }
        return subprocess.Popen(
            ["bash", "-c", command],
            cwd=self.folder(machine),
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        )

    def run(self, machine: str, command: str) -> tuple[int, str]:
        """The exit code and the output."""
        with self.start(machine, command) as process:
            try:
                output, _ = process.communicate(timeout=PATIENCE_S)
            finally:
                process.kill()
        return process.returncode, output

    def start_node(self, machine: str, command: str) -> str:
        """The output until the node is ready."""
        node = self.nodes[machine] = self.start(machine, f"exec {command}")
        assert node.stdout is not None
        output = ""
        for line in node.stdout:
            output += line
            if line.startswith("ready"):
                break
        return output

    def wait_for_node(self, machine: str) -> None:
        if node := self.nodes.get(machine):
            output, _ = node.communicate(timeout=PATIENCE_S)
            del self.nodes[machine]
            assert node.returncode == 0, output


@pytest.fixture
def lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lab]:
    lab = Lab(tmp_path_factory.mktemp("t"))  # Short, because it contains sockets.
    yield lab
    for node in lab.nodes.values():
        with node, suppress(ProcessLookupError):
            os.killpg(node.pid, signal.SIGKILL)
    for folder in lab.root.glob(f"*/{UP}/nodes/*"):
        node_process.stop(str(folder))


def on_loopback(text: str) -> str:
    """The text with addresses and a port that this machine has."""
    with socket.create_server(("127.0.26.1", 0)) as free:
        return text.replace("192.0.2.", "127.0.26.").replace(":4700", f":{free.getsockname()[1]}")


def patched(text: str, diff: str) -> str:
    lines = diff.splitlines(keepends=True)
    old, new = ("".join(line[1:] for line in lines if line[0] != other) for other in "+-")
    assert text.count(old) == 1
    return text.replace(old, new)


def fits(shown: str, output: str) -> bool:
    """`...` stands for any text; as a whole line, for any number of lines."""
    lines = shown.splitlines(keepends=True)
    parts = [r"(?:.*\n)?" if line == "...\n" else ".*".join(map(re.escape, line.split("..."))) for line in lines]
    return re.fullmatch("".join(parts), output, re.DOTALL) is not None


def follow(lab: Lab, page: str) -> None:
    """A block of Python without the name of a file goes into the last one, above its workflow."""
    file = Path()
    for name, language, text in BLOCK.findall(on_loopback((ROOT / "docs" / page).read_text())):
        if language == "python" and name:
            file = lab.folder("lab1") / name
            file.write_text(text)
        elif language == "python":
            file.write_text(file.read_text().replace("\n\n@workflow", f"{text}\n\n@workflow"))
        elif language == "diff":
            file.write_text(patched(file.read_text(), text))
        else:
            assert COMMAND.match(text), text
            for machine, command, shown in COMMAND.findall(text):
                check_command(lab, machine, command, shown)


def check_command(lab: Lab, machine: str, command: str, shown: str) -> None:
    if command.startswith("meshflow node "):
        output = lab.start_node(machine, command)
    else:
        code, output = lab.run(machine, command)
        assert code == (RUN_FAILED if re.search(r"(?m)^\w+ failed ", shown) else 0), f"{command}\n{output}"
    if command.startswith("meshflow stop "):
        lab.wait_for_node(machine)
    assert fits(shown, output), f"{command}\n--- shown:\n{shown}--- printed:\n{output}"


def test_the_commands_of_the_tutorial_print_what_it_shows(lab: Lab) -> None:
    follow(lab, "tutorial.md")
    assert (lab.folder("lab1") / "expansion.png").read_bytes().startswith(b"\x89PNG")
    assert not lab.nodes
    assert not list(lab.root.glob(f"*/{UP}"))


@needs_program("bwa")
@needs_program("samtools")
@needs_program("bcftools")
def test_the_second_tutorial_builds_the_example_variants(lab: Lab) -> None:
    shutil.copy(EXAMPLES / "programs/simulate_reads.py", lab.folder("lab1"))
    follow(lab, "tutorial-pipeline.md")
    assert (EXAMPLES / "variants.py").read_text().endswith((lab.folder("lab1") / "variants.py").read_text())
