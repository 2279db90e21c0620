"""Requests of Lightflow's clients to runs: pushed as pickles, told to owners, answered at a key."""

import pickle
import sys
import uuid
from types import ModuleType
from typing import Any

import pytest

from meshflow.ids import NodeId, RunId
from meshflow.keyspace.engine import Engine
from meshflow.keyspace.plain_pickles import PickledObject, read
from meshflow.keyspace.plain_pickles import write as write_pickle
from meshflow.keyspace.run_requests import RunRequests
from meshflow.protocol.messages import Signal, SignalAnswer
from meshflow.protocol.records import RunRecord, State
from meshflow.protocol.wire import encode_message
from tests.keyspace.late_store import LateStore, say

RUN, OWNER = RunId("5f" * 12), NodeId("owner")
LIST = b"lightflow:" + RUN.encode()
UID = uuid.UUID(int=0xABC)


def record(state: State = State.RUNNING, owner: NodeId | None = OWNER) -> RunRecord:
    return RunRecord(RUN, "fit", "fit", "default", state=state, owner=owner)


def request(action: Any, payload: Any = None, uid: Any = None) -> bytes:
    """As Lightflow's client pickles it."""
    uid = PickledObject("uuid.UUID", (), {"int": UID.int}) if uid is None else uid
    attributes = {"action": action, "payload": {} if payload is None else payload, "uid": uid}
    return write_pickle(PickledObject("lightflow.models.signal.Request", (), attributes))


class Place:
    """A keeper, one client of it, and what the owners of runs are told."""

    def __init__(self, *runs: RunRecord) -> None:
        self.store = LateStore(*runs)
        self.engine = Engine()
        self.sent: list[tuple[NodeId, Signal]] = []
        self.requests = RunRequests(
            self.engine, self.store.as_storage, lambda *sent: self.sent.append(sent), lambda: None
        )
        self.engine.host.route_reserved = self.requests.route
        self.client = self.engine.connect()

    def push(self, data: bytes) -> object:
        assert say(self.engine, self.client, [b"RPUSH", LIST, data]) == []
        self.store.answer()
        (reply,) = say(self.engine, self.client)
        return reply

    def answer(self, uid: object = UID) -> PickledObject | None:
        """What the client finds."""
        data = self.engine.space.databases[0].string(f"lightflow:{uid}".encode())
        found = None if data is None else read(data)
        assert found is None or isinstance(found, PickledObject)
        return found

    @property
    def pushed(self) -> object:
        (found,) = say(self.engine, self.engine.connect(), [b"LLEN", LIST])
        return found


def test_lightflow_request_is_sent_to_owner_and_response_is_stored_at_key(monkeypatch: pytest.MonkeyPatch) -> None:
    place = Place(record())
    assert place.push(request("start_dag", {"name": "sub", "data": None})) == 1
    ((owner, signal),) = place.sent
    assert (owner, signal.run, signal.action, signal.arguments) == (OWNER, RUN, "start_dag", {"name": "sub"})
    assert (place.answer(), place.pushed, place.requests.is_waiting) == (None, 0, True)

    place.requests.handle_answer(SignalAnswer(signal.key, {"dag_name": "sub:1"}))

    module = ModuleType("lightflow.models.signal")
    response = type("Response", (), {"__module__": module.__name__})
    monkeypatch.setattr(module, "Response", response, raising=False)
    for name in ("lightflow", "lightflow.models", module.__name__):
        monkeypatch.setitem(sys.modules, name, module)
    loaded = pickle.loads(place.engine.space.databases[0].string(f"lightflow:{UID}".encode()) or b"")
    assert (type(loaded), vars(loaded)) == (response, {"success": True, "uid": UID, "payload": {"dag_name": "sub:1"}})
    assert not place.requests.is_waiting


def test_response_key_expires_after_an_hour() -> None:
    place = Place(record())
    place.push(request("stop_workflow"))
    place.requests.handle_answer(SignalAnswer(place.sent[0][1].key, {}))
    assert say(place.engine, place.client, f"TTL lightflow:{UID}") == [3600]


def test_a_request_for_several_dags_names_all_of_them() -> None:
    place = Place(record())
    assert place.push(pickle.dumps(_lightflow_request("join_dags", {"names": ["a:1", "b:1"]}))) == 1
    assert [signal.arguments for _, signal in place.sent] == [{"names": ["a:1", "b:1"]}]


class Request:
    """Pickled as what its name says."""


def _lightflow_request(action: str, payload: dict[str, Any]) -> Request:
    made = Request()
    vars(made).update(action=action, payload=payload, uid=UID)
    return made


def test_request_is_resent_with_same_key_until_answered() -> None:
    place = Place(record(owner=None))
    place.push(request("stop_workflow"))
    assert place.sent == []

    for owner in ("first", "second"):
        place.store.runs[RUN] = record(owner=NodeId(owner))
        place.requests.repeat()
        place.store.answer()

    (first, signal), (second, again) = place.sent
    assert (first, second, signal) == ("first", "second", again)
    for _ in range(2):
        place.requests.handle_answer(SignalAnswer(signal.key, {}))
    place.requests.repeat()
    assert not place.store.asked


@pytest.mark.parametrize(
    ("result", "error", "expected"),
    [
        ({"dag_name": None}, "", (False, {"dag_name": None})),
        ({"is_stopped": False}, "", (True, {"is_stopped": False})),
        (None, "no such dag", (False, {"error": "no such dag"})),
    ],
)
def test_rejected_request_gets_unsuccessful_response(result: object, error: str, expected: tuple[bool, object]) -> None:
    place = Place(record())
    place.push(request("start_dag", {"name": "x"}))
    place.requests.handle_answer(SignalAnswer(place.sent[0][1].key, result, error))
    answer = place.answer()
    assert answer is not None
    assert (answer.attributes["success"], answer.attributes["payload"]) == expected


def test_request_to_ended_run_gets_error_response() -> None:
    place = Place(record(State.COMPLETED))
    assert place.push(request("stop_workflow")) == 1
    answer = place.answer()
    assert answer is not None
    assert answer.attributes["payload"] == {"error": "the run has ended"}
    assert (place.sent, place.requests.is_waiting) == ([], False)


@pytest.mark.parametrize(
    ("action", "payload"), [("dance", {}), ("start_dag", {"name": "a", "data": 1}), ("stop_dag", "x"), (None, {})]
)
def test_invalid_request_is_rejected_without_contacting_owner(action: Any, payload: Any) -> None:
    place = Place(record())
    assert place.push(request(action, payload)) == 1
    answer = place.answer()
    assert answer is not None
    assert not answer.attributes["success"]
    assert place.sent == []


@pytest.mark.parametrize(
    "data",
    [
        request(["stop_workflow"]),
        request({}),
        request("stop_workflow", uid=PickledObject("uuid.UUID", (), {})),
        request("stop_workflow", uid=PickledObject("uuid.UUID", (), {"int": "x"})),
        request("stop_workflow", uid=PickledObject("uuid.UUID", (), {"int": -1})),
        request("dance", uid=[1]),
        request("dance", uid="\udcff"),
        request("start_dag", {"name": PickledObject("os.system", (), {})}),
        request("start_dag", {"name": "\udcff"}),
        request("join_dags", {"names": (1 << 70, ())}),
    ],
)
def test_request_with_malformed_payload_is_answered_safely(data: bytes) -> None:
    place = Place(record())
    assert place.push(data) == 1
    for _, signal in place.sent:
        encode_message(signal)  # The owner can be told it.
        place.requests.handle_answer(SignalAnswer(signal.key, {}))
    assert not place.requests.is_waiting


@pytest.mark.parametrize(
    "data", [b"x", pickle.dumps("x"), pickle.dumps({"action": "stop_workflow"}), pickle.dumps(len)]
)
def test_non_request_data_is_pushed_as_ordinary_list_element(data: bytes) -> None:
    place = Place(record())
    assert place.push(data) == 1
    assert say(place.engine, place.client, [b"LPOP", LIST])
    assert place.sent == []


def test_requests_for_unknown_runs_are_pushed_to_list() -> None:
    """Of Lightflow itself, for example: it may use the same keys."""
    place = Place()
    assert [place.push(request("stop_workflow")) for _ in range(2)] == [1, 2]
    assert (place.pushed, place.sent) == (2, [])


def test_push_returns_tryagain_and_pushes_nothing_when_store_is_unavailable() -> None:
    place = Place(record())
    say(place.engine, place.client, [b"RPUSH", LIST, request("stop_workflow")])
    place.store.fail("no route")
    (refusal,) = say(place.engine, place.client)
    assert str(refusal).startswith("TRYAGAIN")
    assert (place.pushed, place.requests.is_waiting) == (0, False)


def test_released_client_gets_one_reply_and_run_gets_one_request() -> None:
    """All that wait are released when keys move to other keepers."""
    place = Place(record())
    say(place.engine, place.client, [b"RPUSH", LIST, request("stop_workflow")], "BLPOP a 0")
    place.engine.release(place.client)
    place.store.answer()
    assert say(place.engine, place.client) == [1]
    assert len({signal.key for _, signal in place.sent}) == 1
