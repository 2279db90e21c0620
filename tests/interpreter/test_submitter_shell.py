"""Which `PATH` and locale a task process takes from the shell of its submitter."""

import os
import sys

import pytest

from meshflow.interpreter import misfit, submitter_shell
from meshflow.interpreter.submitter_shell import LOCALE_VARIABLES, locale_for, path_for
from meshflow.protocol.profile import Profile, Shell

BIN = os.path.dirname(sys.executable)


@pytest.fixture
def shell_with(monkeypatch):
    def describe(**variables: str) -> Shell | None:
        for name in LOCALE_VARIABLES:
            monkeypatch.delenv(name, raising=False)
        for name, text in variables.items():
            monkeypatch.setenv(name, text)
        return submitter_shell.describe()

    monkeypatch.setattr(misfit, "node_name", "")
    return describe


@pytest.mark.parametrize(
    ("of_shell", "of_node", "expected"),
    [
        (f"{BIN}:/a", "/b", f"{BIN}:/b"),
        (f"{BIN}:/a", f"/b:{BIN}", None),
        (f"{BIN}:/a", f"{BIN}/../bin:/b", None),
        ("/a", "/b", f"/b:{BIN}"),
        ("/a", "/a", None),
    ],
)
def test_the_python_of_the_task_is_added_to_the_path(shell_with, of_shell, of_node, expected):
    found = path_for(shell_with(PATH=of_shell), {b"PATH": of_node.encode()})
    assert found == ({b"PATH": expected.encode()} if expected else {})


def test_another_python_of_the_shell_is_not_displaced(shell_with, tmp_path):
    (tmp_path / "python3").touch(mode=0o700)
    assert not shell_with(PATH=f"{tmp_path}:{BIN}").is_activated


@pytest.mark.parametrize(
    ("of_shell", "of_node", "expected"),
    [
        ({"LANG": "POSIX"}, {b"LC_CTYPE": b"C.UTF-8"}, {b"LANG": b"POSIX", b"LC_CTYPE": None}),
        ({"LANG": "xx_XX.UTF-8", "LC_TIME": "C"}, {}, {b"LC_TIME": b"C"}),
        ({"LANG": "POSIX"}, {b"LANG": b"C"}, {}),
        ({"LANG": "POSIX"}, {b"LC_ALL": b"C"}, {}),
        ({}, {}, {}),
    ],
)
def test_a_node_without_a_locale_takes_those_that_its_host_has(shell_with, of_shell, of_node, expected):
    assert locale_for(shell_with(**of_shell), of_node) == expected


def test_a_profile_has_no_values_except_locales(shell_with):
    encoded = Profile(shell=shell_with(TOKEN="hunter2", LC_TOKEN="hunter2", PATH="/hunter2")).encoded()
    assert b"hunter2" not in encoded
    assert submitter_shell.has_variable(encoded, "TOKEN")
    assert not submitter_shell.has_variable(encoded, "NO_SUCH_TOKEN")
