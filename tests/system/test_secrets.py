"""What a run leaves behind and prints is for its user alone, and holds no secret."""

import stat
import subprocess
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from meshflow.protocol.records import State
from tests.store.mongod_standin import MongodStandIn
from tests.system.conftest import MakeMesh
from tests.system.real_mesh import RealMesh, events, eventually, finish, printed
from tests.system.strangers import key_of, mask

pytestmark = [pytest.mark.system, pytest.mark.unforked]

PASSWORD = "swordfish-7f3a91"

LOUD = """
logging:
  handlers:
    file: {class: logging.FileHandler, filename: FOLDER/logs.txt}
    terminal: {class: logging.StreamHandler}
  root: {level: DEBUG, handlers: [file, terminal]}
"""

CURIOUS = """
import os
from meshflow.models import Dag
from meshflow.tasks import BashTask, PythonTask

def look(data, store, signal, context):
    print(dict(os.environ))
    print('mask', oct(os.umask(0)))

dag = Dag('d')
python = PythonTask(name='look', callback=look)
dag.define({python: BashTask(name='env', command='env; umask')})
"""


@pytest.fixture
def loud(make_mesh: MakeMesh) -> Iterator[RealMesh]:
    """A mesh whose nodes log all they can, made by somebody whose files anyone may write."""
    with mask(0):
        mesh = make_mesh()
        for each in (mesh.folder, *mesh.folder.iterdir()):
            each.chmod(0o700)
        mesh.write("meshflow.yml", LOUD.replace("FOLDER", str(mesh.folder / "state")))
        yield mesh


def test_node_files_are_owner_only_regardless_of_umask(loud: RealMesh) -> None:
    """State, runtime, store, log and key; but what tasks write has the mask of who started the node."""
    (loud.folder / "state").rmdir()
    loud.environment["MESHFLOW_STATE_DIR"] = str(loud.folder / "state" / "deep" / "down")
    loud.write("meshflow.yml", LOUD.replace("FOLDER", str(loud.folder / "run")))
    loud.start("one")
    loud.await_ready("one")
    run = loud.submit(loud.write("curious.py", CURIOUS))
    assert finish(run) is State.COMPLETED
    assert "mask 0o0" in printed(run)
    assert "0000" in printed(run)
    assert loud.cli("key", "make").returncode == 0
    found = [path for name in ("state", "run") for path in sorted((loud.folder / name).rglob("*"))]
    modes: dict[Path, int] = {}
    for path in found:
        with suppress(FileNotFoundError):  # The node goes on, and removes what it needs no more.
            modes[path] = path.stat().st_mode
    assert {"store.sqlite", "mesh.key", "logs.txt", "nodes"} <= {path.name for path in modes}
    assert [f"{path} {stat.S_IMODE(mode):04o}" for path, mode in modes.items() if mode & 0o077] == []
    assert {stat.S_IMODE(mode) for mode in modes.values() if stat.S_ISREG(mode)} == {0o600}


def traces(mesh: RealMesh, secret: str) -> list[str]:
    """Where a secret is found among files of the mesh and the command lines of its processes. Not in key files, which
    are what they are."""
    files = [path for path in mesh.folder.rglob("*") if path.name not in ("mesh.key", "password") and path.is_file()]
    return [str(path) for path in (*files, *Path("/proc").glob("[0-9]*/cmdline")) if secret.encode() in content(path)]


def content(path: Path) -> bytes:
    """What is in a file; nothing if it, or the process that it tells of, is gone by now."""
    with suppress(OSError):
        return path.read_bytes()
    return b""


def test_mesh_key_does_not_leak_outside_key_file(loud: RealMesh) -> None:
    loud.start("one")
    loud.await_ready("one")
    run = loud.submit(loud.write("curious.py", CURIOUS))
    assert finish(run) is State.COMPLETED
    commands = [("status",), ("config", "show"), ("config", "list"), ("node", "--help"), ("key", "show")]
    said = [loud.cli(*command) for command in commands]
    secret = key_of(loud).secret
    word = next((loud.folder / "run").rglob("mesh.key")).read_text().splitlines()[-1].strip()
    for each in (secret, word):
        assert len(each) >= 40
        assert traces(loud, each) == []
        assert not any(each in one.stdout + one.stderr for one in said)
        assert each not in loud.logs()
        assert not any(each in line for line in printed(run))


def test_store_password_does_not_leak(loud: RealMesh) -> None:
    """Not where it stands in the environment, from where tasks could print it into the store, either."""
    server = MongodStandIn()
    server.start()
    try:
        loud.environment["MESHFLOW_STORE__URL"] = f"mongodb://{server.address}/meshflow"
        loud.environment["MESHFLOW_STORE__PASSWORD"] = PASSWORD  # of no user, so that the stand-in lets us in
        loud.start("one")
        loud.await_ready("one")
        run = loud.submit(loud.write("curious.py", CURIOUS))
        assert finish(run) is State.COMPLETED
        said = [loud.cli(*command) for command in (("status",), ("config", "show"), ("config", "list"))]
        assert traces(loud, PASSWORD) == []
        assert not any(PASSWORD in one.stdout + one.stderr for one in said)
        assert not any(PASSWORD in line for line in printed(run))
        assert not any(PASSWORD in str(event) for event in events(run))
        loud.stop("one")
    finally:
        server.stop()


@pytest.mark.parametrize(
    "url",
    [
        f"mongodb://user:{PASSWORD}@127.0.0.1:1/db?serverSelectionTimeoutMS=200",
        f"mongodb://127.0.0.1:1/db?tlsCertificateKeyFilePassword={PASSWORD}&serverSelectionTimeoutMS=200",
        f"mongodb://user:{PASSWORD}127.0.0.1:1/db",
        f"postgres://user:{PASSWORD}@host/db",
    ],
)
def test_unusable_store_error_hides_password(loud: RealMesh, url: str) -> None:
    loud.environment["MESHFLOW_STORE__URL"] = url
    said = [
        loud.cli("node", "--config", str(loud.work / "meshflow.yml")),
        loud.cli("config", "show"),
        loud.cli("config", "list"),
    ]
    assert said[0].returncode != 0
    assert said[0].stderr
    for each in said:
        assert PASSWORD not in each.stdout + each.stderr
    assert traces(loud, PASSWORD) == []


def test_task_process_environment_has_no_store_password(loud: RealMesh) -> None:
    loud.environment["MESHFLOW_STORE__PASSWORD"] = PASSWORD
    loud.start("one")
    loud.await_ready("one")
    assert finish(loud.submit("simple")) is State.COMPLETED

    def environments() -> list[bytes]:
        """Those of the processes below the node."""
        below = subprocess.run(["ps", "-o", "pid=", "--ppid", str(loud.pid("one"))], capture_output=True, text=True)
        return [found for pid in below.stdout.split() if (found := content(Path(f"/proc/{pid}/environ")))]

    # A process that was only just forked has the environment of the node until it runs its program.
    eventually(lambda: (found := environments()) and PASSWORD.encode() not in b"".join(found), "they lack it")
