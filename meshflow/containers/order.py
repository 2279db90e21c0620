"""The options of a container, in a form that all runtimes support."""

from collections.abc import Mapping
from dataclasses import dataclass

from meshflow.errors import UsageError

WORKSPACE = "/workspace"
"""The path of the workspace in the container, where commands start."""

_FORBIDDEN_CHARACTERS = ',:"\n'
"""Each of these characters has a meaning for one of the runtimes, and no runtime can escape them in all versions."""


@dataclass(frozen=True, slots=True)
class Mount:
    """A file or folder of the node that a container can access.

    Raises:
        UsageError: a path is not absolute, or contains a character that runtimes cannot handle.
    """

    source: str
    """The absolute path on the node. It must exist."""
    target: str
    """The absolute path in the container."""
    is_writable: bool = False

    def __post_init__(self) -> None:
        for path in (self.source, self.target):
            if not path.startswith("/") or any(character in path for character in _FORBIDDEN_CHARACTERS):
                raise UsageError(f'cannot mount {path!r}: expected an absolute path without any of , : " or newline')


@dataclass(frozen=True, slots=True)
class ContainerSpec:
    """One command in one new container."""

    image: str
    command: tuple[str, ...]
    """The program and its arguments. An entry point of the image is not used."""
    mounts: tuple[Mount, ...]
    env: Mapping[str, str]
    user_id: int
    group_id: int
    memory_bytes: int | None = None
    """The limit for the memory; None: no limit. It includes the swap space."""
    cpus: float | None = None
    """The number of processors that the command may use, for example 1.5; None: no limit."""
    has_network: bool = True
    gpu_driver: str = ""
    """`nvidia` or `amd`: it may use the devices of this driver, of which a variable selects its own. Empty: none."""
    groups: tuple[int, ...] = ()
    """The further groups of the user."""
    shared_memory_bytes: int | None = None
    """The size of `/dev/shm`; None: that of the runtime, which is 64 MB."""
    scratch: str = ""
    """A folder of the node in which apptainer keeps `/tmp`; empty: it has 64 MB."""
