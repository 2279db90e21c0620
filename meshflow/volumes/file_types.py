"""The registry of file types: how values are written to files and read again.

A program or a task registers its own types in its process. A package makes its types known on all nodes that have it
installed, with an entry point in the group `meshflow.file_types` whose value is a `FileType`.
"""

import json
import re
from codecs import BOM_UTF8
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, BinaryIO

from meshflow.config.document import EXPONENT_FLOAT, FLOAT, parse_yaml
from meshflow.config.texts import ambiguous_encoding, to_text
from meshflow.errors import UsageError

GROUP = "meshflow.file_types"

PLAIN = "bytes"
"""The type of a file without a known type."""

_ENCODING_HINT = ", or name its code page, such as cp1252, cp1250, cp850 or cp932: load_file(file, encoding=...)"
_WIDE_LINE = re.compile(rb"[ -~]\0+[\r\n]\0|\0[ -~]\0+[\r\n]|\A(?:(?>(?:\0[\t -~]){2,})|(?>(?:[\t -~]\0){4,}))\Z")
"""The end of a line in UTF-16, or its only line. Without a byte order mark, such a text may be valid UTF-8 too."""


class UnknownFileType(UsageError):
    """A file type that is not registered here."""


@dataclass(frozen=True, slots=True)
class FileType:
    """A way to write a value to a file."""

    name: str
    save: Callable[[Any, BinaryIO], object]
    """`(value, file)`; the file is open to write bytes."""
    load: Callable[[BinaryIO], Any]
    """Reads the value from a file that is open to read bytes. It must not keep the file."""
    suffixes: tuple[str, ...] = ()
    """The endings of the names of such files, for example `.json`. They determine the type if no other is given."""


def register_file_type(file_type: FileType) -> None:
    """Register a type in this process. It replaces a type with the same name."""
    _types[file_type.name] = file_type


def find_file_type(name: str) -> FileType:
    """The type with this name.

    Raises:
        UnknownFileType: there is none; the message lists the existing types.
    """
    if name not in _types:
        from importlib.metadata import entry_points  # Few programs need it, and its import takes long.

        for point in entry_points(group=GROUP):
            _types.setdefault(point.name, point.load())
    if name not in _types:
        raise UnknownFileType(
            f"there is no file type {name!r:.80}; known here are {', '.join(sorted(_types))}; register yours with "
            "register_file_type where the task runs"
        )
    return _types[name]


def type_of_name(key: str) -> str:
    """The type for the name of a file; `bytes` if the name has no known ending."""
    for file_type in reversed(_types.values()):
        if key.lower().endswith(tuple(map(str.lower, file_type.suffixes))):
            return file_type.name
    return PLAIN


def _save_yaml(value: Any, file: BinaryIO) -> None:
    import yaml

    class Dumper(yaml.SafeDumper):  # type: ignore[misc]
        """Writes texts such as `1e3` in quotes, because readers would take them for numbers."""

    def represent(dumper: Any, text: str) -> Any:
        """Only in double quotes does this end of a line not become a blank."""
        return dumper.represent_scalar("tag:yaml.org,2002:str", text, '"' if "\x85" in text else None)

    Dumper.add_implicit_resolver(FLOAT, EXPONENT_FLOAT, [*"+-0123456789"])
    Dumper.add_representer(str, represent)
    _save_text(yaml.dump(value, Dumper=Dumper, sort_keys=False, allow_unicode=True), file)


def _load_yaml(file: BinaryIO) -> Any:
    return parse_yaml(_text_of(file), "it", "data")


def load_legacy_yaml(file: BinaryIO) -> Any:
    """Version 0.1.0, like PyYAML, wrote texts such as `12e3` without quotes."""
    import yaml

    text = _text_of(file)
    value = parse_yaml(text, "it", "dumped")
    is_dumped = yaml.safe_dump(value, sort_keys=False, allow_unicode=True) == text
    return value if is_dumped else parse_yaml(text, "it", "data")


def _is_other_encoding(data: bytes) -> bool:
    """Whether these bytes are no UTF-8, even if they are valid as that."""
    is_wide = json.detect_encoding(data).startswith(("utf-16", "utf-32")) and _WIDE_LINE.search(data)
    return bool(is_wide or ambiguous_encoding(data))


def _save_text(text: str, file: BinaryIO) -> None:
    """The few texts that would be read as another one get a byte order mark."""
    data = text.encode()
    file.write(BOM_UTF8 + data if data.startswith(BOM_UTF8) or _is_other_encoding(data) else data)


def _load_text(file: BinaryIO) -> str:
    data = file.read()
    with suppress(UnicodeDecodeError):
        if not _is_other_encoding(data):
            return data.decode("utf-8-sig")  # As all texts here are saved, with any characters.
    return to_text(data, "it", _ENCODING_HINT)


def _text_of(file: BinaryIO) -> str:
    return to_text(file.read(), "it", _ENCODING_HINT)


def _save_array(value: Any, file: BinaryIO) -> None:
    import numpy as np

    np.save(file, value, allow_pickle=False)


def _load_array(file: BinaryIO) -> Any:
    import numpy as np

    return np.load(file, allow_pickle=False)


_types: dict[str, FileType] = {}

for _known in (
    FileType(PLAIN, lambda value, file: file.write(value), lambda file: file.read()),
    FileType("text", _save_text, _load_text, (".txt", ".csv")),
    FileType(
        "json",
        lambda value, file: file.write(json.dumps(value).encode()),
        lambda file: json.loads(_text_of(file)),
        (".json",),
    ),
    FileType("yaml", _save_yaml, _load_yaml, (".yaml", ".yml")),
    FileType("numpy", _save_array, _load_array, (".npy",)),
):
    register_file_type(_known)
