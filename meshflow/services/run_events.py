"""Publishes events of runs in the channels `meshflow:events:<workflow run>` of the keyspace.

No run is followed until the first client subscribes to such a channel. From then on, this keeper sends the events to
its own clients. Other keepers do the same for theirs.
"""

import asyncio
import re
import threading

from meshflow.config.settings import MeshSettings, Settings
from meshflow.errors import MeshflowError
from meshflow.event_log import log_problem
from meshflow.keyspace.keeper import KeeperLoop
from meshflow.node.keeper_options import KeeperOptions
from meshflow.queue.models import JobEvent
from meshflow.session.connection.connect import open_mesh
from meshflow.session.connection.subscriptions import MeshSubscription
from meshflow.strict_json import dumps

_CHANNELS = b"meshflow:events:"

_RETRY_S = 1.0


class RunEvents:
    """Follows all runs in its own thread, as soon as a client of this keeper needs this."""

    def __init__(self, keeper: KeeperLoop, options: KeeperOptions) -> None:
        self._keeper = keeper
        self._options = options
        self._loop = asyncio.get_running_loop()
        self._is_over = threading.Event()
        self._thread: threading.Thread | None = None
        keeper.engine.channels.on_listening = self._on_subscribe

    def close(self) -> None:
        """Stop following runs."""
        self._is_over.set()

    def _on_subscribe(self, channel: bytes) -> None:
        """A client has subscribed to a channel or pattern."""
        fixed = re.split(rb"[*?\[\\]", channel)[0]
        if self._thread is None and (fixed.startswith(_CHANNELS) or _CHANNELS.startswith(fixed)):
            self._thread = threading.Thread(target=self._follow, name="meshflow-events", daemon=True)
            self._thread.start()

    def _follow(self) -> None:
        settings = Settings(mesh=MeshSettings(name=self._options.mesh, key_file=self._options.key_file))
        while not self._is_over.is_set():
            mesh = open_mesh(settings, self._options.seeds[0])
            try:
                following = MeshSubscription(mesh)
                while not self._is_over.is_set():
                    events = [news for news in following.step() if isinstance(news, JobEvent)]
                    if events:
                        self._loop.call_soon_threadsafe(self._publish, events)
            except (MeshflowError, OSError) as problem:
                log_problem(f"what happens to runs cannot be told to Redis clients: {problem}")
                self._is_over.wait(_RETRY_S)
            finally:
                mesh.close()

    def _publish(self, events: list[JobEvent]) -> None:
        for event in events:
            text = dumps(event.to_event() | {"time": str(event.event_time)}, ascii_only=True).encode()
            self._keeper.engine.channels.deliver(_CHANNELS + event.workflow_id.encode(), text)
        self._keeper.wake()
