"""Finds processes that wait for a disk which does not answer.

Such a process sleeps in the kernel without interruption, or waits for the server of a FUSE mount, and is never woken.
One that a slow disk serves is woken for each request, which its number of context switches shows.
"""

from collections.abc import Iterable
from contextlib import suppress


class Hangs:
    """Looks at processes again and again."""

    def __init__(self) -> None:
        self._since: dict[tuple[int, bytes], float] = {}
        """For each waiting process and its context switches, the first time at which it was seen so."""

    def look(self, pids: Iterable[int], now: float) -> dict[int, float]:
        """For how many seconds each of the waiting ones has waited, as far as these looks show."""
        waiting = [(pid, switches) for pid in pids if (switches := _switches_if_waiting(pid))]
        self._since = {each: self._since.get(each, now) for each in waiting}
        return {pid: now - since for (pid, _), since in self._since.items()}


def _switches_if_waiting(pid: int) -> bytes:
    with suppress(OSError):  # It has ended.
        status = _read(pid, "status")
        if b"\nState:\tD" in status or _read(pid, "wchan") == b"request_wait_answer":
            return status.partition(b"\nvoluntary_ctxt_switches:")[2]
    return b""


def _read(pid: int, name: str) -> bytes:
    with open(f"/proc/{pid}/{name}", "rb", buffering=0) as file:
        return file.readall()
