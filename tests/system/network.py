"""Hosts that are network namespaces of this one: with addresses of their own, and a cable that can be pulled."""

import os
import secrets
import shutil
import subprocess
from collections.abc import Iterator

import pytest

from tests.patience import PATIENCE_S
from tests.skips import needs

ADDRESSES = ("10.213.77.1", "10.213.77.2")


def ip(*arguments: str) -> "subprocess.CompletedProcess[str]":
    """Run the program `ip`."""
    return subprocess.run(["ip", *arguments], capture_output=True, text=True, timeout=PATIENCE_S)


def why_not() -> str:
    """Why there can be no network namespaces here; empty: there can."""
    if os.geteuid() != 0:
        return "only root may make network namespaces"
    if shutil.which("ip") is None:
        return "there is no program `ip`"
    name = f"mf-{secrets.token_hex(3)}"
    made = ip("netns", "add", name)
    if made.returncode:
        return f"no network namespaces here: {made.stderr.strip()}"
    ip("netns", "del", name)
    return ""


@pytest.fixture
def hosts() -> Iterator[list[str]]:
    """The names of two network namespaces that reach each other and nobody else."""
    if reason := why_not():
        pytest.skip(needs("namespaces", reason))
    mark = secrets.token_hex(3)
    names = [f"mf-{mark}-{side}" for side in "ab"]
    ends = [f"v{mark}{side}" for side in "ab"]
    try:
        for name in names:
            assert ip("netns", "add", name).returncode == 0
        made = ip("link", "add", ends[0], "netns", names[0], "type", "veth", "peer", "name", ends[1], "netns", names[1])
        if made.returncode:
            pytest.skip(f"no virtual network cables here: {made.stderr.strip()}")
        for name, end, address in zip(names, ends, ADDRESSES, strict=True):
            for arguments in (
                ("addr", "add", f"{address}/24", "dev", end),
                ("link", "set", end, "up"),
                ("link", "set", "lo", "up"),
            ):
                done = ip("-n", name, *arguments)
                assert done.returncode == 0, done.stderr
        yield names
    finally:
        for name in names:
            ip("netns", "del", name)


@pytest.fixture
def three_hosts() -> Iterator[dict[str, str]]:
    """Three network namespaces on one switch, and their addresses."""
    if reason := why_not():
        pytest.skip(needs("namespaces", reason))
    mark = secrets.token_hex(3)
    switch = f"mf-{mark}-switch"
    addresses = {f"mf-{mark}-{side}": f"10.213.78.{number}" for number, side in enumerate("abc", 1)}
    try:
        for name in (switch, *addresses):
            assert ip("netns", "add", name).returncode == 0
        if ip("-n", switch, "link", "add", "switch", "type", "bridge").returncode:
            pytest.skip("no virtual switches here")
        ip("-n", switch, "link", "set", "switch", "up")
        for number, (name, address) in enumerate(addresses.items()):
            end, port = f"v{mark}{number}", f"p{number}"
            for arguments in (
                ("link", "add", end, "netns", name, "type", "veth", "peer", "name", port, "netns", switch),
                ("-n", switch, "link", "set", port, "master", "switch", "up"),
                ("-n", name, "addr", "add", f"{address}/24", "dev", end),
                ("-n", name, "link", "set", end, "up"),
                ("-n", name, "link", "set", "lo", "up"),
            ):
                done = ip(*arguments)
                assert done.returncode == 0, done.stderr
        yield addresses
    finally:
        for name in (switch, *addresses):
            ip("netns", "del", name)


def plug(host: str, *, is_in: bool) -> None:
    """Put the cable of a host in, or pull it out."""
    assert ip("-n", host, "link", "set", _cable(host), "up" if is_in else "down").returncode == 0


def replace_address(host: str, address: str) -> None:
    """Give a host another address in place of the one that it has."""
    cable = _cable(host)
    assert ip("-n", host, "addr", "flush", "dev", cable).returncode == 0
    assert ip("-n", host, "addr", "add", f"{address}/24", "dev", cable).returncode == 0


def narrow(host: str, rate: str) -> None:
    """Let a host send no faster than this (`50mbit`)."""
    queue = ["tc", "-n", host, "qdisc", "add", "dev", _cable(host), "root", "tbf", "rate", rate]
    subprocess.run([*queue, "burst", "64kb", "latency", "50ms"], check=True, timeout=PATIENCE_S)


def widen(host: str) -> None:
    """Let it send as fast as it can again."""
    subprocess.run(["tc", "-n", host, "qdisc", "del", "dev", _cable(host), "root"], check=True, timeout=PATIENCE_S)


def _cable(host: str) -> str:
    links = [line.split(":")[1].split("@")[0].strip() for line in ip("-n", host, "-o", "link").stdout.splitlines()]
    return next(link for link in links if link.startswith("v"))
