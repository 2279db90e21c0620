"""A client over the page's API, as on a laptop that has nothing of the mesh."""

import asyncio
import socket
import ssl
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager
from datetime import UTC, datetime, timedelta
from functools import partial
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, HTTPServer
from ipaddress import ip_address
from pathlib import Path

import pytest
import uvicorn
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from meshflow import AsyncClient, Client, Config, RunFailed, RunHandle
from meshflow.client.client import PageClient
from meshflow.errors import MeshflowError, UsageError
from meshflow.protocol.records import State
from meshflow.views.references import NotFound, WaitTimeout
from meshflow.web.server import application
from tests.client.fake_mesh import FakeMesh
from tests.client.run_stories import RUN
from tests.client.test_retry import failed_run
from tests.web.test_api import OPEN, client

__all__ = ["client"]

ELSEWHERE = """
import sys

class Blocked:
    def find_spec(self, name, *_):
        if name in ("fcntl", "grp", "pwd", "resource", "termios", "zmq"):
            raise ImportError(f"{name} is not here")

for name in ("fcntl", "grp", "pwd", "resource", "termios"):
    sys.modules.pop(name, None)
sys.meta_path.insert(0, Blocked())
from meshflow import Client
with Client(sys.argv[1]) as client:
    print(client.run("simple").wait().value, *[line.text for line in client.run("simple").logs()])
"""


@pytest.fixture
def address(client: Client) -> Iterator[str]:
    """Of a page with a run that has completed, and one that waits."""
    with serving(client) as address:
        yield address


@contextmanager
def serving(client: Client) -> Iterator[str]:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        server = uvicorn.Server(uvicorn.Config(application(client), log_level="warning"))
        thread = threading.Thread(target=server.run, kwargs={"sockets": [listener]})
        thread.start()
        try:
            yield f"http://127.0.0.1:{listener.getsockname()[1]}"
        finally:
            server.should_exit = True
            thread.join()


def test_page_client_waits_for_reads_and_cancels_runs(address: str) -> None:
    with Client(address) as far:
        assert isinstance(far, PageClient)
        run = far.run("simple")
        assert (run.id, run.wait(), run.name) == (RUN, State.COMPLETED, "simple")
        assert [line.text for line in run.logs(follow=True)] == ["The value is: 5"]
        assert [each["id"] for each in far.runs(state="completed")] == [RUN]
        waiting = far.run(OPEN.run)
        assert "gpu" in waiting.reason
        with pytest.raises(WaitTimeout, match="it continues"):
            waiting.wait(0.0)
        waiting.cancel()
        with pytest.raises(NotFound, match="nothing"):
            far.run("nothing")


def test_a_client_of_a_page_is_a_client_that_refuses_what_needs_a_node(address: str) -> None:
    with Client(address) as remote:
        run = remote.run("simple")
        assert (isinstance(remote, Client), isinstance(run, RunHandle), remote.is_closed) == (True, True, False)
        assert [each["id"] for each in remote.runs(is_open=True, workflow=None)] == [OPEN.run]
        assert (remote.run(OPEN.run).pause(), run.stop()) == (True, False)
        uses = [
            *(partial(getattr, remote, name) for name in ("mesh", "connections", "calling")),
            *(remote.options, remote.open_jobs, remote.events, remote.schedules.all),
            *(partial(method, abs, [1]) for method in (remote.submit, remote.map, remote.map_durable)),
            *(partial(method, RUN) for method in (remote.load, remote.retry, remote.stop_node)),
            partial(remote.submit, "simple", queue="gpu"),
            partial(remote.on, "failed", print),
            *(run.view, run.explain, run.follow, run.files, run.results, run.task_names, run.plan_retry),
            *(lambda: run.record, lambda: run.store.get("key"), lambda: list(run.flows()), lambda: list(run.events())),
        ]
        for use in uses:
            with pytest.raises(UsageError, match="a client of a dashboard cannot do this"):
                use()
    assert remote.is_closed


def test_an_async_client_uses_a_page(address: str) -> None:
    async def main() -> None:
        async with AsyncClient(address) as remote:
            run = await remote.run("simple")
            assert (run.id, await run.wait()) == (RUN, State.COMPLETED)
            assert [line.text async for line in run.logs(follow=True)] == ["The value is: 5"]
            assert [each["id"] for each in await remote.runs(state="completed")] == [RUN]
            waiting = await remote.run(OPEN.run)
            assert "gpu" in await waiting.reason()
            with pytest.raises(WaitTimeout):
                await waiting.wait(0.01)
            with pytest.raises(UsageError, match="a client of a dashboard cannot do this"):
                remote.submit(abs, 1)

    asyncio.run(main())


def test_page_client_needs_no_linux_only_module(address: str) -> None:
    told = subprocess.run([sys.executable, "-c", ELSEWHERE, address], capture_output=True, text=True)
    assert told.stdout == "completed The value is: 5\n", told.stderr


def test_token_over_plain_http_is_rejected_and_unreachable_page_is_reported() -> None:
    with pytest.raises(UsageError, match="https"):
        Client("http://lab1.example.org:8420", token="secret")
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
    with pytest.raises(MeshflowError, match="does not answer"):
        Client(f"http://127.0.0.1:{port}").run()


@contextmanager
def proxy(address: str, trusted: ssl.SSLContext | None = None, *, breaks: int = 0) -> Iterator[int]:
    """The port of a proxy that has the page below `/lab`. It cuts off so many streams before their last event."""
    cuts = [True] * breaks

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            status, body = 403, b"<html><title>Sign in</title></html>"
            if self.path.startswith("/lab/"):
                with closing(HTTPConnection(address.removeprefix("http://"))) as page:
                    page.request("GET", self.path.removeprefix("/lab"))
                    answer = page.getresponse()
                    status, body = answer.status, answer.read()
            self.send_response(status)
            self.end_headers()
            self.wfile.write(body[:-10] if "/lines" in self.path and cuts and cuts.pop() else body)

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        if trusted is not None:
            server.socket = trusted.wrap_socket(server.socket, server_side=True)
        thread = threading.Thread(target=server.serve_forever, args=[0.01])
        thread.start()
        try:
            yield server.server_port
        finally:
            server.shutdown()
            thread.join()


def test_behind_a_proxy_the_path_is_kept_and_output_survives_a_break(address: str) -> None:
    with proxy(address, breaks=1) as port:
        run = PageClient(f"http://127.0.0.1:{port}/lab/#/runs").run("simple")
        assert [line.text for line in run.logs()] == ["The value is: 5"]
        with pytest.raises(MeshflowError, match=r"answered 403 Forbidden \('Sign in'\)"):
            PageClient(f"http://127.0.0.1:{port}/other").nodes()


def test_server_or_ca_certificate_is_trusted_when_given(address: str, tmp_path: Path) -> None:
    keys = {name: ec.generate_private_key(ec.SECP256R1()) for name in ("lab", "page", "other")}
    names = {name: x509.Name.from_rfc4514_string(f"CN={name}") for name in keys}
    now, day = datetime.now(UTC), timedelta(1)
    for name, issuer in (("lab", "lab"), ("page", "lab"), ("other", "other")):
        draft = x509.CertificateBuilder(names[issuer], names[name], keys[name].public_key(), 1, now - day, now + day)
        here = x509.SubjectAlternativeName([x509.IPAddress(ip_address("127.0.0.1"))])
        draft = draft.add_extension(here if name == "page" else x509.BasicConstraints(True, None), False)
        (tmp_path / name).write_bytes(draft.sign(keys[issuer], SHA256()).public_bytes(Encoding.PEM))
    (tmp_path / "key").write_bytes(keys["page"].private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "page", tmp_path / "key")
    with proxy(address, context) as port:
        for name in ("page", "lab"):
            assert PageClient(f"https://127.0.0.1:{port}/lab", certificate=tmp_path / name).run("simple").id == RUN
        with pytest.raises(MeshflowError, match="is not trusted"):
            PageClient(f"https://127.0.0.1:{port}/lab", certificate=tmp_path / "other").nodes()
    with pytest.raises(UsageError, match="no certificate"):
        PageClient("https://127.0.0.1", certificate=tmp_path / "missing")


@pytest.mark.parametrize("keyword", ["config", "connect"])
def test_the_address_may_be_given_by_keyword(address: str, keyword: str) -> None:
    async def find() -> str:
        async with AsyncClient(**{keyword: address}, token="secret") as remote:
            return (await remote.run("simple")).id

    with Client(**{keyword: address}, token="secret") as remote:
        assert remote.run("simple").id == asyncio.run(find()) == RUN


def test_the_result_of_a_run_that_did_not_complete_raises_run_failed() -> None:
    mesh = FakeMesh()
    mesh.store.perform(failed_run())
    with Client(Config(), mesh=mesh.connect()) as client, serving(client) as address, Client(address) as remote:
        run = remote.run(RUN)
        assert run.state is State.FAILED
        with pytest.raises(RunFailed, match=r"ended failed: boom$"):
            run.result()
