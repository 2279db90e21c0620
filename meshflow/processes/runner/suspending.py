"""A caller's decision when its node asks it to suspend (`docs/internals/suspension.md`)."""

import math
import time
from collections.abc import Container, Sequence

from meshflow.processes.runner import idleness
from meshflow.protocol.suspension import SuspendRequest, Suspension, Trigger

_SHORT_WAIT_S = 3.0
"""A wait that a timer ends within this time is not worth a replay."""

_WAIT_PER_CALL_S = 0.01
"""A caller with many calls must wait this long for each, so that replays take a small share of its time."""

_MAX_KEYS = 16
_SAMPLE_S = 0.02
_DRAIN_SAMPLES = 25
"""On drain, busy threads get this many samples to reach their next wait."""


def plan_suspension(
    request: SuspendRequest, seen_count: int, awaited: Sequence[str], loops: Container[object], *, has_diverged: bool
) -> Suspension | None:
    """None: the caller stays. `awaited` are the keys of the open calls for which a thread has last begun to wait.
    `loops` are the event loops in which the task has made calls. Only their timers continue in a replay."""
    is_drain = request.trigger is Trigger.DRAIN
    is_costly = seen_count * _WAIT_PER_CALL_S > max(_SHORT_WAIT_S, request.waited_s)
    if (has_diverged and not is_drain) or (is_costly and request.trigger is Trigger.LONG_WAIT):
        return None
    is_alone = idleness.is_single_threaded()
    idle_s = idleness.idle_s() if is_alone else _settled_idle_s(loops, _DRAIN_SAMPLES if is_drain else 3)
    if idle_s < _SHORT_WAIT_S and not is_drain:
        return None
    keys = tuple(awaited) if is_alone and len(awaited) <= _MAX_KEYS else ()
    return Suspension(request.trigger, seen_count, keys, None if idle_s == math.inf else idle_s)


def is_blocked() -> bool:
    """Whether this process will never do anything unless a call ends."""
    return _settled_idle_s((), 1) == math.inf


def _settled_idle_s(loops: Container[object], sample_count: int) -> float:
    """A thread that was just woken up still seems to wait, so two samples in a row must agree."""
    previous_s = idleness.idle_s(loops)
    for _ in range(sample_count):
        time.sleep(_SAMPLE_S)
        idle_s = idleness.idle_s(loops)
        if idle_s and previous_s:
            return idle_s
        previous_s = idle_s
    return 0.0
