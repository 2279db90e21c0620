"""Converts the texts that users type to the types of a function's parameters: `12,13` for `list[int]`, `2026-03-01` for
a date.

Invariants:
1. A text is converted to the type, or refused. If a text is also allowed (`int | str`), it becomes a number only if it
   is written like one: `5`, but not `007`. Within a list, a mapping or a dataclass, the same rules apply to each text.
2. A value from a program is changed only if documents have no form for its type: a list may represent a tuple, and a
   text a date. Values of another type are not changed, because Python does not enforce annotations.
"""

import csv
import os
import re
import sys
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence, Set
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from enum import Enum, Flag
from inspect import Parameter, isabstract
from numbers import Integral
from pathlib import Path, WindowsPath
from types import NoneType, UnionType
from typing import (
    Annotated,
    Any,
    Literal,
    TypeVar,
    Union,
    get_args,
    get_origin,
    get_type_hints,
    is_typeddict,
)

import msgspec

from meshflow.config.document import BadDocument, Form, parse_yaml
from meshflow.config.durations import EXPECTED, seconds_of
from meshflow.config.spelling import unspelled
from meshflow.config.yes_no import parse_bool
from meshflow.interpreter.annotations import signature
from meshflow.models.named_fields import has_fields
from meshflow.system.node_paths import NodePath
from meshflow.system.platforms import IS_WINDOWS

COLLECTIONS: dict[Any, type] = {list: list, tuple: tuple, set: set, frozenset: frozenset}
COLLECTIONS |= dict.fromkeys((Sequence, Iterable, Collection, Iterator), list)
"""The types whose items a text may list, and the containers for these items."""

_TIME_TYPES = {date: "2026-03-31", datetime: "2026-03-31T18:30", time: "18:30"}
"""The types that have their own form in ISO 8601, with an example."""

_NUMBER = re.compile(r"-?(0|[1-9]\d*)(\.\d+)?(e[+-]?\d+)?", re.IGNORECASE)

_LABEL = re.compile(r"0[xb]\w+|\d\d+e\d+", re.IGNORECASE)
"""Numbers of YAML that are more likely names. They stay texts where no type asks for a number."""

_THOUSANDS = re.compile(r"\s*[-+]?[1-9]\d{0,2}(\.\d{3})+\s*")
"""A whole number that means 1000 in some countries and 1 in others."""

_TUPLE_REPR = re.compile(r"^\(([^()]*,[^()]*)\)$")
"""Several values in the form in which Python prints a tuple."""

_BLOCK_LIST = re.compile(r"^\ufeff? *-\s", re.MULTILINE)
_BLOCK_MAPPING = re.compile(r":(\s|$)")
"""YAML without brackets, as in a file."""

_TYPOGRAPHIC_QUOTES = re.compile("[\\[{,:]\\s*[“”„]")
"""Typographic quotes at the beginning of a text. Mail programs create them from plain ones."""

_MESSAGES = {
    "Expected `object`": 'expected a text such as {"a": 1}',
    "Expected `array`": "expected a list such as [1, 2]",
    "Invalid ISO8601 duration": f"expected {EXPECTED}",
    "Invalid decimal string": "expected a number such as 1.5",
}
"""Our messages in place of the messages of msgspec that begin with these texts."""

_PLAIN = (list, dict, int, float, bool)
"""The types of values in documents, except texts."""


def convert_to(value: object, kind: Any) -> Any:
    """`value` as that type.

    Raises:
        ValueError: it is a text that cannot be converted; the message names the reason.
    """
    if isinstance(value, str):
        return _parse(value, kind)
    if type(value) not in _PLAIN or (isinstance(kind, type) and not is_typeddict(kind) and isinstance(value, kind)):
        return value
    if not _contains_record(kind):  # For these, msgspec ignores unknown fields.
        with suppress(msgspec.ValidationError, TypeError, ValueError):
            return msgspec.convert(value, kind, dec_hook=_decode_custom, str_keys=True)
    try:
        return build(value, value, kind)
    except Exception:  # Classes of users may refuse it in any way.
        return value


def to_builtins(value: object) -> object:
    """The form in which a document contains a result of `convert_to`."""
    found = msgspec.to_builtins(value, str_keys=True, builtin_types=(bytes,), enc_hook=_encode_custom)
    return list(found) if isinstance(found, tuple) else found


def have_same_content(first: object, second: object) -> bool:
    """Compares two results of `convert_to`, which may contain arrays, NaN, and objects without `__eq__`."""
    one, other = msgspec.to_builtins([first, second], builtin_types=(bytes, date, datetime), enc_hook=_encode_custom)
    return bool(one == other or repr(one) == repr(other))


def _encode_custom(value: Any) -> object:
    if hasattr(value, "tolist"):  # As numbers and arrays of numpy have.
        return value.tolist()
    return value.model_dump(mode="json") if hasattr(value, "model_dump") else str(value)  # Those of pydantic have it.


def unwrap_type(kind: Any) -> Any:
    """The type behind a NewType, an alias or an Annotated."""
    while (inside := getattr(kind, "__supertype__", getattr(kind, "__value__", kind))) is not kind:
        kind = inside[parts] if (parts := get_args(kind)) else inside
    return (
        unwrap_type(get_args(kind)[0]) if get_origin(kind) is Annotated else Any if isinstance(kind, TypeVar) else kind
    )


def _parse(text: str, kind: Any) -> Any:
    kind = unwrap_type(kind)
    if kind in (Any, object, str):
        return text
    origin, kinds = get_origin(kind) or kind, get_args(kind)
    if origin in (Union, UnionType):
        return _parse_union(text, kinds)
    if origin in COLLECTIONS:
        if _BLOCK_LIST.search(text):
            return _parse_structure(text, kind)
        text = _as_list(text.strip(), origin, kinds)
        if text.startswith("["):
            return _parse_structure(text, kind)
        items = next(csv.reader([text], skipinitialspace=True), [])
        return COLLECTIONS[origin](map(_parse, items, item_kinds(kinds, len(items), is_comma_separated=True)))
    if _is_numpy_type(origin, "ndarray"):
        return _parse_structure(text if text.lstrip().startswith("[") else f"[{text}]", kind)
    is_structure = text.lstrip().startswith(("[", "{")) or (takes_mapping(kind) and _BLOCK_MAPPING.search(text))
    if not (is_structure and field_types(origin)):
        try:
            return _parse_scalar(text, kind)
        except ValueError:
            if not is_structure:
                raise
    return _parse_structure(text, kind)


def takes_mapping(kind: Any) -> bool:
    """Whether values of the type are written as a mapping."""
    origin = get_origin(kind) or kind
    return has_fields(origin) or is_model(origin) or (isinstance(origin, type) and issubclass(origin, Mapping))


def is_model(kind: Any) -> bool:
    """Whether the type is a model of pydantic."""
    return hasattr(kind, "__pydantic_root_model__")


def _parse_union(text: str, kinds: Sequence[Any]) -> Any:
    """Read a text as one of several types: the type that writes its value in exactly this way, or otherwise the first
    type that accepts the text."""
    found, problems = [], []
    for kind in kinds:
        # If a text is allowed, a path is a text, and so is "none".
        if str in kinds and (kind in (str, NoneType) or (isinstance(kind, type) and issubclass(kind, os.PathLike))):
            continue
        try:
            found.append(_parse(text, kind))
        except (ValueError, TypeError) as problem:
            problems.append(problem)
    if any(each is None for each in found) and all(isinstance(each, os.PathLike | bytes | None) for each in found):
        return None  # For the file `none`, a user can type `./none`.
    for each in found:
        if str(each).lower() == text.lower():
            return each
    if str in kinds:
        return next((each for each in found if type(each) is float and _NUMBER.fullmatch(text)), text)
    if not found:
        raise problems[0]
    return found[0]


def _as_list(text: str, origin: Any, kinds: Sequence[Any]) -> str:
    """A list in YAML for several values that are written as Python prints a tuple or a set, or for a single mapping."""
    if text.startswith("{") and text.endswith("}"):
        if origin in (set, frozenset):
            return f"[{text[1:-1]}]"
        if ":" in text and str not in kinds:
            return f"[{text}]"
    return _TUPLE_REPR.sub(r"[\1]", text)


def item_kinds(kinds: Sequence[Any], count: int, *, is_comma_separated: bool = False) -> Sequence[Any]:
    """The type of each of `count` items. `is_comma_separated`: the items were typed with only commas between them."""
    if len(kinds) < 2 or kinds[-1] is ...:
        kinds = [kinds[0] if kinds else Any] * count
    if len(kinds) != count:
        raise ValueError(f"expected {len(kinds)} values with commas between them, not {count}")
    if is_comma_separated and any(get_origin(kind) in COLLECTIONS for kind in kinds):
        raise ValueError("expected lists in a list, such as [[1, 2], [3, 4]]")
    return kinds


def _parse_scalar(text: str, kind: Any) -> Any:
    if kind is bool or _is_numpy_type(kind, "bool_"):
        return kind(parse_bool(text))
    if kind in (int, float) or _is_numpy_type(kind, "integer", "floating"):
        return _parse_number(text, kind)
    if kind is bytes:
        return os.fsencode(text)
    if kind is NoneType and text.strip().lower() in ("", "none", "null"):
        return None
    if kind in _TIME_TYPES:
        return _parse_time(text.strip(), kind)
    if kind is timedelta and (length_s := seconds_of(text)) is not None:
        return timedelta(seconds=length_s)
    if get_origin(kind) is Literal:
        return _choose(text, {str(each): each for each in get_args(kind)})
    if isinstance(kind, type) and issubclass(kind, Enum) and not (issubclass(kind, Flag) and text.isdecimal()):
        members = dict(kind.__members__)
        name = text.strip().removeprefix(f"{kind.__name__}.")
        return _choose(name, members | {str(each.value): each for each in kind if str(each.value) not in members})
    return _convert(text, kind)


def _parse_number(text: str, kind: Any) -> Any:
    """Read a number. `1e6` and `5.0` are also whole numbers, and the minus may be the typographic one."""
    is_whole = issubclass(kind, Integral)
    if is_whole and _THOUSANDS.fullmatch(text):
        raise ValueError(
            f"{text!r} may mean {text.strip().partition('.')[0]}, or a thousand times as much; write no point"
        )
    try:
        return kind(text)
    except ValueError:
        try:
            wanted = int if is_whole else float
            return kind(msgspec.convert(text.strip().replace("\N{MINUS SIGN}", "-"), wanted, strict=False))
        except msgspec.ValidationError:
            mark = "; write a point for decimals, and nothing for thousands" if "," in text else ""
            raise ValueError(f"{text!r} is no {'whole ' if is_whole else ''}number{mark}") from None


def _choose(text: str, choices: dict[str, Any]) -> Any:
    word = text.strip()
    close = [word] if word in choices else [each for each in choices if each.lower() == word.lower()]
    if len({id(choices[each]) for each in close}) != 1:
        raise ValueError(f"expected one of {', '.join(choices)}")
    return choices[close[0]]


def _parse_time(text: str, kind: Any) -> Any:
    """Read a date or a time. Python accepts more forms than msgspec, and does not accept a number as a time. But it
    does not know `9:30`, and it would read 12.30 as a fraction of a second."""
    for spelling in (text, re.sub(r"(?<![\d.])\d(?!\d)", r"0\g<0>", text)):
        try:
            if text.count(":") > 1 or not re.search("[.,]", text):
                return kind.fromisoformat(spelling)
        except ValueError:
            continue
    raise ValueError(f"expected one such as {_TIME_TYPES[kind]}")


def _parse_structure(text: str, kind: Any) -> Any:
    """Read a text in YAML, which includes JSON."""
    value = untyped(_from_yaml(text, "spelled"))
    spelled = _from_yaml(text, "texts")
    return build(value, _with_nulls(value, spelled) if "null" in text and _is_json(text) else spelled, kind)


def untyped(spelled: Any) -> Any:
    """The meaning of a `Spelled` value for which no type is known."""
    return unspelled(spelled, pick=lambda one: str(one) if _LABEL.fullmatch(one) else one.value)


def _is_json(text: str) -> bool:
    try:
        msgspec.json.decode(text)
    except msgspec.DecodeError:
        return False
    return True


def _with_nulls(value: Any, spelled: Any) -> Any:
    """In `[wt, null]`, null may be a name. In JSON, a name has quotes."""
    if isinstance(value, list):
        return [*map(_with_nulls, value, spelled)]
    if isinstance(value, dict):
        return dict(zip(spelled, map(_with_nulls, value.values(), spelled.values()), strict=False))
    return None if value is None else spelled


def _from_yaml(text: str, form: Form) -> Any:
    if found := _TYPOGRAPHIC_QUOTES.search(text):
        raise ValueError(f"{found[0][-1]} is no quote here; type plain ones")
    try:
        return parse_yaml(text, "the text", form)
    except BadDocument as problem:
        raise ValueError(str(problem)) from None


def build(value: Any, spelled: Any, kind: Any) -> Any:
    """A value of a document, converted to that type. `spelled` is the value as it was typed, with texts for numbers and
    dates. If the value comes from a program, both are the same."""
    kind = unwrap_type(kind)
    origin, kinds = get_origin(kind) or kind, get_args(kind)
    if kind in (Any, object) or (value is None and NoneType in (kind, *kinds)):
        return value
    if origin in (Union, UnionType):
        return _build_union(value, spelled, kinds)
    if isinstance(value, list) and origin in COLLECTIONS:
        return COLLECTIONS[origin](map(build, value, spelled, item_kinds(kinds, len(value))))
    if isinstance(value, list) and _is_numpy_type(origin, "ndarray"):
        return _build_array(value, kinds)
    if isinstance(value, list | dict) and (fields := field_types(origin)):
        return _build_record(origin, fields, value, spelled)
    if isinstance(value, dict) and isinstance(origin, type) and issubclass(origin, Mapping):
        return _build_mapping(value, spelled, origin, kinds or (Any, Any))
    if isinstance(spelled, str) and origin not in COLLECTIONS:
        return _parse(spelled, kind)
    return kind(value) if isinstance(kind, type) and issubclass(kind, Enum) else _convert(value, kind)


def _build_union(value: Any, spelled: Any, kinds: Sequence[Any]) -> Any:
    if isinstance(spelled, str):
        return value if isinstance(value, str) and str in kinds else _parse_union(spelled, kinds)
    if type(value) in kinds:
        return value
    problems: list[Exception] = []
    for kind in kinds:
        try:
            return build(value, spelled, kind)
        except (ValueError, TypeError) as problem:
            problems.append(problem)
    raise problems[0]


def _build_mapping(value: dict[Any, Any], spelled: dict[Any, Any], kind: Any, kinds: Sequence[Any]) -> Any:
    if "<<" in spelled or len(spelled) != len(value):  # Values that are merged by `<<` are written elsewhere.
        spelled = value
    result = {}
    for (key, part), (name, part_spelled) in zip(value.items(), spelled.items(), strict=True):
        converted_key = key if unwrap_type(kinds[0]) is Any else _parse(str(name), kinds[0])
        result[converted_key] = _build_field(name, part, part_spelled, kinds[1])
    return result if isabstract(kind) else kind(result)


def field_types(kind: Any) -> dict[str, Any]:
    """The types of the fields of a class such as a dataclass, by name; empty for other types."""
    if not has_fields(kind):
        return {}
    hints = get_type_hints(kind)
    return hints if is_typeddict(kind) else {name: hints.get(name, Any) for name in signature(kind).parameters}


def _contains_record(kind: Any) -> bool:
    """Whether a type contains such a class."""
    return bool(field_types(get_origin(kind) or kind)) or any(map(_contains_record, get_args(kind)))


def _build_record(kind: Any, fields: dict[str, Any], value: Any, spelled: Any) -> Any:
    """An object of a class with fields, from a mapping. If the class is a tuple, a list is also possible."""
    if isinstance(value, list):
        if not issubclass(kind, tuple) or len(value) > len(fields):
            raise ValueError(f"expected {', '.join(fields)}, not a list of {len(value)}")
        value, spelled = (dict(zip(fields, each, strict=False)) for each in (value, spelled))
    if unknown := [name for name in value if name not in fields]:
        raise ValueError(f"there is no field {unknown[0]!r}, but {', '.join(fields)}")
    parts = {name: _build_field(name, part, spelled.get(name, part), fields[name]) for name, part in value.items()}
    return construct(kind, fields, parts)


def construct(kind: Any, fields: Iterable[str], value: dict[str, Any]) -> Any:
    """An object of a class with fields, from converted values. Raises ValueError: a field is missing."""
    required = getattr(kind, "__required_keys__", None)
    if required is None:
        required = [name for name, each in signature(kind).parameters.items() if each.default is Parameter.empty]
    if missing := [name for name in fields if name in required and name not in value]:
        raise ValueError(f"the field {missing[0]!r} is missing")
    return kind(**value)


def field_default(kind: Any, name: str) -> Any:
    """The default of a field of such a class; None if it has none."""
    if is_typeddict(kind):
        return None
    factory = getattr(getattr(kind, "__dataclass_fields__", {}).get(name), "default_factory", None)
    if hasattr(kind, "__attrs_attrs__"):
        factory = getattr(getattr(kind.__attrs_attrs__, name).default, "factory", None)
    elif hasattr(kind, "__struct_fields__"):
        factory = next(each.default_factory for each in msgspec.structs.fields(kind) if each.name == name)
    default = factory() if callable(factory) else signature(kind).parameters[name].default
    return None if default is Parameter.empty else default


def _build_field(name: object, value: Any, spelled: Any, kind: Any) -> Any:
    try:
        return build(value, spelled, kind)
    except (ValueError, TypeError) as problem:
        raise ValueError(f"{name}: {problem}") from None


def _is_numpy_type(kind: Any, *names: str) -> bool:
    numpy = sys.modules.get("numpy")  # Functions with its types have already imported it.
    return numpy is not None and isinstance(kind, type) and issubclass(kind, tuple(getattr(numpy, n) for n in names))


def _build_array(value: list[Any], kinds: Sequence[Any]) -> Any:
    numpy = sys.modules["numpy"]
    found = numpy.asarray(value)
    if found.dtype.kind not in "biufc":
        raise ValueError("expected numbers such as [1, 2]")
    wanted = get_args(kinds[-1]) if kinds else ()
    return found.astype(wanted[0]) if wanted and wanted[0] in numpy.sctypeDict.values() else found


def _convert(value: object, kind: Any) -> Any:
    if fields := field_types(kind):
        raise ValueError(f"expected a text such as {{{next(iter(fields))}: ...}}, as JSON or YAML")
    try:
        return msgspec.convert(value, kind, strict=not isinstance(value, str), dec_hook=_decode_custom)
    except (msgspec.ValidationError, TypeError) as problem:
        found = str(problem)
        wanted = next((wanted for start, wanted in _MESSAGES.items() if found.startswith(start)), found)
        raise ValueError(wanted) from None


def _decode_custom(kind: Any, value: object) -> Any:
    """A value of a type that is created from a text, such as a path or a fraction."""
    result = get_origin(kind) or kind
    if isinstance(value, result):
        return value
    if _is_numpy_type(result, "generic"):
        return result(value)
    if hasattr(result, "model_validate"):  # As those of pydantic have.
        return result.model_validate(value)
    if not isinstance(value, str):
        raise TypeError(f"expected {result.__name__}, not {type(value).__name__}")
    if issubclass(result, (Mapping, Sequence, Set)) and not issubclass(result, str):
        raise TypeError("no text can stand for one")  # The result would consist of letters.
    if not value:
        raise TypeError("expected a value, not an empty text")  # An empty path would be the current folder.
    return NodePath(value) if IS_WINDOWS and kind in (Path, WindowsPath) else kind(value)
