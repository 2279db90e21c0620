"""Finds the shared libraries that a compiled module loads from places relative to its own file (`$ORIGIN`).

Source: elf(5), ld.so(8).
"""

import os
import struct
from collections.abc import Iterator

MAGIC = b"\x7fELF"

_LITTLE_ENDIAN_64 = MAGIC + b"\x02\x01"
_LOAD, _DYNAMIC = 1, 2
_NEEDED, _STRINGS, _RPATH, _RUNPATH = 1, 5, 15, 29
_ORIGINS = ("$ORIGIN", "${ORIGIN}")


def is_library_name(name: str) -> bool:
    """Whether a file has the name of a shared library: `libgain.so` or `libgain.so.1.2`."""
    return name.endswith(".so") or ".so." in name


def parse_links(data: bytes) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """The names of the libraries that a file with this content needs, and its folders for them that are relative to
    itself. Both are empty for other kinds of file."""
    try:
        entries = list(_entries(data)) if data.startswith(_LITTLE_ENDIAN_64) else []
    except (struct.error, ValueError, KeyError, OverflowError):  # It is damaged.
        return (), ()
    path = [folder for tag, text in entries if tag != _NEEDED for folder in text.split(":")]
    folders = [f".{folder.removeprefix(origin)}" for folder in path for origin in _ORIGINS if folder.startswith(origin)]
    return tuple(text for tag, text in entries if tag == _NEEDED), tuple(folders)


def needed_libraries(path: str) -> list[str]:
    """The paths of the libraries that the file at `path` finds in this way, and of those that these find."""
    found = {os.path.normpath(path): list[str]()}
    """For each file, the folders of the files that have led to it, which the loader searches too."""
    for each in (worklist := list(found)):
        try:
            with open(each, "rb") as file:
                names, own = parse_links(file.read())
        except OSError:
            continue
        folders = [*(os.path.join(os.path.dirname(each), folder) for folder in own), *found[each]]
        for name in names:
            candidates = (os.path.normpath(os.path.join(folder, name)) for folder in folders if "/" not in name)
            if (library := next(filter(os.path.isfile, candidates), None)) and library not in found:
                found[library] = folders
                worklist.append(library)
    return worklist[1:]


def _entries(data: bytes) -> Iterator[tuple[int, str]]:
    """The texts of the dynamic section that name libraries and folders, with their tags."""
    (table_at,), (entry_bytes, count) = struct.unpack_from("<Q", data, 32), struct.unpack_from("<HH", data, 54)
    segments = [struct.unpack_from("<I4xQQ8xQ", data, table_at + number * entry_bytes) for number in range(count)]
    for kind, offset, _, size in segments:
        if kind == _DYNAMIC:
            entries = list(struct.iter_unpack("<qQ", data[offset : offset + size]))
            address = dict(entries)[_STRINGS]
            for kind, offset, start, size in segments:
                if kind == _LOAD and start <= address < start + size:
                    for tag, value in entries:
                        if tag in (_NEEDED, _RPATH, _RUNPATH):
                            at = offset + address - start + value
                            yield tag, os.fsdecode(data[at : data.index(0, at)])
