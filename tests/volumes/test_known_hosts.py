"""The keys of SSH servers."""

import hmac
import logging
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from meshflow.volumes import Volume, VolumeFailed, load_file, save_file
from meshflow.volumes.known_hosts import HostKeyRefused, KnownHost

OTHER = "AAAAC3NzaC1lZDI1NTE5AAAAI" + "A" * 43


@pytest.fixture
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("HOME", str(tmp_path))
    return tmp_path / ".ssh" / "known_hosts"


def use(port: int, file: Path, **more: Any) -> None:
    """Save and load a file over a new connection."""
    import fsspec

    fsspec.get_filesystem_class("sftp").clear_instance_cache()
    options = {"username": "lab", "password": "secret", "look_for_keys": False, "allow_agent": False, **more}
    assert (
        load_file(save_file("a", "a.txt", Volume("lab", f"sftp://127.0.0.1:{port}{file.parents[1]}", options))) == "a"
    )


def test_new_host_is_recorded_and_changed_key_is_rejected_before_login(sftp_port: int, file: Path) -> None:
    with pytest.raises(VolumeFailed, match="is not in"):
        use(sftp_port, file, host_key_policy="reject")
    use(sftp_port, file)
    use(sftp_port, file, host_key_policy="reject")
    name, kind, key = file.read_text().split()
    assert (name, file.stat().st_mode & 0o777) == (f"[127.0.0.1]:{sftp_port}", 0o600)
    for text, said in (
        (f"# mine\n{name} {kind} {OTHER}", r"has changed.* line 2\..*ssh-keygen -f .* -R '\[127"),
        (f"{name} ssh-rsa {OTHER}", "has changed"),
        (f"{name} {kind} {key}\n@revoked * {kind} {key}", "is revoked"),
    ):
        file.write_text(text)
        with pytest.raises(VolumeFailed, match=said):
            use(sftp_port, file, password="is never sent")
        assert file.read_text() == text


def test_connection_adds_no_lines_to_the_output_of_a_task(
    sftp_port: int, file: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.NOTSET, "paramiko")
    caplog.set_level(logging.INFO)
    use(sftp_port, file)
    assert caplog.messages == []


def test_known_host_key_type_is_preferred(sftp_port: int, file: Path) -> None:
    use(sftp_port, file, disabled_algorithms={"keys": ["ssh-ed25519"]})
    before = file.read_text()
    use(sftp_port, file)
    assert (file.read_text(), before.split()[1]) == (before, "ecdsa-sha2-nistp256")


HASHED = "|".join(["|1", b64encode(b"salt").decode(), b64encode(hmac.digest(b"salt", b"lab.example", "sha1")).decode()])


@pytest.mark.parametrize(
    ("hosts", "port", "fits"),
    [
        *((hosts, 22, True) for hosts in ("a,LAB.example", "*.example", "la?.*,!b.example", HASHED)),
        *(
            (hosts, 22, False)
            for hosts in ("[lab.example]:23", "*,!lab.*", "#lab.example", "|1|x", "@cert-authority *")
        ),
        *(("[*.example]:23", 23, True), ("lab.example", 23, False), (HASHED, 23, False)),
    ],
)
def test_host_patterns_match_as_in_openssh(file: Path, hosts: str, port: int, fits: bool) -> None:
    file.parent.mkdir()
    file.write_text(f"rubbish\r\n{hosts} ssh-ed25519 {OTHER} comment")
    host = KnownHost("Lab.example", port, str(file))
    if not fits:
        host.check("ssh-ed25519", "AAAA")
    with pytest.raises(HostKeyRefused, match="has changed"):
        host.check("ssh-ed25519", "BBBB")
    assert len(file.read_text().splitlines()) == 3 - fits


def test_first_of_concurrent_connections_sets_host_key(file: Path) -> None:
    def meet(number: int) -> bool:
        with suppress(HostKeyRefused):
            KnownHost(f"host{number // 8}", 22, str(file)).check("ssh-ed25519", f"{number:04}")
            return True
        return False

    with ThreadPoolExecutor(8) as threads:
        assert sum(threads.map(meet, range(160))) == len(file.read_text().splitlines()) == 20
