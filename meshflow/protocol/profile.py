"""What the code of a job needs of its task process. The client describes it, because nodes cannot look into pickles.

Its imports only save time: a job gives the same result in a process that was made without them. Its `software` and
`environment` choose the Python of that process. Owners pass it on as opaque bytes.
"""

from functools import lru_cache
from typing import NamedTuple

from meshflow.hashes import blake2b
from meshflow.protocol import wire
from meshflow.protocol.environment import Environment
from meshflow.protocol.software import Software
from meshflow.protocol.structs import Struct, field, msgspec, replace

MAX_BYTES = 16 * 1024
"""Each job contains the profile, so larger imports and variables are not sent."""

ACTIVATED_PYTHON = "MESHFLOW_TASK_PYTHON"
"""The variable that names the Python for the programs of a task, if this is not that of its process."""

ACTIVATED = "MESHFLOW_TASK_ACTIVATED"
"""The variable that names those which the activation of this environment has set."""


class Interpreter(NamedTuple):
    """How the task processes for some jobs differ from those of their node."""

    state: str
    """Changes when other packages are installed."""
    variables: tuple[tuple[str, str], ...]
    """Those with an empty text are removed."""
    python: str = ""
    """Empty: that of the node."""
    folders: tuple[str, ...] = ()
    """Where it searches for packages; empty: it is that of a declared environment."""
    lent: tuple[str, ...] = ()
    """The folders of the node in which the user's code finds further packages."""
    folder: str = ""
    """For the files that it needs (`processes/runner/other_python.py`)."""
    prelude: str = ""
    """With this, it finds the MeshFlow of the node (`system/pinned_code.py`)."""


class Shell(Struct):
    """What tasks know of the shell of their submitter (`interpreter/submitter_shell.py`)."""

    names: bytes
    """The checksums of the names of its variables, one after the other. Each job has them, so they must be short."""
    path: bytes
    """The checksum of its PATH."""
    is_activated: bool
    """Whether `python` is the submitter's Python there."""
    locale: dict[bytes, bytes]
    """LANG, and the variables for the categories of a locale."""
    is_coerced: bool
    """Whether LC_CTYPE was set by Python, and not by the shell."""
    zone: bytes = b""
    """The checksum of its offsets from UTC; empty: it has no TZ."""
    folders: bytes = b""
    """The checksums of the real paths of the folders in its PATH; empty: they are unknown."""
    hidden: bytes = b""
    """The same for the programs there for whose names it finds others first."""
    editable: tuple[str, ...] = ()
    """The top-level modules that its Python has installed in editable mode."""


class Profile(Struct):
    """The imports of some code, and the circumstances in which it makes them."""

    modules: tuple[str, ...] = ()
    """The installed modules that are imported when the code is loaded."""
    variables: dict[bytes, bytes | None] = field(default_factory=dict)
    """The environment variables that its script or program has set; None: it has removed the variable."""
    folder: bytes = b""
    """The folder to which its script has changed; empty: none."""
    kind: str = ""
    """Jobs of one kind are expected to import the same further modules while they run. Empty: their code may prepare
    such imports, so these must not be made in advance."""
    warm: str = ""
    """Runs with the same text may use each other's processes. Empty: the run has its own."""
    software: Software | None = None
    """None: any packages will do."""
    environment: Environment | None = None
    runs_functions: bool = False
    """Whether the Python of that environment runs the job. Otherwise it is only activated."""
    interpreter: Interpreter | None = None
    """The choice of the node, which is never sent. None: its own Python."""
    shell: Shell | None = None

    def encoded(self) -> bytes:
        """The bytes for `profile_of`."""
        is_large = len(wire.write((self.modules, self.variables))) > MAX_BYTES
        return wire.write(replace(self, modules=(), variables={}, kind="") if is_large else self)


NO_PROFILE = Profile()

_DECODER = msgspec.msgpack.Decoder(Profile)


@lru_cache(maxsize=64)
def profile_of(data: bytes) -> Profile:
    """The profile in these bytes; an empty one if there is none."""
    try:
        profile: Profile = _DECODER.decode(data) if data else NO_PROFILE
    except (msgspec.MsgspecError, ValueError):
        return NO_PROFILE
    return profile if profile.interpreter is None else NO_PROFILE


@lru_cache(maxsize=64)
def profile_key(data: bytes) -> str:
    """A short name for these bytes."""
    return blake2b(data, digest_size=8).hexdigest()
