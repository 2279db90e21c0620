"""Requests to runs by Lightflow's clients: a client pushes a pickle to the list `lightflow:<workflow id>`, and reads
the answer at the key `lightflow:<request uid>`.

If the run belongs to the mesh, the request is sent to its owner, repeatedly until it answers, and never gets into the
list. All other pushes are normal.
"""

from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple
from uuid import UUID

from meshflow.errors import PeerError
from meshflow.ids import NodeId, RunId
from meshflow.keyspace.client import Client
from meshflow.keyspace.engine import Engine
from meshflow.keyspace.plain_pickles import PickledObject
from meshflow.keyspace.plain_pickles import read as read_pickle
from meshflow.keyspace.plain_pickles import write as write_pickle
from meshflow.keyspace.replies import CommandError, Wait
from meshflow.keyspace.resp import write
from meshflow.keyspace.table import Command
from meshflow.protocol.messages import Signal, SignalAnswer
from meshflow.protocol.records import RunRecord
from meshflow.protocol.requests import Answer, LoadRun
from meshflow.store.store_thread import StoreThread

PREFIX = b"lightflow:"

_RUN_LENGTH = 24
_ANSWER_S = b"3600"
"""The time, in seconds, for which an answer is kept until its receiver reads it."""

_ACTIONS = {
    "start_dag": ("name",),
    "join_dags": ("names",),
    "stop_dag": ("name",),
    "stop_workflow": (),
    "is_dag_stopped": ("dag_name",),
}
"""The possible requests, with the names of their arguments."""


class _PendingSignal(NamedTuple):
    """A request that its run has not answered."""

    signal: Signal
    uid: Any


class RunRequests:
    """Sends requests from lists in the keyspace to runs.

    Args:
        send: sends a signal to the owner of a run.
    """

    def __init__(
        self,
        engine: Engine,
        store: StoreThread,
        send: Callable[[NodeId, Signal], None],
        wake: Callable[[], None],
    ) -> None:
        self._engine = engine
        self._store = store
        self._send = send
        self._wake = wake
        self._pending: dict[str, _PendingSignal] = {}
        """The open requests, by the key of the signal."""
        self._internal = engine.connect()
        """The internal client that writes the answers."""
        self._pushed: set[Client] = set()
        """The clients whose current request does not concern a run, and is handled normally."""

    @property
    def is_waiting(self) -> bool:
        """Whether there are requests without an answer."""
        return bool(self._pending)

    def route(self, client: Client, command: Command, request: list[bytes]) -> Wait | None:
        """Accept a request; see `EngineHost.route_reserved`."""
        name = request[1].removeprefix(PREFIX)
        if client in self._pushed or command.name != "rpush" or len(name) != _RUN_LENGTH or len(request) != 3:
            self._pushed.discard(client)
            return None
        run = RunId(name.decode(errors="replace"))
        wait = Wait([], 0, None)

        def on_answers(answers: list[Answer]) -> None:
            if client.waiting is not wait:
                return
            if isinstance(answers[0], RunRecord) and self._accept(run, request[2]):
                self._engine.release(client, write(1, client.protocol))
            else:
                self._pushed.add(client)
                self._engine.release(client)
            self._wake()

        def on_failure(problem: Exception) -> None:
            if client.waiting is wait:
                error = CommandError(f"TRYAGAIN the store does not answer: {problem}")
                self._engine.release(client, write(error, client.protocol))
                self._wake()

        self._store.ask([LoadRun(run)], on_answers, on_failure)
        return wait

    def _accept(self, run: RunId, data: bytes) -> bool:
        """Accept a request. Returns whether the data is a valid one."""
        try:
            pending = read_pickle(data)
        except PeerError:
            return False
        if not isinstance(pending, PickledObject) or not pending.kind.endswith(".Request"):
            return False
        action, given, uid = (pending.attributes.get(name) for name in ("action", "payload", "uid"))
        name = _text_of(uid)
        if name is None:
            return False  # There is no receiver for an answer.
        key = f"{run}/redis/{name}"
        arguments: dict[str, Any] = {}
        problem = ""
        if not isinstance(action, str) or action not in _ACTIONS:
            problem = f"unknown action {action!r}" if isinstance(action, str) else "no action"
        elif not isinstance(given, dict) or given.get("data") is not None:
            problem = "data cannot be given in this way"
        else:
            arguments = {word: given.get(word) for word in _ACTIONS[action]}
            if not all(map(_is_name, arguments.values())):
                problem = "expected names of dags"
        if problem:
            self._answer(uid, False, {"error": problem})
            return True
        self._pending[key] = _PendingSignal(Signal(run, key, str(action), arguments), uid)
        self.repeat()
        return True

    def repeat(self) -> None:
        """Repeat the requests that runs have not answered. Must be called about once per second."""
        for pending in self._pending.values():
            self._store.ask([LoadRun(pending.signal.run)], partial(self._send_to_owner, pending))

    def _send_to_owner(self, pending: _PendingSignal, answers: list[Answer]) -> None:
        record = answers[0]
        if not isinstance(record, RunRecord) or record.state.is_final:
            self.handle_answer(SignalAnswer(pending.signal.key, None, "the run has ended"))
        elif record.owner is not None:
            self._send(record.owner, pending.signal)

    def handle_answer(self, answer: SignalAnswer) -> None:
        """A run has answered."""
        pending = self._pending.pop(answer.key, None)
        if pending is None:
            return
        result = answer.result if isinstance(answer.result, dict) else {}
        payload = {"error": answer.error} if answer.error else result
        refused = bool(answer.error) or ("dag_name" in result and result["dag_name"] is None)
        self._answer(pending.uid, not refused, payload)

    def _answer(self, uid: Any, success: bool, payload: dict[str, Any]) -> None:
        response = PickledObject(
            "lightflow.models.signal.Response", (), {"success": success, "uid": uid, "payload": payload}
        )
        name = _text_of(uid) or ""
        request = [b"SET", PREFIX + name.encode(errors="replace"), write_pickle(response), b"EX", _ANSWER_S]
        self._internal.output.clear()
        self._engine.run(self._internal, [request], self._engine.space.now_ms)
        self._wake()


def _is_name(value: Any) -> bool:
    """Whether this is a name, None, or a list of names."""
    return all(
        each is None or isinstance(each, str) for each in (value if isinstance(value, list | tuple) else [value])
    )


def _text_of(uid: Any) -> str | None:
    """The text of a UUID, in the form of Python. Clients in other languages send a text. None: the value is neither."""
    if isinstance(uid, str):
        return uid
    number = uid.attributes.get("int") if isinstance(uid, PickledObject) else None
    if not isinstance(number, int) or not 0 <= number < 1 << 128:
        return None
    return str(UUID(int=number))
