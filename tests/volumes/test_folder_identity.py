"""Whether a host sees the very same folder. The other host is this one, with an identity from another kernel."""

import shutil
import socket

import pytest

from meshflow.protocol.folders import Claim
from meshflow.protocol.structs import replace
from meshflow.system import file_systems
from meshflow.system.folder_identity import MARKER, find_replacement, identify, sees


@pytest.fixture
def folder(tmp_path):
    (tmp_path / "lab").mkdir()
    return tmp_path / "lab"


@pytest.fixture
def network_disk(monkeypatch):
    monkeypatch.setattr(file_systems, "is_local", lambda _: False)


def of_other_host(folder, marker=MARKER, **changes):
    return replace(identify(str(folder), marker), **{"host": "lab1", "boot": "other", "booted_at": 1.0} | changes)


def replace_by(folder, other):
    folder.rename(folder.with_name("hidden"))
    other.rename(folder)


@pytest.mark.parametrize("marker", [MARKER, ""])
@pytest.mark.usefixtures("network_disk")
def test_a_network_disk_is_the_same_folder_and_its_copy_is_not(folder, marker):
    first = of_other_host(folder, marker)
    copy = shutil.copytree(folder, folder.with_name("copy"))
    second = of_other_host(folder, marker)
    assert sees(first)
    assert sees(second)
    assert any(folder.iterdir()) == bool(marker)
    replace_by(folder, copy)
    identify(str(folder), marker)
    assert not sees(second)


@pytest.mark.parametrize("is_local", [True, False])
def test_a_copy_that_was_made_during_the_run_is_another_folder(folder, is_local):
    identity = of_other_host(folder, is_local=is_local)
    replace_by(folder, shutil.copytree(folder, folder.with_name("copy")))
    assert not sees(identity)


def test_the_server_of_a_network_disk_sees_the_folder_but_a_cloned_disk_differs(folder):
    assert sees(of_other_host(folder, is_local=False))
    assert not sees(of_other_host(folder, is_local=True))


def test_a_container_with_its_own_boot_id_sees_a_bind_mount(folder):
    assert sees(replace(identify(str(folder), MARKER), host="container", boot="own"))


def test_after_a_reboot_a_host_tells_its_folder_from_the_mount_point(folder):
    identity = replace(identify(str(folder), MARKER), boot="earlier", device=0)
    assert sees(identity)
    (empty := folder.with_name("empty")).mkdir()
    replace_by(folder, empty)
    assert not sees(identity)


@pytest.mark.parametrize(
    ("kept", "changes", "least_claim"),
    [
        ("raw/data", {}, Claim.INHERITED),
        (MARKER, {}, Claim.INHERITED),
        ("raw/data", {"host": socket.gethostname()}, Claim.INHERITED),
        ("raw/data", {"host": socket.gethostname(), "inode": 2}, Claim.CHOSEN),
        ("raw/data", {"is_local": False}, Claim.CHOSEN),
        (".hidden", {"is_empty": True}, Claim.CHOSEN),
        (".hidden", {}, None),
    ],
)
def test_a_restored_folder_needs_a_claim_and_a_possible_mount_point_a_user(folder, kept, changes, least_claim):
    (folder / "raw").mkdir()
    (folder / "raw/data").touch()
    (folder / ".hidden").touch()
    identity = of_other_host(folder, **changes)
    replace_by(folder, shutil.copytree(folder, folder.with_name("copy")))
    for name in {"raw/data", ".hidden", MARKER} - {kept}:
        (folder / name).unlink()
    assert next((claim for claim in Claim if find_replacement(identity, claim)), None) is least_claim


@pytest.mark.usefixtures("network_disk")
def test_a_token_that_nfs_has_lost_only_makes_its_host_serve_the_folder(folder):
    (folder / "data").touch()
    own = identify(str(folder), MARKER)
    (folder / MARKER).write_bytes(b"other's!")  # Two hosts have appended at one offset.
    assert not sees(replace(own, host="lab1", boot="other", booted_at=1.0))
    assert sees(own)
    assert find_replacement(replace(own, boot="before a reboot"), Claim.INHERITED)
