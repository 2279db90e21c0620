"""Submits runs in a separate process on the host of the submitter, so that faults can kill or isolate it.

    python -m meshflow.testing.chaos.submitter

reads `{"mark": 1, "kind": "sums", "seed": 5}` from stdin and prints `{"mark": 1, "run": "..."}` or `{"mark": 1,
"error": "..."}`, one line after another.
"""

import json
import subprocess
import sys
import threading
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from meshflow.client.client import Client
from meshflow.errors import MeshflowError
from meshflow.testing.chaos.approver import approve_forever
from meshflow.testing.chaos.history import Accepted, Event, Refused
from meshflow.testing.chaos.hosts import ChaosFailed, Host

WORKFLOWS = Path(__file__).parent / "workflows"

_POLL_S = 0.05


class Submitter:
    """The process of the client, from the view of the experiment. A thread adds the result of each submission to
    `history`."""

    def __init__(self, host: Host, joins: Sequence[Host], log: Path, history: list[Event]) -> None:
        self._host = host
        self._joins = joins
        self._log = log
        self._history = history
        self._lock = threading.Lock()
        self._waiting: dict[int, None] = {}
        self._process: subprocess.Popen[str] | None = None
        self._reader = threading.Thread()

    def start(self) -> None:
        """Start the process, also after it has ended."""
        with self._log.open("ab") as log:
            joins = f"MESHFLOW_MESH__JOIN={','.join(each.address for each in self._joins)}"
            command = ("env", joins, sys.executable, "-P", "-m", "meshflow.testing.chaos.submitter")
            pipe = subprocess.PIPE
            self._process = self._host.host.start(*command, stdin=pipe, stdout=pipe, stderr=log, text=True)
        self._reader = threading.Thread(target=self._read, args=(self._process,), name="submitter", daemon=True)
        self._reader.start()

    def submit(self, mark: int, kind: str, seed: int) -> None:
        """Submit a run, without waiting for it.

        Raises:
            ChaosFailed: the process has ended unexpectedly.
        """
        assert self._process is not None
        assert self._process.stdin is not None
        with self._lock:
            self._waiting[mark] = None
        try:
            self._process.stdin.write(json.dumps({"mark": mark, "kind": kind, "seed": seed}) + "\n")
            self._process.stdin.flush()
        except OSError as problem:
            raise ChaosFailed(f"the client that submits has ended by itself; see {self._log}") from problem

    def is_idle(self) -> bool:
        """Whether the result of every submission is known."""
        with self._lock:
            return not self._waiting

    def await_idle(self, limit_s: float) -> None:
        """Wait for `is_idle`, but not for longer than this."""
        until = time.monotonic() + limit_s
        while not self.is_idle() and time.monotonic() < until:
            time.sleep(_POLL_S)

    def kill(self) -> None:
        """End the process with SIGKILL."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            self._reader.join()
            assert self._process.stdin is not None
            with suppress(OSError):  # The rest of its buffer can no longer be written.
                self._process.stdin.close()
            self._process = None

    def _read(self, process: "subprocess.Popen[str]") -> None:
        assert process.stdout is not None
        with process.stdout as lines:
            for line in lines:
                if not line.endswith("\n"):
                    break  # The process died while it wrote.
                reply = json.loads(line)
                at = time.monotonic()
                if "run" in reply:
                    self._end(Accepted(at, reply["mark"], reply["run"]))
                else:
                    self._end(Refused(at, reply["mark"], reply["error"]))
        with self._lock:
            left = list(self._waiting)
        for mark in left:
            self._end(Refused(time.monotonic(), mark, "the client died"))

    def _end(self, event: Accepted | Refused) -> None:
        with self._lock:
            if self._waiting.pop(event.mark, 0) is None:
                self._history.append(event)


def main() -> None:
    """Submit the runs that stdin lists."""
    threading.Thread(target=approve_forever, name="approver", daemon=True).start()
    client: Client | None = None
    for line in sys.stdin:
        request = json.loads(line)
        reply = {"mark": request["mark"]}
        try:
            client = client or Client()
            arguments = {"seed": request["seed"], "mark": request["mark"]}
            reply["run"] = client.submit(WORKFLOWS / f"{request['kind']}.py", arguments, keep_data=True).id
        except MeshflowError as problem:
            reply["error"] = f"{type(problem).__name__}: {problem}"
        print(json.dumps(reply), flush=True)


if __name__ == "__main__":
    main()
