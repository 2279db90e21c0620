"""Volume: how it is declared, and that its secrets are told to nobody."""

from pathlib import Path
from typing import Any

import pytest

from meshflow.errors import WorkflowError
from meshflow.volumes import BadVolume, Volume

S3 = Volume("lab", "s3://lab/data", {"key": "open sesame", "client_kwargs": {"region_name": "$REGION"}})


def test_options_are_never_shown() -> None:
    assert repr(S3) == "Volume(name='lab', url='s3://lab/data')"
    with pytest.raises(BadVolume) as caught:
        Volume("lab", "sftp://me:sesame@host/data")
    assert "sesame" not in str(caught.value)
    with pytest.raises(BadVolume) as caught:
        Volume.from_document({"url": "s3://lab", "options": {"key": "sesame"}})
    assert "sesame" not in str(caught.value)


def test_options_resolve_environment_variables_on_node(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(WorkflowError, match="volume 'lab' needs the environment variable 'REGION'"):
        S3.resolved_options()
    monkeypatch.setenv("REGION", "here")
    assert S3.resolved_options() == {"key": "open sesame", "client_kwargs": {"region_name": "here"}}


def test_a_folder_may_be_a_path() -> None:
    assert Volume("data", Path("/data")) == Volume("data", "/data")  # type: ignore[arg-type]


def test_volume_from_document_equals_constructed_volume() -> None:
    document = {"id": "lab", "url": S3.url, "options": dict(S3.options)}
    assert Volume.from_document(document) == S3


WRONG: list[Any] = [
    "lab",
    {"name": "lab"},
    {"url": "/data"},
    {"name": "lab", "id": "lab", "url": "/data"},
    {"name": "", "url": "/data"},
    {"name": "lab", "url": "data"},
    {"name": "lab", "url": 5},
    {"name": "lab", "url": "/data", "options": []},
    {"name": "lab", "url": "/data", "type": "fs"},
]


@pytest.mark.parametrize("document", WRONG, ids=str)
def test_invalid_volume_document_is_rejected(document: Any) -> None:
    with pytest.raises(BadVolume):
        Volume.from_document(document)
