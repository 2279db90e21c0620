"""The page behind a proxy, below a path and in a container; tokens that last."""

import re
import stat
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import Mock

import httpx2
import pytest
from click.testing import CliRunner
from starlette.testclient import TestClient

from meshflow.cli.app import cli
from meshflow.client.client import Client
from meshflow.config.config import Config
from meshflow.errors import UsageError
from meshflow.web.access import persistent_token
from meshflow.web.server import application
from tests.client.fake_mesh import FakeMesh
from tests.system.conftest import calm, shared_meshes
from tests.system.real_mesh import RealMesh

__all__ = ["calm", "shared_meshes"]

URL = "https://hub.example:8443/user/ann%40lab/proxy/8420/"
PATH = "/user/ann@lab/proxy/8420"
TOKEN = "0123456789+abcdef="
BEARER = {"Authorization": f"Bearer {TOKEN}"}


@pytest.fixture
def client() -> Iterator[Client]:
    with Client(Config(), mesh=FakeMesh().connect()) as made:
        yield made


@pytest.mark.parametrize("host", ["127.0.0.1:8420", "hub.example", "HUB.example:8443"])
@pytest.mark.parametrize("path", ["", PATH])
def test_page_works_whether_or_not_proxy_forwards_host_and_path(client, host, path):
    page = TestClient(application(client, token=TOKEN, url=URL), base_url=f"http://{host}", headers=BEARER)
    assert [page.get(f"{path}/{name}").status_code for name in ("", "page.js", "api/v1/mesh")] == [200, 200, 200]

    def cancel(origin):
        return page.post(f"{path}/api/v1/runs/nix/cancel", headers={"X-MeshFlow": "1", "Origin": origin}).status_code

    assert cancel("https://hub.example:8443") == 404
    assert {cancel(each) for each in ("https://hub.example:1", "https://evil.example", "null", "http://[")} == {403}


def test_base_path_without_trailing_slash_redirects_to_page(client):
    page = TestClient(application(client, token=TOKEN, url=URL), base_url="https://hub.example:8443")
    answer = page.get(f"{PATH}?meshflow_token={TOKEN}")
    assert (answer.status_code, answer.url.path) == (200, f"{PATH}/")
    assert page.get(f"{PATH}/api/v1/mesh").status_code == 200
    assert "cookie" not in page.get("/user/bob/").request.headers


@pytest.mark.parametrize("host", ["evil.example", "[", "", "localhost:port"])
def test_x_forwarded_host_is_not_trusted(client, host):
    page = TestClient(application(client, token=TOKEN, url=URL), headers=BEARER)
    assert page.get("/api/v1/mesh", headers={"Host": host, "X-Forwarded-Host": "hub.example"}).status_code == 403


@pytest.mark.parametrize("others", ['consent={"a":false}', "a b; c", "meshflow_token=old", 'x="', "[odd]=1"])
def test_other_cookies_do_not_hide_the_token(client, others):
    page = TestClient(application(client, token=TOKEN), base_url="http://localhost")
    assert page.get("/api/v1/mesh", headers={"Cookie": others}).status_code == 403
    for cookies in (f"{others}; meshflow_token={TOKEN}", f"meshflow_token={TOKEN}; {others}"):
        assert page.get("/api/v1/mesh", headers={"Cookie": cookies}).status_code == 200


def test_errors_outside_of_routes_are_json(client, monkeypatch):
    page = TestClient(application(client), base_url="http://localhost", raise_server_exceptions=False)
    assert (page.get("/api/v2/runs").status_code, page.get("/api/v2/runs").json()["kind"]) == (404, "error")
    monkeypatch.setattr(client, "nodes", lambda: 1 / 0)
    assert "ZeroDivisionError" in page.get("/healthz").json()["message"]


def test_unauthenticated_health_probe_gets_only_status(client, monkeypatch):
    probe = TestClient(application(client, token=TOKEN), base_url="http://192.0.2.7:8420")
    assert [probe.get(path).status_code for path in ("/healthz", "/metrics", "/healthz/")] == [200, 403, 403]
    monkeypatch.setattr(client, "nodes", Mock(side_effect=UsageError("nobody at lab7")))
    assert (probe.get("/healthz").status_code, "lab7" in probe.get("/healthz").text) == (503, False)


def test_token_file_is_created_once_and_owner_only(tmp_path):
    path = tmp_path / "new" / "token"
    assert persistent_token(path) == persistent_token(path) == path.read_text().strip()
    assert (stat.S_IMODE(path.stat().st_mode), [*path.parent.iterdir()]) == (0o600, [path])
    path.write_text(f"{TOKEN}\r\n", "utf-16")
    assert persistent_token(path) == TOKEN


@pytest.mark.parametrize("text", ["", "short", f"{TOKEN}; Path=/"])
def test_a_file_without_a_usable_token_is_refused(tmp_path, text):
    (tmp_path / "token").write_text(text)
    with pytest.raises(UsageError, match="at least 16"):
        persistent_token(tmp_path / "token")


@pytest.mark.parametrize(
    ("options", "words"),
    [
        (["--bind", "0.0.0.0", "--host", "lab1.example"], "needs --certificate"),
        (["--bind", "192.0.2.7"], "needs --certificate"),
        (["--host", "localhost:8420"], "without a port"),
        (["--url", "hub.example/meshflow"], "such as https://"),
        (["--url", "https://ann@hub.example/"], "such as https://"),
        (["--url", "https://hub.example/api/"], "another path"),
        (["--url", "https://hub.example/user/ann@lab.org/", "--private-key", __file__], "needs --certificate"),
        (["--certificate", __file__], "in PEM"),
    ],
)
def test_invalid_web_options_are_rejected_before_start(options, words):
    result = CliRunner().invoke(cli, ["web", *options])
    assert (result.exit_code, words in result.stderr) == (2, True), result.stderr


@contextmanager
def served(mesh: RealMesh, **settings: str) -> Iterator[tuple[str, str]]:
    """The first lines that the command prints, and its own address."""
    variables = {f"MESHFLOW_WEB__{name.upper()}": text for name, text in settings.items()}
    command = [sys.executable, "-m", "meshflow", "web", "--port", "0", "--until-eof"]
    with subprocess.Popen(
        command, env=mesh.environment | variables, stdin=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    ) as page:
        printed = "".join(page.stderr.readline() for _ in range(3))
        yield printed, re.search(r"point the proxy to (\S+)", printed)[1]


@pytest.mark.system
def test_a_token_lasts_across_restarts_and_stays_out_of_the_log(calm: RealMesh, tmp_path: Path):
    tokens = set()
    for _ in range(2):
        with served(calm, url="https://hub.example/{port}", token_file=str(tmp_path / "token")) as (printed, address):
            tokens.add(token := (tmp_path / "token").read_text().strip())
            assert token not in printed
            with httpx2.Client(base_url=f"{address}{httpx2.URL(address).port}", trust_env=False, timeout=60) as page:
                assert page.get("metrics").status_code == 403
                with page.stream("GET", "api/v1/events", headers={"Authorization": f"Bearer {token}"}) as events:
                    assert (events.headers["X-Accel-Buffering"], next(events.iter_lines())) == ("no", "retry: 1000")
    assert len(tokens) == 1
