"""Runs in the form for the page. Each run is read once completely; later, only new entries of its logs are read.

Invariants:
1. At most `_MOST` runs are kept, and besides the newest only `_MOST_EVENTS` events. The run that was not viewed for the
   longest time is removed first.
2. A view does not change while a thread looks at it.
"""

import threading
from collections import OrderedDict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

from meshflow.cli.output import Document
from meshflow.client.follow import Follower
from meshflow.client.subscriptions import Following
from meshflow.queue.models import JobEvent
from meshflow.rare_collection import rarely_collected

if TYPE_CHECKING:
    from meshflow.client.client import Client
    from meshflow.client.mesh import Mesh
    from meshflow.client.run_handle import RunHandle

_MOST = 32
_MOST_EVENTS = 1_000_000


class Seen:
    """A run with its state and all its events."""

    def __init__(self, run: "RunHandle", mesh: "Mesh") -> None:
        self.run = run
        self.lock = threading.Lock()
        self.events: list[JobEvent] = []
        self._follower = Follower(run.id, node_name=mesh.node_name, with_output=False)
        self._following = Following(mesh, self._follower)
        self._documents: dict[str, Document] = {}
        self.view = self._follower.view

    @property
    def is_done(self) -> bool:
        """Whether it will not change any more."""
        return self._follower.is_done

    def catch_up(self) -> None:
        """Read what is new in the logs."""
        self._follower.look_again()
        self.events += [news for news in self._following.catch_up() if isinstance(news, JobEvent)]

    def once(self, name: str, make: Callable[[], Document]) -> Document:
        """The document that `make` returns. For a run that has ended, it is made only once."""
        if not self.is_done:
            return make()
        if name not in self._documents:
            self._documents[name] = make()
        return self._documents[name]


class Views:
    """The views of runs. All threads can use them."""

    def __init__(self, client: "Client") -> None:
        self._client = client
        self._mesh = client.mesh.another()
        self._mesh_lock = threading.Lock()
        self._lock = threading.Lock()
        self._kept: OrderedDict[str, Seen] = OrderedDict()

    @contextmanager
    def see(self, reference: str) -> Iterator[Seen]:
        """The current state of a run, for a `with` block.

        Raises:
            NotFound: there is no such run.
            NoMesh, StoreUnavailable: the mesh does not answer.
        """
        run = self._client.run(reference)
        with self._lock:
            seen = self._kept[run.id] = self._kept.get(run.id) or Seen(run, self._mesh)
            self._kept.move_to_end(run.id)
            while len(self._kept) > 1 and self._is_full():
                self._kept.popitem(last=False)
        with seen.lock, rarely_collected:
            if not seen.is_done:
                with self._mesh_lock:
                    seen.catch_up()
            yield seen

    def _is_full(self) -> bool:
        *older, _ = self._kept.values()
        return len(older) >= _MOST or sum(len(each.events) for each in older) > _MOST_EVENTS
