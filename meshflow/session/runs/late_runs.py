"""Finds the runs that wait for too long. It follows their logs, so each poll reads only what is new."""

from collections.abc import Sequence
from contextlib import suppress

from meshflow.core.notices import LongWait, wait_notice
from meshflow.ids import RunId
from meshflow.session.connection.mesh import Mesh
from meshflow.session.connection.subscriptions import RunSubscription
from meshflow.session.runs.explanation import nodes_of
from meshflow.views.follower import Follower
from meshflow.views.references import NotFound


class LateRuns:
    """Returns each wait that lasts longer than `longer_than_s`, until `mark_reported` is called."""

    def __init__(self, mesh: Mesh, longer_than_s: float) -> None:
        self._mesh = mesh
        self._longer_than_s = longer_than_s
        self._followers: dict[RunId, Follower] = {}
        self._reported: dict[RunId, set[str]] = {}

    def poll(self, runs: Sequence[RunId], now: float) -> list[LongWait]:
        """The long waits of these open runs at the wall clock time `now`. Other runs are
        forgotten.

        Raises:
            NoMesh, StoreUnavailable: the mesh or its store did not answer.
        """
        known, name = self._followers, self._mesh.node_name
        self._followers = {run: known.get(run) or Follower(run, node_name=name, with_output=False) for run in runs}
        self._reported = {run: self._reported.get(run, set()) for run in runs}
        nodes = nodes_of(self._mesh.nodes()) if runs else []
        found = []
        for run, follower in self._followers.items():
            follower.refresh()
            with suppress(NotFound):
                RunSubscription(self._mesh, follower).catch_up()
                late = wait_notice(follower.view, nodes, now, self._longer_than_s, follower.view.arguments)
                if late is not None and not follower.is_gone and late.key not in self._reported[run]:
                    found.append(late)
        return found

    def mark_reported(self, late: LongWait) -> None:
        """This wait is not returned again."""
        self._reported[late.notice.run].add(late.key)
