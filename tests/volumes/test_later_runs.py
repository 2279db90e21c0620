"""A run that replaces the outputs of a later run says so."""

import socket
import threading
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from meshflow.protocol.folders import BoundFolder, Ticket
from meshflow.system import folder_identity
from meshflow.system.folder_identity import MARKER, identify
from meshflow.tasks import ShellTask
from meshflow.values.channel import Channel
from meshflow.volumes import Volume, run_folders, save_file
from meshflow.volumes.folder_session import FolderSession
from meshflow.volumes.server_link import ServerLink
from meshflow.volumes.storage import Storage
from tests.volumes.conftest import Run

WARNING = "a later run may have written"
KEY = bytes(32)


def write_after(path: Path, text: str, earlier: Path) -> None:
    """The file is newer than the other one, however coarse the clock of the disk is."""
    path.write_text(text)
    while path.stat().st_ctime_ns <= earlier.stat().st_ctime_ns:
        path.write_text(text)


@pytest.fixture(params=["seen", "served"])
def top(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """The folder of the active run. It has `out/earlier`, which is newer than the folder itself."""

    def serve() -> None:
        channel = Channel(server.accept()[0], KEY, is_server=True)
        FolderSession(channel, folder.identity).serve()

    (top := tmp_path / "lab").mkdir()
    (top / "out").mkdir()
    identify(str(top), MARKER)
    write_after(top / "out/earlier", "earlier", top)
    folder = BoundFolder(identify(str(top), MARKER), "lab1")
    with ExitStack() as stack:
        server = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        ticket = Ticket("127.0.0.1", server.getsockname()[1], b"", KEY)
        if request.param == "served":
            monkeypatch.setattr(folder_identity, "sees", lambda _: False)
            threading.Thread(target=serve, daemon=True).start()
        access = run_folders.FolderAccess(lambda each: ServerLink(each, lambda _: ticket))
        stack.enter_context(run_folders.using([folder], access))
        yield top


def step(top: Path, command: str, outputs: list[str], inputs: tuple[str, ...] = ()) -> ShellTask:
    return ShellTask("step", command, inputs=[*inputs], outputs=outputs, volume=Volume("lab", top))


def test_only_replaced_files_of_a_later_run_are_named(top: Path, run: Run, caplog: pytest.LogCaptureFixture) -> None:
    identify(str(top), MARKER)
    write_after(top / "out/later", "fixed", top / MARKER)
    write_after(top / "out/same", "buggy", top / MARKER)
    run(step(top, "cd out; printf buggy | tee earlier later same new", ["out/"]))
    (warning,) = [each for each in caplog.messages if WARNING in each]
    assert [name for name in ("earlier", "later", "same", "new") if f"out/{name}" in warning] == ["later"]


def test_an_edit_without_a_later_run_is_not_named(top: Path, run: Run, caplog: pytest.LogCaptureFixture) -> None:
    write_after(top / "a", "by hand", top / MARKER)
    run(step(top, "echo > a", ["a"]))
    assert WARNING not in caplog.text


def test_a_file_of_an_earlier_step_is_not_named(top: Path, run: Run, caplog: pytest.LogCaptureFixture) -> None:
    identify(str(top), MARKER)
    made = run(step(top, "printf 1 > a", ["a"]))
    write_after(top / "a", "1", top / MARKER)
    run(step(top, "printf 2 >> a", ["a"], ("a",)), made)
    assert WARNING not in caplog.text


def test_a_restored_file_is_named(top: Path, caplog: pytest.LogCaptureFixture) -> None:
    old = save_file("buggy", "a.txt", Volume("lab", top))
    save_file("fixed", "a.txt", old.volume)
    identify(str(top), MARKER)
    write_after(top / "a.txt", "fixed", top / MARKER)
    assert Storage(old.volume).restore(old)
    assert WARNING in caplog.text
