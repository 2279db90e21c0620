"""The keys of a process follow their file, and are replaced only by who knows what is there."""

from pathlib import Path

import pytest

from meshflow.network.folder import RuntimeFolder, runtime_folder, share_key, state_folder
from meshflow.network.key_files import create_key_file, read_keys, replace_keys
from meshflow.network.key_ring import KeyRing
from meshflow.network.mesh_key import BadKey, MeshKey, make_key
from meshflow.node.key_manager import answer
from meshflow.protocol.key_messages import AskKeys, UseKeys

ONE, TWO, THREE = make_key(), make_key(), make_key()


@pytest.fixture
def environ(tmp_path: Path) -> dict[str, str]:
    return {"MESHFLOW_RUNTIME_DIR": str(tmp_path / "run"), "MESHFLOW_STATE_DIR": str(tmp_path / "state")}


@pytest.fixture
def runtime(environ: dict[str, str]) -> RuntimeFolder:
    return runtime_folder("default", environ)


@pytest.fixture
def path(tmp_path: Path) -> Path:
    create_key_file(tmp_path / "given.key", (ONE,))
    return tmp_path / "given.key"


@pytest.fixture
def ring(runtime: RuntimeFolder, tmp_path: Path, path: Path) -> KeyRing:
    return KeyRing(runtime, tmp_path / "state", str(path))


def use(ring: KeyRing, held: tuple[MeshKey, ...], keys: tuple[MeshKey, ...]) -> str:
    message = UseKeys(7, tuple(key.fingerprint for key in held), tuple(key.text() for key in keys))
    answered = answer(ring, message)
    assert answered.number == 7
    assert answered.held == ring.fingerprints
    return answered.problem


def test_key_file_change_is_detected_once(ring: KeyRing, path: Path) -> None:
    assert list(ring.keys) == [ONE]
    assert not ring.reload()
    replace_keys(path, (ONE, TWO))
    assert ring.reload()
    assert list(ring.keys) == [ONE, TWO]
    assert not ring.reload()


def test_invalid_key_file_raises_once_and_keeps_keys(ring: KeyRing, path: Path) -> None:
    path.write_text("nonsense")
    with pytest.raises(BadKey):
        ring.reload()
    assert not ring.reload()
    assert ring.keys == (ONE,)
    path.unlink()
    assert not ring.reload()
    assert ring.keys == (ONE,)


def test_key_ring_follows_key_moved_to_state_folder_by_sharing(runtime: RuntimeFolder, environ: dict[str, str]) -> None:
    state = state_folder("default", environ)
    ring = KeyRing(runtime, state)
    share_key(runtime_folder("default", environ), state)
    assert not ring.reload(), "it is the same key"
    assert ring.found.path == state / "mesh.key"
    ring.replace((ONE,))
    assert read_keys(state / "mesh.key") == read_keys(runtime.key_path) == (ONE,), "the old key is in neither place"


def test_a_vanished_file_does_not_bring_back_an_older_key(runtime: RuntimeFolder, environ: dict[str, str]) -> None:
    state = state_folder("default", environ)
    ring = KeyRing(runtime, state)
    share_key(runtime_folder("default", environ), state)
    ring.reload()
    runtime.key_path.unlink()
    ring.replace((ONE,))
    runtime.register("1" * 16, "", "tcp://127.0.0.1:1", 0.0)  # type: ignore[arg-type]
    assert not runtime.key_path.exists()


def test_node_reports_its_key_fingerprints_and_replaces_keys_on_request(ring: KeyRing, path: Path) -> None:
    asked = answer(ring, AskKeys(3))
    assert (asked.number, asked.held, asked.problem) == (3, (ONE.fingerprint,), "")
    assert use(ring, (ONE,), (ONE, TWO)) == ""
    assert read_keys(path) == ring.keys == (ONE, TWO)
    assert use(ring, (ONE,), (ONE, TWO)) == "", "twice is as good as once"


def test_second_of_two_concurrent_key_changes_is_rejected(ring: KeyRing, path: Path) -> None:
    assert use(ring, (ONE,), (ONE, TWO)) == ""
    assert "changed meanwhile" in use(ring, (ONE,), (ONE, THREE))
    assert read_keys(path) == (ONE, TWO)


def test_key_change_already_written_by_another_local_node_succeeds(ring: KeyRing, path: Path) -> None:
    replace_keys(path, (ONE, TWO))
    assert use(ring, (ONE,), (ONE, TWO)) == ""


def test_invalid_keys_are_rejected_without_echoing_them(ring: KeyRing) -> None:
    assert "0 keys" in use(ring, (ONE,), ())
    assert "9 keys" in use(ring, (ONE,), (TWO,) * 9)
    answered = answer(ring, UseKeys(1, (ONE.fingerprint,), ("secret nonsense",)))
    assert "not a mesh key" in answered.problem
    assert "secret nonsense" not in answered.problem
    assert ring.keys == (ONE,)


def test_read_only_key_file_is_reported_on_query_and_on_change(ring: KeyRing, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object, **__: object) -> None:
        raise OSError(30, "Read-only file system")

    monkeypatch.setattr("tempfile.mkstemp", refuse)
    assert "Read-only" in answer(ring, AskKeys(1)).problem
    assert "Read-only" in use(ring, (ONE,), (ONE, TWO))
    assert ring.keys == (ONE,)


def test_message_repr_hides_keys() -> None:
    assert TWO.text() not in repr(UseKeys(1, (ONE.fingerprint,), (TWO.text(),)))
