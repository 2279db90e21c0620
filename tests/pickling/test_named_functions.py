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


def test_module_function_is_pickled_by_reference() -> None:
    named = dump_function(textwrap.dedent)
    assert pickle.loads(named[1]) is textwrap.dedent
    assert dump_function(textwrap.dedent) == named


def test_function_replaced_in_its_module_is_pickled_by_value(monkeypatch: pytest.MonkeyPatch) -> None:
    function = textwrap.dedent
    dump_function(function)
    monkeypatch.setattr(textwrap, "dedent", len)
    made = pickle.loads(dump_function(function)[1])
    assert made is not len
    assert made("  a") == "a"


def test_function_of_by_value_module_is_not_pickled_by_reference(request: pytest.FixtureRequest) -> None:
    named = dump_function(textwrap.dedent)
    request.getfixturevalue("by_value")
    assert dump_function(textwrap.dedent) != named
