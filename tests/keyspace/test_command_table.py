"""The list of commands in the documents says what there is."""

from tests.suites.commands import PAGE, facts, filled, here
from tests.suites.differences import DIFFERENCES

REDIS = [name for commands in facts().values() for name in commands]


def test_docs_table_lists_registered_commands() -> None:
    """If it fails: `python -m tests.suites.commands` writes them."""
    text = PAGE.read_text(encoding="utf-8")
    assert "<!-- commands -->" in text
    assert filled(text) == text


def test_every_difference_is_of_a_command_that_redis_has() -> None:
    assert [name for name in DIFFERENCES if name not in REDIS] == []


def test_docs_table_explains_each_unsupported_command() -> None:
    assert [name for name in REDIS if name not in here() and name not in DIFFERENCES] == []
