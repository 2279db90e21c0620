"""Reads the start time of a run, as people and programs write it."""

from datetime import datetime, timedelta

from meshflow.config.amounts import read
from meshflow.config.durations import seconds
from meshflow.config.moments import TABLE_FORM, moment
from meshflow.errors import UsageError

_GRACE_S = 60.0
"""A start time that is at most this old means "now", for example "18:00" shortly after 18:00."""

_MAX_DELAY = timedelta(days=36525)
"""Later times are refused as mistakes. The last days of the year 9999 could not be shown in every time zone."""


def parse_time(at: object, wall_at: float | None = None, form: str = TABLE_FORM, name: str = "at") -> datetime:
    """The start that the option with this name describes, see `moment`.

    Raises:
        UsageError: it names none.
    """
    if isinstance(at, timedelta):
        raise UsageError(f"a run starts at a datetime, not at {at!r:.80}; for ten minutes from now: now + timedelta")
    now = datetime.now() if wall_at is None else datetime.fromtimestamp(wall_at)
    return read(name, lambda value: moment(value, now, form, is_ahead=True), at)


def parse_delay(text: str) -> timedelta:
    """The duration of `--in`.

    Raises:
        UsageError: it names none, or more than a hundred years.
    """
    if (delay_s := read("--in", seconds, text)) > _MAX_DELAY.total_seconds():
        raise UsageError(f"{text} is more than a hundred years")
    return timedelta(seconds=delay_s)


def start_of(at: datetime | str, wall_at: float, form: str = TABLE_FORM) -> float:
    """The wall clock time for a run that starts at `at`. Without a time zone, `at` is local time.

    Raises:
        UsageError: it is no time, has passed, or is more than a hundred years away.
    """
    at = parse_time(at, wall_at, form)
    now = datetime.fromtimestamp(wall_at, at.tzinfo)
    if at > now + _MAX_DELAY:
        raise UsageError(f"{at.isoformat()} is more than a hundred years away")
    if at.year < 1970 or at.timestamp() < wall_at - _GRACE_S:
        now_text = now.isoformat(timespec="seconds")
        raise UsageError(f"{at.isoformat()} has passed: it is {now_text}; to start at once, leave out the time")
    return at.timestamp()
