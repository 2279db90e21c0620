"""Every long test gets its turn in CI."""

import subprocess
import sys
from collections import Counter

import pytest

from tests.long_shares import SHARE_COUNT, assign_shares, share_of_commit
from tests.source_tree import ROOT

TESTS = f"""
import pytest
from tests.skips import seed_cases

@pytest.mark.parametrize("seed", seed_cases(2, {2 + 3 * SHARE_COUNT}))
def test_seed(seed): ...
"""


def test_the_tests_of_a_file_are_spread_evenly_whatever_else_is_collected():
    tests = [f"a.py::test[{seed}]" for seed in range(2 * SHARE_COUNT)]
    shares = assign_shares(tests)
    assert Counter(shares.values()) == dict.fromkeys(range(SHARE_COUNT), 2)
    assert shares.items() < assign_shares(["b.py::test", *tests]).items()


def test_each_commit_has_the_next_share(tmp_path):
    git = ["git", "-C", tmp_path, "-c", "user.name=Ann", "-c", "user.email=ann@example.org"]
    subprocess.run([*git, "init", "--quiet"], check=True)
    for share in range(3):
        assert share_of_commit(tmp_path) == share
        subprocess.run([*git, "commit", "--quiet", "--allow-empty", "--no-gpg-sign", "--message=next"], check=True)


@pytest.mark.slow
def test_a_share_runs_beside_the_usual_tests_and_is_named(tmp_path, monkeypatch):
    monkeypatch.delenv("MESHFLOW_LONG", raising=False)
    (tmp_path / "test_some.py").write_text(TESTS)
    options = ["-q", "-c", "pyproject.toml", "-p", "tests.conftest", "--long-share=7"]
    done = subprocess.run(
        [sys.executable, "-m", "pytest", *options, tmp_path], cwd=ROOT, capture_output=True, text=True
    )
    assert f"\n5 passed, {3 * (SHARE_COUNT - 1)} skipped" in done.stdout
    assert "make long LONG_SHARE=7" in done.stdout
