"""The process that looks for long waits, or exports traces, for a node (`node/monitor.py`). It unpickles nothing."""

import json
import logging
import os
import secrets
import sys
import time
from collections.abc import Sequence

from meshflow.config.settings import MeshSettings, Settings
from meshflow.core.spans import parent_of
from meshflow.errors import MeshflowError
from meshflow.ids import RunId
from meshflow.node.monitor import MonitorReply, MonitorSetup
from meshflow.protocol.records import RunRecord
from meshflow.protocol.requests import GetBlob, LoadRun, PutBlob, Request
from meshflow.protocol.structs import from_line, msgspec
from meshflow.queue.models import JobEvent
from meshflow.session.connection.connect import open_mesh
from meshflow.session.connection.mesh import Mesh
from meshflow.session.connection.subscriptions import RunSubscription
from meshflow.session.runs.late_runs import LateRuns
from meshflow.session.runs.tracing import Exporter, spans_of
from meshflow.views.follower import Follower


def main() -> None:
    """Answer the orders on standard input until it ends."""
    setup = from_line(sys.stdin.buffer.readline(), MonitorSetup)
    mesh = open_mesh(Settings(mesh=MeshSettings(setup.mesh, key_file=setup.key_file)), setup.address)
    work = (
        TraceMonitor(mesh) if setup.longer_than_s is None else WaitMonitor(mesh, setup.longer_than_s, setup.recipients)
    )
    for line in sys.stdin.buffer:
        try:
            reply = work.run(json.loads(line))
        except MeshflowError as problem:
            reply = MonitorReply(problem=str(problem))
        try:
            sys.stdout.buffer.write(msgspec.json.encode(reply) + b"\n")
            sys.stdout.buffer.flush()
        except BrokenPipeError:  # The node has died.
            break
    os._exit(0)


class WaitMonitor:
    """Finds the waits of which no node has told these recipients. A blob of the run notes that one has."""

    def __init__(self, mesh: Mesh, longer_than_s: float, recipients: str) -> None:
        self._mesh = mesh
        self._late = LateRuns(mesh, longer_than_s)
        self._recipients = recipients
        self._token = secrets.token_bytes(8)
        """With it, this process knows its own note if a request is repeated."""

    def run(self, runs: Sequence[RunId]) -> MonitorReply:
        """Look at these runs."""
        found = self._late.poll(runs, time.time())
        requests: list[Request] = []
        for notice, wait in found:
            key = f"told/{self._recipients}/{wait}"
            requests += [GetBlob(notice.run, key), PutBlob(notice.run, key, self._token)]
        markers = self._mesh.perform(requests)[::2] if requests else []
        for late in found:
            self._late.mark_reported(late)
        return MonitorReply(
            tuple(late.notice for late, note in zip(found, markers, strict=True) if note in (None, self._token))
        )


class TraceMonitor(logging.Handler):
    """Exports the traces of runs that have ended. It keeps the messages of OpenTelemetry for the log of the node."""

    def __init__(self, mesh: Mesh) -> None:
        super().__init__(logging.WARNING)
        logging.getLogger().addHandler(self)
        self._mesh = mesh
        self._messages: list[str] = []
        self._exporter = Exporter()

    def emit(self, record: logging.LogRecord) -> None:
        """Keep a message."""
        self._messages.append(record.getMessage())

    def run(self, runs: Sequence[RunId]) -> MonitorReply:
        """Export these runs."""
        from meshflow.processes.runner.tracing import is_sampled

        for run in runs:
            record = self._mesh.perform([LoadRun(run)])[0]
            if not isinstance(record, RunRecord) or not is_sampled(parent := parent_of(run, record.trace)):
                continue
            following = RunSubscription(self._mesh, Follower(run, node_name=self._mesh.node_name, with_output=False))
            events = [news for news in following.catch_up() if isinstance(news, JobEvent)]
            self._messages.clear()
            if not self._exporter.export(parent.trace, spans_of(record, following.view, events)):
                return MonitorReply(
                    problem=f"the collector did not take the trace of run {run}: {''.join(self._messages[:1])}"
                )
        return MonitorReply()
