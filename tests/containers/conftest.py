"""Nodes with a container runtime: the stand-in under each name, and real ones where this machine has them."""

import os
import resource
import shutil
import subprocess
import sys
import tarfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from functools import cache
from pathlib import Path

import pytest

from tests.containers import stand_in
from tests.skips import needs
from tests.tasks.conftest import context, data, owner, run, signal, store, watch

__all__ = ["context", "data", "owner", "run", "signal", "store", "watch"]

REAL_IMAGE = "localhost/meshflow-test:busybox"
BUSYBOX = shutil.which("busybox")


@dataclass(frozen=True)
class Node:
    """A container runtime, and an image that it can run."""

    runtime: str
    image: str
    is_real: bool
    records: Path | None = None
    """Where the stand-in keeps one file for each container."""

    def container_count(self) -> int:
        """How many containers of the image there are, running or not."""
        if self.records is not None:
            return len(list(self.records.iterdir()))
        if self.runtime == "apptainer":
            return 0
        question = [self.runtime, "ps", "--all", "--format={{.Image}}"]
        return subprocess.run(question, check=True, capture_output=True, text=True).stdout.split().count(self.image)


@pytest.fixture
def bare_path(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The only folder in which programs are looked for."""
    folder = tmp_path / "bin"
    folder.mkdir()
    monkeypatch.setenv("PATH", str(folder))
    return folder


def put_stand_in(folder: Path, name: str) -> None:
    """Have `name` found in `folder`."""
    program = folder / name
    program.write_text(f"#!{sys.executable} -S\n" + Path(stand_in.__file__).read_text())
    program.chmod(0o755)


@pytest.fixture(scope="module")
def real_image(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[[str], str]]:
    """Gives the image of a real runtime. Its name tells our containers from those of tests that run meanwhile."""

    @cache
    def tag(runtime: str) -> str:
        _build(runtime, tmp_path_factory.mktemp("image"))
        subprocess.run([runtime, "tag", REAL_IMAGE, image := f"{REAL_IMAGE}-{os.getpid()}"], check=True)
        tags.callback(subprocess.run, [runtime, "rmi", image], check=True, capture_output=True)
        return image

    with ExitStack() as tags:
        yield tag


@pytest.fixture(params=["podman", "docker", "apptainer", "real podman", "real docker"])
def node(
    request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, real_image: Callable[[str], str]
) -> Node:
    """A node with one container runtime."""
    runtime = request.param.rpartition(" ")[2]
    if request.param.startswith("real "):
        _configure(tmp_path, monkeypatch)
        return Node(runtime, real_image(runtime), is_real=True)
    folder, records = tmp_path / "bin", tmp_path / "records"
    folder.mkdir()
    records.mkdir()
    put_stand_in(folder, runtime)
    monkeypatch.setenv("PATH", f"{folder}:{os.environ['PATH']}")
    monkeypatch.setenv("STAND_IN_RECORDS", str(records))
    return Node(runtime, "box", is_real=False, records=records)


def _configure(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Have podman content with the limits of this process, which it may not be allowed to raise; and with old control
    groups, if it is given the program that knows them."""
    names = {"nofile": resource.RLIMIT_NOFILE, "nproc": resource.RLIMIT_NPROC}
    highest = {name: resource.getrlimit(number)[1] for name, number in names.items()}
    limits = [f'"{name}={min(value, 4096)}:{min(value, 4096)}"' for name, value in highest.items() if value > 0]
    lines = ["[containers]", f"default_ulimits = [{', '.join(limits)}]"]
    if shutil.which("runc") is not None:
        lines += ["[engine]", 'runtime = "runc"']
    settings = tmp_path / "containers.conf"
    settings.write_text("\n".join(lines))
    monkeypatch.setenv("CONTAINERS_CONF", str(settings))


def _build(runtime: str, tmp_path: Path) -> None:
    """Make the image from the busybox of this machine; nothing is fetched."""
    if shutil.which(runtime) is None:
        pytest.skip(needs(runtime, "it is not installed"))
    if subprocess.run([runtime, "info"], capture_output=True).returncode:
        pytest.skip(needs(runtime, "it does not answer"))
    if not subprocess.run([runtime, "image", "inspect", REAL_IMAGE], capture_output=True).returncode:
        return
    if BUSYBOX is None:
        pytest.skip(needs("busybox", "the image is made of it"))
    archive = tmp_path / "image.tar"
    with tarfile.open(archive, "w") as tar:
        for name, mode in (("bin", 0o755), ("tmp", 0o1777)):  # Without these docker lets nobody but root in.
            folder = tarfile.TarInfo(name)
            folder.type, folder.mode = tarfile.DIRTYPE, mode
            tar.addfile(folder)
        tar.add(os.path.realpath(BUSYBOX), "bin/busybox")
        for name in subprocess.run([BUSYBOX, "--list"], check=True, capture_output=True, text=True).stdout.split():
            if name != "busybox":
                link = tarfile.TarInfo(f"bin/{name}")
                link.type, link.linkname = tarfile.SYMTYPE, "busybox"
                tar.addfile(link)
    subprocess.run([runtime, "import", archive, REAL_IMAGE], check=True, capture_output=True)
