"""Says for which instruments and limits of the user's mesh `meshflow run` waits, and refuses those it cannot share."""

import os
import time
from collections.abc import Iterable, Mapping
from contextlib import closing
from functools import cached_property
from typing import TYPE_CHECKING, Any

from meshflow.cli.base import hint
from meshflow.config.amounts import offered_amounts
from meshflow.errors import MeshflowError, WorkflowError

if TYPE_CHECKING:
    from meshflow.client.private_mesh import PrivateMesh
    from meshflow.config.config import Config
    from meshflow.protocol.member import Member
    from meshflow.session.connection.mesh import Mesh
    from meshflow.views.run import RunView

_CHECK_S = 1.0
_SHARING_BUILD = 11
_ADVICE = "so this command cannot share it with other runs; use meshflow submit"


class SharedResources:
    """For the `private` mesh, whose node has not started yet. `resources` are as in `NodePlan`."""

    def __init__(self, private: "PrivateMesh", config: "Config", resources: Mapping[str, Any]) -> None:
        offers = [*offered_amounts(resources.get("offers", ())), *offered_amounts(config.settings.node.offers)]
        self._private = private
        self._config = config
        self._check_at = time.monotonic() + _CHECK_S
        self._told: set[tuple[str, str]] = set()
        self._obstacles: dict[str, str] = {}
        if offers:
            self._share_instruments(offers)

    @cached_property
    def _members(self) -> "list[Member]":
        """Those of the user's mesh."""
        from meshflow.session.connection.connect import open_mesh

        try:
            with closing(open_mesh(self._config.settings)) as mesh:
                mesh.connect()
                return [*mesh.living()]
        except MeshflowError:
            return []

    def _share_instruments(self, names: Iterable[str]) -> None:
        """A temporary run takes turns with this host too, but creates no state folder."""
        from meshflow.network.folder import state_path
        from meshflow.node.host_instruments import offered_units
        from meshflow.protocol.resources import amounts_of
        from meshflow.system.file_locks import lock_folder

        try:
            locks = lock_folder(state_path(self._config.settings.mesh.name, os.environ)).absolute()
        except MeshflowError:
            return
        if os.path.isdir(locks):
            self._private.instrument_locks = str(locks)
        for name in [name for name in names if self._private.has_mesh_store and not offered_units(locks, name)]:
            for member in [each for each in self._members if name in amounts_of(each.resources)]:
                self._obstacles[name] = (
                    f"node {member.name} offers {name!r} on another host, under another account, with an older "
                    f"version or in more than 64 units, {_ADVICE}, or --temporary if this host has its own"
                )
        self._private.withheld_offers = [*self._obstacles]

    def refuse_unshared(self, mesh: "Mesh", names: Iterable[str]) -> None:
        """Raises WorkflowError if one of these named resources cannot be shared. `mesh` is the private one."""
        from meshflow.protocol.limits import limit_of

        for name in names:
            if obstacle := self._obstacles.get(name):
                raise WorkflowError(obstacle)
            if not any(limit_of(text).name == name for member in mesh.living() for text in member.limits):
                continue
            if not self._private.has_mesh_store:
                raise WorkflowError(f"the store with the limit {name!r} is full or unavailable, {_ADVICE}")
            for member in self._members:
                if member.build < _SHARING_BUILD and not member.is_keeper:
                    raise WorkflowError(f"node {member.name} counts {name!r} with an older version, {_ADVICE}")

    def check(self, mesh: "Mesh", view: "RunView") -> None:
        """Look at the waiting tasks. Raises as `refuse_unshared`."""
        if time.monotonic() < self._check_at:
            return
        from meshflow.core.reasons import describe_holders
        from meshflow.protocol.job_adapter import read_needs
        from meshflow.protocol.records import State

        self._check_at = time.monotonic() + _CHECK_S
        needs = {task.needs for dag in view.dags.values() for task in dag.tasks if task.state is State.QUEUED}
        names = {name for text in needs for name, _ in read_needs(text).named}
        statuses = [each.status for each in mesh.nodes() if each.status] if names else []
        self.refuse_unshared(mesh, sorted(names))
        held = {(name, holder) for status in statuses for name, holder in status.held_elsewhere if name in names}
        if held - self._told:
            hint(f"note: waiting for {describe_holders(sorted(held))}")
        self._told |= held
