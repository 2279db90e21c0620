"""Fixtures for the tests of the core."""

import pytest


@pytest.fixture
def without_chains(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each task of a row gets a job of its own, as long tasks do."""
    monkeypatch.setattr("meshflow.core.owner.jobs.followers", lambda *_: ())
