"""Single values as files on a volume."""

from codecs import BOM_UTF8
from io import BytesIO
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from meshflow.config.document import errors_in_file
from meshflow.config.texts import BadText, ambiguous_encoding
from meshflow.errors import UsageError
from meshflow.volumes import diversion
from meshflow.volumes.file_access import open_file
from meshflow.volumes.file_ref import FileRef
from meshflow.volumes.file_types import PLAIN, FileType, find_file_type, load_legacy_yaml, type_of_name
from meshflow.volumes.keys import is_tree, validate_key
from meshflow.volumes.storage import Storage
from meshflow.volumes.volume import Volume


def save_file(value: Any, key: str, volume: Volume, type: str | FileType | None = None) -> FileRef:
    """Write a value to a file on the volume, and return a reference to it, which a task can pass on.

    Args:
        value: Any value that the type can write, including an empty text or `{}`.
        key: The path from the top of the volume.
        volume: The volume for the file.
        type: `text`, `json`, `yaml`, `numpy`, `bytes`, a registered type, or a type object; None: the type that belongs
            to the name of the file.

    Raises:
        BadKey: the key is not a path on a volume.
        UnknownFileType: there is no such type.
        UsageError: the type cannot write this value.
        VolumeFailed: the volume cannot be reached, or is full.
    """
    if is_tree(validate_key(key)):
        raise UsageError(f"a value cannot be saved as {key!r}, which stands for a directory; leave out the last slash")
    file_type = _resolve_type(type_of_name(key) if type is None else type)
    if type is None and file_type.name == PLAIN and not isinstance(value, bytes) and _is_array(value):
        raise UsageError(
            f"an array cannot be saved as {key!r}, because the type of this name is not known; name another type, such "
            "as numpy, or save the bytes of the finished file"
        )
    storage = Storage(diversion.volume or volume)
    with TemporaryDirectory(prefix="meshflow-file-") as folder:
        written = Path(folder, "file")
        with written.open("wb") as file:
            try:
                file_type.save(value, file)
            except Exception as exc:  # This is code of the user or of a library.
                raise UsageError(
                    f"{value!r:.80} cannot be saved as {key!r} of the type {file_type.name!r}: {exc!r}; name another "
                    "type"
                ) from exc
        return storage.publish(storage.upload(written, key, file_type.name))


def load_file(ref: FileRef, type: str | FileType | None = None, *, encoding: str | None = None) -> Any:
    """The value of a file, on any node. `type` None: the type with which it was saved. `encoding` is that of a text,
    such as `cp932`; None: it is found out.

    Raises:
        MissingFile: it no longer exists.
        FileChanged: its size or checksum differs from the written one.
        UnknownFileType: its type is not registered in this process.
        VolumeFailed: the volume cannot be reached.
        Any exception of the type, if it cannot read the content. It names the file.
    """
    if not isinstance(ref, FileRef):
        raise UsageError(f"{ref!r:.80} is no file on a volume; give what save_file has returned")
    file_type = _resolve_type(ref.type if type is None else type)
    is_legacy = ref.mode is None  # Only references of version 0.1.0 have none.
    load = load_legacy_yaml if file_type.name == "yaml" and is_legacy else file_type.load
    with open_file(ref) as file, errors_in_file(ref.key, Exception):
        return load(file if encoding is None else _in_utf8(file.read(), encoding))


def _in_utf8(data: bytes, encoding: str) -> BytesIO:
    try:
        return _mark_utf8(data.decode(encoding).encode())
    except (LookupError, UnicodeError) as problem:
        raise BadText(f"it cannot be read as {encoding}: {problem}") from None


def _mark_utf8(data: bytes) -> BytesIO:
    """UTF-8 in which no other encoding is guessed."""
    return BytesIO(BOM_UTF8 + data if ambiguous_encoding(data) else data)


def _is_array(value: Any) -> bool:
    """Whether the value has a shape or a type of elements that its bare memory lacks."""
    try:
        view = memoryview(value)
    except (TypeError, ValueError):
        return False
    return view.ndim != 1 or view.format not in (("B",) if hasattr(value, "dtype") else ("B", "b", "c"))


def _resolve_type(given: str | FileType) -> FileType:
    return given if isinstance(given, FileType) else find_file_type(given)
