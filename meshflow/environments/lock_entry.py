"""The formats of environment files, and what a lock file records for one platform and use."""

from enum import Enum, auto

from meshflow.protocol.structs import Struct, field


class Format(Enum):
    """What decides the packages of an environment."""

    REQUIREMENTS = auto()
    CONDA = auto()
    PROJECT = auto()
    """A `pyproject.toml` without a `uv.lock`."""
    UV_LOCK = auto()
    PYLOCK = auto()


class LockEntry(Struct, array_like=False, frozen=False, omit_defaults=True):  # type: ignore[call-arg]
    """The packages for one platform and use."""

    wishes: str
    digest: str
    conda: list[str]
    pip: list[str]
    files: dict[str, str] = field(default_factory=dict)
    """The line that installs a pin of `pip`, if the line has an address or hashes."""
    settings: list[str] = field(default_factory=list)
    """The lines with the project's settings for uv."""
    project: str = ""
    """The digest of the project's settings and dependencies."""
    folders: dict[str, str] = field(default_factory=dict)
    """The addresses of the local packages that were left out, with the digests of their dependencies."""
    overrides: dict[str, str] = field(default_factory=dict)
    """The variables `CONDA_OVERRIDE_*` with which it was solved."""
    python: str = ""
    """The minor version that a project has asked for."""
    notes: list[str] = field(default_factory=list)
    """Sentences for the user, whose subject is the environment."""
