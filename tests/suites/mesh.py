"""A mesh of three nodes with a Redis port each, on loopback."""

import os
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from types import TracebackType
from typing import Any, Self

import redis

from meshflow.testing.lab.nodes import free_port
from tests.patience import PATIENCE_S


class ThreeNodes:
    """Nodes of one host, in folders of their own. `ports` are those for Redis clients."""

    def __init__(self, count: int = 3, first_port: int = 0) -> None:
        self.ports = [first_port + number if first_port else free_port() for number in range(count)]
        self._folder = tempfile.TemporaryDirectory(prefix="meshflow-suites-")
        self._nodes: dict[int, subprocess.Popen[bytes]] = {}

    def __enter__(self) -> Self:
        try:
            for port in self.ports:
                self.start(port)
        except RuntimeError:
            self.__exit__(None, None, None)
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        for node in self._nodes.values():
            node.send_signal(signal.SIGTERM)
        for node in self._nodes.values():
            try:
                node.wait(PATIENCE_S)
            except subprocess.TimeoutExpired:
                node.kill()
                node.wait()
        self._folder.cleanup()

    def start(self, port: int) -> None:
        """Start the node whose Redis port this is, and wait until it is there."""
        self.launch(port)
        give_up_at = time.monotonic() + PATIENCE_S
        while not _answers(port):
            if self._nodes[port].poll() is not None or time.monotonic() > give_up_at:
                log = Path(self._folder.name) / f"{port}.log"
                raise RuntimeError(f"the node does not start:\n{log.read_text()}")
            time.sleep(0.05)

    def launch(self, port: int) -> None:
        """The same without waiting."""
        folder = Path(self._folder.name)
        environment = os.environ | {
            "MESHFLOW_RUNTIME_DIR": str(folder / "run"),
            "MESHFLOW_STATE_DIR": str(folder / "state"),
        }
        command = [sys.executable, "-m", "meshflow", "node", "--slots", "1", "--redis-port", str(port)]
        with (folder / f"{port}.log").open("ab") as log:
            self._nodes[port] = subprocess.Popen(command, env=environment, stdout=log, stderr=log, cwd=folder)

    def kill(self, port: int) -> None:
        """`kill -9` of a node and of all that it has started."""
        node = self._nodes.pop(port)
        children = subprocess.run(["pgrep", "-P", str(node.pid)], capture_output=True, text=True, check=False)
        for pid in (node.pid, *map(int, children.stdout.split())):
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        node.wait()

    def await_copies(self) -> None:
        """Wait until two of the nodes that live have each key."""
        give_up_at = time.monotonic() + PATIENCE_S
        while not self._has_copies():
            if time.monotonic() > give_up_at:
                raise RuntimeError(f"after {PATIENCE_S:.0f} s some keys have no second copy")
            time.sleep(0.05)

    def _has_copies(self) -> bool:
        # A node that is back has its old port, and another name.
        living = {self._ask(port, "CLUSTER MYID") for port in self._nodes}
        spans = [self._ask(port, "CLUSTER SLOTS") for port in self._nodes]
        return all(len({holder[2] for holder in holders} & living) > 1 for each in spans for _, _, *holders in each)

    def _ask(self, port: int, command: str) -> Any:
        with redis.Redis(port=port, protocol=2) as client:
            ask: Callable[..., Any] = client.execute_command
            return ask(command)

    def leader_of(self, key: str) -> int:
        """The port of the node that leads a key."""
        with redis.Redis(port=self.ports[0], protocol=2) as client:
            ask: Callable[..., Any] = client.execute_command
            slot = ask("CLUSTER KEYSLOT", key)
            for first, last, (_, port, *_), *_ in ask("CLUSTER SLOTS"):
                if first <= slot <= last:
                    return int(port)
        raise AssertionError(f"nobody leads slot {slot}")


def _answers(port: int) -> bool:
    try:
        with socket.create_connection(("127.0.0.1", port), 1) as client:
            client.sendall(b"PING\r\n")
            return client.recv(16).startswith(b"+PONG")
    except OSError:
        return False
