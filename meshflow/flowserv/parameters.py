"""The parameters of a template, as options of a workflow.

Values are converted and checked in the same way as in flowserv. On the command line and in other typed input, lists,
records and steps are texts in YAML.
"""

import math
import re
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from operator import itemgetter
from typing import Any, NamedTuple, TypeAlias

from meshflow.config.document import BadDocument, parse_yaml
from meshflow.config.spelling import unspelled
from meshflow.errors import WorkflowArgumentError
from meshflow.flowserv.fields import BadTemplate, mapping, text
from meshflow.models.conversion import convert_to
from meshflow.models.parameters import Option, Parameters

Convert: TypeAlias = Callable[[Any], Any]
"""Raises ValueError, TypeError or OverflowError with the reason if it refuses a value."""

_KEYS = ("index", "label", "help", "defaultValue", "isRequired", "group")
_OWN_KEYS: dict[str, tuple[str, ...]] = {
    "actor": (),
    "bool": (),
    "file": ("target",),
    "float": ("range",),
    "int": ("range",),
    "list": ("para",),
    "record": ("fields",),
    "select": ("values",),
    "string": (),
}
"""The additional keys for parameters of each dtype."""

_TYPES = {"int": int, "float": float, "bool": bool, "string": str, "file": str}
"""The types that options show to users. Values of other dtypes have no common type."""

_RANGE = re.compile(r"([\[(])([^,]*),([^,]*)([\])])")

_TRUE = ("true", "1", "t", "yes", "y", "on")
_FALSE = ("false", "0", "f", "no", "n", "off", "none", "")

NOT_GIVEN = ""
"""The value for an optional argument of a step that was not given."""


class TemplateOption(Option):
    """A parameter with its own rules for the conversion of values."""

    _keeps_spelling = True

    def __init__(self, name: str, default: Any, help: str | None, type: Any, rule: Convert) -> None:
        super().__init__(name, default, help, type)
        self._rule = rule

    def convert(self, value: Any) -> Any:
        """`value`, converted for the template.

        Raises:
            WorkflowArgumentError: the value is refused.
        """
        try:
            return self._rule(value)
        except (ValueError, TypeError, OverflowError, BadDocument) as exc:
            raise WorkflowArgumentError(f"argument {self.name!r} is {value!r:.200}, which is refused: {exc}") from exc

    def document_form(self, value: Any) -> Any:
        """The converted `value` in the form for documents."""
        return unspelled(self.convert(value))


def read_parameters(given: object) -> Parameters:
    """The options in the section `parameters`, sorted by their `index`.

    Raises:
        BadTemplate: the declaration of a parameter is invalid, or exists twice.
    """
    if not isinstance(given, list | None):
        raise BadTemplate(f"parameters is {given!r:.80}, but must be a list")
    given = unspelled(given, keep=("defaultValue", "value"))
    placed: list[tuple[int, Mapping[str, Any]]] = []
    for place, each in enumerate(given or ()):
        entry = mapping(each, f"parameters[{place}]", ("name", "dtype"))
        name, index = text(entry, "name", f"parameters[{place}]"), entry.get("index", place)
        if not isinstance(index, int):
            raise BadTemplate(f"parameter {name!r} has the index {index!r:.80}, but must have a whole number")
        if any(name == other["name"] for _, other in placed):
            raise BadTemplate(f"there are two parameters with the name {name!r}")
        placed.append((index, entry))
    return Parameters(_option(entry) for _, entry in sorted(placed, key=itemgetter(0)))


def _option(entry: Mapping[str, Any]) -> Option:
    name, dtype = entry["name"], entry["dtype"]
    rule = _rule(entry, f"parameter {name!r}")
    default = entry.get("defaultValue")
    if default is None and dtype == "file":
        default = entry.get("target")
    if default is None and dtype == "actor" and not entry.get("isRequired", True):
        default = NOT_GIVEN
    option = partial(TemplateOption, name, help=entry.get("help") or entry.get("label"), type=_TYPES.get(dtype, Any))
    if default is not None:
        try:
            converted = option(None, rule=rule).convert(default)
        except WorkflowArgumentError as exc:
            raise BadTemplate(f"the default of a parameter cannot be used: {exc}") from None
        default = unspelled(default if unspelled(default, pick=str) == unspelled(default) else converted)
    return option(default, rule=rule)


def _rule(entry: Mapping[str, Any], place: str) -> Convert:
    dtype = entry["dtype"]
    if dtype not in _OWN_KEYS:
        raise BadTemplate(f"{place} is of the dtype {dtype!r:.80}; there are {', '.join(_OWN_KEYS)}")
    mapping(entry, place, ("name", "dtype"), (*_KEYS, *_OWN_KEYS[dtype]))
    match dtype:
        case "int" | "float":
            return partial(_number, _TYPES[dtype], Range.read(entry.get("range"), place))
        case "bool":
            return _truth
        case "select":
            values = [mapping(each, f"{place}.values", ("value",))["value"] for each in entry.get("values", ())]
            return partial(_choice, values)
        case "list":
            item = mapping(entry.get("para"), f"{place}.para", ("dtype",))
            return partial(_items, _rule({"name": "", **item}, f"{place}.para"))
        case "record":
            fields = [mapping(each, f"{place}.fields", ("name", "dtype")) for each in entry.get("fields", ())]
            return partial(_record, {each["name"]: _rule(each, f"{place}.{each['name']}") for each in fields})
        case "actor":
            return _action
        case _:
            return str


class Range(NamedTuple):
    """Numbers from `low` to `high`."""

    low: float
    high: float
    has_low: bool
    has_high: bool
    text: str

    @classmethod
    def read(cls, text: object, place: str) -> "Range | None":
        """The range for a text such as `[0,1)`; None for None.

        Raises:
            BadTemplate: the text is not a range.
        """
        if text is None:
            return None
        found = _RANGE.fullmatch(str(text).replace(" ", ""))
        try:
            if found is not None:
                low, high = float(found[2] or -math.inf), float(found[3] or math.inf)
                return cls(low, high, found[1] == "[", found[4] == "]", str(text))
        except ValueError:
            pass
        raise BadTemplate(f"{place} has the range {text!r:.80}, but must have one like '[0,1)'")

    def __contains__(self, value: object) -> bool:
        assert isinstance(value, int | float)
        return (self.low < value < self.high) or (
            (self.has_low and value == self.low) or (self.has_high and value == self.high)
        )


def _number(kind: type[int] | type[float], limits: Range | None, value: Any) -> int | float:
    value = unspelled(value)
    number = convert_to(value, kind) if isinstance(value, str) else kind(value)
    if limits is not None and number not in limits:
        raise ValueError(f"it is not within {limits.text}")
    return number


def _truth(value: Any) -> bool:
    word = str(value).strip().lower()
    if word not in _TRUE + _FALSE:
        raise ValueError(f"expected one of {', '.join(filter(None, _TRUE + _FALSE))}")
    return word in _TRUE


def _choice(values: Sequence[Any], value: Any) -> Any:
    for each in values:
        plain = unspelled(each)
        if value in (each, plain, str(plain)):  # The command line passes only texts.
            return each
    raise ValueError(f"expected one of {', '.join(map(repr, unspelled(values)))}")


def _items(rule: Convert, value: Any) -> list[Any]:
    listed = _parsed(value)
    if isinstance(value, str) and not isinstance(listed, list | dict):
        listed = convert_to(str(value), list)  # For example `a,b`.
    if not isinstance(listed, list):
        raise ValueError("expected a list")
    return [rule(each) for each in listed]


def _record(rules: Mapping[str, Convert], value: Any) -> dict[str, Any]:
    """`value` must be a mapping, or flowserv's form of one: a list of `{name, value}`."""
    given = _parsed(value)
    if isinstance(given, list) and all(isinstance(each, Mapping) and {"name", "value"} == {*each} for each in given):
        given = {each["name"]: each["value"] for each in given}
    if not isinstance(given, Mapping) or given.keys() != rules.keys():
        raise ValueError(f"expected a mapping with {', '.join(rules)}")
    return {name: rule(given[name]) for name, rule in rules.items()}


def _action(value: Any) -> Any:
    if value == NOT_GIVEN:
        return NOT_GIVEN
    action = unspelled(_parsed(value))
    if not isinstance(action, Mapping):
        raise ValueError("expected the action of a step, in the form of a template")
    return dict(action)


def _parsed(value: Any) -> Any:
    return parse_yaml(value, "the text", "spelled") if isinstance(value, str) else value
