"""Runs a command after a task, to remove things that do not end with it, such as a container.

The processes of a task end with the task or its node, because the fork server kills them all. But the fork server does
not know what other programs have started for the task. So a small process waits for the end of the task. Its standard
input is a pipe from the task, which the kernel closes when the task ends in any way. An environment variable marks this
process, so that the fork server does not kill it (`processes/runner/fork_server.py`).
"""

import logging
import os
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import IO
from weakref import WeakSet

from meshflow.system.platforms import IS_WINDOWS

MARK = "MESHFLOW_TASK_PROCESS"
"""The environment variable that tells to which task a process belongs."""

SPARED = "afterwards"
"""The value of the variable for processes that continue after the end of their task, and even of their node."""

_WAIT = """trap "" HUP INT TERM; read -r _; exec "$@" """

_log = logging.getLogger(__name__)

_pipes: "WeakSet[IO[bytes]]" = WeakSet()
"""Pipes whose end another process waits for."""


@contextmanager
def run_at_exit(
    command: Sequence[str], limit_s: float, on_failure: Callable[[], object] = lambda: None
) -> Iterator[int]:
    """Run a program when the block ends, and wait for its end for at most `limit_s`. `on_failure` is called if it
    fails. The program also runs if this process is killed within the block. Other programs that were started with the
    given descriptor must also have ended before it starts. Processes that this one forks do not have the
    descriptor."""
    waiting = subprocess.Popen(
        ["/bin/sh", "-c", _WAIT, "sh", *command],
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        cwd="/",
        env={**os.environ, MARK: SPARED},
        start_new_session=True,
    )
    assert waiting.stdin is not None
    close_in_forks(waiting.stdin)
    try:
        yield waiting.stdin.fileno()
    finally:
        waiting.stdin.close()
        try:
            if waiting.wait(limit_s):
                on_failure()
        except subprocess.TimeoutExpired:
            _log.warning(
                "this command takes more than %g s, and continues after its task has ended: %s",
                limit_s,
                " ".join(command),
            )


def close_in_forks(pipe: IO[bytes]) -> None:
    """Close the pipe in all processes that this one forks. They may live longer, and another process waits for the end
    of the pipe."""
    _pipes.add(pipe)


def _close_pipes() -> None:
    for pipe in _pipes:
        pipe.close()


if not IS_WINDOWS:
    os.register_at_fork(after_in_child=_close_pipes)
