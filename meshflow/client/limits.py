"""The limits of a mesh, as programs and `meshflow limits` see them."""

import logging
import time
from collections import Counter
from dataclasses import dataclass
from difflib import get_close_matches
from typing import TYPE_CHECKING

from meshflow.config.amounts import is_count, named_amounts
from meshflow.errors import UsageError
from meshflow.ids import is_calls, workflow_of
from meshflow.models.option_table import read_options
from meshflow.protocol import catalog
from meshflow.protocol.catalog import LEDGERS, LIMITS
from meshflow.protocol.job_adapter import read_needs
from meshflow.protocol.limits import MAX_LIMITS, Limit
from meshflow.protocol.member import Member
from meshflow.protocol.permits import LEDGER
from meshflow.protocol.resources import amounts_of
from meshflow.session.runs.unmet_needs import reload_limits

if TYPE_CHECKING:
    from meshflow.session.connection.mesh import Mesh

_LOG = logging.getLogger(__name__)


@dataclass(frozen=True)
class LimitHolder:
    """A task or call that holds a part of a limit."""

    node: str
    count: int
    task: str = ""
    """Empty: the node does not answer."""
    run: str = ""
    """Empty for a call."""


@dataclass(frozen=True)
class MeshLimit:
    """A limit of the mesh, and its use."""

    name: str
    count: int | None
    """None: any number at a time."""
    rate: str | None
    holders: tuple[LimitHolder, ...]


class Limits:
    """`Client.limits`: what all tasks and calls with `needs={name: 1}` share."""

    def __init__(self, mesh: "Mesh") -> None:
        self._mesh = mesh

    def set(self, name: str, count: int | None = None, *, rate: str | None = None) -> None:
        """Create or replace a limit: `count` at a time, and as many starts as `rate` allows.

        Raises:
            UsageError: an argument is invalid, a node offers this name, or the mesh has too many limits.
        """
        limit = _checked(name, count, rate)
        for member in self._members():
            if name in amounts_of(member.resources):
                raise UsageError(
                    f"node {member.name} offers {name!r}, and with a limit its tasks would run on every node; choose "
                    "another name, or start the node without this offer"
                )
        stored = self._stored()
        if len({name, *stored}) > MAX_LIMITS:
            raise UsageError(f"a mesh has at most {MAX_LIMITS} limits; remove one with `meshflow limits remove`")
        self._mesh.writable_store.perform(catalog.set_limit(limit, time.time()))
        if (old := stored.get(name)) and ((old.starts and not limit.starts) or (old.concurrency and not count)):
            _LOG.warning("limit %r was %s, and is now only %s", name, old.describe(), limit.describe())
        self._announce()

    def remove(self, name: str) -> None:
        """Remove a limit. Tasks that need it wait until it is set again, or until a node offers the name.

        Raises:
            UsageError: there is no such limit.
        """
        if name not in (stored := self._stored()):
            similar = "".join(f"; did you mean {each!r}?" for each in get_close_matches(name, stored, 1))
            raise UsageError(f"there is no limit {name!r}{similar}")
        self._mesh.writable_store.perform([catalog.remove(catalog.limit_id(name))])
        self._announce()

    def all(self) -> list[MeshLimit]:
        """All limits, by name."""
        limits = sorted(self._stored().items())
        holders = self._holders() if limits and not self._mesh.is_offline else []
        return [
            MeshLimit(
                name, limit.concurrency or None, limit.rate or None, tuple(each for of, each in holders if of == name)
            )
            for name, limit in limits
        ]

    def _stored(self) -> dict[str, Limit]:
        return {each.name: each.value for each in LIMITS.read(self._mesh.perform([LIMITS.all()])[0])}

    def _members(self) -> list[Member]:
        return [] if self._mesh.is_offline else [each.member for each in self._mesh.nodes() if each.status]

    def _holders(self) -> list[tuple[str, LimitHolder]]:
        statuses = {each.member.id: each.status for each in self._mesh.nodes() if each.status}
        found = []
        for status in statuses.values():
            names = {attempt: name for attempt, name, _ in status.running}
            for attempt, needs, _ in [each for each in status.booked if each[0] in names]:
                job = names[attempt], "" if is_calls(attempt.run) else workflow_of(attempt.run)
                found += [
                    (of, LimitHolder(status.member.name, count, *job))
                    for of, count in read_needs(needs).amounts.items()
                ]
        for entry in LEDGERS.read(self._mesh.perform([catalog.load(LEDGER)])[0]):
            for silent in [each for each in entry.value.ledger.holders if each.node not in statuses]:
                places = sum((Counter(dict(permit.places)) for permit in silent.permits), Counter[str]())
                found += [(of, LimitHolder(silent.name, count)) for of, count in places.items()]
        return found

    def _announce(self) -> None:
        if self._mesh.is_offline:
            _LOG.warning("no node is up, so the change is in the store of this host")
            return
        for member in reload_limits(self._mesh):
            _LOG.warning("node %s has not confirmed the change, and will read it from the store", member.name)


def _checked(name: str, count: int | None, rate: str | None) -> Limit:
    try:
        named_amounts({name: 1})
    except ValueError as problem:
        raise UsageError(f"the name of the limit is {name!r}, {problem}") from None
    if count is None and rate is None:
        raise UsageError(f"a limit needs a count, a rate or both, as in: meshflow limits set {name} 4 --rate 30/m")
    if count is not None and not (is_count(count) and count):
        raise UsageError(f"the count of limit {name!r} is {count!r}, but must be a whole number above 0")
    starts, period_s = (0, 0.0) if rate is None else read_options(f"limit {name!r}", {"rate": rate})["rate"]
    return Limit(int(count or 0), starts, float(period_s), name)
