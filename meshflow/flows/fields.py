"""Reads the dictionaries that describe flows. Every error names the place and the allowed values."""

from collections.abc import Mapping, Sequence
from typing import Any

from meshflow.flows.errors import FlowInvalid


def check_keys(given: Mapping[Any, Any], known: Sequence[str], place: str) -> None:
    """Refuse unknown keys.

    Raises:
        FlowInvalid: there is an unknown key.
    """
    for key in given:
        if key not in known:
            raise FlowInvalid(f"{place} has the unknown key {key!r:.80}; known are {', '.join(known)}")


def text(given: Mapping[Any, Any], key: str, place: str) -> str:
    """The required text at `key`.

    Raises:
        FlowInvalid: the text is missing or empty, or the value is not a text.
    """
    if key not in given:
        raise FlowInvalid(f"{place}.{key} is missing")
    value = given[key]
    if not isinstance(value, str) or not value:
        raise FlowInvalid(f"{place}.{key} is {value!r:.80}, but must be a non-empty string")
    return value


def optional_text(given: Mapping[Any, Any], key: str, place: str) -> str | None:
    """The text at `key`; None if there is none.

    Raises:
        FlowInvalid: the text is empty, or the value is not a text.
    """
    return None if given.get(key) is None else text(given, key, place)


def texts(given: Mapping[Any, Any], key: str, place: str) -> tuple[str, ...]:
    """The list of texts at `key`; empty if there is none.

    Raises:
        FlowInvalid: the value is not a list of texts.
    """
    value = given.get(key)
    if value is None:
        return ()
    if not isinstance(value, list | tuple) or not all(isinstance(each, str) and each for each in value):
        raise FlowInvalid(f"{place}.{key} is {value!r:.80}, but must be a list of names")
    return tuple(value)


def read_labels(given: Mapping[Any, Any], place: str) -> tuple[str, ...]:
    """The labels of a flow, or of several.

    Raises:
        FlowInvalid: the value is not a list of names, or has more than one.
    """
    labels = texts(given, "labels", place)
    if len(labels) > 1:
        raise FlowInvalid(f"{place}.labels has {len(labels)} names, but a task waits on one queue; give only that")
    return labels
