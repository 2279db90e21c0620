"""The one reader of points in time: ISO 8601, `18:00`, `yesterday`, `tomorrow 8:00`, and the forms in our tables."""

import re
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta
from typing import Any

TABLE_FORM = "%d/%m/%Y %H:%M:%S"
"""The default of the setting `cli.time_format`."""

_DAYS = {"yesterday": -1, "today": 0, "tomorrow": 1}

_NEAR = re.compile(rf"({'|'.join(_DAYS)})?\s*(?:(\d\d?):(\d\d)(?::(\d\d))?)?")


def moment(value: Any, now: datetime, form: str = TABLE_FORM, *, is_ahead: bool = False) -> datetime:
    """The time that a text, a date or a datetime names; without a zone, it is local time. A day means its beginning. A
    time of day is that of today; with `is_ahead`, the next one, unless its minute has just begun.
    `form` is that of the tables.

    Raises: as the readers of `amounts.read`.
    """
    if isinstance(value, datetime):
        return value
    text = str(value).strip() if isinstance(value, str | date) else ""
    if text == "now":
        return now
    with suppress(ValueError):
        if text and (near := _NEAR.fullmatch(text.lower())):
            day = now.date() + timedelta(_DAYS[near[1] or "today"])
            at = datetime.combine(day, time(int(near[2] or 0), int(near[3] or 0), int(near[4] or 0)))
            return at + timedelta(1) if is_ahead and not near[1] and at + timedelta(minutes=1) < now else at
        return _from_iso(text)
    for each in (form, form.replace(":%S", ""), form.partition(" %H")[0]):
        with suppress(ValueError, re.error):
            if (at := datetime.strptime(text, each)).year > 1900:  # Otherwise the form has no year.
                return at
    examples = f'"18:00", "today", "yesterday 18:00", "2026-12-24T18:00", "2026-12-24T18:00+01:00" or "{now:{form}}"'
    raise ValueError(f"but must be a point in time such as {examples}")


def _from_iso(text: str) -> datetime:
    """The list of schedules adds the name of a zone. Only UTC and the local one are unambiguous."""
    named = re.fullmatch(r"(.+) ([A-Z]+)", text)
    at = datetime.fromisoformat(named[1] if named else text)
    if named and named[2] == "UTC":
        return at.replace(tzinfo=UTC)
    if named and named[2] != at.astimezone().tzname():
        raise ValueError(text)
    return at
