"""Finds the outputs that lead into the working folder of their step, which is removed.

An output whose data are in other files is wrong without them, so its step fails. Any other may only tell how it was
made, so it gets a warning. Logs, and the lines of headers that tell a command, get none.
"""

import mmap
import os
import re
import zlib
from collections.abc import Callable
from contextlib import suppress
from itertools import islice
from typing import BinaryIO

from meshflow.volumes import hdf5_links

_LOGS = (".log", ".out", ".err", ".stdout", ".stderr")
_REMARK = re.compile(rb"\s*(@PG|@CO|#)")
_MAX_LINE_BYTES = 1 << 16
_MAX_MENTIONS = 1000
_CONTAINER_FOLDER = "/workspace/"


class Search:
    """Looks for the name of a working folder in a file, while this is read for its checksum."""

    def __init__(self, name: str) -> None:
        self._name = os.fsencode(name)
        self._end = b""
        self._is_found = False

    def __call__(self, block: bytes) -> None:
        """Look at the next part of the file."""
        size = len(self._name)
        if self._name in block or self._name in self._end + block[:size]:
            self._is_found = True
        self._end = block[-size:]

    def is_in(self, path: str) -> bool:
        """Whether the file that was read names the folder, and not just as a record of a command."""
        if not path.endswith(".cram") and (not self._is_found or path.endswith(_LOGS)):
            return False
        with open(path, "rb") as file:
            if path.endswith(".cram"):
                return self._is_in_data(_cram_header(file))
            with mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as content:
                return self._is_in_data(content)

    def _is_in_data(self, content: bytes | mmap.mmap) -> bool:
        # Not `find`, which reads beyond the end of a mapping before Python 3.11.5 (gh-105235).
        for mention in islice(re.finditer(re.escape(self._name), content), _MAX_MENTIONS):
            at = mention.start()
            line = content[max(0, at - _MAX_LINE_BYTES) : at].rpartition(b"\n")[2]
            if not _REMARK.match(line):
                return True
        return False


def _cram_header(file: BinaryIO) -> bytes:
    """It names the reference, and is mostly compressed."""
    start = file.read(1 << 20)
    if (at := start.find(b"\x1f\x8b\x08", 0, 100)) >= 0:
        with suppress(zlib.error):
            return zlib.decompressobj(wbits=31).decompress(start[at:], 1 << 24)
    return start


def lost_sources(folder: str, key: str, stays: Callable[[str], bool]) -> list[str]:
    """The files in the folder to which an HDF5 output leads, and which HDF5 will not find from the volume. `stays`
    tells whether the volume will have a key."""
    if not key.endswith(hdf5_links.SUFFIXES):
        return []
    names, lost = [], []
    with suppress(OSError):
        names = hdf5_links.linked_names(f"{folder}/{key}")
    tops = (f"{folder}/", f"{os.path.realpath(folder)}/", _CONTAINER_FOLDER)
    for name in names:
        own = next((name.removeprefix(top) for top in tops if name.startswith(top)), name)
        beside = os.path.join(os.path.dirname(key), os.path.basename(name) if os.path.isabs(name) else name)
        # HDF5 also searches beside the file, and in the current folder.
        places = [os.path.normpath(each) for each in (beside, name) if not os.path.isabs(each)]
        present = [each for each in (*places, own) if not os.path.isabs(each) and os.path.exists(f"{folder}/{each}")]
        is_elsewhere = name.startswith(_CONTAINER_FOLDER) and not name.startswith(tops[:2]) and os.path.exists(name)
        if present and not is_elsewhere and not any(stays(each) for each in places):
            lost.append(present[0])
    return lost
