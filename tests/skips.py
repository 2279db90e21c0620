"""Tests that cannot run here: what they need, and a summary of one line for each missing thing.

A test that lacks something skips with the reason `needs(thing)`, or by `pytest.importorskip`. Any other reason means
that the test does not apply, and that there is nothing to install.
"""

import os
import re
import shutil
import sys
from collections import Counter
from collections.abc import Generator, Iterable
from dataclasses import dataclass

import pytest

from meshflow.testing.lab.hosts import unavailable_reason
from meshflow.testing.lab.ssh import find_sshd
from tests.patience import IS_STRESS

REMEDIES = {
    "MESHFLOW_LONG": "MESHFLOW_LONG=1 make test",
    "MESHFLOW_STRESS": "MESHFLOW_STRESS=1 make test, as CI does",
    "Python 3.11": "make older VENV=build/python3.11 PYTHON=python3.11",
    "another Python": "put a second minor version into PATH, such as python3.14",
    "apptainer": "install apptainer from conda-forge",
    "bash": "apt install bash",
    "bcftools": "apt install bcftools",
    "busybox": "apt install busybox-static",
    "bwa": "apt install bwa",
    "cached lookups": "use Linux 5.12 or later, and a TMPDIR that is not on tmpfs",
    "cc": "apt install gcc python3-dev",
    "chromium": "apt install chromium",
    "dash": "apt install dash",
    "docker": "start a Docker engine",
    "faketime": "apt install faketime",
    "fish": "apt install fish",
    "history": "git fetch --unshallow, in a clone of the repository",
    "large libraries": "make libraries",
    "micromamba": "install micromamba from conda-forge",
    "mkfs.ext4": "apt install e2fsprogs",
    "mongod": "install mongodb from conda-forge, or set MESHFLOW_TEST_MONGODB_URI",
    "namespaces": "run as root, after apt install iproute2 nftables",
    "nft": "apt install nftables",
    "podman": "apt install podman runc",
    "redis-server": "apt install redis-server",
    "root": "run as root",
    "samtools": "apt install samtools",
    "shellcheck": "apt install shellcheck",
    "slurm": "run as root, after apt install slurmctld slurmd slurm-client munge",
    "small libraries": "make extras",
    "sshd": "apt install openssh-server openssh-client",
    "sshfs": "run as root, after apt install sshfs openssh-sftp-server",
    "strace": "apt install strace",
    "systemd-analyze": "apt install systemd",
    "tcsh": "apt install tcsh",
    "test.test_concurrent_futures": "apt install libpython3.11-testsuite, or that of your version",
}
"""`{what a test may need: how to get it}`."""

_OLDER_LIBRARIES = frozenset({"h5py", "onnxruntime"})
"""They have no build for Python 3.15."""
_LARGE_LIBRARIES = frozenset({"astropy", "cv2", "jax", "matplotlib", "numba", "torch"})


def needs(thing: str, detail: str = "") -> str:
    """The reason to skip a test that lacks this key of `REMEDIES`."""
    assert thing in REMEDIES, thing
    return f"needs {thing}: {detail or REMEDIES[thing]}"


def needs_library(module: str) -> str:
    """The reason to skip a test that cannot import this module."""
    if module in _OLDER_LIBRARIES and sys.version_info >= (3, 15):
        return needs("Python 3.11", f"{module} is not installed")
    is_large = module.partition(".")[0] in _LARGE_LIBRARIES
    return needs("large libraries" if is_large else "small libraries", f"{module} is not installed")


def needs_program(name: str) -> pytest.MarkDecorator:
    """Skips a test unless this program is in the path."""
    return pytest.mark.skipif(shutil.which(name) is None, reason=needs(name))


def need_lab() -> None:
    """Skips the test if hosts cannot have namespaces here."""
    if reason := unavailable_reason():
        pytest.skip(needs("namespaces", reason))


def need_ssh_lab() -> None:
    """Skip the test if there can be no hosts that log in to each other."""
    need_lab()
    if find_sshd() is None:
        pytest.skip(needs("sshd"))


needs_root = pytest.mark.skipif(os.geteuid() != 0, reason=needs("root"))

LONG = pytest.mark.long
"""Marks further seeds, larger sizes, and tests that take minutes. CI runs a share of them (`long_shares.py`)."""

STRESS = pytest.mark.skipif(not IS_STRESS, reason=needs("MESHFLOW_STRESS"))
"""Marks tests that put a whole mesh under faults or load for many seconds. CI runs them."""


def seed_cases(usual_count: int, long_count: int) -> list[object]:
    """The seeds below `long_count` as parameters. All but the first `usual_count` are long tests."""
    return [pytest.param(seed, marks=() if seed < usual_count else LONG) for seed in range(long_count)]


def size_cases(usual: object, *long: object) -> list[object]:
    """The usual size of a test as a parameter, and the sizes of its long variants."""
    return [pytest.param(usual, id=pytest.HIDDEN_PARAM), *(pytest.param(size, id="long", marks=LONG) for size in long)]


def missing_thing(reason: str) -> str | None:
    """The key of `REMEDIES` that the reason of a skip names; `None` if the test does not apply."""
    if imported := re.search(r"could not import '([^']+)'", reason):
        reason = needs_library(imported[1])
    return next((thing for thing in REMEDIES if f"needs {thing}: " in reason), None)


def summarize(reasons: Iterable[str]) -> list[str]:
    """A line for each missing thing, the most frequent first, and one for all tests that do not apply."""
    counts = Counter(map(missing_thing, reasons))
    lines = [f"{count:4} need {thing}: {REMEDIES[thing]}" for thing, count in counts.most_common() if thing]
    if counts[None]:
        lines.append(f"{counts[None]:4} do not apply to this system or variant (pytest -rs says why)")
    return lines


def _reason(report: pytest.TestReport | pytest.CollectReport) -> str:
    return report.longrepr[2] if report.skipped and isinstance(report.longrepr, tuple) else ""


@dataclass(frozen=True)
class SkipsPlugin:
    """Prints the summary, and fails each test that skips for lack of something required."""

    required: frozenset[str]

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_makereport(self) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        self._enforce(report)
        return report

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_make_collect_report(self) -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
        report = yield
        self._enforce(report)
        return report

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        if lines := summarize(map(_reason, terminalreporter.stats.get("skipped", ()))):
            terminalreporter.section("skipped")
            terminalreporter.write_line("\n".join(lines))

    def _enforce(self, report: pytest.TestReport | pytest.CollectReport) -> None:
        if report.skipped and missing_thing(reason := _reason(report)) in self.required:
            report.outcome, report.longrepr = "failed", f"--require forbids to skip this test. {reason}"
