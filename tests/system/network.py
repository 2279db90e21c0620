"""Hosts of a lab, with addresses of their own and a cable that can be pulled."""

import pytest

from meshflow.testing.lab.hosts import SUBNET, Host, Lab

ADDRESSES = (f"{SUBNET}.1", f"{SUBNET}.2")


@pytest.fixture
def hosts(lab: Lab) -> list[Host]:
    """Two hosts that reach each other and nobody else."""
    return [lab.add_host(name) for name in "ab"]


@pytest.fixture
def three_hosts(lab: Lab) -> list[Host]:
    """The same with three."""
    return [lab.add_host(name) for name in "abc"]
