"""Talks to the inspector of a host that has no node.

This module runs here and on other hosts, under the rules of `network/remote_host.py`.
"""

from __future__ import annotations

import subprocess

_processes: list[subprocess.Popen[bytes]] = []


def start(command: list[str]) -> None:
    """Start the inspector. It ends with this process at the latest."""
    pipe = subprocess.PIPE
    _processes.append(subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=subprocess.STDOUT))


def exchange(line: str, prefix: str) -> str:
    """The answer to a line, which comes after `prefix`. An empty line ends the inspector.

    Raises:
        OSError: it has ended; the message has its last words.
    """
    process, last = _processes[-1], "the check has ended early"
    if not line:
        _processes.pop().communicate()
        return ""
    assert process.stdin is not None
    assert process.stdout is not None
    process.stdin.write(line.encode() + b"\n")
    process.stdin.flush()
    for printed in process.stdout:
        last = printed.decode(errors="replace").strip() or last
        if prefix in last:
            return last.partition(prefix)[2]
    raise OSError(last)
