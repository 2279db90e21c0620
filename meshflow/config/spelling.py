"""Values of YAML that remember how they were written. `12e3` may be a number for a function, or the name of a sample
for a command."""

from collections.abc import Callable, Collection
from operator import attrgetter
from typing import Any, Self


class Spelled(str):
    """The text of a number, a truth value, a date or null. `value` is what YAML makes of it."""

    __slots__ = ("value",)
    value: Any

    def __new__(cls, text: str, value: Any) -> Self:
        """Both forms."""
        instance = super().__new__(cls, text)
        instance.value = value
        return instance

    def __reduce__(self) -> tuple[type, tuple[str, Any]]:
        return Spelled, (str(self), self.value)

    def __deepcopy__(self, memo: object) -> Self:
        return self


class SpelledNumber(Spelled):
    """A number of JSON or TOML. Texts have quotes there, so `12e3` is never a name."""

    __slots__ = ()


class FileValue:
    """A value in a file with parameters. `content` is a scalar, or a list or dictionary of further `FileValue`.
    `place` names the file in messages. Relative paths are made absolute with `folder`; empty: they stay relative."""

    __slots__ = ("content", "folder", "place")

    def __init__(self, content: Any, place: str, folder: str = "") -> None:
        self.content, self.place, self.folder = content, place, folder

    @classmethod
    def of(cls, value: Any, place: str) -> Self:
        """The tree for a parsed value. It shares no parts, even if YAML aliases do."""
        if isinstance(value, dict):
            return cls({key: cls.of(each, place) for key, each in value.items()}, place)
        return cls([cls.of(each, place) for each in value] if isinstance(value, list) else value, place)

    def spelled(self) -> Any:
        """The parsed value."""
        if isinstance(self.content, dict):
            return {key: each.spelled() for key, each in self.content.items()}
        return [each.spelled() for each in self.content] if isinstance(self.content, list) else self.content

    def __repr__(self) -> str:
        return f"<{unspelled(self.spelled())!r} from {self.place}>"


def unspelled(value: Any, keep: Collection[str] = (), pick: Callable[[Spelled], Any] = attrgetter("value")) -> Any:
    """A copy in which `pick` has replaced each `Spelled`, except below the keys in `keep`."""
    if isinstance(value, Spelled):
        return pick(value)
    if type(value) is dict:
        return {
            unspelled(key, (), pick): _with_spelling(each) if key in keep else unspelled(each, keep, pick)
            for key, each in value.items()
        }
    return type(value)(unspelled(each, keep, pick) for each in value) if type(value) in (list, tuple, set) else value


def _with_spelling(value: Any) -> Any:
    """The spelling of null is kept only for named values, `{name: null}`. Elsewhere it means that a part is absent."""
    if type(value) is dict:
        return {key: each if isinstance(each, Spelled) else _without_null(each) for key, each in value.items()}
    return _without_null(value)


def _without_null(value: Any) -> Any:
    return unspelled(value, pick=lambda each: None if each.value is None else each)


def has_spelling(value: Any) -> bool:
    """Whether the value, or an element of it, is `Spelled`."""
    return any(map(has_spelling, value)) if isinstance(value, list) else isinstance(value, Spelled)
