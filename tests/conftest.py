"""What must be known before any test module is imported."""

import gc
import os
from collections.abc import Generator

import pytest
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers

from tests.skips import REMEDIES, SkipsPlugin

# The contract of stores is imported by tests in several folders; its assertions must explain themselves in all of them.
for part in ("runs", "log", "document"):
    pytest.register_assert_rewrite(f"tests.store.contract_{part}")

# Hypothesis also draws the constants of all modules that are imported by then, and has no setting against it. So the
# examples of a test would depend on the tests that ran before it, whatever the seed.
if hasattr(providers, "Constants"):
    providers._get_local_constants = providers.Constants

# Libraries for S3 would ask the host for credentials, at an address outside of it.
os.environ["AWS_EC2_METADATA_DISABLED"] = "true"

# How busy the machine is may fail no test, and each run tries the same examples.
settings.register_profile("patient", deadline=None, derandomize=True, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("patient")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--require",
        action="append",
        default=[],
        choices=list(REMEDIES),
        help="fail tests that skip for lack of it",
    )


def pytest_configure(config: pytest.Config) -> None:
    config.pluginmanager.register(SkipsPlugin(frozenset(config.getoption("--require"))))


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """What collecting thousands of tests makes stays until the end: it need not be searched for garbage."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()
