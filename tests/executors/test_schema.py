"""The published schema and the code take the same documents."""

from typing import Any

import pytest

from meshflow.executors import POOL_SCHEMA, BadExecutor, ExecutorPool
from meshflow.tasks.executor import KINDS
from meshflow.volumes import BadVolume
from tests.volumes.test_volume import WRONG as WRONG_VOLUMES

jsonschema = pytest.importorskip("jsonschema")

LAB: dict[str, Any] = {"name": "lab", "type": "subprocess"}

GOOD: list[dict[str, Any]] = [
    *({"name": "lab", "type": kind} for kind in KINDS),
    {"id": "lab", "type": "code"},
    LAB | {"env": {"A": 1, "B": "b"}, "vars": {}, "volume": "disk"},
    LAB | {"env": [{"key": "A", "value": 1}], "variables": [{"key": "python", "value": "python3"}]},
]

BAD: list[Any] = [
    "lab",
    {},
    {"name": "lab"},
    {"type": "code"},
    {"name": "lab", "type": "ssh"},
    {"name": "", "type": "code"},
    {"name": 5, "type": "code"},
    LAB | {"id": "lab"},
    LAB | {"image": "python"},
    LAB | {"vars": {}, "variables": {}},
    LAB | {"volume": None},
    LAB | {"volume": ""},
    *(LAB | {"env": {"A": wrong}} for wrong in (True, 1.5, None, ["a", "b"])),
    *(LAB | {"vars": [each]} for each in ("A", {"key": "A"}, {"key": "", "value": 1}, {"key": "A", "value": True})),
    LAB | {"env": "A=1"},
    LAB | {"env": {"": 1}},
]


VOLUMES: list[dict[str, Any]] = [
    {"name": "disk", "url": "/data"},
    {"id": "disk", "url": "s3://bucket/prefix", "options": {"key": "$KEY", "client_kwargs": {"verify": False}}},
    {"name": "disk", "url": "sftp://me@host:22/data"},
]

BAD_VOLUMES: list[Any] = [
    *WRONG_VOLUMES,
    {"name": "disk", "url": "sftp://me:secret@host/data"},
]


def test_32_pool_schema_is_valid_json_schema() -> None:
    jsonschema.Draft202012Validator.check_schema(POOL_SCHEMA)


@pytest.mark.parametrize("executor", GOOD, ids=str)
def test_32_schema_and_code_accept_valid_executor(executor: dict[str, Any]) -> None:
    document = {"executors": [executor], "tasks": {"fit": "lab"}}
    jsonschema.validate(document, POOL_SCHEMA)
    ExecutorPool.from_document(document)


@pytest.mark.parametrize("executor", BAD, ids=str)
def test_32_schema_and_code_reject_invalid_executor(executor: Any) -> None:
    document = {"executors": [executor]}
    with pytest.raises(jsonschema.ValidationError):
        jsonschema.validate(document, POOL_SCHEMA)
    with pytest.raises(BadExecutor):
        ExecutorPool.from_document(document)


@pytest.mark.parametrize("volume", VOLUMES, ids=str)
def test_32_schema_and_code_accept_the_volume(volume: dict[str, Any]) -> None:
    document = {"volumes": [volume]}
    jsonschema.validate(document, POOL_SCHEMA)
    ExecutorPool.from_document(document)


@pytest.mark.parametrize("volume", BAD_VOLUMES, ids=str)
def test_32_schema_and_code_reject_the_volume(volume: Any) -> None:
    document = {"volumes": [volume]}
    with pytest.raises(jsonschema.ValidationError):
        jsonschema.validate(document, POOL_SCHEMA)
    with pytest.raises(BadVolume):
        ExecutorPool.from_document(document)
