"""Reads YAML documents from files, texts and mappings, and checks their entries.

Duplicate keys are refused. So are aliases that stand for too much: an alias is a single word, but its content may
contain more aliases, so a few lines can expand to billions of values. They are counted before any is created.
"""

import re
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import cache
from os import PathLike
from pathlib import Path
from typing import Any, Literal, NamedTuple, TypeAlias

from meshflow.config.spelling import Spelled, unspelled
from meshflow.config.texts import read_text
from meshflow.errors import MeshflowError, UsageError
from meshflow.passwords import hide_passwords

MAX_VALUES = 100_000
"""Far more than the aliases of a real configuration stand for. It is displayed within a second."""

MAX_DATA_VALUES = 10_000_000
"""The same for data. YAML writes an alias for each further use of a list."""

_VALUE_CHARS = 100
"""A longer text counts as several values."""

_ENDINGS = (".yaml", ".yml", ".json")

Form: TypeAlias = Literal["values", "spelled", "texts", "data", "dumped"]
"""How YAML is read. `spelled`: numbers, truth values, dates and null are `Spelled`, except plain whole numbers.
`texts`: all scalars are texts. `data`: a program may have written the text, so each blank matters. `dumped`: the
same, with the numbers of YAML 1.1."""

YAML_VALUE_ERRORS = (ValueError, TypeError, LookupError, AttributeError, RecursionError)
"""Errors from the creation of values, for example for the date 2026-99-99."""

_INT, FLOAT, _TEXT, _BOOL, _TIME, _NULL = (
    f"tag:yaml.org,2002:{x}" for x in ("int", "float", "str", "bool", "timestamp", "null")
)
_EQUALS_SIGN = "tag:yaml.org,2002:value"
"""The tag of a plain `=` in YAML 1.1, which has no value in Python."""
EXPONENT_FLOAT = re.compile(r"[-+]?\d+(\.\d*)?e[-+]?\d+", re.IGNORECASE)
_NO_NUMBER = re.compile(r".*:|[-+]?(0[\d_]|(?!\d{1,3}(_\d{3})+(\.|$))\d+_)")

_NO_BREAK_SPACES = re.compile("^[ \\xa0-]*\\xa0|:\\xa0+", re.MULTILINE)
"""No-break spaces, which YAML does not accept as spaces. They come from text that was copied from web pages."""

_ZERO_WIDTH = re.compile("(?:^|(?<=[\\s'\"]))[\\u200b\\ufeff]+|[\\u200b\\ufeff]+(?=$|[\\s:'\"])", re.MULTILINE)
"""Spaces without a width at the ends of keys and values. Inside texts, they may separate words and are kept."""


class BadDocument(UsageError):
    """A document is not YAML, or not a mapping."""


class DuplicateKey(ValueError):
    """A mapping in YAML has a duplicate key, for example because lines were copied."""


class TooManyValues(ValueError):
    """The aliases of a document stand for more values than it can need, or for an infinite number."""


class YamlFile(NamedTuple):
    """A file that was parsed already, so that each of its readers need not do it."""

    path: Path
    content: Any

    @classmethod
    def read(cls, path: Path) -> "YamlFile":
        """Raises as `read_document`."""
        return cls(path, parse_yaml(read_text(path), f"file {str(path)!r}", "spelled"))


Source: TypeAlias = str | PathLike[str] | YamlFile | Mapping[str, Any]
"""The path of a file, a text in YAML, or a mapping with the same content."""


def read_document(source: Source, *, spelled: Collection[str] = ()) -> Mapping[str, Any]:
    """The mapping in `source`. Below the keys in `spelled`, the values of a text keep their spelling (`Spelled`).

    Raises:
        BadDocument, BadText: `source` contains no mapping.
        OSError: the file cannot be read.
    """
    if isinstance(source, Mapping):
        return source
    if (path := path_of(source)) is None:
        place, content = "the document", parse_yaml(str(source), "the document", "spelled")
    else:
        place, content = (
            f"file {str(path)!r}",
            (source if isinstance(source, YamlFile) else YamlFile.read(path)).content,
        )
    document = unspelled(content, spelled)
    if not isinstance(document, Mapping):
        raise BadDocument(f"{place} must be a mapping, not {hide_passwords(repr(document)):.80}")
    return document


@contextmanager
def errors_in_file(
    file: object, kind: type[Exception] | tuple[type[Exception], ...] = UsageError, *, is_yaml: bool = False
) -> Iterator[None]:
    """Errors of this kind within the block name the file, and keep their class. None: there is no file. For a YAML
    file, they also name the line of the first word that they quote, if it has only one."""
    try:
        yield
    except kind as problem:
        if file is not None and (place := f"file {str(file)!r}") not in str(problem):
            if problem.args == (str(problem),):
                problem.args = (f"{place}: {problem}{_line_of(str(problem), Path(str(file))) if is_yaml else ''}",)
                if isinstance(problem, MeshflowError):
                    problem.message = problem.args[0]
            if place not in str(problem):  # Its class makes its own text.
                problem.add_note(f"in {place}")
        raise


def _line_of(message: str, path: Path) -> str:
    import yaml

    with suppress(OSError, UsageError, yaml.YAMLError):
        if quoted := re.search(r"(?<!\w)'([^']+)'", message):
            tokens = yaml.scan(normalize_spaces(read_text(path)))
            lines = {each.start_mark.line + 1 for each in tokens if getattr(each, "value", None) == quoted[1]}
            return f" (line {lines.pop()})" if len(lines) == 1 else ""
    return ""


def path_of(source: Source) -> Path | None:
    """The file that `source` names; None if it names none. A text names a file if it has one line and the ending of a
    YAML file."""
    if isinstance(source, YamlFile):
        return source.path
    if isinstance(source, Mapping) or (
        isinstance(source, str) and ("\n" in source or not source.lower().endswith(_ENDINGS))
    ):
        return None
    return Path(source)


def parse_yaml(text: str, place: str, form: Form = "values") -> Any:
    """The value of a YAML text; `place` is for the error message.

    Raises:
        BadDocument: the text is not valid YAML, a mapping has a key twice, or aliases stand for too many values.
    """
    import yaml  # The import takes 30 ms, and most users declare everything in Python.

    try:
        return load_yaml(text, form)
    except DuplicateKey as exc:
        raise BadDocument(f"{place}, {exc}") from None
    except TooManyValues as exc:
        raise BadDocument(f"{place} cannot be read: {exc}") from None
    except yaml.MarkedYAMLError as exc:
        steps = ((exc.context, exc.context_mark), (exc.problem, exc.problem_mark))
        messages = [
            words + (f" on line {at.line + 1}, column {at.column + 1}" if at else "") for words, at in steps if words
        ]
        raise BadDocument(f"{place} is not valid YAML: {': '.join(messages)}") from exc
    except (yaml.YAMLError, *YAML_VALUE_ERRORS) as exc:
        raise BadDocument(f"{place} is not valid YAML: {exc}") from exc


def load_yaml(text: str, form: Form = "values", on_parsed: Callable[[Any], None] = lambda root: None) -> Any:
    """The one reader of YAML. `on_parsed` gets the tree of nodes.

    Raises:
        DoubledKey, TooManyValues, YAMLError, and those in `YAML_VALUE_ERRORS`.
    """
    import yaml

    is_data = form in ("data", "dumped")
    loader = _loader(form)(text if is_data else normalize_spaces(text))
    try:
        root = loader.get_single_node()
        if root is None:
            return None
        on_parsed(root)
        check_size(root, MAX_DATA_VALUES if is_data else MAX_VALUES)
        check_duplicate_keys(root, by_spelling=form == "spelled")
        if "\\ud" in text.lower():
            _join_surrogates(root)
        return _construct(loader, root)
    except yaml.MarkedYAMLError as exc:
        # It quotes a cut line, in which a password cannot be recognized. A password may also begin with * or !.
        for mark in filter(None, (exc.context_mark, exc.problem_mark)):
            mark.buffer = None
        exc.problem = re.sub(
            r"(alias|tag|handle) ['\"].*", r"\1; a text with * or ! at its start needs quotes", exc.problem
        )
        raise


def _join_surrogates(root: Any) -> None:
    """JSON escapes an emoji as two halves, which YAML would leave apart."""
    seen, left = set(), [root]
    while left:
        node = left.pop()
        if isinstance(node, tuple):
            left += node
        elif isinstance(node.value, str):
            node.value = node.value.encode("utf-16", "surrogatepass").decode("utf-16", "surrogatepass")
        elif id(node) not in seen:
            seen.add(id(node))
            left += node.value


def _construct(loader: Any, root: Any) -> Any:
    """The value of a tree of nodes. An error has the place of the value that cannot be created."""
    from yaml.constructor import ConstructorError

    try:
        return loader.construct_document(root)
    except ValueError as exc:
        node = next(reversed(loader.recursive_objects), root)  # The last one that was begun.
        raise ConstructorError(None, None, str(exc), node.start_mark) from None


@cache
def _loader(form: Form) -> Any:
    import yaml

    if form in ("texts", "dumped"):
        return yaml.BaseLoader if form == "texts" else yaml.SafeLoader

    class Loader(yaml.SafeLoader):  # type: ignore[misc]
        """Reads numbers as people mean them: `1e3` and `1_000` are numbers, but `12:30` (750 in YAML 1.1), `010` (8)
        and `2026_03_01` are texts."""

        def resolve(self, kind: Any, value: Any, implicit: Any) -> Any:
            """The tag of a node. For a plain scalar, `implicit` begins with True."""
            tag = super().resolve(kind, value, implicit)
            if tag == _EQUALS_SIGN:
                return _TEXT
            if tag == _TEXT and implicit[0] and EXPONENT_FLOAT.fullmatch(value):
                return FLOAT
            return _TEXT if tag in (_INT, FLOAT) and _NO_NUMBER.match(value) else tag

    def spelled(loader: Any, node: Any) -> Any:
        value = yaml.SafeLoader.yaml_constructors[node.tag](loader, node)
        return value if node.tag == _INT and str(value) == node.value else Spelled(node.value, value)

    for tag in (_INT, FLOAT, _BOOL, _TIME, _NULL) if form == "spelled" else ():
        Loader.add_constructor(tag, spelled)
    return Loader


def normalize_spaces(text: str) -> str:
    """A text in YAML without no-break spaces before and directly after its keys, and without invisible characters
    there."""
    text = _ZERO_WIDTH.sub("", text)
    return _NO_BREAK_SPACES.sub(lambda found: found[0].replace("\xa0", " "), text)


def check_duplicate_keys(root: Any, *, by_spelling: bool = False) -> None:
    """Search for duplicate keys in a tree of YAML nodes. `by_spelling`: `0.5` and `"0.5"` would be one key.

    Raises:
        DoubledKey: there is a duplicate key; the message names its lines.
    """
    seen, left = set(), [root]
    while left:
        node = left.pop()
        if id(node) in seen or not isinstance(node.value, list):
            continue
        seen.add(id(node))  # An alias is the node that it refers to.
        keys: dict[tuple[str, str], Any] = {}
        for item in node.value:
            if not isinstance(item, tuple):
                left.append(item)
                continue
            left += item
            key = item[0]
            if isinstance(key.value, str) and key.value != "<<":
                tag = _TEXT if by_spelling and key.tag != _INT else key.tag
                first = keys.setdefault((tag, key.value), key)
                if first is not key:
                    line, first_line = key.start_mark.line + 1, first.start_mark.line + 1
                    raise DuplicateKey(f"line {line}: {key.value!r} was set on line {first_line} already")


def read_entry(
    entry: object,
    what: str,
    required: Sequence[str],
    optional: Sequence[str],
    aliases: Mapping[str, str],
    error: type[UsageError],
) -> dict[str, Any]:
    """The values of an entry in a document, by the official keys. `aliases` are other names for these keys. `what` is
    for the error message, which shows no values, because some are secret.

    Raises:
        error: the entry is not a mapping, or a key is missing, unknown or duplicate.
    """
    if not isinstance(entry, Mapping):
        raise error(f"{what} must be declared by a mapping with {' and '.join(required)}")
    known = (*required, *optional)
    fields: dict[str, Any] = {}
    for key, value in entry.items():
        name = aliases.get(key, key)
        if name not in known:
            raise error(f"{what} has no {key!r:.80}; the keys are {', '.join(known)}")
        if name in fields:
            raise error(f"{what} has {name!r} twice: {key!r} is another name for it")
        fields[name] = value
    for name in required:
        if name not in fields:
            raise error(f"{what} with the keys {', '.join(map(repr, entry)) or 'none'} has no {name!r}")
    return fields


def check_size(root: Any, limit: int = MAX_VALUES) -> None:
    """Check the aliases in a tree of YAML nodes.

    Raises:
        TooManyValues: they stand for more than `limit` values, or a value contains itself.
        RecursionError: the tree is nested too deeply.
    """
    known: dict[int, int] = {}
    copied = 0

    def size(node: Any) -> int:
        nonlocal copied
        if id(node) in known:
            line = node.start_mark.line + 1
            if not known[id(node)]:
                raise TooManyValues(f"the value on line {line} contains an alias of itself")
            copied += known[id(node)]
            if copied > limit:
                found = f"the value on line {line} expands to {copied} values with all its aliases"
                raise TooManyValues(f"{found}; expected {limit} at most")
        elif isinstance(node.value, list):
            known[id(node)] = 0  # Not counted completely yet.
            children = [each for item in node.value for each in (item if isinstance(item, tuple) else (item,))]
            known[id(node)] = 1 + sum(map(size, children))
        else:
            known[id(node)] = 1 + len(node.value) // _VALUE_CHARS
        return known[id(node)]

    size(root)
