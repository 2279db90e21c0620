"""A declared environment, in the form in which it travels to nodes. `environments/` makes and uses it."""

from meshflow.protocol.structs import Struct

REQUIREMENTS, CONDA, FOLDER = "requirements", "conda", "folder"

PIP_SECTION = "\n@PIP\n"
"""In the lock of a conda environment, requirements follow this line."""

SOURCE_SETTING, BUILD_SETTING = "#uv ", "@uv "
"""Among requirements, these prefixes mark a line of `[tool.uv]`. The first is a comment, because addresses and hashes
already decide the packages. The second changes how packages are built, so pip and older nodes must refuse the line."""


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
