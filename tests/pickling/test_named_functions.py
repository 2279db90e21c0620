"""Functions that go to other processes as the names under which modules have them."""

import pickle
import textwrap
from collections.abc import Iterator

import cloudpickle
import pytest

from meshflow.packing.calls import dump_function


@pytest.fixture
def by_value() -> Iterator[None]:
    """The module is to be shipped by value."""
    cloudpickle.register_pickle_by_value(textwrap)
    yield
    cloudpickle.unregister_pickle_by_value(textwrap)


def test_a_function_of_a_module_is_made_by_importing_it() -> None:
    named = dump_function(textwrap.dedent)
    assert pickle.loads(named[1]) is textwrap.dedent
    assert dump_function(textwrap.dedent) == named


def test_not_if_the_module_has_another_by_now(monkeypatch: pytest.MonkeyPatch) -> None:
    function = textwrap.dedent
    dump_function(function)
    monkeypatch.setattr(textwrap, "dedent", len)
    made = pickle.loads(dump_function(function)[1])
    assert made is not len
    assert made("  a") == "a"


def test_not_if_the_module_is_to_go_by_value(request: pytest.FixtureRequest) -> None:
    named = dump_function(textwrap.dedent)
    request.getfixturevalue("by_value")
    assert dump_function(textwrap.dedent) != named
