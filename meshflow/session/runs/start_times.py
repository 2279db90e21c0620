"""Reads the start time of a run, as people and programs write it."""

from datetime import datetime, timedelta

from meshflow.config.durations import EXPECTED, seconds_of
from meshflow.errors import UsageError

_GRACE_S = 60.0
"""A start time that is at most this old means "now", for example "18:00" shortly after 18:00."""

_MAX_DELAY = timedelta(days=36525)
"""Later times are refused as mistakes. The last days of the year 9999 could not be shown in every time zone."""


def parse_time(text: str) -> datetime:
    """The time that a text such as `2026-12-24T18:00+01:00` describes. Without an offset, it is local time.

    Raises:
        UsageError: it names none.
    """
    try:
        return datetime.fromisoformat(text.strip())
    except ValueError as problem:
        raise UsageError(
            f"{text!r} is not a point in time; expected a date and a time, such as 2026-12-24T18:00 (local time) or "
            "2026-12-24T18:00+01:00"
        ) from problem


def parse_delay(text: str) -> timedelta:
    """The duration that a text such as `10m` describes.

    Raises:
        UsageError: it names none, or more than a hundred years.
    """
    found = seconds_of(text)
    if found is None:
        raise UsageError(f"{text!r} is not a duration; expected {EXPECTED}")
    if found > _MAX_DELAY.total_seconds():
        raise UsageError(f"{text} is more than a hundred years")
    return timedelta(seconds=found)


def start_of(at: datetime, wall_at: float) -> float:
    """The wall clock time for a run that starts at `at`. Without a time zone, `at` is local time.

    Raises:
        UsageError: it has passed, or is more than a hundred years away.
    """
    if not isinstance(at, datetime):
        raise UsageError(f"a run starts at a datetime, not at {at!r:.80}; for ten minutes from now: now + timedelta")
    now = datetime.fromtimestamp(wall_at, at.tzinfo)
    if at > now + _MAX_DELAY:
        raise UsageError(f"{at.isoformat()} is more than a hundred years away")
    if at.year < 1970 or at.timestamp() < wall_at - _GRACE_S:
        now_text = now.isoformat(timespec="seconds")
        raise UsageError(f"{at.isoformat()} has passed: it is {now_text}; to start at once, leave out the time")
    return at.timestamp()
