"""The times of schedules, above all on the days on which clocks are changed."""

import math
from datetime import UTC, datetime
from zoneinfo import ZoneInfo

import pytest

from meshflow.config.cron import CronCalendar, check_steps
from meshflow.errors import UsageError
from meshflow.protocol.records import Schedule

CALENDAR = CronCalendar()


def schedule(cron: str, timezone: str = "Europe/Berlin") -> Schedule:
    """One that is read by the clocks of Berlin."""
    return Schedule(cron, timezone, ())


def second(year: int, month: int, day: int, hour: int = 0, minute: int = 0) -> int:
    """Of the wall clock, by UTC."""
    return int(datetime(year, month, day, hour, minute, tzinfo=UTC).timestamp())


def times(cron: str, since: int, until: int, timezone: str = "Europe/Berlin") -> list[str]:
    """All times in a span, one after the other, as the clocks there show them."""
    found, at = list[str](), CALENDAR.next_time(schedule(cron, timezone), since)
    while at <= until:
        found.append(datetime.fromtimestamp(at, ZoneInfo(timezone)).strftime("%d. %H:%M %Z"))
        at = CALENDAR.next_time(schedule(cron, timezone), int(at))
    return found


SPRING = second(2026, 3, 27, 12), second(2026, 3, 30, 12)
"""In the night to the 29th, the clocks go from 2:00 to 3:00."""

AUTUMN = second(2026, 10, 23, 12), second(2026, 10, 26, 12)
"""In the night to the 25th, they go from 3:00 back to 2:00."""


@pytest.mark.parametrize(
    ("cron", "span", "expected"),
    [
        ("30 2 * * *", SPRING, ["28. 02:30 CET", "29. 03:00 CEST", "30. 02:30 CEST"]),
        ("30 2 * * *", AUTUMN, ["24. 02:30 CEST", "25. 02:30 CEST", "26. 02:30 CET"]),
        ("0 6 * * mon-fri", SPRING, ["30. 06:00 CEST"]),
        ("0 6 * * mon-fri", AUTUMN, ["26. 06:00 CET"]),
    ],
)
def test_daily_time_fires_once_on_dst_change(cron: str, span: tuple[int, int], expected: list[str]) -> None:
    assert times(cron, *span) == expected


def test_hourly_schedule_follows_elapsed_hours_across_dst() -> None:
    assert times("30 * * * *", second(2026, 3, 29), second(2026, 3, 29, 2)) == ["29. 01:30 CET", "29. 03:30 CEST"]
    autumn = times("30 * * * *", second(2026, 10, 25), second(2026, 10, 25, 2))
    assert autumn == ["25. 02:30 CEST", "25. 02:30 CET"]


def test_half_hour_dst_change_skips_no_hour() -> None:
    """On Lord Howe from 2:00 back to 1:30, and from 2:00 to 2:30."""
    autumn, spring = second(2026, 4, 4, 14), second(2026, 10, 3, 14)
    shown = times("30 * * * *", autumn, autumn + 2 * 3600, "Australia/Lord_Howe")
    assert shown == ["05. 01:30 +11", "05. 01:30 +1030", "05. 02:30 +1030"]
    shown = times("30 * * * *", spring, spring + 3 * 3600, "Australia/Lord_Howe")
    assert shown == ["04. 01:30 +1030", "04. 02:30 +11", "04. 03:30 +11"]


def test_times_skipped_by_dst_fire_once() -> None:
    assert times("0,20 2,3 * * *", *SPRING)[2:] == [
        *["28. 03:00 CET", "28. 03:20 CET", "29. 03:00 CEST", "29. 03:20 CEST"],
        *["30. 02:00 CEST", "30. 02:20 CEST", "30. 03:00 CEST", "30. 03:20 CEST"],
    ]


@pytest.mark.parametrize("cron", ["30 2 * * *", "*/20 2 * * *", "15 * * * *", "0 3 * * *", "0,20 2,3 * * *"])
@pytest.mark.parametrize(
    ("zone", "change"),
    [
        ("Europe/Berlin", second(2026, 3, 29, 1)),
        ("Europe/Berlin", second(2026, 10, 25, 1)),
        ("Australia/Lord_Howe", second(2026, 4, 4, 15)),
        ("Australia/Lord_Howe", second(2026, 10, 3, 15, 30)),
    ],
)
def test_last_times_agree_with_next_time(cron: str, zone: str, change: int) -> None:
    """From every ten minutes around the change."""
    since, given = change - 86400, schedule(cron, zone)
    ahead, at = list[float](), CALENDAR.next_time(given, since)
    while at < change + 2 * 86400:
        ahead.append(at)
        at = CALENDAR.next_time(given, int(at))
    for now in range(change - 7200, change + 3 * 3600, 600):
        passed = [at for at in ahead if at <= now]
        assert CALENDAR.last_times(given, since, now, 1000) == passed
        assert CALENDAR.last_times(given, since, now, 2) == passed[-2:]
        assert CALENDAR.next_time(given, now) == min(at for at in ahead if at > now)


def test_time_range_excludes_start_and_includes_end() -> None:
    noon = second(2026, 7, 1, 12)
    assert CALENDAR.next_time(schedule("0 12 * * *", "UTC"), noon) == noon + 86400
    assert CALENDAR.last_times(schedule("0 12 * * *", "UTC"), noon - 86400, noon, 5) == [noon]


def test_impossible_date_has_no_next_time() -> None:
    assert CALENDAR.next_time(schedule("0 0 */8 2 MON#5"), 0) == math.inf


def test_steps_beyond_their_field_are_refused() -> None:
    check_steps("*/60 */24 1-31/2 * mon/7")
    with pytest.raises(UsageError, match=r"cannot run every 90: '\*/90' begins anew after 60"):
        check_steps("*/90 * * * *")


@pytest.mark.parametrize(
    ("cron", "timezone", "text"),
    [
        ("61 * * * *", "UTC", r"'61 \* \* \* \*' is not a cron expression \(bad minute\); expected minute, hour"),
        ("daily", "UTC", "'daily' is not a cron expression"),
        ("0 6 * * *", "Europe/Bärlin", "there is no time zone 'Europe/Bärlin'; expected a name such as Europe/Berlin"),
        ("0 6 * * *", "europe/berlin", "there is no time zone 'europe/berlin'; did you mean 'Europe/Berlin'?"),
        ("0 6 * * *", "new york", "did you mean 'America/New_York'?"),
        ("0 6 * * *", "Europe", "there is no time zone 'Europe'"),
        ("0 6 * * *", "/etc/passwd", "there is no time zone"),
        ("0 6 * * *", "", "there is no time zone ''"),
    ],
)
def test_invalid_cron_or_timezone_is_rejected(cron: str, timezone: str, text: str) -> None:
    with pytest.raises(UsageError, match=text):
        CALENDAR.next_time(schedule(cron, timezone), 0)
