"""The system calls that some builds of Python lack, with and without the help of Python and of the C library."""

import ctypes
import fcntl
import os
import select
import subprocess
from collections.abc import Iterator

import pytest

from meshflow.system import linux


@pytest.fixture(autouse=True, params=["python", "libc", "kernel"])
def provider(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    class OldLibc(ctypes.CDLL):
        memfd_create = pidfd_open = None

    if request.param != "python":
        monkeypatch.delattr(os, "memfd_create", raising=False)
        monkeypatch.delattr(os, "pidfd_open", raising=False)
    if request.param == "kernel":
        monkeypatch.setattr(ctypes, "CDLL", OldLibc)
    linux._memfd_create.cache_clear()
    linux._pidfd_open.cache_clear()
    yield
    linux._memfd_create.cache_clear()
    linux._pidfd_open.cache_clear()


def test_memfd_is_not_inherited_and_can_be_sealed() -> None:
    with open(linux.memfd_create("sealed", linux.MFD_CLOEXEC | linux.MFD_ALLOW_SEALING), "wb", buffering=0) as file:
        file.write(b"first")
        fcntl.fcntl(file, linux.F_ADD_SEALS, linux.F_SEAL_WRITE)

        assert os.readlink(f"/proc/self/fd/{file.fileno()}").startswith("/memfd:sealed")
        assert not os.get_inheritable(file.fileno())
        assert fcntl.fcntl(file, linux.F_GET_SEALS) == linux.F_SEAL_WRITE
        with pytest.raises(PermissionError):
            file.write(b"second")


def test_pidfd_signals_process_exit_and_raises_for_missing_process() -> None:
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        watch = linux.pidfd_open(process.pid)
        assert select.select([watch], [], [], 0)[0] == []
    assert select.select([watch], [], [], 0)[0] == [watch]
    os.close(watch)
    with pytest.raises(ProcessLookupError):
        linux.pidfd_open(process.pid)


def test_the_constants_are_those_of_python() -> None:
    for name, value in vars(linux).items():
        if name.startswith(("MFD_", "F_")):
            assert getattr(os, name, getattr(fcntl, name, value)) == value
