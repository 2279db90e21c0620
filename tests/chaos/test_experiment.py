"""An experiment that cannot go on says so, and has a history nevertheless; with real nodes:
`tests/system/test_chaos.py`."""

import shutil
from pathlib import Path

import pytest
from click.testing import CliRunner

from meshflow.cli.commands.chaos import chaos
from meshflow.replication import mongod
from meshflow.testing.chaos import sandbox
from meshflow.testing.chaos.experiment import HISTORY, run_experiment
from meshflow.testing.chaos.history import BrokenOff, read
from meshflow.testing.chaos.schedule import Fault, Victim, rounds


def test_chaos_test_that_cannot_start_records_reason_in_history(tmp_path: Path) -> None:
    (tmp_path / "hosts").write_text("in the way")
    told: list[str] = []
    history = run_experiment(tmp_path, rounds(1, [(Fault.NONE, Victim.ALL)]), in_sandbox=False, report=told.append)
    assert told == []
    (event,) = history
    assert isinstance(event, BrokenOff)
    assert event.round == 0
    assert event.reason.startswith("the experiment could not begin: ")
    assert "FileExistsError" in event.reason or "NotADirectoryError" in event.reason
    assert read(tmp_path / HISTORY) == history


def test_killed_chaos_test_process_is_reported_with_exit_code(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sandbox, "run_here", lambda work: 247)
    done = CliRunner().invoke(chaos, ["--here", "--keep", str(tmp_path / "kept")])
    assert done.exit_code == 247
    assert "the test ended without a history, with exit code 247" in done.output


def test_a_replicated_store_needs_mongod_and_namespaces(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shutil, "which", lambda *_, **__: None)
    refused = CliRunner().invoke(chaos, ["--store", "replicated"])
    assert "mongod is not installed" in f"{refused.output}{refused.exception}"
    monkeypatch.setattr(mongod, "find_program", lambda state: "mongod")
    refused = CliRunner().invoke(chaos, ["--store", "replicated", "--here"])
    assert (refused.exit_code, "needs namespaces" in refused.output) == (2, True)
