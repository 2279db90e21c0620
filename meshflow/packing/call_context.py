"""What a submission leaves in its bundles, so that a task can pack the tasks that it calls as the submission would."""

from meshflow.protocol.environment import Environment
from meshflow.protocol.structs import Struct, field, msgspec


class CallContext(Struct):
    """Paths are bytes, because they may be no valid text."""

    digests: dict[bytes, str] = field(default_factory=dict)
    """`Fingerprints.context_digests`."""
    project: bytes = b""
    """The project folder; empty: no task is known to call a step."""
    environment: str = ""
    """The environment that was named for the whole run."""
    locks: tuple[tuple[str, bool, Environment], ...] = ()
    """The entries of `Environments.locks` for the tasks that may be called."""

    def encoded(self) -> bytes:
        """Its form in a bundle, which nodes of all versions can load. It is empty for most workflows."""
        return b"" if self == CallContext() else msgspec.msgpack.encode(self)


def call_context_of(encoded: bytes) -> CallContext:
    """The opposite of `CallContext.encoded`."""
    return msgspec.msgpack.decode(encoded, type=CallContext) if encoded else CallContext()
