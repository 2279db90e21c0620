"""What the code of a job needs of its task process. The client describes it, because nodes cannot look into pickles.

A profile only saves time: a job gives the same result in a process that was made without it. So owners pass it on as
opaque bytes, and a node ignores one that it cannot read.
"""

from functools import lru_cache

from meshflow.protocol import wire
from meshflow.protocol.structs import Struct, field, msgspec

MAX_BYTES = 16 * 1024
"""Each job contains the profile, so a larger one is not sent."""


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

    def encoded(self) -> bytes:
        """The bytes for `profile_of`."""
        data = wire.write(self)
        return data if len(data) <= MAX_BYTES else wire.write(Profile(warm=self.warm))


NO_PROFILE = Profile()

_DECODER = msgspec.msgpack.Decoder(Profile)


@lru_cache(maxsize=64)
def profile_of(data: bytes) -> Profile:
    """The profile in these bytes; an empty one if there is none."""
    try:
        profile: Profile = _DECODER.decode(data) if 0 < len(data) <= MAX_BYTES else NO_PROFILE
    except (msgspec.MsgspecError, ValueError):
        return NO_PROFILE
    return profile
