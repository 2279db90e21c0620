"""Finds the key of a dictionary that a user means by a text: `0.50` names the key 0.5, and `yes` the key True."""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from enum import Enum
from typing import Any

from meshflow.config.document import BadDocument, parse_yaml
from meshflow.config.spelling import Spelled, unspelled


def parse_key(text: str) -> Any:
    """The key that this text would be in a YAML file."""
    with suppress(BadDocument):
        key = parse_yaml(text, "the key", "spelled")
        if isinstance(key, Spelled | int) and str(key) == text:
            return key
    return text


class KeyIndex:
    """The keys of one dictionary, by their texts and by their values. `is_recorded`: the dictionary is from the
    document of a run, in which a text may stand for a number."""

    def __init__(self, keys: Iterable[Any], *, is_recorded: bool = False) -> None:
        self.by_text: dict[str, Any] = {}
        self._by_value: dict[Any, Any] = {}
        for key in keys:
            self.by_text[str(key.value if isinstance(key, Enum) else key)] = key
            if isinstance(key, Enum):
                self.by_text.setdefault(key.name, key)
            elif not isinstance(key, str):  # A `Spelled` key may yet become a text, and then 1.10 is not 1.1.
                self._by_value[key] = key
            elif is_recorded:
                self._by_value.setdefault(unspelled(parse_key(key)), key)

    def find(self, text: str) -> list[Any]:
        """A list with the key that the text names, which may be None; empty: there is no such key."""
        if text in self.by_text:
            return [self.by_text[text]]
        value = unspelled(parse_key(text)) if self._by_value else text
        return [self._by_value[value]] if value in self._by_value else []

    def split(self, path: Sequence[str]) -> tuple[Any, tuple[str, ...]] | None:
        """The longest key with which the parts of a dotted name begin, and the other parts; None: there is no such key.
        A key such as `0.5` or `a.csv` takes several parts."""
        for end in range(len(path), 0, -1):
            for key in self.find(".".join(path[:end])):
                return key, tuple(path[end:])
        return None
