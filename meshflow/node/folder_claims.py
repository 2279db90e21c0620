"""Keeps the `FolderClaims` of this node current: for which hosts it serves folders after a rename or a replacement.

Invariants:
1. A host that is heard from was not replaced, so all claims to its folders end. Gossip alone does not count, because
   it lists a killed node for some seconds.
2. A claimed folder that is missing here is gossiped as missing until it is there, so that its steps wait.
"""

from collections.abc import Callable, Iterable

from meshflow.event_log import log_problem
from meshflow.ids import NodeId
from meshflow.node.host_history import HostHistory
from meshflow.protocol.folders import AskFolder, BoundFolder, FolderAnswer
from meshflow.protocol.member import FolderClaims, HostPath, Member
from meshflow.protocol.structs import replace

OWN_CHECK = NodeId("own-check")
"""The asker of the `checks`."""


class ClaimTracker:
    """`view` is as in `FolderClaims`. `admits_hosts` tells whether other hosts can join the mesh."""

    def __init__(self, history: HostHistory, view: str, admits_hosts: Callable[[], bool]) -> None:
        self._history = history
        self._view = view
        self._admits_hosts = admits_hosts
        self.checks: dict[HostPath, AskFolder] = {}
        """Requests for the node's own file server, to be repeated once a second."""
        self._missing: set[HostPath] = set()
        self._returned: tuple[HostPath, ...] = ()
        self._last_number = 0
        self._heard: set[str] = set()

    @property
    def claims(self) -> FolderClaims:
        """What the node gossips."""
        history = self._history
        is_only_host = not self._admits_hosts() and not history.shared_names
        missing = tuple(sorted(self._missing))
        return FolderClaims(self._view, history.own_names, is_only_host, history.rebound, missing, self._returned)

    def observe(self, own_host: str, senders: Iterable[Member]) -> None:
        """This host now has this name, and these members have sent messages."""
        if own_host != self._history.name:
            self._history.rename(own_host)
        for member in senders:
            is_elsewhere = member.folder_claims.view != self._view if member.folder_claims else member.host != own_host
            if is_elsewhere and not member.is_keeper:
                self._end_claims(member.host)

    def _end_claims(self, host: str) -> None:
        history = self._history
        shares_state = host not in self._heard and history.has_record_of(host)
        self._heard.add(host)
        if shares_state or host in history.own_names or self.claims.is_only_host:
            history.shared_names |= {host, history.name}
            history.save()
        if host != history.name and any(each.host == host for each in history.rebound):
            log_problem(f"{host} is back, so its runs and schedules use its folders again, and not those of this host")
            self._returned += tuple(each for each in history.rebound if each.host == host)
            history.rebound = tuple(each for each in history.rebound if each.host != host)
            history.save()

    def rebind(self, ask: AskFolder) -> FolderAnswer:
        """A user has chosen this host or another one for a folder."""
        history = self._history
        place = BoundFolder(ask.identity, ask.server).place
        history.rebound = tuple(each for each in history.rebound if not place.contains(each))
        self._returned = tuple(each for each in self._returned if not place.contains(each))
        if ask.new_server == history.name:
            history.rebound += (place,)
        self.checks.clear()
        self._missing.clear()
        return FolderAnswer(ask.number, problem=history.save())

    def note_request(self, ask: AskFolder) -> None:
        """A ticket was asked for. If the folder is that of another host, the node begins to check the folder."""
        place = BoundFolder(ask.identity, ask.server).place
        if ask.claim and ask.server != self._history.name and place not in self.checks:
            self._last_number += 1
            self.checks[place] = replace(ask, number=self._last_number, wants_ticket=False)

    def note_answer(self, answer: FolderAnswer) -> None:
        """The file server has answered one of the `checks`."""
        for place in [place for place, ask in self.checks.items() if ask.number == answer.number]:
            if answer.is_same:
                del self.checks[place]
                self._missing.discard(place)
            else:
                self._missing.add(place)
