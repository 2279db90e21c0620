"""A declared environment, in the form in which it travels to nodes. `environments/` makes and uses it."""

from functools import lru_cache
from typing import NamedTuple

from meshflow.protocol.structs import Struct, msgspec

REQUIREMENTS, CONDA, FOLDER = "requirements", "conda", "folder"

PIP_SECTION = "\n@PIP\n"
"""In the lock of a conda environment, requirements follow this line."""

SOURCE_SETTING, BUILD_SETTING = "#uv ", "@uv "
"""Among requirements, these prefixes mark a line of `[tool.uv]`. The first is a comment, because addresses and hashes
already decide the packages. The second changes how packages are built, so pip and older nodes must refuse the line."""

LOCAL_ENTRY = "#local "
"""Among requirements, this prefix marks a `LocalEntry`. It is no part of the digest, and older nodes ignore it."""

COMMANDS_FOLDER = "meshflow-commands"
"""Below a root, this folder has the console commands of a local package."""


class LocalEntry(NamedTuple):
    """A part of a package that is not installed, because runs bring it in their snapshot."""

    root: str
    """The folder that an editable install would put on the module path, where the run was submitted."""
    key: str
    """The path of a module, a package or a generated file in that folder."""

    def line(self) -> str:
        """Its line in a lock."""
        return LOCAL_ENTRY + msgspec.json.encode(self).decode()


@lru_cache(maxsize=16)
def local_entries(lock: str) -> tuple[LocalEntry, ...]:
    """Those in the lock of an environment."""
    lines = [line.removeprefix(LOCAL_ENTRY) for line in lock.split("\n") if line.startswith(LOCAL_ENTRY)]
    return tuple(msgspec.json.decode(line, type=LocalEntry) for line in lines)


class Environment(Struct):
    """The packages with which some work runs."""

    kind: str
    name: str
    """What people are shown: the file or folder as it was written, or `here`."""
    lock: str
    """The text from which every host makes the same; for a folder, its absolute path."""
    digest: str
    """Changes when other packages would be installed."""
    python: str = ""
    """The minor version that its Python must have; empty: any, or none."""
    platform: str = ""
    """The system and processor for which the lock was made; empty: any."""
    variables: tuple[tuple[str, str], ...] = ()
    """Those that a conda file sets."""
    skips_missing: bool = False
    """Nobody has checked that an index has these packages. Those that cannot be installed are left out."""
