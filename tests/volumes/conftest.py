"""Volumes of every kind that there is a server for on this host, and steps that run without a mesh."""

import logging
import os
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from copy import deepcopy
from pathlib import Path
from uuid import uuid4

import pytest

from meshflow.models.action import Action
from meshflow.models.signal import TaskSignal
from meshflow.models.task import BaseTask
from meshflow.models.task_context import TaskContext
from meshflow.models.task_data import MultiTaskData, TaskData
from meshflow.volumes import Volume
from tests.tasks.task_fakes import FakeDocument, FakeRun

Run = Callable[..., MultiTaskData]
"""Runs a step with what steps before it have handed on, and returns what it hands on."""

MakeVolume = Callable[[str], Volume]
"""Makes an empty volume of that name."""


@pytest.fixture(autouse=True)
def scratch(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The disk of this node on which steps work."""
    scratch = tmp_path / "scratch"
    scratch.mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(scratch))
    return scratch


@pytest.fixture
def store() -> FakeDocument:
    return FakeDocument()


@pytest.fixture
def run(store: FakeDocument) -> Iterator[Run]:
    owner = FakeRun()
    context = TaskContext("task", "main_dag:1", "workflow", "0" * 24, "node")

    def run(task: BaseTask, *parents: MultiTaskData) -> MultiTaskData:
        data = MultiTaskData(dataset=None if parents else TaskData())
        for number, parent in enumerate(parents):
            data.add_dataset(f"parent{number}", deepcopy(parent.default_dataset))
        action = task.run(data, store, TaskSignal(owner, "main_dag:1"), context)
        assert isinstance(action, Action)
        action.data.flatten()
        return action.data

    yield run
    owner.close()


@pytest.fixture(scope="session")
def s3_endpoint() -> Iterator[str]:
    """A stand-in for S3, with the bucket `lab`."""
    pytest.importorskip("s3fs")
    server = pytest.importorskip("moto.server")
    import s3fs

    logging.getLogger("werkzeug").setLevel(logging.WARNING)
    running = server.ThreadedMotoServer("127.0.0.1", 0)
    running.start()
    host, port = running.get_host_and_port()
    endpoint = f"http://{host}:{port}"
    s3fs.S3FileSystem(key="a", secret="b", endpoint_url=endpoint).mkdir("lab")
    yield endpoint
    running.stop()


@pytest.fixture(scope="session")
def sftp_port(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    """That of `sftp_server.py`."""
    pytest.importorskip("paramiko")
    pytest.importorskip("asyncssh")
    script = Path(__file__).with_name("sftp_server.py")
    with subprocess.Popen([sys.executable, str(script)], stdout=subprocess.PIPE, text=True) as server:
        assert server.stdout is not None
        yield int(server.stdout.readline())
        server.kill()


@pytest.fixture(params=["local", "memory", "s3", "s3 with a prefix", "sftp"])
def make_volume(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> MakeVolume:
    monkeypatch.setitem(os.environ, "LAB_SECRET", "secret")
    scope = uuid4().hex

    def make(name: str) -> Volume:
        if request.param in ("local", "sftp"):
            (tmp_path / name).mkdir()
        match request.param:
            case "local":
                return Volume(name, str(tmp_path / name))
            case "memory":
                return Volume(name, f"memory://{scope}/{name}")
            case "sftp":
                port = request.getfixturevalue("sftp_port")
                options = {"port": port, "username": "lab", "password": "$LAB_SECRET", "look_for_keys": False}
                options["known_hosts"] = str(tmp_path / ".known_hosts")
                return Volume(name, f"sftp://127.0.0.1{tmp_path / name}", options)
        options = {"key": "a", "secret": "$LAB_SECRET", "endpoint_url": request.getfixturevalue("s3_endpoint")}
        if request.param == "s3":
            import s3fs

            bucket = f"{name}-{scope}"
            s3fs.S3FileSystem(**{**options, "secret": "b"}).mkdir(bucket)
            return Volume(name, f"s3://{bucket}", options)
        return Volume(name, f"s3://lab/{scope}/{name}", options)

    return make
