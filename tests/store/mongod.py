"""Real MongoDB servers on the loopback address."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pymongo

from meshflow.testing.lab.nodes import free_port
from tests.patience import PATIENCE_S


@contextmanager
def running_mongod(folder: Path, *options: str) -> Iterator[tuple[int, subprocess.Popen[bytes]]]:
    """Start `mongod` with its data and its log in `folder`. Yields its port and its process; kills it afterwards."""
    port = free_port()
    folder.mkdir(exist_ok=True)
    command = f"mongod --bind_ip 127.0.0.1 --port {port} --nounixsocket --logpath log --dbpath ."
    options += ("--setParameter=diagnosticDataCollectionEnabled=false",)  # It costs CPU time each second.
    with subprocess.Popen([*command.split(), *options], cwd=folder) as process:
        try:
            yield port, process
        finally:
            process.kill()


def run_command(port: int, name: str, value: Any = 1) -> None:
    """Send an administrative command to one server, as soon as it listens."""
    with pymongo.MongoClient("127.0.0.1", port, directConnection=True, timeoutMS=int(1000 * PATIENCE_S)) as client:
        client.admin.command(name, value)
