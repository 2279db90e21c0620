"""The connection of a client to the mesh, through one node, or through another one if it no longer answers.

Invariants:
1. A client depends on no single node. If its node is gone or silent, the next one that answers replaces it, and the
   request is repeated. All requests to a store may be repeated.
2. Requests to the store follow the rule of `store_requests.py`. If no node answers, not even on a new connection, the
   client raises `NoMesh`.
3. Pushes that arrive while the client waits for an answer are kept, up to `_MAX_PUSH_COUNT`. Followers read missing
   ones from the store.
4. A mesh with outdated nodes gets no work and no requests to its store. Its nodes can be listed and stopped.
"""

import math
import socket
import time
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Protocol

from meshflow.errors import PeerError, StoreError, StoreUnavailable, UsageError
from meshflow.ids import NodeId, RunId
from meshflow.moved import former_names
from meshflow.network.address import parse_address
from meshflow.network.limits import TransportSettings
from meshflow.network.problems import ConnectionLost, Silent, Unreachable, WrongKey
from meshflow.protocol.client_messages import (
    AskStatus,
    Drain,
    Draining,
    Health,
    NodeStatus,
    Watched,
)
from meshflow.protocol.member import FIRST_BUILD_WITH_GATEWAYS, Destination, Member, Status, upgrade_steps
from meshflow.protocol.messages import Message
from meshflow.protocol.records import Value
from meshflow.protocol.requests import Answer, FindFile, ListNodes, PutFile, RegisterNode, Request
from meshflow.session.connection.route import Route
from meshflow.session.connection.store_requests import NoNodeAnswers, StoreRequests
from meshflow.store.base import NoPrimary, Store, through_election
from meshflow.store.remote import perform_valid
from meshflow.views.nodes import NodeReport, lost_members, node_reports
from meshflow.views.replicas import missing_majority

if TYPE_CHECKING:
    from meshflow.session.connection.loop import ClientLoop
    from meshflow.system.memory_file import MemoryFile


_POLL_S = 0.02
"""The time for which each of several nodes is listened to in turn. The first node usually answers within this time."""

_AT_ONCE = 32
"""The number of nodes to which new connections are opened together. Until a node with several addresses has answered,
it takes descriptors for each."""

_QUEUE = "workflow"
"""The queue of runs that are submitted without a queue."""

_MAX_PUSH_COUNT = 10_000

SHORT_ID = 8
"""The number of digits of a node id that are displayed if the name of the node is unknown."""


class NoMesh(UsageError):
    """No node answered."""

    hint = "start a node: meshflow node      or do without: meshflow run WORKFLOW, in Python: with meshflow.local()"

    def __init__(self, message: str = "", hint: str = "") -> None:
        self.hint = hint or self.hint
        super().__init__(message)


class OutdatedNodes(UsageError):
    """The mesh has nodes that are too old to work with this version."""


class Link(Protocol):
    """A connection to one node; `network.line.Line` is one."""

    me: NodeId
    """The id by which the node knows this connection."""

    @property
    def address(self) -> str:
        """The address in use, as soon as the node has answered."""

    def send(self, message: Message) -> None:
        """Send, without waiting; the message may be lost.

        Raises:
            MessageTooLarge: it cannot be sent.
        """

    def receive(self, timeout_s: float) -> Message | None:
        """The next message; None if none arrived in time.

        Raises:
            Unreachable: there is no connection to the node, and this link will never have one.
            PeerError: the message is invalid.
        """

    def close(self) -> None:
        """Close the connection."""


Dial = Callable[[Destination], Link]
"""Creates a link to an address, without connecting yet."""

StartLoop = Callable[[Sequence[Member], int | None, Mapping[str, str]], "ClientLoop"]
"""Starts the loop of a client. Arguments: the living members, the maximum number of running calls, and the names of
nodes."""


@former_names(another="clone", hire="start_loop", news="next_push")
class Mesh:
    """The connection to the mesh through one of the nodes at `addresses()`. It is also a `Store`: the store of the
    mesh. Only one thread may use it. `advice()` is the hint for `NoMesh`; empty: the usual one."""

    def __init__(
        self,
        dial: Dial,
        addresses: Callable[[], Sequence[Destination]],
        start_loop: StartLoop | None = None,
        *,
        timeout_s: float,
        now: Callable[[], float] = time.monotonic,
        sleep: Callable[[float], None] = time.sleep,
        route: Route | None = None,
        advice: Callable[[], str] = str,
        max_message_bytes: int = TransportSettings().max_message_bytes,
    ) -> None:
        self.now = now
        """The clock of this client, in monotonic seconds."""
        self.sleep = sleep
        """Waits without receiving messages."""
        self.generation = 0
        """The number of nodes that this client has connected to so far. When it changes, watches must be requested
        again."""
        self.on_silence: Callable[[], None] | None = None
        """For a client that knows by other means whether its node is alive. Called in place of raising `NoMesh`; unless
        the function raises, the client tries again."""
        self._dial = dial
        self.route = route or Route()
        self._is_original = True
        self._max_message_bytes = max_message_bytes
        self._addresses, self._advice = addresses, advice
        self._start_loop = start_loop
        self._timeout_s = timeout_s
        self._link: Link | None = None
        self._address: Destination = ""
        self._number = 0
        self._upgrade_steps = self._first_host = ""
        self._members: dict[NodeId, Member] = {}
        self._names: dict[str, str] = {}
        self._looked_up: dict[NodeId, None] = {}
        self._pushes: deque[Watched] = deque(maxlen=_MAX_PUSH_COUNT)
        self._requests = StoreRequests(self._known_addresses, timeout_s, max_message_bytes, self.route.busy_at)

    def connect(self) -> None:
        """Find a node that answers, unless the current node still does.

        Raises:
            NoMesh: no node answers.
            WrongKey: there are nodes, but they do not accept the key of this client.
        """
        if isinstance(message := self._receive(self._current(), 0.0), Watched):
            self._pushes.append(message)
        self._current()

    @property
    def is_offline(self) -> bool:
        """Whether it reads the store of this host, because no node answers (`offline.py`)."""
        return False

    @property
    def writable_store(self) -> Store:
        """The store, also for requests that write (`offline.py`)."""
        return self

    def close(self) -> None:
        """Close the connection to the node. The next request opens a new one."""
        if self._link is not None:
            self._link.close()
        self._link = None
        self._address = ""

    def end(self) -> None:
        """Close the connection for good. Unless it is a clone, this also ends the route that its clones use."""
        self.close()
        if self._is_original:
            self.route.close()

    def check_versions(self) -> None:
        """Raises:
        NoMesh: no node answers.
        OutdatedNodes: see invariant 4.
        """
        self._current()
        if self._upgrade_steps:
            self.close()  # The next request looks again.
            raise OutdatedNodes(self._upgrade_steps)

    @property
    def has_chosen_host(self) -> bool:
        """Whether the user has named the one host through which this client connects."""
        return self.route.is_remote or len(self._addresses()) == 1

    def nearest_host(self) -> str:
        """This host if it has a node; otherwise the host of the first node that has answered."""
        return socket.gethostname() if self.has_own_node() else self._first_host

    def has_own_node(self) -> bool:
        """Whether this host has a node."""
        own = socket.gethostname()
        return not self.route.is_remote and any(each.host == own for each in self.living())

    def start_loop(self, max_out: int | None = None) -> "ClientLoop":
        """Start the loop that makes calls and waits for runs. At most `max_out` calls run at the same time; None: as
        many as the mesh accepts.

        Raises:
            NoMesh: no node answers.
        """
        assert self._start_loop is not None, "this mesh was made without"
        self.check_versions()
        return self._start_loop(self.living(), max_out, self._names)

    def clone(self) -> "Mesh":
        """A new connection to the same mesh, for another thread."""
        known = self._known_addresses()
        mesh = type(self)(
            self._dial,
            lambda: [*known, *self._addresses()],
            self._start_loop,
            timeout_s=self._timeout_s,
            now=self.now,
            sleep=self.sleep,
            route=self.route,
            advice=self._advice,
            max_message_bytes=self._max_message_bytes,
        )
        mesh._is_original, mesh.on_silence, mesh._first_host = False, self.on_silence, self._first_host
        mesh._members |= self._members
        mesh._names |= self._names
        return mesh

    def clone_at_store(self) -> "Mesh":
        """A clone that begins at a node with the store, because each other node would have to pass the requests on."""
        mesh, host = self.clone(), socket.gethostname()
        if holders := [each for each in self.living() if each.has_store]:
            holder = min(holders, key=lambda each: (each.status is not Status.ALIVE, each.host != host))
            mesh._use(self.destination_of(holder))
        return mesh

    def dial(self, address: Destination) -> Link:
        """A link of the caller's own to one node. Any thread may call this."""
        return self._dial(address)

    def destination_of(self, member: Member) -> Destination:
        """What this client dials for a member."""
        return member.destination_from(self.route.entry)

    def addresses(self) -> Sequence[Destination]:
        """The addresses at which this client looks for its first node."""
        return self._addresses()

    def living(self) -> tuple[Member, ...]:
        """The members that are not known to be gone, according to the latest messages."""
        return tuple(
            member for member in list(self._members.values()) if member.status in (Status.ALIVE, Status.SUSPECT)
        )

    def node_name(self, node: NodeId) -> str:
        """The name of a node, or the beginning of its id if nobody knows the name; empty for no node."""
        if node and node not in self._names and node not in self._looked_up and self._can_look_up():
            self._looked_up[node] = None
            with suppress(NoMesh, StoreUnavailable):
                self._look_up_name(node)
        return self._names.get(node) or node[:SHORT_ID]

    def _can_look_up(self) -> bool:
        """Whether a name can be asked for without a search for a node."""
        return self._link is not None

    def _look_up_name(self, node: NodeId) -> None:
        """Ask the current node, and then the store, in which a new node is before all members know it."""
        if self._link is not None:
            self._request_status()
        if node not in self._names:
            [listed] = self.perform([ListNodes()])
            assert isinstance(listed, tuple)
            self._names |= {each.node: each.name for each in listed if isinstance(each, RegisterNode) and each.name}

    def _request_status(self) -> NodeStatus | None:
        """Learn the members and names that the current node knows. None: it has not answered."""
        number, link = self._next_number(), self._current()
        link.send(AskStatus(number))
        status = self._answer(link, number)
        if not isinstance(status, NodeStatus):
            return None
        self._update_members(status)
        return status

    def perform(self, requests: Sequence[Request]) -> list[Answer]:
        """Perform `requests` in order in the store of the mesh, and return the answers.

        Raises:
            NoMesh: no node answers.
            StoreUnavailable: nodes answer, and say that their store does not.
        """
        while True:
            self.check_versions()
            try:
                return self._perform_or_reconnect(requests)
            except NoNodeAnswers as problem:
                if self.on_silence is None:
                    raise NoMesh(f"no node of the mesh answers any more: {problem}", self._advice()) from problem
            self.on_silence()

    def _perform_or_reconnect(self, requests: Sequence[Request]) -> list[Answer]:
        """A connection is silent for good if this computer has slept, or has got another address."""
        perform = partial(through_election, partial(self._perform_once, requests), self.now, self.sleep)
        try:
            return perform()
        except NoNodeAnswers as problem:
            self.close()
            try:
                self._address, self._link = self._find()
            except NoMesh:
                raise problem from None
        self.generation += 1
        return perform()

    def _perform_once(self, requests: Sequence[Request]) -> list[Answer]:
        try:
            return perform_valid(self._ask_store, requests, only_local=(PutFile, FindFile))
        except NoPrimary as problem:
            status = self._request_status() if self._link is not None else None
            if status is not None and (reason := missing_majority(status)):
                raise StoreUnavailable(reason) from problem
            raise

    def hint(self, message: Message) -> None:
        """Send a message that may get lost without harm.

        Raises:
            NoMesh: no node answers.
        """
        self._current().send(message)

    def next_push(self, timeout_s: float) -> Watched | None:
        """The next push; None if none arrives in time.

        Raises:
            NoMesh: no node answers.
        """
        if self._pushes:
            return self._pushes.popleft()
        link = self._current()
        until = self.now() + timeout_s
        while True:
            message = self._receive(link, max(0.0, until - self.now()))
            if isinstance(message, Watched):
                return message
            if isinstance(message, NodeStatus):
                self._update_members(message)
            if message is None or self.now() >= until:
                return None

    def nodes(self) -> list[NodeReport]:
        """Every member of the mesh with its current state. All are asked at the same time.

        Raises:
            NoMesh: no node answers.
        """
        if self._request_status() is None:
            self.close()
            self._current()  # This updates the members from another node.
        answers = self.ask_each(self.living(), lambda _, number: AskStatus(number))
        statuses = [answer for answer in answers.values() if isinstance(answer, NodeStatus)]
        known = {member.id for status in statuses for member in (status.member, *status.members)}
        for stale in [each.id for each in self.living() if statuses and each.id not in known]:
            del self._members[stale]  # The whole mesh has restarted since this client has heard of it.
        return node_reports([*self._members.values()], statuses)

    def lost(self) -> list[Member]:
        """The nodes that have died, and are neither back nor dismissed. Raises as `nodes`."""
        return lost_members([report.status for report in self.nodes() if report.status is not None])

    def dismiss(self, lost: Sequence[Member]) -> bool:
        """End the warnings about these lost nodes. Returns whether a node has confirmed this."""
        ids = tuple(each.id for each in lost)
        return bool(self.ask_each(self.living(), lambda _, number: Health(number, dismissed=ids)))

    def drain(self, member: Member) -> bool:
        """Ask a node to finish its tasks and leave. Returns whether it has agreed."""
        number = self._next_number()
        link = self._dial(self.destination_of(member))
        try:
            link.send(Drain(number))
            return isinstance(self._answer(link, number), Draining)
        finally:
            link.close()

    def ask_each(
        self, members: Sequence[Member], ask: Callable[[Member, int], Message], max_s: float = math.inf
    ) -> dict[NodeId, Message]:
        """The answers of all answering members to `ask(member, number)`. There is one waiting time for all of them, of
        at most `max_s`."""
        number = self._next_number()
        links: dict[NodeId, Link] = {}
        answers: dict[NodeId, Message] = {}
        try:
            for start in range(0, len(members), _AT_ONCE):
                self._collect(links, number, answers, _POLL_S)
                for member in members[start : start + _AT_ONCE]:
                    links[member.id] = self._dial(self.destination_of(member))
                    links[member.id].send(ask(member, number))
            self._collect(links, number, answers, min(self._timeout_s, max_s))
        finally:
            for link in links.values():
                link.close()
        return {member.id: answers[member.id] for member in members if member.id in answers}

    def ask_current_first(
        self, members: Sequence[Member], ask: Callable[[Member, int], Message]
    ) -> dict[NodeId, Message]:
        """As `ask_each`. If only the current node is asked, its link is tried first, because a new one costs several
        round trips. So the request may arrive twice."""
        link = self._link
        if link is not None and len(members) == 1 and self._address in members[0].addresses:
            number = self._next_number()
            link.send(ask(members[0], number))
            if (answer := self._answer(link, number)) is not None:
                return {members[0].id: answer}
        return self.ask_each(members, ask)

    def _collect(self, links: dict[NodeId, Link], number: int, answers: dict[NodeId, Message], wait_s: float) -> None:
        """Close and remove the links that answer or fail in time. They take turns, because a link chooses its key and
        address only while it is listened to."""
        until, is_over = self.now() + wait_s, False
        while links and not is_over:
            is_over = self.now() >= until
            for place, (node, link) in enumerate(list(links.items())):
                with suppress(Unreachable, PeerError):
                    if (message := link.receive(0.0 if place or is_over else _POLL_S)) is None:
                        continue
                    if getattr(message, "number", None) == number:
                        answers[node] = message
                links.pop(node).close()

    def fetch(self, run: RunId, value: Value, producer: str = "") -> "bytes | MemoryFile | None":
        """A large value, as from `downloads.fetch`."""
        from meshflow.session.connection.downloads import fetch

        return fetch(self, run, value, producer)

    # --- the node in use ---

    def _ask_store(self, requests: Sequence[Request]) -> list[Answer]:
        """Send and receive for `StoreRequests` until these have ended. The node that answers is used from now on."""
        if not requests:
            return []
        ended: list[Sequence[Answer] | StoreError | None] = []
        self._current()
        self._requests.move_to(self._address, self.now())
        self._requests.ask(requests, lambda answers, _: ended.append(answers), self.now(), ended.append)
        try:
            self._send_requests()
            while not ended:
                self._receive_answers()
                self._send_requests()
        finally:
            if not ended:
                self._requests.close(self.now())
                self.close()  # The rest of a large answer may be on its way.
        (outcome,) = ended
        if isinstance(outcome, StoreError):
            raise outcome
        assert outcome is not None
        return [*outcome]

    def _send_requests(self) -> None:
        messages = self._requests.flush(self.now())
        if self._requests.needs_new_connection:
            self._requests.needs_new_connection = False
            self.close()
            if not self._requests.is_idle:
                with suppress(NoMesh):  # The line may come back.
                    self.route.addresses()
        for message in messages:
            assert self._requests.home is not None
            self._use(self._requests.home).send(message)

    def _receive_answers(self) -> None:
        wait_s = max(0.0, self._requests.deadline() - self.now())
        if self._link is None:
            self.sleep(wait_s)
            return
        address = self._address
        try:
            message = self._link.receive(wait_s)
        except (Unreachable, PeerError) as problem:
            self.close()
            self._requests.broke(address, self.now(), is_refused=not isinstance(problem, ConnectionLost | Silent))
            return
        if isinstance(message, Watched):
            self._pushes.append(message)
        if message is not None:
            self._requests.receive(address, message, self.now())

    def _current(self) -> Link:
        """The link to the current node; if there is none, to the first node that answers."""
        while self._link is None:
            try:
                self._address, self._link = self._find()
                self.generation += 1
            except NoMesh:
                if self.on_silence is None:
                    raise
                self.on_silence()
        return self._link

    def _use(self, address: Destination) -> Link:
        if self._link is None or self._address != address:
            self.close()
            self._address, self._link = address, self._dial(address)
            self.generation += 1
        return self._link

    def _known_addresses(self) -> list[Destination]:
        """The addresses of possible nodes, the current one first."""
        members = (
            self.destination_of(each) if place < _AT_ONCE else each.address for place, each in enumerate(self.living())
        )
        known = [self._address, *members, *self._addresses()]
        return list(dict.fromkeys(address for address in known if address))

    def _find(self) -> tuple[Destination, Link]:
        """Send a request to all known addresses at the same time, and use the first node that answers."""
        links = {address: self._dial(address) for address in self._known_addresses()}
        waiting = dict(links)
        problems: dict[Destination, Exception] = {}
        chosen: Destination = ""
        try:
            for link in links.values():
                link.send(AskStatus(self._next_number()))
            until = self.now() + self._timeout_s
            while waiting and self.now() < until:
                for address, link in list(waiting.items()):
                    try:
                        status = link.receive(_POLL_S)
                    except (Unreachable, PeerError) as problem:
                        problems[address] = problem
                        del waiting[address]
                        continue
                    if isinstance(status, NodeStatus):
                        self._update_members(status)
                        if isinstance(address, str) or not address.gateways:
                            self.route.entry = link.address if _is_only_entry(status.member, link.address) else ""
                        chosen = self._prefer_manager(address, waiting)
                        return chosen, links[chosen]
            raise _connection_error(list(links), problems, self._timeout_s, self._advice())
        finally:
            for address, link in links.items():
                if address != chosen:
                    link.close()

    def _prefer_manager(self, first: Destination, links: Mapping[Destination, Link]) -> Destination:
        """The address of a node that manages runs, so that submitted runs start at once. If the first answering node
        does not manage runs, another one that was asked may do so."""
        managers = [at for each in self.living() if _QUEUE in each.queues for at in (each.destination, *each.addresses)]
        others = [address for address in links if address in managers]
        if first not in managers and others:
            status = self._receive(links[others[0]], _POLL_S)
            if isinstance(status, NodeStatus):
                self._update_members(status)
                return others[0]
        return first

    def _receive(self, link: Link, timeout_s: float) -> Message | None:
        """The next message; None if there is none. If the link is broken, it is closed."""
        try:
            return link.receive(timeout_s)
        except (Unreachable, PeerError):
            if link is self._link:
                self.close()
            return None

    def _answer(self, link: Link, number: int) -> Message | None:
        """The answer with this number; None if it does not arrive in time."""
        until = self.now() + self._timeout_s
        while (remaining_s := until - self.now()) > 0:
            message = self._receive(link, remaining_s)
            if message is None:
                return None
            if isinstance(message, Watched):
                self._pushes.append(message)
            elif getattr(message, "number", None) == number:
                return message
        return None

    def _update_members(self, status: NodeStatus) -> None:
        # A node that has replaced another one at its address may never have heard of that one.
        taken = {each.addresses for each in status.members if each.status <= Status.SUSPECT}
        kept = {node: each for node, each in self._members.items() if each.addresses not in taken}
        self._members = kept | {member.id: member for member in (*status.members, status.member)}
        self._first_host = self._first_host or status.member.host
        self._upgrade_steps = upgrade_steps(status.members)
        self._names |= status.names | {member.id: member.name for member in self._members.values()}

    def _next_number(self) -> int:
        self._number += 1
        return self._number


def _is_only_entry(member: Member, address: str) -> bool:
    """Whether a client that has reached a node at this address cannot connect to the others. That is so beside a node
    that needs a gateway itself, and at a forwarded port, as with `ssh -L`."""
    if member.via:
        return True
    if address in member.addresses or member.host == socket.gethostname() or member.build < FIRST_BUILD_WITH_GATEWAYS:
        return False
    reached = parse_address(address)
    with suppress(ValueError):  # It is a name.
        return reached.is_loopback
    return reached.host == "localhost"


def _connection_error(
    addresses: list[Destination], problems: dict[Destination, Exception], timeout_s: float, hint: str
) -> UsageError:
    """The error if none of the nodes at these addresses has answered, with the reason."""
    for problem in problems.values():
        if isinstance(problem, WrongKey):
            return problem
    if not addresses:
        from meshflow.session.connection.other_accounts import accounts_with_nodes, joining_advice

        if accounts := accounts_with_nodes():
            message = f"no mesh found: the nodes on this host belong to {', '.join(accounts)}, not to your account"
            return NoMesh(message, f"{joining_advice(accounts[0])}. Or {hint or NoMesh.hint}")
        return NoMesh("no mesh found: no node runs on this host", hint)
    reasons = [str(problem) for problem in problems.values()]
    reasons += [
        f"'{address}' did not answer within {timeout_s:g} s" for address in addresses if address not in problems
    ]
    return NoMesh("no mesh found: " + "; ".join(reasons), hint)
