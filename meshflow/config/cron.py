"""The times of a cron expression in a time zone.

When clocks change, this works as cron in Debian. A time that does not exist is replaced by the next existing time, and
a time that occurs twice counts only the first time. But a minute or an hour with a star (`0 * * * *`, `*/10 2 * * *`)
follows the displayed time: it occurs in both hours with the same name, and not in the missing one.
"""

import math
import re
from bisect import bisect_left
from collections import deque
from collections.abc import Iterable, Iterator
from datetime import datetime, timedelta, tzinfo

from meshflow.errors import UsageError
from meshflow.protocol.records import Schedule

_DAY_S = 24 * 3600
"""The maximum time by which clocks are set back."""


_SIZES = (60, 24, 31, 12, 7)
"""The numbers of minutes, hours, days, months and days of the week."""


def check_steps(cron: str) -> None:
    """Refuse steps that are larger than their field: `*/90` in the field of the minutes would mean once an hour.

    Raises:
        UsageError: there is such a step.
    """
    for field, size in zip(cron.split()[-5:], _SIZES, strict=False):
        for step in re.findall(r"/(\d+)", field):
            if int(step) > size:
                raise UsageError(f"{cron!r} cannot run every {step}: {field!r} begins anew after {size}")


class CronCalendar:
    """Reads schedules, as a `core.schedules.Calendar`. Its methods raise:

    UsageError: the expression or the time zone is invalid.
    """

    def next_time(self, schedule: Schedule, after: int) -> float:
        """The first time after `after`; infinity: there is none."""
        return next((at for at in _times(schedule, after, is_backwards=False) if at > after), math.inf)

    def last_times(self, schedule: Schedule, after: int, until: int, count: int) -> list[int]:
        """The last times with `after < time <= until`, at most `count`, in ascending order."""
        found: list[int] = []
        for at in _times(schedule, until, is_backwards=True):
            if at <= after or len(found) == count:
                break
            if at <= until:
                found.append(at)
        return found[::-1]


def _times(schedule: Schedule, start: int, *, is_backwards: bool) -> Iterator[int]:
    """The times from about `start` on. cronsim returns readings of a clock that is never changed."""
    # Loaded only if there is a schedule, because most nodes start without one.
    from cronsim import CronSim, CronSimError

    zone = find_zone(schedule.timezone)
    try:
        readings = CronSim(schedule.cron, _first_reading(start, zone, is_backwards=is_backwards), is_backwards)
    except CronSimError as problem:
        raise UsageError(
            f"{schedule.cron!r} is not a cron expression ({str(problem).lower()}); expected minute, hour, "
            "day of month, month and day of week, such as '0 6 * * mon-fri'"
        ) from problem
    words = schedule.cron.split()
    # With seconds, all expressions follow the readings of the clocks.
    is_fixed = len(words) == 5 and not words[0].startswith("*") and not words[1].startswith("*")
    return _moments(readings, zone, is_fixed=is_fixed, is_backwards=is_backwards)


def _first_reading(start: int, zone: tzinfo, *, is_backwards: bool) -> datetime:
    """The reading to begin with. It includes all readings that the clocks repeat after `start`, or have shown before
    it."""
    day_s = -_DAY_S if is_backwards else _DAY_S
    readings = [
        datetime.fromtimestamp(start, zone).replace(tzinfo=None),
        datetime.fromtimestamp(start + day_s, zone).replace(tzinfo=None) - timedelta(seconds=day_s),
    ]
    return max(readings) + timedelta(seconds=1) if is_backwards else min(readings)


def _moments(readings: Iterable[datetime], zone: tzinfo, *, is_fixed: bool, is_backwards: bool) -> Iterator[int]:
    """The moments at which the clocks show these readings, in order. With `is_fixed`, each reading counts once."""
    repeated: deque[int] = deque()
    """The other moments of readings that the clocks show twice."""
    last = None
    for reading in readings:
        first, second = (int(reading.replace(tzinfo=zone, fold=fold).timestamp()) for fold in (0, 1))
        if first > second:  # The clocks skip this reading.
            if not is_fixed:
                continue
            first = second = _change(second, first, zone)
        elif is_fixed:
            second = first
        now, other = (second, first) if is_backwards else (first, second)
        if now == last:  # The clocks skip several readings at once.
            continue
        while repeated and (repeated[0] > now if is_backwards else repeated[0] < now):
            yield repeated.popleft()
        yield now
        last = now
        if other != now:
            repeated.append(other)
    yield from repeated


def _change(before: int, after: int, zone: tzinfo) -> int:
    """The moment between `before` and `after` at which the clocks are set forward."""

    def offset(at: int) -> timedelta:
        return datetime.fromtimestamp(at, zone).utcoffset() or timedelta()

    return before + bisect_left(range(before, after), offset(after), key=offset)


def find_zone(name: str) -> tzinfo:
    """A time zone.

    Raises:
        UsageError: there is no time zone with this name.
    """
    from zoneinfo import ZoneInfo, available_timezones

    try:
        return ZoneInfo(name)
    except (LookupError, ValueError, OSError) as problem:  # no such file, no valid name, or a folder
        word = name.lower().replace(" ", "_")
        close = sorted(
            each for each in available_timezones() if word in (each.lower(), each.lower().rpartition("/")[2])
        )
        expected = f"did you mean {close[0]!r}?" if close else "expected a name such as Europe/Berlin or UTC"
        raise UsageError(f"there is no time zone {name!r}; {expected}") from problem
