"""Tells those who count a rate that a task or call begins (`core/limits/gate.py`)."""

import math
import time

from meshflow.attempts.attempt import TaskAttempt
from meshflow.processes.runner.node_link import TaskClient
from meshflow.protocol.needs import Needs

_FIRST_SETTLE_S = 2.0
"""The first task of its kind in a process may have to import its libraries."""

_CALL_SETTLE_S = 0.2

_begun: set[str] = set()


def announce(attempt: TaskAttempt, client: TaskClient) -> None:
    """This is where an attempt counts for its rates. It waits until these let it begin.

    Raises:
        RequestFailed: the owner knows no limits.
    """
    needs = attempt.job.needs
    settle_s = _settle_s(attempt.limit or attempt.defined_as, attempt.settle_s)
    if needs.period_s:  # With a limit of its own too, the task waits for its owner, for an unknown time.
        time.sleep(client.use_permit(math.inf if attempt.limit else settle_s))
    if attempt.limit:
        client.begin(settle_s)


def announce_call(function: str, needs: Needs, client: TaskClient) -> None:
    """The same for a call of the function with this digest."""
    if needs.period_s:
        time.sleep(client.use_permit(_settle_s(function, _CALL_SETTLE_S)))


def _settle_s(kind: str, usual_s: float) -> float:
    is_first = kind not in _begun
    _begun.add(kind)
    return max(usual_s, _FIRST_SETTLE_S) if is_first else usual_s
