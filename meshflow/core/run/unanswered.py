"""Which waits still need a value. Owners and clients must agree on this."""

from collections import deque
from collections.abc import Container, Iterable, Iterator, Mapping

from meshflow.protocol.inbox import ValueWait


def unanswered(
    waits: Mapping[int, ValueWait], addressed: Container[str], sent_at: Mapping[str, Iterable[float]], now: float
) -> Iterator[int]:
    """The tasks of these unfinished waits that are open, oldest first. Of the values that no wait has got, `addressed`
    has the IDs and contexts, and `sent_at` the times of the others by name."""
    remaining = {name: deque(times) for name, times in sent_at.items()}
    for task, wait in sorted(waits.items(), key=lambda each: (each[1].since, each[0])):
        if wait.id in addressed or wait.context in addressed:
            continue
        times = remaining.get(wait.name)
        if times and (wait.until is None or times[0] <= wait.until):
            times.popleft()
        elif wait.until is None or now <= wait.until:
            yield task
