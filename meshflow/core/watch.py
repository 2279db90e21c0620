"""Live events of runs for clients: members subscribe for their clients, for a limited time.

One peer may have several clients that want different events of the same run. So a subscription with tasks and one
without tasks exist independently, and each ends separately.
"""

from collections import OrderedDict
from collections.abc import Sequence

from meshflow.ids import NodeId, RunId, workflow_of
from meshflow.protocol.client_messages import Watch, Watched
from meshflow.protocol.effects import Send
from meshflow.protocol.messages import Output, Reports
from meshflow.protocol.records import Batch
from meshflow.protocol.requests import WriteOutput

_MAX_WATCHES = 10_000
"""Beyond this number, the oldest watch ends. Most are of runs that have ended."""
_MAX_SECONDS = 600.0
"""The maximum duration of a watch. A client that wants to see more must renew it, so a forgotten watch ends."""

_Key = tuple[NodeId, RunId, bool]
"""The peer, the workflow run, and whether the peer also wants to see its tasks."""


class Watchers:
    """Watches by peer. A watch of the empty run includes all runs. A watch ends if it is not renewed."""

    def __init__(self) -> None:
        self._until: OrderedDict[_Key, float] = OrderedDict()
        """The watch that was renewed last is at the end."""
        self._by_run: dict[RunId, dict[_Key, None]] = {}

    def watch(self, peer: NodeId, watch: Watch, now: float) -> None:
        """Start or renew a watch of `peer`."""
        key = (peer, watch.run, watch.with_tasks)
        self._until[key] = now + min(watch.seconds, _MAX_SECONDS)
        self._until.move_to_end(key)
        self._by_run.setdefault(watch.run, {})[key] = None
        while (oldest := next(iter(self._until))) != key:
            if self._until[oldest] > now and len(self._until) <= _MAX_WATCHES:
                break
            self._end(oldest)

    def forget(self, peer: NodeId) -> None:
        """Remove the watches of `peer`, which is gone."""
        for key in [key for key in self._until if key[0] == peer]:
            self._end(key)

    def _end(self, key: _Key) -> None:
        run = key[1]
        del self._until[key], self._by_run[run][key]
        if not self._by_run[run]:
            del self._by_run[run]

    def of(self, run: RunId, now: float) -> list[NodeId]:
        """The peers that follow `run`, a workflow run or a dag run with its tasks; each peer once."""
        workflow = workflow_of(run)
        keys = [*self._by_run.get(workflow, ()), *self._by_run.get(RunId(""), ())]
        wanted = [key[0] for key in keys if self._until[key] > now and (key[2] or run == workflow)]
        return list(dict.fromkeys(wanted))

    def notify(self, run: RunId, batch: Batch | None, output: Sequence[WriteOutput], now: float) -> list[Send]:
        """Send news about `run` to all peers that watch it."""
        return [Send(peer, Watched(batch, tuple(output))) for peer in self.of(run, now)]

    def notify_output(self, message: Reports, now: float) -> list[Send]:
        """Send the output of tasks to the peers that follow their run."""
        if not self.of(message.run, now):
            return []
        chunks = [report.chunk for report in message.reports if isinstance(report, Output)]
        return self.notify(message.run, None, chunks, now) if chunks else []

    def forward(self, news: Watched, now: float) -> list[Send]:
        """Pass on news from another member."""
        if news.pending is not None:
            return [Send(peer, news) for peer in self.of(workflow_of(news.pending.run), now)]
        run = news.batch.run if news.batch is not None else news.output[0].run if news.output else RunId("")
        return self.notify(run, news.batch, news.output, now) if run else []
