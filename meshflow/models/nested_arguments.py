"""Makes one argument for each parameter from the values of files, and from overrides such as `binning.min_contigs=4`.

Invariants:
1. A value of a file is converted to its type or refused, and the error names the file and the key. Without an
   annotation, the type is that of the value which it replaces. Only without both does the file's format decide.
2. An override changes one value, of the given argument or else of the default. The original is not modified.
3. A class with fields is constructed once, after all overrides. Fields that a file omits keep the default's values.
"""

import logging
from collections.abc import Collection, Hashable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from copy import copy, deepcopy
from difflib import get_close_matches
from inspect import isabstract
from os import PathLike
from pathlib import Path
from types import NoneType, UnionType
from typing import Any, NamedTuple, Union, get_args, get_origin

from meshflow.config.document import BadDocument, parse_yaml
from meshflow.config.parameter_files import merge_sections
from meshflow.config.spelling import FileValue, Spelled, SpelledNumber, unspelled
from meshflow.errors import WorkflowArgumentError
from meshflow.labels import without_secrets
from meshflow.models import conversion
from meshflow.models.mapping_keys import KeyIndex, parse_key
from meshflow.models.parameters import DocumentValue, JsonText, Option, Parameters, suggestion, type_of_default

_Overrides = dict[tuple[str, ...], Any]
"""New values by their keys below some value. The empty tuple stands for that value itself."""

_ANCHOR_PREFIXES = ("x-", ".", "_")
"""Unknown keys at the top of a file that begin so are ignored. By convention they hold YAML anchors."""

_SEPARATORS = (".", "-")
"""A section of a file may hold Lightflow's `sample.name`, or the `flow-name` of a flow of flows."""

_log = logging.getLogger(__name__)


class ConvertedValue(FileValue):
    """A value of an earlier run among those of a file. Its `content` needs no conversion."""

    def spelled(self) -> Any:
        """The value itself."""
        return self.content


class ChangedDefault(FileValue):
    """A section that only has overrides, so a dictionary keeps the other keys of its default."""


class _Place(NamedTuple):
    """Where a value is, and how values there are read."""

    key: str
    folder: str = ""
    """Relative paths in overrides are made absolute with this folder; empty: they stay relative."""
    keeps_spelling: bool = False
    is_in_model: bool = False
    """Whether pydantic will validate the value. Its validators may accept more than the annotation says."""

    def child(self, key: object) -> "_Place":
        return self._replace(key=f"{self.key}.{key}")


def resolve(parameters: Parameters, arguments: Mapping[str, Any], *, takes_any: bool, folder: str) -> dict[str, Any]:
    """See `workflow.resolve_arguments`."""
    options = {option.name: option for option in parameters}
    given = dict(pair for name, value in arguments.items() for pair in flattened(name, value, options))
    for name, value in given.items():
        if isinstance(value, FileValue) and name not in options:
            if not takes_any:
                raise _unknown_parameter(name, value, parameters)
            options[name] = Option(name, type=Any)
    overrides: dict[str, _Overrides] = {name: {} for name, value in given.items() if isinstance(value, FileValue)}
    for name in [name for name in given if name not in options]:
        if owner := max((each for each in options if name.startswith(f"{each}.")), key=len, default=""):
            overrides.setdefault(owner, {})[tuple(name[len(owner) + 1 :].split("."))] = given.pop(name)
    for name, changes in overrides.items():
        given[name] = _argument(options[name], given, changes, folder)
    return given


def flattened(name: str, value: Any, known: Collection[str]) -> Iterator[tuple[str, Any]]:
    """The argument itself; or if it is a section of a file with several parameters, their arguments."""
    if isinstance(value, FileValue) and name not in known:
        for separator in _SEPARATORS if isinstance(value.content, dict) else ():
            if any(each.startswith(name + separator) for each in known):
                for key, child in value.content.items():
                    yield from flattened(f"{name}{separator}{key}", child, known)
                return
        if name.startswith(_ANCHOR_PREFIXES) and not any(each.startswith(name[:2]) for each in known):
            return
    yield name, value


def _unknown_parameter(name: str, value: FileValue, parameters: Parameters) -> WorkflowArgumentError:
    message = f"the workflow has no parameter {name!r}; {suggestion(name, [each.name for each in parameters])}"
    if len(parameters) == 1 and conversion.takes_mapping(parameters[0].type):
        message += f"; for the whole file as one argument, write --params {parameters[0].name}=FILE"
    return _error(value, message)


def _argument(option: Option, given: Mapping[str, Any], overrides: _Overrides, folder: str) -> Any:
    """The argument in a form that the run can record, and from which a retry gets the same value."""
    source = given.get(option.name)
    if not isinstance(source, FileValue):
        source = Parameters([option]).consolidate(given).get(option.name)
    elif not overrides and _is_null(source) and option.default is None and not option.is_required:
        return None
    kind = option.type
    if not option._is_annotated and kind not in (str, int, float, bool):  # Lightflow converts to no other type.
        kind = str if _is_subclass(kind, PathLike) else Any
    default = None if option._keeps_spelling else option.default
    value = _build(source, overrides, kind, default, _Place(option.name, folder, option._keeps_spelling))
    if not option._is_annotated:
        try:
            option.convert(value)
        except WorkflowArgumentError as problem:
            raise _error(source, str(problem)) from None
        return value
    with suppress(Exception):  # Classes of users may refuse the conversion or the comparison in any way.
        plain = conversion.to_builtins(value)
        if option.convert(plain) == value:
            return DocumentValue(plain) if isinstance(plain, list | dict) else plain
    return value


def _build(source: Any, overrides: _Overrides, kind: Any, default: Any, place: _Place) -> Any:
    """The value at one place. `source` is a `FileValue`, or a value that needs no conversion."""
    if isinstance(source, ConvertedValue):
        source = source.content
    if () in overrides:
        replaced = _plain(source) if default is None and not place.keeps_spelling else default
        source = _override(overrides[()], kind, replaced, place)
        overrides = {keys: value for keys, value in overrides.items() if keys}
    is_from_file = isinstance(source, FileValue)
    if not overrides and not is_from_file:
        return source
    content = source.content if is_from_file else source
    if _is_null(source):
        if not overrides and _takes_none(kind):
            return None
        if overrides or (content == "" and conversion.takes_mapping(kind)):  # A section whose lines are comments.
            content = {}
    kind = _effective_type(kind, default if is_from_file else source)
    if is_from_file and isinstance(content, list) and not overrides:
        return _build_list(source, kind, place)
    is_section = isinstance(content, Mapping) or (not is_from_file and _field_types(type(content)))
    if is_section and _field_types(kind):
        return _build_record(source, content, overrides, kind, default, place)
    if is_section and (kind is Any or _is_subclass(kind, Mapping)):
        return _build_mapping(source, content, overrides, kind, default, place)
    if is_section and get_origin(kind) in (Union, UnionType):
        return _build_union(source, overrides, kind, default, place)
    if overrides:
        key = ".".join((place.key, *next(iter(overrides))))
        raise WorkflowArgumentError(f"{key!r} cannot be set, because {place.key!r} has no named parts")
    value = _convert(source, kind, place)
    return _absolute(value, source.folder) if source.folder else value


def _build_union(source: Any, overrides: _Overrides, kind: Any, default: Any, place: _Place) -> Any:
    problems = []
    for member in sorted(get_args(kind), key=lambda each: not conversion.takes_mapping(each)):
        try:
            return _build(source, overrides, member, default, place)
        except WorkflowArgumentError as problem:
            problems.append(problem)
    raise problems[0]


def _build_list(source: FileValue, kind: Any, place: _Place) -> Any:
    container = (
        list if kind is Any and not place.keeps_spelling else conversion.COLLECTIONS.get(get_origin(kind) or kind)
    )
    if container is None:
        return _convert(source, kind, place)
    with _reporting(source, place):
        items = enumerate(zip(source.content, conversion.item_kinds(get_args(kind), len(source.content)), strict=True))
        return container(
            _build(item, {}, item_kind, None, place._replace(key=f"{place.key}[{index}]"))
            for index, (item, item_kind) in items
        )


def _build_mapping(
    source: Any, content: Mapping[Any, Any], overrides: _Overrides, kind: Any, default: Any, place: _Place
) -> Any:
    key_kind, value_kind = (*get_args(kind), Any, Any)[:2]
    defaults = default if isinstance(default, Mapping) else {}
    result = copy(source) if isinstance(source, dict) else {}
    with _reporting(source, place):
        if isinstance(source, FileValue):
            content = _with_converted_keys(content, key_kind, content if place.keeps_spelling else defaults)
            if isinstance(source, ChangedDefault):
                content = {key: ConvertedValue(each, "") for key, each in defaults.items()} | content
            _warn_of_similar_keys(content, defaults, place)
        changes = _by_mapping_key(overrides, KeyIndex((*defaults, *content)), key_kind, place)
        for key in {**content, **changes}:
            part = content.get(key, defaults.get(key))
            result[key] = _build(part, changes.get(key, {}), value_kind, defaults.get(key), place.child(key))
        container = get_origin(kind) or kind
        return result if kind is Any or isabstract(container) or isinstance(result, container) else container(result)


def _with_converted_keys(content: Mapping[Any, FileValue], kind: Any, known: Collection[Any]) -> dict[Any, FileValue]:
    """A section of a file. A key such as `no` stays a text if this text is among the `known` keys of the default."""
    result: dict[Any, FileValue] = {}
    for written, node in content.items():
        key = _mapping_key(str(written) if isinstance(written, Spelled) and written in known else written, kind)
        if key not in result:
            result[key] = node
        elif result[key].place == node.place:
            raise _error(node, f"the key {written} means {key!r}, which is set already; a text needs quotes")
        else:  # Two files spell the key differently.
            result[key] = deepcopy(result[key])
            merge_sections(result, {key: node})
    return result


def _mapping_key(key: Any, kind: Any) -> Any:
    kind = conversion.unwrap_type(kind)
    value = _untyped(key)
    if kind in (Any, object, Hashable) or type(value) is kind:
        return value
    if get_origin(kind) in (Union, UnionType) and type(value) in get_args(kind):
        return value
    return conversion.convert_to(str(key), kind)


def _by_mapping_key(overrides: _Overrides, keys: KeyIndex, kind: Any, place: _Place) -> dict[Any, _Overrides]:
    """Only an empty dictionary takes new keys."""
    groups: dict[Any, _Overrides] = {}
    for path, value in overrides.items():
        if found := keys.split(path):
            key, inner = found
        elif keys.by_text:
            raise _unknown_key(None, path[0], keys.by_text, place)
        else:
            is_decimal = kind is not int and isinstance(unspelled(parse_key(".".join(path[:2]))), float)
            length = 2 if is_decimal else 1
            key = _mapping_key(parse_key(".".join(path[:length])), kind)
            inner = path[length:]
        groups.setdefault(key, {})[inner] = value
    return groups


def _warn_of_similar_keys(content: Mapping[Any, FileValue], defaults: Mapping[Any, Any], place: _Place) -> None:
    """A dictionary takes any key, so a key that resembles an omitted key of the default is only suspect."""
    new = {str(key): key for key in content if key not in defaults}
    for omitted in (key for key in defaults if key not in content):
        for text in get_close_matches(str(omitted), new, 1, 0.8):
            key = new[text]
            if isinstance(key, str) or isinstance(omitted, str):  # Similar numbers and dates are no typing errors.
                message = "%s: the default of %r has no key %r; did you mean %r?"
                _log.warning(message, content[key].place, place.key, key, omitted)
                return


def _build_record(source: Any, content: Any, overrides: _Overrides, kind: Any, default: Any, place: _Place) -> Any:
    kind = get_origin(kind) or kind
    types, aliases, is_model = _field_types(kind), _aliases(kind), conversion.is_model(kind)
    defaults = _field_values(default) if type(default) in (kind, dict) else {}
    parts = {aliases.get(name, str(name)): part for name, part in (defaults | _field_values(content)).items()}
    changes = {aliases.get(name, name): inner for name, inner in _by_first_key(overrides).items()}
    values = {}
    for name in {**parts, **changes}:
        if name not in types and not (is_model and kind.model_config.get("extra") == "allow"):
            raise _unknown_key(parts.get(name), name, types, place)
        field_default = defaults[name] if name in defaults else _field_default(kind, name)
        inside = place.child(name)._replace(is_in_model=is_model)
        part = parts.get(name, field_default)
        values[name] = _build(part, changes.get(name, {}), types.get(name, Any), field_default, inside)
    with _reporting(source, place):
        if not is_model:
            return conversion.construct(kind, types, values)
        try:
            return kind.model_validate(values)
        except ValueError as problem:
            first = problem.errors()[0]  # type: ignore[attr-defined]  # The ValidationError of pydantic.
            name, key = next(iter(first["loc"]), ""), ".".join(map(str, (place.key, *first["loc"])))
            origin = None if name in changes else parts.get(name, source)
            raise _error(origin, f"{key!r} is refused: {first['msg']}") from None


def _override(value: Any, kind: Any, replaced: Any, place: _Place) -> Any:
    """The value of an override. As for all arguments, only texts are checked."""
    if isinstance(value, JsonText):
        return _build(FileValue.of(value.value, ""), {}, kind, replaced, place)
    if isinstance(value, str):
        if conversion.unwrap_type(kind) is Any:
            kind = _effective_type(kind, replaced)
        source = FileValue(value, "")
        if kind is Any:
            with suppress(BadDocument):
                parsed = parse_yaml(value, "the text", "spelled")
                if value.startswith(("[", "{")) or (parsed is not None and str(parsed) == value):
                    source = FileValue.of(parsed, "")
        value = _convert(source, kind, place)
    else:
        value = conversion.convert_to(value, kind) if kind is not Any else value
    return _absolute(value, place.folder) if place.folder else value


def _absolute(value: Any, folder: str) -> Any:
    if type(value) in (list, tuple, set):
        return type(value)(_absolute(each, folder) for each in value)
    return folder / value if isinstance(value, Path) else value


def _convert(source: FileValue, kind: Any, place: _Place) -> Any:
    """A value whose parts need no further look."""
    spelled, value = source.spelled(), _plain(source)
    if kind is Any:
        return spelled if place.keeps_spelling else value
    if type(typed := unspelled(spelled)) is kind:
        return typed
    try:
        if value is None:
            raise ValueError("expected a value")
        if isinstance(value, list | dict):
            return conversion.build(value, unspelled(spelled, pick=str), kind)
        if source.place and type(spelled) is str and str in get_args(kind) and get_origin(kind) in (Union, UnionType):
            return spelled
        return conversion.convert_to(str(spelled), kind)
    except Exception as problem:  # Classes of users may refuse a value in any way.
        if place.is_in_model:
            return value
        shown = "empty" if value is None else f"{without_secrets(value, place.key.rpartition('.')[2])!r:.200}"
        expected = kind.__name__ if isinstance(kind, type) else kind
        reason = f": {problem}" if value is None or shown == f"{value!r:.200}" else ""  # It may quote a secret.
        raise _error(source, f"{place.key!r} is {shown}, which is not of type {expected}{reason}") from None


def _plain(source: Any) -> Any:
    """The value as the format of its file reads it."""
    if not isinstance(source, FileValue):
        return source
    if isinstance(source.content, dict):
        return {_untyped(key): _plain(each) for key, each in source.content.items()}
    if isinstance(source.content, list):
        return [*map(_plain, source.content)]
    return _untyped(source.content) if source.place else conversion.untyped(source.content)


def _untyped(scalar: Any) -> Any:
    """What a key or value of a file means without a type."""
    return unspelled(scalar, pick=lambda one: str(one) if _is_sample_name(one) else one.value)


def _is_sample_name(scalar: Spelled) -> bool:
    """YAML 1.1 reads `12e3` as a text, and YAML 1.2 as a number."""
    is_float_of_yaml = isinstance(scalar.value, float) and not isinstance(scalar, SpelledNumber)
    return is_float_of_yaml and isinstance(conversion.untyped(scalar), str)


def _is_null(source: Any) -> bool:
    content = source.content if isinstance(source, FileValue) else source
    return content is None or (isinstance(content, Spelled) and content.value is None)


def _by_first_key(overrides: _Overrides) -> dict[str, _Overrides]:
    groups: dict[str, _Overrides] = {}
    for keys, value in overrides.items():
        groups.setdefault(keys[0], {})[keys[1:]] = value
    return groups


# --- types ---


def _effective_type(kind: Any, example: Any) -> Any:
    """The type for a value that is not None. `example` is the value that it replaces."""
    kind = conversion.unwrap_type(kind)
    if get_origin(kind) in (Union, UnionType):
        members = [each for each in get_args(kind) if each is not NoneType]
        kind = conversion.unwrap_type(members[0]) if len(members) == 1 else kind
    if kind in (Any, object):
        return Any if example is None else int | float if type(example) is int else type_of_default(example)
    is_instance = kind in type(example).__mro__ and _field_types(type(example))
    return type(example) if is_instance else kind


def _takes_none(kind: Any) -> bool:
    kind = conversion.unwrap_type(kind)
    return kind in (Any, object, NoneType) or NoneType in get_args(kind) or None in get_args(kind)


def _is_subclass(kind: Any, base: type) -> bool:
    origin = get_origin(kind) or kind
    return isinstance(origin, type) and issubclass(origin, base)


def _aliases(kind: Any) -> dict[str, str]:
    """For a model of pydantic: the key by which it takes each field."""
    fields = kind.model_fields.items() if conversion.is_model(kind) else ()
    return {name: each.validation_alias if isinstance(each.validation_alias, str) else name for name, each in fields}


def _field_types(kind: Any) -> dict[str, Any]:
    if conversion.is_model(kind) and not kind.__pydantic_root_model__:
        return {key: kind.model_fields[name].annotation for name, key in _aliases(kind).items()}
    return conversion.field_types(get_origin(kind) or kind)


def named_parts(value: Any) -> dict[Any, Any] | None:
    """The items of a mapping or the fields of an object, in a new dictionary; None: the value is neither."""
    return _field_values(value) if isinstance(value, Mapping) or _field_types(type(value)) else None


def _field_values(record: Any) -> dict[Any, Any]:
    if isinstance(record, Mapping):
        return dict(record)
    if aliases := _aliases(type(record)):
        return {aliases.get(name, name): value for name, value in record if name in record.model_fields_set}
    return {name: getattr(record, name) for name in _field_types(type(record)) if hasattr(record, name)}


def _field_default(kind: Any, key: str) -> Any:
    """The default of a field in its class; None: it has none, or it depends on other fields."""
    with suppress(Exception):  # Factories are code of the user.
        if aliases := _aliases(kind):
            field = next(kind.model_fields[name] for name in aliases if aliases[name] == key)
            return None if field.is_required() else field.get_default(call_default_factory=True)
        return conversion.field_default(kind, key)
    return None


# --- errors ---


def _error(source: Any, message: str) -> WorkflowArgumentError:
    is_from_file = isinstance(source, FileValue) and source.place
    return WorkflowArgumentError(f"{source.place}: {message}" if is_from_file else message)


def _unknown_key(source: Any, name: str, known: Iterable[str], place: _Place) -> WorkflowArgumentError:
    return _error(source, f"unknown key {place.child(name).key!r}; {suggestion(name, [*known], repr(place.key))}")


@contextmanager
def _reporting(source: Any, place: _Place) -> Iterator[None]:
    """Errors of classes and containers within the block name the file and the key."""
    try:
        yield
    except WorkflowArgumentError:
        raise
    except Exception as problem:
        raise _error(source, f"{place.key!r} is refused: {problem}") from problem
