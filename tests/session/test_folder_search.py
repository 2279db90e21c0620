"""A client's search for the hosts that have a folder."""

from unittest.mock import Mock

import pytest

from meshflow.protocol.folders import FolderAnswer, FolderIdentity
from meshflow.session.connection.folder_access import folders_at
from meshflow.volumes import file_access
from meshflow.volumes.errors import VolumeFailed
from meshflow.volumes.file_ref import FileRef
from meshflow.volumes.volume import Volume


def test_a_lost_request_is_not_taken_for_a_missing_folder() -> None:
    identity = FolderIdentity(b"/data", "lab")
    mesh = Mock(**{"living.return_value": [Mock(host="lab", is_keeper=False)], "nearest_host.return_value": "lab"})
    mesh.ask_each.side_effect = [{}, {"node": Mock(FolderAnswer, own=identity)}]
    assert next(folders_at(mesh, "/data")).server == "lab"


def test_silent_hosts_are_named_as_the_cause(monkeypatch: pytest.MonkeyPatch) -> None:
    mesh = Mock(**{"living.return_value": [Mock(host="lab", is_keeper=False)], "ask_each.return_value": {}})
    monkeypatch.setattr(file_access, "folder_sources", [Mock(_folders_at=lambda path: folders_at(mesh, path))])
    ref = FileRef(volume=Volume("data", "/no/such/folder"), key="a.txt", size=1, sha256="0" * 64, type="")
    with pytest.raises(VolumeFailed, match="no host answered"), file_access.open_file(ref):
        pass
