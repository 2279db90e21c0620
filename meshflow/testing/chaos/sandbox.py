"""A sandbox for an experiment: with root's rights, it runs in namespaces, and nothing outside them is affected."""

import shutil
import signal
from collections.abc import Callable
from contextlib import closing

from meshflow.testing.lab import hosts
from meshflow.testing.lab.spaces import Spaces

_INTERRUPTED = 130
"""The exit code of shells for a process that Ctrl-C has ended."""


def unavailable_reason() -> str:
    """The reason why a sandbox is impossible here; empty: it is possible."""
    return hosts.unavailable_reason() or ("" if shutil.which("nft") else "there is no program nft (package nftables)")


def run_inside(work: Callable[[], int]) -> int:
    """As `run_here`, but with a network and mounts of its own.

    Raises:
        LabFailed: there can be no sandbox.
    """
    with closing(Spaces(["ip link set lo up"])) as spaces, spaces.entered():
        return run_here(work)


def run_here(work: Callable[[], int]) -> int:
    """Run `work`, and return its exit code. Ctrl-C and SIGTERM reach it as KeyboardInterrupt, after which it should
    end."""
    before = {number: signal.signal(number, _interrupt) for number in (signal.SIGINT, signal.SIGTERM)}
    try:
        return work()
    except KeyboardInterrupt:
        return _INTERRUPTED
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


def _interrupt(number: int, frame: object) -> None:
    for each in (signal.SIGINT, signal.SIGTERM):
        signal.signal(each, signal.SIG_IGN)  # Once is enough: nothing must interrupt the next steps.
    raise KeyboardInterrupt
