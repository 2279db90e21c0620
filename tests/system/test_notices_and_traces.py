"""Notices and traces of real nodes."""

import asyncio
import json
import subprocess
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import pytest
from opentelemetry import trace
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

from meshflow.client.async_client import AsyncClient
from meshflow.core.notices import Notice
from meshflow.protocol.records import State
from tests.system.conftest import MakeMesh
from tests.system.real_mesh import RealMesh, eventually, finish

pytestmark = pytest.mark.system

TRACE, CALLER = "0af7651916cd43dd8448eb211c80319c", "b7ad6b7169203331"

FLOW = """
import os
from pathlib import Path
from meshflow import task, workflow

@task(retries=1, retry_delay=0)
def fit():
    mark = Path(os.environ["MESHFLOW_TEST_FOLDER"]) / "tried"
    if not mark.exists():
        mark.touch()
        raise RuntimeError("lamp is cold")
    from opentelemetry import trace
    with trace.get_tracer("lab").start_as_current_span("own"):
        return os.environ.get("TRACEPARENT")

@workflow
def scan():
    return fit()
"""


class Receiver(ThreadingHTTPServer):
    """A collector and a webhook on loopback."""

    def __init__(self) -> None:
        self.spans: list[Any] = []
        self.notices: list[dict[str, str]] = []
        super().__init__(("127.0.0.1", 0), Handler)
        self.address = f"http://127.0.0.1:{self.server_port}"


class Handler(BaseHTTPRequestHandler):
    server: Receiver

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        if self.path == "/v1/traces":
            groups = ExportTraceServiceRequest.FromString(body).resource_spans
            self.server.spans += [span for group in groups for scope in group.scope_spans for span in scope.spans]
        else:
            self.server.notices.append(json.loads(body))
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *_: object) -> None:
        pass


@pytest.fixture
def receiver() -> Iterator[Receiver]:
    with Receiver() as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.shutdown()


def test_trace_links_caller_to_task_span_and_is_flushed_on_node_stop(make_mesh: MakeMesh, receiver: Receiver) -> None:
    told = {"MESHFLOW_NOTIFY__WHEN": "ended", "MESHFLOW_NOTIFY__WEBHOOK": receiver.address}
    mesh = make_mesh(environment={"OTEL_EXPORTER_OTLP_ENDPOINT": receiver.address, **told})
    mesh.start("a")
    mesh.await_ready()
    heard = asyncio.run(_submit_in_a_span(mesh))
    run = mesh.client().run()
    traceparent = run.result()
    mesh.stop("a")

    assert [notice.run for notice in heard] == [run.id]
    assert [notice["text"] for notice in receiver.notices] == ["scan completed"]
    names = {span.span_id.hex(): span.name for span in receiver.spans} | {CALLER: "caller"}
    assert sorted((span.name, names[span.parent_span_id.hex()], span.status.message) for span in receiver.spans) == [
        ("dag scan", "run scan", ""),
        ("own", "task fit", ""),
        ("run scan", "submit scan", ""),
        ("submit scan", "caller", ""),
        ("task fit", "dag scan", ""),
        ("task fit", "dag scan", "RuntimeError: lamp is cold"),
    ]
    assert {span.trace_id.hex() for span in receiver.spans} == {TRACE}
    (own,) = [span for span in receiver.spans if span.name == "own"]
    (second,) = [span for span in receiver.spans if span.name == "task fit" and not span.status.message]
    assert (own.parent_span_id, traceparent) == (second.span_id, f"00-{TRACE}-{second.span_id.hex()}-01")
    assert mesh.log("a").read_text() == ""


async def _submit_in_a_span(mesh: RealMesh) -> list[Notice]:
    heard: list[Notice] = []

    async def hear(notice: Notice) -> None:
        heard.append(notice)

    caller = trace.SpanContext(int(TRACE, 16), int(CALLER, 16), False, trace.TraceFlags(1))
    async with AsyncClient(client=mesh.client()) as client:
        await client.on("completed", hear)
        with trace.use_span(trace.NonRecordingSpan(caller)):
            run = await client.submit(mesh.write("scan.py", FLOW))
        await run.wait()
    return heard


def test_node_sends_notice_for_run_on_unserved_queue(make_mesh: MakeMesh, receiver: Receiver) -> None:
    told = {"WHEN": "waiting,cancelled", "LONGER_THAN": "0.1s", "WEBHOOK": receiver.address}
    mesh = make_mesh(environment={f"MESHFLOW_NOTIFY__{key}": text for key, text in told.items()})
    mesh.start("a", ("task",), 1)
    mesh.await_ready()
    run = mesh.submit(mesh.write("scan.py", FLOW), queue="night")
    eventually(lambda: receiver.notices, "the notice comes")
    assert receiver.notices[0]["reason"] == str(run.explain())
    run.cancel()
    assert finish(run) is State.CANCELLED
    mesh.stop("a")
    assert [notice["state"] for notice in receiver.notices] == ["waiting", "cancelled"]


def test_each_line_of_a_json_log_is_json(mesh: RealMesh) -> None:
    command = [*mesh.command, "node", "--slots", "1", "--log-format", "json"]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True, env=mesh.environment, cwd=mesh.work) as node:
        assert node.stderr is not None
        first = node.stderr.readline()
        node.terminate()
        lines = [first, *node.stderr]
    assert [json.loads(line)["message"].split()[0] for line in lines] == ["ready:", "draining:"]


def test_meshflow_run_sends_end_notice_before_exit(make_mesh: MakeMesh, receiver: Receiver) -> None:
    mesh = make_mesh(environment={"MESHFLOW_NOTIFY__WHEN": "ended", "MESHFLOW_NOTIFY__WEBHOOK": receiver.address})
    assert mesh.cli("run", "simple").returncode == 0
    assert [notice["text"] for notice in receiver.notices] == ["simple completed"]


def test_notice_includes_run_and_instance_arguments(make_mesh: MakeMesh, receiver: Receiver) -> None:
    mesh = make_mesh(environment={"MESHFLOW_NOTIFY__WEBHOOK": receiver.address, "no_proxy": "127.0.0.1"})
    (script := mesh.work / "scan.py").write_text(
        "from meshflow import task, workflow\n@task\ndef fit(peak): 1 / peak\n"
        "@workflow\ndef scan(sample: str): fit.map([1, 0])\n"
    )
    mesh.start("a")
    mesh.await_ready()
    mesh.submit(script, {"sample": "S41"})
    eventually(lambda: receiver.notices, "a notice")
    assert receiver.notices[0]["text"].startswith("scan failed (sample=S41): task 'fit[1]' failed: ZeroDivisionError")
    assert receiver.notices[0]["text"].endswith("(peak=0)")
