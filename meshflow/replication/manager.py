"""Looks after the replica of this host, in a thread of a node: runs its server, and beside the primary repairs the set.

The decisions are those of `core/replicas.py`. Of several nodes on a host, the one with the lock of the folder does it.

Invariants:
1. The server of an empty folder starts only after the primary has admitted its id. So it never votes in the place of
   a replica whose data are lost.
2. A replica is given up only while another one is primary.
3. A primary makes room for another if its disk hangs, if it is starved, if a firewall or a slow link shuts it off,
   or if it misses a host that another replica reaches.
"""

import logging
import math
import socket
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import NamedTuple

from meshflow.core import replicas as rules
from meshflow.core.replicas import Candidate
from meshflow.errors import MeshflowError, StoreUnavailable, UsageError
from meshflow.event_log import log_problem
from meshflow.network.address import Address
from meshflow.network.mesh_key import MeshKey
from meshflow.protocol.member import Member
from meshflow.protocol.replicas import Replica, ReplicaOffer, ReplicaState
from meshflow.protocol.structs import replace
from meshflow.replication.admin import Admin, SetView
from meshflow.replication.certificates import certificates
from meshflow.replication.disk_watch import DiskWatch, full_disk
from meshflow.replication.folder import Identity, ReplicaFolder
from meshflow.replication.mongod import PORT, Server, find_program, free_port
from meshflow.replication.moves import undo_broken_move
from meshflow.store.location import Location

_LOG = logging.getLogger("meshflow.node")

_ROUND_S = 0.5

_SEARCH_S = 30.0
"""The pause between two searches for a missing `mongod`."""

_MAX_FAILURES = 3
"""A replica whose server ends this often in a row before it answers is damaged."""

_RESTART_S = 15.0
"""The time between the restarts of two servers after a key was revoked, which end the connections made with it."""

_COMPARE_S = 2.0
"""While a replica is silent, the primary asks this often whether another one hears it. It steps down at the second yes,
because a server that starts reaches one before the other."""

_SHUT_OFF_ROUNDS, _YIELD_S = 5, 120.0
"""A primary that seems shut off for so many rounds steps down, but not again soon: no other one may be better off."""

_FOUND_S = 8.0
"""Within this time, the other replicas and the nodes find a new primary. Until then, its writes may be held, and the
nodes may say that they lack the store."""

_SHARED = "another host seems to use its state folder; give it one of its own with MESHFLOW_STATE_DIR"

_LOOPBACK = {"0.0.0.0": "127.0.0.1", "::": "::1"}


class Situation(NamedTuple):
    """What the node knows."""

    location: Location
    members: Sequence[Member]
    keys: tuple[MeshKey, ...]
    is_store_failing: bool = False
    is_leaving: bool = False


class ReplicaManager:
    """The thread. The node calls `inform`, and reads the attributes. `create_state` makes the state
    folder. The server listens at `place`; port 0: any. `is_wanted` False: the host keeps no replica."""

    def __init__(
        self, state: Path, create_state: Callable[[], Path], situation: Situation, place: Address, *, is_wanted: bool
    ) -> None:
        self.situation = situation
        self.offer: ReplicaOffer | None = None
        self.replicas: tuple[Replica, ...] = ()
        """The set as the server of this host sees it; empty: it does not answer, or is no member."""
        self._last_replicas: tuple[Replica, ...] = ()
        """The same at its last answer."""
        self.problem = "" if is_wanted else "store.copy is false"
        """Why this host has no replica although it may be needed."""
        self._state, self._create_state, self._place, self._is_wanted = state, create_state, place, is_wanted
        self._folder = ReplicaFolder(state)
        self._program, self._search_at = "", 0.0
        self._server: Server | None = None
        self._admin: Admin | None = None
        self._keys = situation.keys
        """Those that the server has loaded."""
        self._failure_count = 0
        self._restart_at: float | None = None
        self._silent_since: dict[str, float] = {}
        self._compare_at, self._was_bypassed = 0.0, False
        self._shut_off_count, self._yielded_at = 0, -math.inf
        self._followed_at = -math.inf
        """When its server was last seen not to be primary."""
        self._held_at: object = None
        self._held_since = 0.0
        """As in the last `SetView`, and since when this has been so."""
        self.disk = DiskWatch(self._folder.lock_file, lambda: self._folder.lock is not None, self._abandon)
        self._is_closed = threading.Event()
        self._thread = threading.Thread(target=self._run, name="meshflow-replica", daemon=True)
        self._thread.start()

    def inform(self, situation: Situation) -> None:
        """What the node knows now. A starved primary is ended at once, because each step of a hand-over would wait for
        its next moment."""
        self.situation = situation
        if self.offer is not None and self.offer.admitted:
            offers = rules.candidates(situation.members, situation.location.name)
            if rules.is_only_starved(self.offer.replica, self.replicas, offers):
                self._abandon()

    def close(self) -> None:
        """Stop the server and the thread."""
        self._is_closed.set()
        self.disk.close()
        self._thread.join()

    def _run(self) -> None:
        while not self._is_closed.is_set():
            try:
                self._round(self.situation)
            except StoreUnavailable as problem:  # Elections and restarts cause this. The next round tries again.
                _LOG.debug("%s", problem)
            except Exception as problem:  # Any error: the server ends with this thread.
                self._report(str(problem) if isinstance(problem, MeshflowError | OSError) else repr(problem))
            self._is_closed.wait(_ROUND_S)
        self._stop()
        self._folder.release()

    def _abandon(self) -> None:
        """End a primary that cannot step down in time, from another thread. It starts again as a secondary."""
        server, offer, now = self._server, self.offer, self.situation
        offers = rules.candidates(now.members, now.location.name)
        if server and offer and rules.is_replaceable(offer.replica, self._last_replicas, offers):
            server.kill()
            self.offer, self.replicas, self._last_replicas = replace(offer, admitted=()), (), ()

    def _report(self, problem: str) -> None:
        if problem and problem != self.problem:
            log_problem(f"this host keeps no replica of the store: {problem}")
        self.problem = problem

    def _round(self, now: Situation) -> None:
        if not now.location.replica_set:
            self._retire()
            return
        self._create_state()
        if now.is_store_failing:
            with suppress(StoreUnavailable):
                undo_broken_move(self._state, now.location, now.keys)
        if not self._is_wanted or not self._has_program() or not self._has_folder(now):
            return
        offers = rules.candidates(now.members, now.location.name)
        identity = self._identity(now)
        self._offer(identity, now)
        is_admitted = any(identity.id in offer.admitted for offer in offers)
        if not (identity.has_data or is_admitted):
            self._stop()
            return
        has_other_primary = any(offer.admitted and offer.id != identity.id for offer in offers)
        has_bad_disk = self.disk.problem or self.problem == full_disk(self._state)
        if has_other_primary and self._failure_count >= _MAX_FAILURES and not has_bad_disk:
            self._give_up("its server does not start")
        elif view := self._view(self._connect(identity, now), identity):
            if has_other_primary and (view.is_too_stale or not (view.is_member or is_admitted)):
                self._give_up("it has been away for too long")
                return
            self._offer(identity, now)
            self._repair(view, identity.id, offers, now)

    def _retire(self) -> None:
        """The store has moved away."""
        self._stop()
        self.offer = None
        if self._folder.lock is not None:
            self._folder.set_aside()
            self._folder.release()

    def _has_program(self) -> bool:
        if not self._program and time.monotonic() >= self._search_at:
            self._search_at = time.monotonic() + _SEARCH_S
            self._program = find_program(self._state)
            self._report("")
        return bool(self._program)

    def _has_folder(self, now: Situation) -> bool:
        """Whether this node looks after the replica. Another one of its host may do that, or an earlier server may
        still be ending, so nothing is logged."""
        is_own = self._folder.acquire()
        is_shared = not is_own and sum(each.host == socket.gethostname() for each in now.members) <= 1
        if is_shared or self.problem == _SHARED:
            self.problem = _SHARED if is_shared else ""
        return is_own

    def _identity(self, now: Situation) -> Identity:
        """That of the replica, with the place at which its server listens, or will."""
        found = self._folder.identity()
        if found is None or found.replica_set != now.location.replica_set:
            self._stop()
            found = self._folder.renew(now.location.replica_set)
        if self._server is not None:
            return found
        wishes = (self._place.port,) if self._place.port else (found.port or PORT, PORT, 0)
        try:
            placed = replace(
                found, host=_LOOPBACK.get(self._place.host, self._place.host), port=free_port(self._place.host, *wishes)
            )
        except OSError as problem:
            self.offer = None
            raise UsageError(f"its server cannot listen: {problem.strerror}") from problem
        return found if placed == found else self._folder.note(placed)

    def _offer(self, identity: Identity, now: Situation) -> None:
        is_primary = any(each.id == identity.id and each.state is ReplicaState.PRIMARY for each in self.replicas)
        admitted = tuple(each.id for each in self.replicas) if is_primary else ()
        self.offer = ReplicaOffer(identity.id, identity.port, admitted, now.is_leaving)

    # --- the server ---

    def _connect(self, identity: Identity, now: Situation) -> Admin:
        """The connection to a server that runs with the present keys.

        Raises:
            UsageError: the server has ended.
        """
        if self._server is not None and (failure := self._server.failure()):
            self._stop()
            self._failure_count += 1
            self._is_closed.wait(min(self._failure_count - 1, 10))
            raise UsageError(failure)
        files = certificates(self._state, now.keys)
        if self._server is not None and now.keys != self._keys:
            self._change_keys(identity.id, now.keys)
        if self._restart_at is not None and time.monotonic() >= self._restart_at:
            self._stop()
        if self._server is None:
            self._server, self._keys = Server(self._program, self._folder, identity, self._place.host, files), now.keys
        self._server.trim_log()
        if self._admin is None:
            self._admin = Admin(identity.address, files)
        return self._admin

    def _change_keys(self, me: str, keys: tuple[MeshKey, ...]) -> None:
        assert self._admin is not None
        try:
            self._admin.reload_certificates()
        except StoreUnavailable:
            self._stop()
            return
        if not {*self._keys} <= {*keys}:
            self._restart_at = time.monotonic() + _RESTART_S * (1 + sum(each.id < me for each in self.replicas))
        self._admin.close()
        self._admin, self._keys = None, keys

    def _view(self, admin: Admin, identity: Identity) -> SetView | None:
        try:
            view = admin.view()
        except StoreUnavailable:
            self.replicas = ()
            raise
        self._failure_count, at = 0, time.monotonic()
        self._report("")
        if view is None:
            return None
        if not identity.has_data:
            self._folder.note(replace(identity, has_data=True))
        silent = [each.id for each in view.replicas if each.state is ReplicaState.SILENT and view.is_member]
        self._silent_since = {each: self._silent_since.get(each, at) for each in silent}
        timed = [replace(each, silent_s=at - self._silent_since.get(each.id, at)) for each in view.replicas]
        if leader := rules.usurper(self.replicas, timed):
            log_problem(
                f"host {leader.host} has gone on alone with `store lead` while this side had a majority; what this "
                "side has stored since they were cut apart is undone"
            )
        self.replicas = self._last_replicas = tuple(timed)
        return view._replace(replicas=timed)

    def _give_up(self, reason: str) -> None:
        log_problem(f"the replica of this host is given up, because {reason}; it may begin anew")
        self._stop()
        self._folder.set_aside()
        self._failure_count = 0

    def _stop(self) -> None:
        self.replicas, self._last_replicas, self._restart_at = (), (), None
        if self._admin is not None:
            self._admin.close()
        if self._server is not None:
            self._server.stop()
        self._server = self._admin = None

    # --- the set ---

    def _repair(self, view: SetView, me: str, offers: Sequence[Candidate], now: Situation) -> None:
        assert self._admin is not None
        primary = next((each for each in view.replicas if each.state is ReplicaState.PRIMARY), None)
        if primary is None or primary.id != me:
            self._followed_at = time.monotonic()
        if primary is None:
            if rules.readdressed(view.replicas, offers, me):
                self._readdress(view, me, offers, now)
            elif view.is_member and rules.is_sole_survivor(view.replicas, offers, me):
                own = next(each for each in view.replicas if each.id == me)
                self._admin.change(view, rules.alone(view.replicas, me, own.address), force=True)
                _LOG.info("the other host has lost its replica of the store, so this one goes on alone")
        elif primary.id != me:
            return
        elif self._is_shut_off(view, me, now):
            self._admin.step_down(force=True)
        elif rules.leaving_voter(view.replicas, offers) == primary or self._is_bypassed(view, now):
            self._admin.step_down()
        elif changed := rules.next_step(view.replicas, offers):
            self._admin.change(view, changed)
            _LOG.info("the replicas of the store are now at %s", ", ".join(map(_describe, changed)))

    def _is_shut_off(self, view: SetView, me: str, now: Situation) -> bool:
        if view.held_at is None or view.held_at != self._held_at:
            self._held_at, self._held_since = view.held_at, time.monotonic()
        known_at = self._followed_at + _FOUND_S
        seems_so = (
            rules.is_crawling(me, view.replicas, view.round_trip_s)
            or rules.is_clogged(me, view.replicas, time.monotonic() - max(self._held_since, known_at))
            or (time.monotonic() >= known_at and rules.is_shut_off(me, view.replicas, now.members))
        )
        self._shut_off_count = self._shut_off_count + 1 if seems_so else 0
        if self._shut_off_count < _SHUT_OFF_ROUNDS or time.monotonic() < self._yielded_at + _YIELD_S:
            return False
        self._shut_off_count, self._yielded_at = 0, time.monotonic()
        return True

    def _is_bypassed(self, own: SetView, now: Situation) -> bool:
        """Whether the link to a host is cut, and the replica that would follow this primary has one."""
        voters = {each.state: each for each in own.replicas if each.has_vote}
        if not {ReplicaState.SILENT, ReplicaState.CURRENT} <= voters.keys():
            self._was_bypassed = False
            return False
        if time.monotonic() < self._compare_at or self._shut_off_count:  # Over a slow link, asking takes many rounds.
            return False
        self._compare_at = time.monotonic() + _COMPARE_S
        address, other = voters[ReplicaState.CURRENT].address, None
        with suppress(StoreUnavailable), closing(Admin(address, certificates(self._state, now.keys))) as admin:
            other = admin.view()
        before, self._was_bypassed = self._was_bypassed, bool(other and rules.unheard(own.replicas, other.replicas))
        return before and self._was_bypassed

    def _readdress(self, own: SetView, me: str, offers: Sequence[Candidate], now: Situation) -> None:
        """Every majority knows the latest configuration that counts. Force that one, with the present addresses."""
        assert self._admin is not None
        views = {me: own}
        for offer in offers:
            if offer.id != me and any(offer.id == each.id for each in own.replicas):
                with (
                    suppress(StoreUnavailable),
                    closing(Admin(offer.address, certificates(self._state, now.keys))) as other,
                ):
                    views[offer.id] = other.view() or own
        newest = max(views.values(), key=lambda view: view.age)
        if changed := rules.readdressed(newest.replicas, [offer for offer in offers if offer.id in views], me):
            self._admin.change(newest, changed, force=True)
            _LOG.info("the replicas of the store are now at %s", ", ".join(map(_describe, changed)))


def _describe(replica: Replica) -> str:
    return replica.address + ("" if replica.has_vote else " (no vote yet)")
