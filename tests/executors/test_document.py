"""docs/executors.md: its examples work as they are written, and the schema beside it is the one of the code."""

import json
import re
from pathlib import Path
from typing import Any

import pytest

from meshflow.executors import POOL_SCHEMA
from tests.source_tree import ROOT

TEXT = (ROOT / "docs/executors.md").read_text()


def test_32_published_schema_matches_code() -> None:
    assert json.loads((ROOT / "docs/executors.schema.json").read_text()) == POOL_SCHEMA


def test_documented_examples_assign_tasks_to_executors(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    blocks = re.findall(r"^```(\w+)\n(.*?)^```", TEXT, re.MULTILINE | re.DOTALL)
    (tmp_path / "pool.yaml").write_text("".join(text for language, text in blocks if language == "yaml"))
    names: dict[str, Any] = {}
    exec("".join(text for language, text in blocks if language == "python"), names)
    placed = {task.name: task.executor for task in names["dag"].tasks}
    assert (placed["count"].name, placed["count"].env) == ("lab", {"OMP_NUM_THREADS": "2"})
    assert placed["tell"].kind == "code"
    assert names["count"].executor is None
