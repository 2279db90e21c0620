"""The time zone and the locale of commands, which a client compares in a retry."""

import pytest

from meshflow.dependencies import command_settings


@pytest.mark.parametrize("setting", [command_settings.ZONE, command_settings.LOCALE])
def test_settings_are_compared_without_environb_which_windows_lacks(monkeypatch, setting):
    monkeypatch.setenv("TZ", "UTC")
    expected = command_settings.state_of(setting)
    monkeypatch.delattr("os.environb")
    assert command_settings.state_of(setting) == expected
