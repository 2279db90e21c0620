"""Durations, sizes and points in time are written in the same way in Python, flags and settings."""

import re
import sys
from datetime import UTC, date, datetime, timedelta
from pathlib import Path
from typing import Any

import click
import pytest

from meshflow.cli.arguments import Quantity
from meshflow.config import durations
from meshflow.config.amounts import count, size_bytes
from meshflow.config.config import Config
from meshflow.config.moments import moment
from meshflow.config.settings import SECTIONS
from meshflow.errors import ConfigLoadError, UsageError
from tests.test_docs import commands

NOW = datetime(2026, 12, 24, 19, 0, 30)


@pytest.mark.parametrize(
    "value",
    [5400, "5400", "90 min", "1h30m", "1.5 h", "01:30:00", "0-01:30", "0 days, 1:30:00", timedelta(minutes=90)],
)
def test_spellings_of_a_duration(value: object) -> None:
    assert durations.seconds(value) == 5400


@pytest.mark.parametrize("value", ["8:00", "", "soon", "1M", "-5", "nan", "1h 30", True, None, timedelta(-1), 10**400])
def test_unclear_durations_are_refused(value: object) -> None:
    with pytest.raises(ValueError, match="1h30m"):
        durations.seconds(value)


@pytest.mark.parametrize("value", [30, "30"])
def test_an_age_needs_its_unit(value: object) -> None:
    with pytest.raises(ValueError, match="with its unit"):
        durations.seconds_with_unit(value)


def test_huge_numbers_stay_a_way_to_say_no_limit() -> None:
    assert durations.time_limit(sys.maxsize) == size_bytes(str(sys.maxsize)) == count(sys.maxsize) == sys.maxsize


def test_a_wait_has_one_limit() -> None:
    assert [durations.wait_s(each) for each in (None, float("inf"), -1, "1m")] == [None, None, 0, 60]
    with pytest.raises(UsageError, match="give only timeout"):
        durations.wait_s(1, 1)


@pytest.mark.parametrize("value", [4 << 30, "4G", "4Gi", "4 GiB", "4gb", "4096.0 MiB", f"{4 << 30} bytes"])
def test_spellings_of_a_size(value: object) -> None:
    assert size_bytes(value) == 4 << 30


@pytest.mark.parametrize(
    ("value", "meant"),
    [
        ("18:00", datetime(2026, 12, 24, 18)),
        ("today", datetime(2026, 12, 24)),
        ("Yesterday 8:05", datetime(2026, 12, 23, 8, 5)),
        (date(2026, 3, 1), datetime(2026, 3, 1)),
        ("01/03/2026", datetime(2026, 3, 1)),
        ("01/03/2026 10:20:30", datetime(2026, 3, 1, 10, 20, 30)),
        ("2026-03-01 10:00:00 UTC", datetime(2026, 3, 1, 10, tzinfo=UTC)),
    ],
)
def test_spellings_of_a_point_in_time(value: object, meant: datetime) -> None:
    assert moment(value, NOW) == meant


def test_a_start_is_the_next_such_time_and_tables_have_their_own_form() -> None:
    assert moment("18:00", NOW, is_ahead=True) == datetime(2026, 12, 25, 18)
    assert moment("19:00", NOW, is_ahead=True) == datetime(2026, 12, 24, 19)
    assert moment("01/03/2026", NOW, "%m/%d/%Y %H:%M") == datetime(2026, 1, 3)


def test_every_flag_for_a_duration_or_a_size_takes_units() -> None:
    read_later = {"--in", "--since", "--before", "--at"}
    found = set()
    for typed, command in commands().items():
        for option in command.params:
            if not isinstance(option, click.Option) or option.is_flag or option.opts[-1] in read_later:
                continue
            words = f"{option.opts} {option.metavar} {option.type.name}"
            if not re.search(
                r"(?i)time\b|timeout|second|size|\bage|delay|idle|memory|float|-old(?!-files)|quiet", words
            ):
                continue
            assert isinstance(option.type, Quantity) or option.callback, f"{typed} {option.opts}"
            context, is_size = click.Context(command), "size" in words.lower()
            for text in ("4Gi", "50MB") if is_size else ("2h", "1-12:00:00"):
                assert option.type_cast_value(context, text)
                if not isinstance(option.type, Quantity):  # It passes its text on to a node.
                    assert option.callback
                    assert option.callback(context, option, text) == text
            found.add(option.opts[-1])
    assert found >= {"--timeout", "--memory", "--time", "--older-than", "--keep-old", "--idle", "--delay"}


QUANTITIES = [
    (section, name)
    for section, kind in SECTIONS.items()
    for name in kind.__annotations__
    if re.search("_s$|_bytes$|timeout|memory|_than", name) or (section == "retention" and name != "keep")
]


@pytest.mark.parametrize(("section", "name"), QUANTITIES)
def test_every_setting_for_a_duration_or_a_size_takes_units(
    section: str, name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    text, value = ("4Gi", 4 << 30) if re.search("bytes|memory", name) else ("02:00:00", 7200)
    file = tmp_path / "meshflow.yml"
    file.write_text(f"{section}:\n  {name}: {text}\n" + "  when: [waiting]\n" * (section == "notify"))
    settings: Any = getattr(Config.from_file(str(file)).settings, section)
    assert getattr(settings, name) in (text, value * 1000 if name == "connect_timeout" else value)
    monkeypatch.setenv(f"MESHFLOW_{section}__{name}".upper(), "lots")
    with pytest.raises(ConfigLoadError, match=f"{section}.{name}' is 'lots', but must be a (size|duration) such as"):
        Config.from_file(str(file))


def test_the_setting_timeout_has_a_former_name(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    file = tmp_path / "meshflow.yml"
    file.write_text("mesh: {timeout_s: 1}")
    monkeypatch.setenv("MESHFLOW_MESH__TIMEOUT", "1m")
    assert Config.from_file(str(file)).settings.mesh.timeout_s == 60
    file.write_text("mesh: {timeout_s: 1, timeout: 2}")
    with pytest.raises(ConfigLoadError, match="give only timeout"):
        Config.from_file(str(file))
