"""The parameters of a workflow: what a user may or must give when submitting it."""

import inspect
import json
import re
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from copy import copy
from datetime import datetime
from typing import Any, Self, Union

from meshflow.config.yes_no import parse_bool
from meshflow.errors import WorkflowArgumentError
from meshflow.passwords import HIDDEN
from meshflow.system.node_paths import as_node_path

_MAX_DEPTH = 16
_NOT_PLAIN = {datetime, list, dict}
"""Documents may lose a part of values of these types, but never of others."""


class JsonText(str):
    """An argument from JSON that is no text. A parameter with a type reads and checks it as a typed text; any other
    gets the value itself."""

    value: Any

    def __new__(cls, value: Any) -> Self:
        """The text of this value."""
        text = super().__new__(cls, json.dumps(value, ensure_ascii=False))
        text.value = value
        return text

    def __reduce__(self) -> tuple[Callable[[Any], Any], tuple[object]]:
        return copy, (self.value,)


class DocumentValue:
    """An argument that has its form for documents already, such as the dictionary for a dataclass. The run records
    this form, which people can read, and the workflow gets the converted value."""

    def __init__(self, value: Any) -> None:
        self.value = value

    def __reduce__(self) -> tuple[Callable[[Any], Any], tuple[object]]:
        return copy, (self.value,)


class Option:
    """A parameter of a workflow. With a default of None it is required; False, 0 and '' are normal defaults."""

    _is_annotated = False
    """Whether `type` is the annotation of a function, which may be any type."""
    _may_be_none = False
    _keeps_spelling = False
    """Whether `convert` takes the values of files as `Spelled`."""

    def __init__(self, name: str, default: Any = None, help: str | None = None, type: Any = str) -> None:
        """Values are converted to `type`, which may be str, int, float or bool. With any other type they are not
        changed."""
        self._name = name
        self._default = default
        self._help = help
        self._type = type

    @property
    def name(self) -> str:
        """The key of the argument, also in the data store."""
        return self._name

    @property
    def default(self) -> Any:
        """The value that is used if none is given; None: a value is required."""
        return self._default

    @property
    def help(self) -> str | None:
        """A line for the user; None if the author gave none."""
        return self._help

    @property
    def type(self) -> Any:
        """The type that values are converted to."""
        return self._type

    @classmethod
    def of_function(cls, name: str, default: Any, help: str | None, annotation: Any, *, is_required: bool) -> Self:
        """The parameter of a function. Texts are converted to the type of its annotation. Without an annotation (Any),
        they are converted to the type of the default."""
        option = cls(name, default, help, annotation)
        option._is_annotated = True
        option._may_be_none = default is None and not is_required
        return option

    def renamed(self, name: str) -> Self:
        """The same option with another name."""
        option = copy(self)
        option._name = name
        return option

    @property
    def is_required(self) -> bool:
        """Whether a value must be given."""
        return self._default is None and not self._may_be_none

    def convert(self, value: Any) -> Any:
        """`value` as the type of this option.

        Raises:
            WorkflowArgumentError: it cannot be converted.
        """
        kind, default = self._type, self._default
        if isinstance(value, DocumentValue):
            value = value.value
        if value is None and (self._may_be_none or (self._is_annotated and kind is str)):
            return None
        if self._is_annotated and kind is Any and isinstance(value, str):
            kind = str if default is None else type_of_default(default)
        try:
            if kind is bool:
                return parse_bool(value)
            if kind in (str, int, float):
                try:
                    converted = kind(value)
                    # A program may pass 2.5 for an int. Its values are not rounded.
                    is_truncated = (
                        self._is_annotated and kind is int and not isinstance(value, str) and converted != value
                    )
                    return value if is_truncated else converted
                except ValueError:
                    if not isinstance(value, str):
                        raise
            elif not self._is_annotated or kind is Any or value is default or _is_same_text(value, default):
                return value
            from meshflow.models.conversion import convert_to  # With msgspec, which few workflows need.

            return convert_to(value, kind)
        except Exception as exc:  # The value's own __str__ or __int__ may raise anything.
            if self._is_annotated and (value is default or _is_same_text(value, default)):
                return value
            raise self._type_error(value, f"{inspect.formatannotation(kind)}: {exc}") from exc

    def from_json(self, given: JsonText) -> Any:
        """The value, if it needs no conversion; otherwise its text."""
        kind, value = self._type, given.value
        if kind is Any or not (self._is_annotated or kind in (str, int, float, bool)):
            return value
        if value is None and self._may_be_none:
            return None
        if value is None and kind is str:
            raise self._type_error(None, "str")
        if isinstance(value, list | dict):
            with suppress(WorkflowArgumentError, ValueError):  # Arrays refuse the comparison.
                converted = self.convert(value)
                is_checked = converted is not value or kind is type(value)
                if is_checked and type(converted) is type(value) and converted == value:
                    return value
        return str(given)

    def document_form(self, value: Any) -> Any:
        """The converted `value` in the form for documents: dates and paths are texts.

        Raises:
            WorkflowArgumentError: it cannot be converted.
        """
        converted = self.convert(value)
        if not self._is_annotated or type(converted) in (str, int, float, bool):
            return converted
        if isinstance(value, DocumentValue) and _is_lossless(value.value):
            return value.value
        if not isinstance(value, str):
            return converted if _is_lossless(converted) else _PickledValue(converted)
        from meshflow.models.conversion import have_same_content, to_builtins

        try:
            plain = to_builtins(converted)
        except TypeError:  # A key such as None has no text form.
            return _PickledValue(converted)
        # Keys and dates have become texts, which only an annotation converts back for a retry.
        is_changed = isinstance(plain, list | dict) and not have_same_content(self.convert(plain), converted)
        return _PickledValue(converted) if is_changed else plain

    def is_redacted_default(self, given: object) -> bool:
        """Whether this is the default as lists and forms show it, with `***` for its secrets.

        Raises:
            WorkflowArgumentError: it is a changed copy of that, which would reach the tasks with `***`.
        """
        if not isinstance(given, str) or HIDDEN not in given or HIDDEN in repr(self._default):
            return False
        from meshflow.labels import without_secrets  # Few task processes need it.

        redacted = without_secrets(self._default, self._name)
        if HIDDEN not in repr(redacted):
            return False
        if given == (redacted if isinstance(redacted, str) else json.dumps(redacted, ensure_ascii=False, default=str)):
            return True
        if re.search(r':\*{3}@|=\*{3}(?![^\s&;"])|"\*{3}"', given):
            raise WorkflowArgumentError(f"argument {self._name!r} has {HIDDEN} in the place of a password; type it too")
        return False

    def _type_error(self, value: Any, expected: str) -> WorkflowArgumentError:
        from meshflow.labels import without_secrets  # Few task processes need it.

        value = without_secrets(value) if isinstance(value, str) else value  # Before it is cut.
        if isinstance(value, str) and value.lower().endswith((".yaml", ".yml", ".json", ".toml")):
            expected += f"; for the content of a file, write --params {self._name}=FILE"
        return WorkflowArgumentError(f"argument {self._name!r} is {value!r:.200}, which is not of type {expected}")


class Parameters(list[Option]):
    """The options of a workflow, in the order of definition."""

    def check_missing(self, args: Mapping[str, Any]) -> list[str]:
        """The names of the required options that are not in `args`."""
        return [option.name for option in self if option.name not in args and option.is_required]

    def consolidate(self, args: Mapping[str, Any]) -> dict[str, Any]:
        """A copy of `args` in which declared options are converted, and missing ones have their default.

        Other arguments are not changed. Missing options without a default are left out.

        Raises:
            WorkflowArgumentError: a value, or a default, cannot be converted.
        """
        return self._with_defaults(args, lambda option, value: as_node_path(option.convert(value)))

    def document(self, args: Mapping[str, Any]) -> dict[str, Any]:
        """The result of `consolidate` as nested dictionaries, in which `sample.name` is a field of `sample`.

        Raises:
            WorkflowArgumentError: as `consolidate`, or `sample` is a value and not a dictionary.
        """
        document: dict[str, Any] = {}
        for name, value in self._with_defaults(args, lambda option, value: option.document_form(value)).items():
            section = document
            *parents, last = name.split(".")
            for each in parents:
                inside = section.get(each, {})
                if not isinstance(inside, dict):
                    raise WorkflowArgumentError(f"there cannot be both arguments, {each!r} and {name!r}")
                section[each] = section = dict(inside)
            section[last] = value
        return document

    def _with_defaults(self, args: Mapping[str, Any], convert: Callable[[Option, Any], Any]) -> dict[str, Any]:
        result = {name: value.value if isinstance(value, JsonText) else value for name, value in args.items()}
        for option in self:
            if option.name in args and not option.is_redacted_default(args[option.name]):
                given = args[option.name]
                result[option.name] = convert(option, option.from_json(given) if isinstance(given, JsonText) else given)
            elif not option.is_required:
                result[option.name] = None if option.default is None else convert(option, option.default)
        return result

    def check_known(self, args: Iterable[str], what: str) -> None:
        """Refuse arguments that are not among these options. `what` is the owner of the options, for the message.

        Raises:
            WorkflowArgumentError: there is such an argument.
        """
        known = [option.name for option in self]
        for name in args:
            if name not in known:
                raise WorkflowArgumentError(f"{what} has no parameter {name!r}; {suggestion(name, known)}")


def suggestion(name: str, known: list[str], owner: str = "it") -> str:
    """The end of the message for an unknown name: a similar name, and all names."""
    from difflib import get_close_matches  # Task processes do not need it.

    close = [each for each in known if each.lower() == name.lower()] or get_close_matches(name, known, 1)
    return (f"did you mean {close[0]!r}? " if close else "") + f"{owner} has {', '.join(known) or 'none'}"


def type_of_default(default: object) -> Any:
    """The type of a default: `list[float]` for `[0.5]`, `list[int | float]` for `[1, 0.5]`."""
    if not isinstance(default, list | tuple | set | frozenset) or not default:
        return type(default)
    items: Any = Union[tuple(dict.fromkeys(map(type_of_default, default)))]  # noqa: UP007
    return tuple[items, ...] if isinstance(default, tuple) else type(default)[items]  # type: ignore


class _PickledValue:
    """A value that is pickled, because a document would lose a part of it."""

    def __init__(self, value: object) -> None:
        self._value = value

    def __reduce__(self) -> tuple[Callable[[Any], Any], tuple[object]]:
        return copy, (self._value,)


def _is_lossless(value: object, depth: int = 0) -> bool:
    """Whether a document keeps the complete value. It would lose the time zone and the microseconds of a time. Very
    deep values, such as a list that contains itself, are pickled in any case."""
    if isinstance(value, datetime):
        return value.tzinfo is None and value.microsecond % 1000 == 0
    parts = value.values() if isinstance(value, dict) else value if isinstance(value, list) else ()
    if depth > _MAX_DEPTH or _NOT_PLAIN.isdisjoint(map(type, parts)):
        return True
    return all(_is_lossless(part, depth + 1) for part in parts)


def _is_same_text(value: object, default: object) -> bool:
    return isinstance(value, str) and isinstance(default, str) and value == default
