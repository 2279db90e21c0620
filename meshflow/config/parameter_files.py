"""Reads files with arguments of a workflow: YAML, JSON and TOML.

The types of the parameters are not known yet, so each value keeps its spelling (`1.10` may be a version) and the name
of its file. `models/nested_arguments.py` converts the values.
"""

import json
import logging
import re
from collections.abc import Callable, Iterable
from copy import deepcopy
from os import PathLike
from os.path import expanduser, isfile
from pathlib import Path
from typing import Any

from meshflow.config.document import BadDocument, parse_yaml
from meshflow.config.spelling import FileValue, Spelled, SpelledNumber
from meshflow.config.texts import read_text

_MISTAKES = {
    r"^```": "the ``` of Markdown",
    r"^[^\"'#\n]*[\xa0\u200b]": "a no-break or invisible space",
    r"^[^\"'#\n]*[“”„]": "a typographic quote",
    r"(^|\s)(//|/\*)": "a comment of JavaScript",
    r",\s*\}": "a comma before a closing brace",
}
"""Causes that the messages of the parsers for JSON and TOML do not name."""

_log = logging.getLogger(__name__)


def read_params(*files: str | PathLike[str], **named: str | PathLike[str]) -> dict[str, Any]:
    """The arguments of a workflow in YAML, JSON or TOML files, as with `--params`. Later files override single values
    of earlier files. The whole content of a file in `named` is the argument of that name.

        client.submit(assembly, read_params("config.yaml") | {"binning.min_contigs": 4})

    The values are only for a submission, which converts and checks them.

    Raises:
        UsageError: a file cannot be read, or contains no names with values.
    """
    return read_files([*(("", file) for file in files), *named.items()])


def read_files(files: Iterable[tuple[str, str | PathLike[str]]]) -> dict[str, Any]:
    """As `read_params`. Each file comes with the name of its parameter; empty: its keys are the parameters."""
    arguments: dict[str, FileValue] = {}
    for name, file in files:
        path = Path(expanduser(file))
        place = f"file {str(path)!r}"
        try:
            content = _parse(read_text(path), path.suffix.lower(), place)
            if content == {}:
                _log.warning("%s is empty, and sets no parameter", place)
            merge_sections(arguments, _sections({name: content} if name else content, place))
        except OSError as problem:
            raise BadDocument(f"{place} with parameters cannot be read: {problem.strerror}") from None
        except RecursionError:
            raise BadDocument(f"{place} is nested too deeply") from None
    return arguments


class CommandArguments(dict[str, Any]):
    """The arguments of a command: those in `files` (see `read_files`), and then `typed`, which override them."""

    def __init__(self, files: Iterable[tuple[str, str]], typed: dict[str, str]) -> None:
        self.files = [(name, _lasting_path(file), read_files([(name, file)])) for name, file in files]
        """The parameter, the absolute path and the content of each file. The path of a stream is empty."""
        self.typed = typed
        for _, _, content in self.files:
            merge_sections(self, deepcopy(content) if len(self.files) > 1 else content)
        self.update(typed)


def _lasting_path(file: str) -> str:
    path = str(Path(expanduser(file)).absolute())
    return path if isfile(path) and not path.startswith(("/dev/stdin", "/dev/fd/", "/proc/")) else ""


def _parse(text: str, ending: str, place: str) -> Any:
    if not text.strip():
        return {}
    if ending not in _PARSERS:
        content = parse_yaml(text, place, "spelled")
        return {} if content is None or (isinstance(content, Spelled) and content.value is None) else content
    try:
        return _PARSERS[ending](text)
    except ValueError as problem:
        raise BadDocument(f"{place} is not valid {ending[1:].upper()}: {problem}{_mistake(text)}") from None


def _mistake(text: str) -> str:
    for pattern, mistake in _MISTAKES.items():
        if found := re.search(pattern, text, re.MULTILINE):
            line = text.count("\n", 0, found.start() + 1) + 1
            return f"; line {line} has {mistake}"
    return ""


def _parse_json(text: str) -> Any:
    return json.loads(text, parse_float=_spelled_float, object_pairs_hook=_without_duplicates)


def _parse_toml(text: str) -> Any:
    import tomllib

    return tomllib.loads(text, parse_float=_spelled_float)


_PARSERS: dict[str, Callable[[str], Any]] = {".json": _parse_json, ".toml": _parse_toml}


def _spelled_float(text: str) -> Spelled:
    return SpelledNumber(text, float(text))


def _without_duplicates(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    mapping: dict[str, Any] = {}
    for key, value in pairs:
        if key in mapping:
            raise ValueError(f"{key!r} is set twice")
        mapping[key] = value
    return mapping


def _sections(content: object, place: str) -> dict[str, FileValue]:
    """The top level of a file, where `a.b: 1` means `a: {b: 1}`, as in TOML."""
    if not isinstance(content, dict):
        found = "a list" if isinstance(content, list) else "a single value"
        raise BadDocument(f"{place} contains {found}; expected names of parameters with values, such as `size: 4`")
    sections: dict[str, FileValue] = {}
    for key, value in content.items():
        parts = str(key).split(".")
        first, *inner = parts if all(parts) else [str(key)]
        node = FileValue.of(value, place)
        for part in reversed(inner):
            node = FileValue({part: node}, place)
        if merge_sections(sections, {first: node}):
            raise BadDocument(f"{place}: {key!r} sets a value that is set already")
    return sections


def merge_sections(target: dict[Any, FileValue], later: dict[Any, FileValue]) -> bool:
    """Merge mappings key by key, and replace all other values. Returns whether a value was replaced."""
    has_replaced = False
    for key, node in later.items():
        if key in target and isinstance(target[key].content, dict) and isinstance(node.content, dict):
            has_replaced |= merge_sections(target[key].content, node.content)
        else:
            has_replaced |= key in target
            target[key] = node
    return has_replaced
