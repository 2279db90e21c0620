"""Gets the tasks of this node their tickets for the file servers of other hosts.

A step that is about to start gets no ticket if the serving host is down, draining or silent; the step then goes back to
its owner. A step that has started waits for as long as it takes. The refusal of a successor fails no step, because
the folder may still be restored.
"""

from collections.abc import Callable, Container, Sequence
from contextlib import suppress
from functools import partial

from meshflow.ids import NodeId
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.folders import (
    AskFolder,
    BoundFolder,
    FolderAnswer,
    Server,
    Ticket,
    bound_server,
    refusal,
    server_of,
    ticket_request,
)
from meshflow.protocol.member import Member
from meshflow.protocol.structs import Struct, field, from_line, to_line

_MAX_STARTING_ASKS = 10
"""Requests are repeated once a second."""


class _Request(Struct, frozen=False):
    attempt: Attempt
    call: int
    folder: BoundFolder
    is_starting: bool
    ask_count: int = 0
    server: Server | None = None
    refusals: dict[NodeId, str] = field(default_factory=dict)


class FolderTickets:
    """`answer` gets an attempt, its call, the line with a `Ticket` or None, and an error. `reach` gets a node and
    its ticket, and passes on a ticket that works on this host."""

    def __init__(
        self,
        living: Callable[[], Sequence[Member]],
        reach: Callable[[NodeId, Ticket, Callable[[Ticket], object]], None],
        send: Callable[[NodeId, AskFolder], object],
        answer: Callable[[Attempt, int, bytes | None, str], object],
    ) -> None:
        self._living, self._reach, self._send, self._answer = living, reach, send, answer
        self._requests: dict[int, _Request] = {}
        self._last_number = 0

    def request(self, attempt: Attempt, call: int, folder_line: str, *, is_starting: bool) -> None:
        """A task needs a ticket."""
        self._last_number += 1
        with suppress(ValueError):
            self._requests[self._last_number] = _Request(
                attempt, call, from_line(folder_line, BoundFolder), is_starting
            )
            self._ask(self._last_number)

    def poll(self, running: Container[Attempt]) -> tuple[tuple[Attempt, str], ...]:
        """Repeat the requests of the attempts that still run. To be called once a second. Returns the attempts that
        have waited for a while, each with its folder."""
        if not self._requests:
            return ()
        self._requests = {number: each for number, each in self._requests.items() if each.attempt in running}
        for number in [*self._requests]:
            self._ask(number)
        return tuple((each.attempt, str(each.folder)) for each in self._requests.values() if each.ask_count > 2)

    def handle(self, sender: NodeId, answer: FolderAnswer) -> None:
        """A node has answered."""
        if (request := self._requests.get(answer.number)) is None:
            return
        if answer.ticket is not None:
            del self._requests[answer.number]
            self._reach(sender, answer.ticket, partial(self._pass_on, request))
        elif any(each.id == sender for each in bound_server(request.folder.place).nodes(self._living())):
            request.refusals[sender] = refusal(request.folder, answer)
            self._ask(answer.number)

    def _pass_on(self, request: _Request, ticket: Ticket) -> None:
        self._answer(request.attempt, request.call, to_line(ticket).encode(), "")

    def _ask(self, number: int) -> None:
        request = self._requests[number]
        request.ask_count += 1
        living = self._living()
        current = server_of(request.folder.place, living)
        if current != request.server:
            request.server = current
            request.refusals.clear()
        servers = [each.id for each in current.nodes(living) if not (request.is_starting and each.is_draining)]
        willing = [server for server in servers if server not in request.refusals]
        if servers and not willing:
            self._refuse(number, request.refusals[servers[0]])
        elif request.is_starting and (not servers or request.ask_count > _MAX_STARTING_ASKS):
            self._refuse(number)
        elif willing:
            ask = ticket_request(number, request.folder, current)
            self._send(willing[request.ask_count % len(willing)], ask)

    def _refuse(self, number: int, error: str = "") -> None:
        request = self._requests.pop(number)
        self._answer(request.attempt, request.call, None, error)
