"""Changes the key of a mesh while it works: `meshflow key rotate` and `meshflow key revoke`.

`network/key_files.py` explains the steps. One client performs them on all nodes, over the mesh, and in its own key
file. Each step is repeated until every living node has confirmed it, and only then the next step starts. So the client
may die at any time: after each step all nodes can communicate with each other, and `revoke` continues from the last
step.

Nodes that are down keep the old key, and so do clients on hosts without a node. They need a copy of the file.
"""

from collections.abc import Callable, Mapping, Sequence

from meshflow.errors import UsageError
from meshflow.ids import NodeId
from meshflow.network.key_ring import KeyRing
from meshflow.network.mesh_key import MeshKey, make_key
from meshflow.protocol.key_messages import AskKeys, KeysHeld, UseKeys
from meshflow.protocol.member import Member, Status
from meshflow.protocol.messages import Message
from meshflow.session.connection.mesh import Mesh

_STEP_TIMEOUT_S = 20.0
"""The maximum time for the repetitions of a step. It takes less time to detect that a node was killed."""

_PAUSE_S = 0.2
"""The pause between two attempts at a step. A node needs less time between its answer and the change."""


class KeyChangeRefused(UsageError):
    """The keys of a mesh cannot be changed, or the change cannot continue. The text describes the state."""


class KeyChange:
    """Changes the keys of `mesh`, and the keys of this host in `ring`."""

    def __init__(self, mesh: Mesh, ring: KeyRing) -> None:
        self._mesh = mesh
        self._ring = ring

    def add(self) -> tuple[MeshKey, list[Member]]:
        """Create a new key and send it to all nodes. The old key stays in use. Returns the new key, and the nodes that
        have it.

        Raises:
            KeyChangeRefused: a change is under way, or a node or this host cannot take part.
            NoMesh: no node answers.
        """
        self._ring.reload()
        if len(self._ring.keys) > 1:
            raise KeyChangeRefused(
                f"the key is already being changed: the nodes have the keys {' and '.join(self._ring.fingerprints)}, "
                "and use the first; revoke one of them: meshflow key revoke FINGERPRINT"
            )
        self._check("nothing has changed")
        new = make_key()
        both = (*self._ring.keys, new)
        state_text = (
            f"the old key stays in use, and the new one, {new.fingerprint}, was removed from all nodes that answer; "
            "solve this problem, and try again"
        )
        self._replace_own(both)  # This comes first, so that the new key cannot get lost.
        try:
            return new, self._distribute(both, state_text, is_enough=_holds_all)
        except KeyChangeRefused:
            self._roll_back(both)
            raise

    def _roll_back(self, both: tuple[MeshKey, ...]) -> None:
        """Undo the change as far as possible. If two users change the key at the same time, they block each other, and
        both must be able to stop."""
        distributed = tuple(key.fingerprint for key in both)
        members = [each.member for each in self._mesh.nodes() if each.status is not None]
        held = self._query_keys(members)
        ours = [member for member in members if member.id in held and held[member.id].held == distributed]
        self._send_keys(ours, held, both[:1])
        self._replace_own(both[:1])

    def revoke(self, fingerprint: str) -> list[Member]:
        """Remove the key with that fingerprint from all nodes, and use the other one. Returns the nodes.

        Raises:
            KeyChangeRefused: there is no such key, no other key, or a node or this host cannot take part.
            NoMesh: no node answers.
        """
        self._ring.reload()
        keys = self._ring.keys
        rest = tuple(key for key in keys if key.fingerprint != fingerprint)
        if len(rest) == len(keys):
            raise KeyChangeRefused(
                f"this host has no key {fingerprint!r}; it has {' and '.join(self._ring.fingerprints)}"
            )
        if not rest:
            raise KeyChangeRefused(
                f"{fingerprint} is the only key of this mesh; make another one first: meshflow key rotate"
            )
        state_text = f"the key may still be accepted; repeat: meshflow key revoke {fingerprint}"
        self._check("nothing has changed")
        self._distribute(keys, state_text, is_enough=_holds_all)
        revoked = tuple(key for key in keys if key.fingerprint == fingerprint)
        self._distribute((*rest, *revoked), state_text)
        members = self._distribute(rest, state_text)
        self._replace_own(rest)
        return members

    def absent(self) -> list[Member]:
        """The nodes that have died, as far as the mesh remembers them. If they come back, they have the old key."""
        return [report.member for report in self._mesh.nodes() if report.member.status is Status.DEAD]

    def _check(self, state_text: str) -> None:
        """Check whether a change is possible, before anything is changed."""
        if reason := self._ring.read_only_reason():
            raise KeyChangeRefused(
                f"{reason}; {state_text}; put the keys into this file yourself (SECURITY.md says how)"
            )
        known = frozenset(self._ring.fingerprints)
        members = self._living(state_text)
        held = self._query_keys(members)
        for member in members:
            answer = held.get(member.id)
            if answer is None:
                raise KeyChangeRefused(f"the node {_name(member)} does not report its keys; {state_text}")
            if answer.problem:
                raise KeyChangeRefused(f"the node {_name(member)} reports: {answer.problem}; {state_text}")
            if not known.issuperset(answer.held):
                raise KeyChangeRefused(
                    f"the node {_name(member)} has the keys {' and '.join(answer.held)}, but this host has "
                    f"{' and '.join(self._ring.fingerprints)}: somebody else is changing them; {state_text}"
                )

    def _distribute(
        self,
        keys: tuple[MeshKey, ...],
        state_text: str,
        is_enough: Callable[[Sequence[str], Sequence[str]], bool] = lambda held, wanted: held == wanted,
    ) -> list[Member]:
        """Send `keys` to all living nodes, including those that join in the meantime."""
        wanted = tuple(key.fingerprint for key in keys)
        until = self._mesh.now() + _STEP_TIMEOUT_S
        while True:
            is_last = self._mesh.now() >= until
            members = self._living(state_text, allows_silent=not is_last)
            held = self._query_keys(members)
            unconfirmed = [each for each in members if each.id not in held or not is_enough(held[each.id].held, wanted)]
            if members and not unconfirmed:
                return members
            if is_last:
                names = ", ".join(_name(member) for member in unconfirmed)
                raise KeyChangeRefused(
                    f"these nodes have not confirmed within {_STEP_TIMEOUT_S:g} s: {names}; {state_text}"
                )
            reachable = [member for member in unconfirmed if member.id in held]
            answers = self._send_keys(reachable, held, keys)
            for member in reachable:
                answer = answers.get(member.id)
                if answer is not None and answer.problem:
                    raise KeyChangeRefused(f"the node {_name(member)} reports: {answer.problem}; {state_text}")
            self._mesh.sleep(_PAUSE_S)

    def _living(self, state_text: str, allows_silent: bool = False) -> list[Member]:
        """The living nodes. If `allows_silent`, these include nodes that do not answer at the moment."""
        living = [each for each in self._mesh.nodes() if each.member.status in (Status.ALIVE, Status.SUSPECT)]
        silent = [each.member for each in living if each.status is None]
        if silent and not allows_silent:
            names = ", ".join(_name(member) for member in silent)
            raise KeyChangeRefused(
                f"these nodes do not answer: {names}; stop them, or wait until the mesh declares them dead, and try "
                f"again; {state_text}"
            )
        return [each.member for each in living]

    def _query_keys(self, members: Sequence[Member]) -> dict[NodeId, KeysHeld]:
        return self._request(members, lambda _, number: AskKeys(number))

    def _send_keys(
        self, members: Sequence[Member], held: Mapping[NodeId, KeysHeld], keys: tuple[MeshKey, ...]
    ) -> dict[NodeId, KeysHeld]:
        texts = tuple(key.text() for key in keys)
        return self._request(members, lambda member, number: UseKeys(number, held[member.id].held, texts))

    def _request(self, members: Sequence[Member], request: Callable[[Member, int], Message]) -> dict[NodeId, KeysHeld]:
        answers = self._mesh.ask_each(members, request)
        return {node: answer for node, answer in answers.items() if isinstance(answer, KeysHeld)}

    def _replace_own(self, keys: tuple[MeshKey, ...]) -> None:
        try:
            self._ring.replace(keys)
        except OSError as problem:
            raise KeyChangeRefused(
                f"the key file '{self._ring.found.path}' of this host cannot be written: {problem.strerror}; solve "
                "this problem, and check the keys: meshflow key show"
            ) from problem


def _holds_all(held: Sequence[str], wanted: Sequence[str]) -> bool:
    return frozenset(held) == frozenset(wanted)


def _name(member: Member) -> str:
    return f"'{member.name or member.id}'"
