"""The moments at which runs start, as people write them."""

from datetime import UTC, datetime, timedelta, timezone

import pytest

from meshflow.errors import UsageError
from meshflow.session.runs.start_times import parse_time, start_of

NOW = datetime(2026, 12, 24, 17, 0, tzinfo=UTC)


def test_start_time_is_parsed_with_offset_or_as_local_time() -> None:
    assert parse_time("2026-12-24T18:00+01:00") == NOW
    assert parse_time(" 2026-12-24 18:00 ") == datetime(2026, 12, 24, 18, 0)


@pytest.mark.parametrize("text", ["25:00", "soon", "2026-13-01T00:00", ""])
def test_invalid_start_time_is_rejected_with_example(text: str) -> None:
    with pytest.raises(UsageError, match="2026-12-24T18:00"):
        parse_time(text)


def test_aware_and_naive_start_times_convert_to_timestamp() -> None:
    at = datetime(2026, 12, 24, 18, 10, tzinfo=timezone(timedelta(hours=1)))
    assert start_of(at, NOW.timestamp()) == NOW.timestamp() + 600
    naive = datetime.fromtimestamp(NOW.timestamp() + 600)
    assert start_of(naive, NOW.timestamp()) == NOW.timestamp() + 600


def test_just_passed_start_time_is_accepted_and_older_one_is_rejected() -> None:
    assert start_of(NOW, NOW.timestamp() + 59) == NOW.timestamp()
    with pytest.raises(UsageError, match=r"2026-12-24T17:00:00\+00:00 has passed: it is 2026-12-24T17:02:00\+00:00"):
        start_of(NOW, NOW.timestamp() + 120)


@pytest.mark.parametrize(
    "at", [datetime(1, 1, 1), datetime(1, 1, 1, tzinfo=timezone(timedelta(hours=1))), datetime(1969, 12, 31)]
)
def test_ancient_start_time_is_rejected_as_passed(at: datetime) -> None:
    with pytest.raises(UsageError, match=f"{at.isoformat()[:10]}.* has passed"):
        start_of(at, NOW.timestamp())


@pytest.mark.parametrize("at", [datetime(9999, 12, 31, 23, 59), datetime.max.replace(tzinfo=UTC), datetime(2130, 1, 1)])
def test_start_time_over_100_years_ahead_is_rejected(at: datetime) -> None:
    """Some of it could not even be shown in every time zone."""
    with pytest.raises(UsageError, match="is more than a hundred years away"):
        start_of(at, NOW.timestamp())


def test_timedelta_as_start_time_is_rejected_with_hint() -> None:
    with pytest.raises(UsageError, match="now \\+ timedelta"):
        start_of(timedelta(minutes=10), 0.0)  # type: ignore[arg-type]
