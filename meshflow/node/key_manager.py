"""The keys of a node: it answers questions about them, replaces them on request, and notices changes of their file.

Only members can ask, and all of them may. Keys are replaced only if they are still the ones that the sender expects. So
if two clients change the key of a mesh at the same time, one of them is refused.
"""

import asyncio
import logging
from collections.abc import Callable
from typing import assert_never

from meshflow.errors import UsageError
from meshflow.event_log import log_problem
from meshflow.ids import NodeId
from meshflow.network.key_files import MAX_KEYS
from meshflow.network.key_ring import KeyRing
from meshflow.network.mesh_key import parse_key
from meshflow.network.transport import Transport
from meshflow.protocol.key_messages import AskKeys, KeysHeld, UseKeys

_LOG = logging.getLogger("meshflow.keys")

_HOLD_S = 0.15
"""For this time before and after the change of its key, a node keeps back its messages to others. All nodes are told to
change at about the same time, and earlier messages have arrived by then. So no message is lost, unless a node is later
than this. Lost messages are sent again, as after any broken connection. Only the answer to the node that has requested
the change is sent in the meantime."""


class KeyManager:
    """Keeps the keys of `transport` the same as those of `ring`. `wake` is called after a change, so that the sockets
    are read."""

    def __init__(
        self, ring: KeyRing, transport: Transport, loop: asyncio.AbstractEventLoop, wake: Callable[[], None]
    ) -> None:
        self._ring = ring
        self._transport = transport
        self._loop = loop
        self._wake = wake
        self._used = ring.keys
        self._due: asyncio.TimerHandle | None = None
        """The timer for the next step of a change."""

    def handle(self, sender: NodeId, message: AskKeys | UseKeys) -> None:
        """Perform a request, and answer it."""
        self._transport.send(sender, answer(self._ring, message))
        self._apply_changes()

    def poll(self) -> None:
        """Check whether the key file has changed, and use its keys. Must be called about once per second."""
        try:
            self._ring.reload()
        except UsageError as problem:
            log_problem(f"the keys of the mesh did not change: {problem}")
        self._apply_changes()

    def _apply_changes(self) -> None:
        """Use the current keys of `ring`, if they have changed."""
        if self._due is not None or self._ring.keys == self._used:
            return
        if self._ring.keys[0] == self._used[0]:
            self._use()
        else:
            self._transport.hold()
            self._due = self._loop.call_later(_HOLD_S, self._listen)

    def _listen(self) -> None:
        self._due = self._loop.call_later(_HOLD_S, self._release)
        self._use()

    def _use(self) -> None:
        keys = self._ring.keys
        try:
            self._transport.use_keys(keys)
        except OSError as problem:
            log_problem(f"the node continues with its old key, and tries again: {problem.strerror}")
            return
        self._used = keys
        in_use, *others = self._ring.fingerprints
        _LOG.info("keys of the mesh: %s is in use%s", in_use, f", {' and '.join(others)} tried too" if others else "")
        self._wake()

    def _release(self) -> None:
        self._due = None
        self._transport.release()
        self._wake()
        if self._ring.keys[0] == self._used[0]:  # use changes from the meantime; otherwise `poll` tries again later
            self._apply_changes()

    def close(self) -> None:
        """Make no further changes."""
        if self._due is not None:
            self._due.cancel()


def answer(ring: KeyRing, message: AskKeys | UseKeys) -> KeysHeld:
    """Perform a request, and report the result."""
    try:
        ring.reload()
        match message:
            case AskKeys():
                problem = ring.read_only_reason()
            case UseKeys(held=held, keys=texts):
                problem = _replace(ring, held, texts)
            case _:
                assert_never(message)
    except UsageError as refusal:
        problem = str(refusal)
    except OSError as trouble:
        problem = f"the key file '{ring.found.path}' cannot be written: {trouble.strerror}"
    return KeysHeld(message.number, ring.fingerprints, problem)


def _replace(ring: KeyRing, held: tuple[str, ...], texts: tuple[str, ...]) -> str:
    """Replace the keys. Returns the reason if this is not possible."""
    if not 0 < len(texts) <= MAX_KEYS:
        return f"{len(texts)} keys; expected 1 to {MAX_KEYS}"
    keys = tuple(parse_key(text) for text in texts)
    if ring.keys == keys:
        return ""
    if ring.fingerprints != held:
        return "its keys were changed meanwhile, by somebody else; look what holds now, and try again"
    ring.replace(keys)
    return ""
