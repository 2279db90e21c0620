"""The files to which an HDF5 file leads by external links and virtual datasets, as the master file of a detector does.

HDF5 gives fill values for a source that it does not find, without an error. So these files go with their master.
"""

import glob
import os
from collections.abc import Iterator
from importlib.util import find_spec
from typing import Any, NamedTuple

from meshflow.dependencies import states
from meshflow.protocol.dependencies import ABSENT, Dependency, Kind

SUFFIXES = (".h5", ".hdf5", ".hdf", ".he5", ".nxs", ".nx", ".nx5", ".cxi", ".H5", ".HDF5", ".NXS")

_SIGNATURE = b"\x89HDF\r\n\x1a\n"


class Source(NamedTuple):
    """A file that a master names."""

    name: str
    """Absolute, or from the folder of the master."""
    path: str
    """Empty: it does not exist."""
    dependencies: tuple[Dependency, ...]


def linked_names(path: str) -> list[str]:
    """The names of other files in this one, as they are written there.

    Raises:
        OSError: it is an HDF5 file, but cannot be read.
    """
    if find_spec("h5py") is None:
        with open(path, "rb") as file:
            if file.read(len(_SIGNATURE)) == _SIGNATURE:
                raise OSError("h5py is not installed here")
        return []
    import h5py

    if not h5py.is_hdf5(path):
        return []
    try:
        with _opened(h5py, path) as file:
            return [name for name in dict.fromkeys(_names_in(h5py, file.id)) if name != "."]
    except (RuntimeError, KeyError, ValueError) as problem:
        raise OSError(str(problem)) from None


def sources_of(master: str, names: list[str]) -> Iterator[Source]:
    """The files with these `linked_names` of a master on this host, from the places where HDF5 searches."""
    folders = dict.fromkeys(map(os.path.dirname, (master, os.path.realpath(master))))
    for written in names:
        places = [(written, "")] if os.path.isabs(written) else []
        places += [(os.path.basename(written) if places else written, folder) for folder in folders]
        passed: list[Dependency] = []
        for name, folder in places:
            path = os.path.abspath(os.path.join(folder, name))
            if "%b" in name:  # A virtual dataset with a file for each block.
                parent, pattern = os.path.dirname(path), glob.escape(os.path.basename(path)).replace("%b", "*")
                found = (listed := states.folder_state(parent, pattern)).splitlines()
                passed.append(Dependency(Kind.LISTED, parent, listed, pattern))
            elif not (found := [os.path.basename(path)] if os.path.isfile(path) else []):
                passed.append(Dependency(Kind.EXISTS, path, ABSENT))
            for each in found:
                own = os.path.join(os.path.dirname(path), each)
                used = (*passed, Dependency(Kind.READ, own, states.lasting_state(own)))
                yield Source(os.path.join(os.path.dirname(name), each), own, used)
            if found:
                break
        else:
            yield Source(written, "", tuple(passed))


def dependencies_of(masters: list[str]) -> Iterator[Dependency]:
    """All that these files lead to, directly or not. Raises as `linked_names`."""
    seen = {*masters}
    for master in masters:
        for source in sources_of(master, linked_names(master)):
            yield from source.dependencies
            if source.path and source.path not in seen:
                seen.add(source.path)
                masters.append(source.path)


def _opened(h5py: Any, path: str) -> Any:
    try:
        return h5py.File(path, "r", locking=False)  # A lock would disturb a program that writes it.
    except (OSError, TypeError):  # This process has it open with a lock, or h5py is old.
        return h5py.File(path, "r")


def _names_in(h5py: Any, file: Any) -> Iterator[str]:
    links: list[tuple[bytes, int]] = []
    file.links.visit(lambda name, info: links.append((name, info.type)), info=True)
    for name, kind in links:
        if kind == h5py.h5l.TYPE_EXTERNAL:
            yield os.fsdecode(file.links.get_val(name)[0])
        elif kind == h5py.h5l.TYPE_HARD and isinstance(item := h5py.h5o.open(file, name), h5py.h5d.DatasetID):
            options = item.get_create_plist()
            if options.get_layout() == h5py.h5d.VIRTUAL:
                sources = map(options.get_virtual_filename, range(options.get_virtual_count()))
                yield from (each.replace("%%", "%") for each in sources)
