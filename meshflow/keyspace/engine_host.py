"""What an engine asks of the process around it."""

from meshflow.keyspace.client import Client
from meshflow.keyspace.cluster.slots import SLOTS, Span
from meshflow.keyspace.replies import CommandError, Wait
from meshflow.keyspace.table import Command


class EngineHost:
    """The surroundings of an engine without a clock, a store or other keepers. Subclasses add these."""

    name = "0" * 16
    """The name of this keeper, for clients that use several keepers."""

    def clock_ns(self) -> int:
        """The clock that measures the duration of requests."""
        return 0

    def environment(self) -> dict[str, object]:
        """The values for INFO about the process, which the engine does not know."""
        return {}

    def save(self) -> bool | None:
        """Save all keys. False: this is already in progress; None: there is no place for them."""
        return None

    def on_script_tick(self, took_s: float) -> None:
        """Called at intervals while a script runs. `took_s` is its duration so far, in seconds. The engine must not be
        changed during this call."""

    def route_reserved(self, client: Client, command: Command, request: list[bytes]) -> Wait | CommandError | None:
        """Called before a request for a key that may have a meaning for the mesh (`RESERVED_PREFIXES` in `engine.py`).
        The returned value is the answer; None: the engine runs the request. A waiting request is answered with
        `Engine.release`."""
        return None

    def route(self, client: Client, command: Command, request: list[bytes]) -> Wait | CommandError | None:
        """The same for all requests while `is_direct` of the engine is false, because another keeper may have to run
        them."""
        return None

    def spans(self, client: Client) -> list[Span]:
        """The holders of the hash slots, in the form for this client."""
        host, _, port = client.local_address.rpartition(":")
        return [Span(0, SLOTS - 1, ((self.name.encode(), host.encode(), int(port or 0)),))]
