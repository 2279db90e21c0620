"""The commands by which a replica set is read and changed, and the settings that decide how soon it recovers."""

import math
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, NamedTuple

import pymongo
from pymongo.errors import OperationFailure, PyMongoError

from meshflow.errors import StoreUnavailable
from meshflow.protocol.replicas import Replica, ReplicaState
from meshflow.replication.certificates import Certificates
from meshflow.replication.mongod import OLDEST_VERSION
from meshflow.store.location import Location
from meshflow.store.mongo import MongoStore

_SET_SETTINGS = {
    # With less, a busy host causes needless elections. With the default, an election takes 11 s.
    "electionTimeoutMillis": 2000,
    # After a primary has gone silent, a server waits 30 s for the answer to its last report of progress, and sends none
    # to the new primary. No setting shortens that. Meanwhile each write takes until the next heartbeat.
    "heartbeatIntervalMillis": 100,
    # Each change of the set waits this long for a silent member. The default is longer than a command may take.
    "heartbeatTimeoutSecs": 2,
    "chainingAllowed": False,
    # Otherwise the winner of an election waits for the silent member.
    "catchUpTimeoutMillis": 500,
}

_DRIVER_OPTIONS = {"heartbeatFrequencyMS": 500, "connectTimeoutMS": 2000}
"""With these, a request to a silent primary is given up after 2.5 s."""

_MAX_LAG_S = 5.0
_COMMAND_MS = 5000
_NOT_IN_A_SET, _NOT_INITIALIZED = 93, 94
_PRIMARY, _SECONDARY = 1, 2


class SetView(NamedTuple):
    """A replica set as one server knows it."""

    replicas: list[Replica]
    config: dict[str, Any]
    is_member: bool = True
    """Whether the server finds itself among the addresses."""
    is_too_stale: bool = False
    """Whether it has missed more than the others remember."""
    held_at: object = None
    """The last write that a majority has, if the server has later ones; None: it has none."""
    round_trip_s: float = 0.0
    """The recent average of the heartbeats to the quickest other voter that answers; infinite: none does."""

    @property
    def age(self) -> tuple[int, int]:
        """Larger for later configurations."""
        return self.config["version"], self.config.get("term", 0)


def open_replicated(location: Location, files: Certificates, **options: Any) -> MongoStore:
    """The store in a replica set. It connects with the first batch.

    Raises:
        StoreUnavailable: no address of it is known.
    """
    if not location.addresses:
        raise StoreUnavailable("no host with a replica of the store is known yet")
    options = {"replicaSet": location.replica_set, **_DRIVER_OPTIONS, **files.client_options, **options}
    return MongoStore(f"mongodb://{','.join(location.addresses)}", **options)


class Admin:
    """A connection to one server. All methods raise StoreUnavailable if it does not answer, or refuses."""

    def __init__(self, address: str, files: Certificates) -> None:
        options: dict[str, Any] = {**_DRIVER_OPTIONS, **files.client_options}
        self._client: pymongo.MongoClient[dict[str, Any]] = pymongo.MongoClient(
            address, directConnection=True, serverSelectionTimeoutMS=1000, socketTimeoutMS=2 * _COMMAND_MS, **options
        )
        self._address = address

    def close(self) -> None:
        """Close the connection."""
        self._client.close()

    def view(self) -> SetView | None:
        """The set; None: the server has not heard of it yet."""
        with self._translated_errors():
            try:
                config = self._client.admin.command("replSetGetConfig")["config"]
            except OperationFailure as problem:
                if problem.code == _NOT_INITIALIZED:
                    return None
                raise
            status = self._client.admin.command("replSetGetStatus", allowable_errors=[_NOT_IN_A_SET])
        states = {each["_id"]: each for each in status.get("members", ())}
        replicas = [_replica(member, states) for member in config["members"]]
        times = status.get("optimes", {})
        confirmed = times.get("lastCommittedOpTime")
        held_at = None if confirmed == times.get("appliedOpTime") else confirmed
        voters = [states.get(member["_id"], {}) for member in config["members"] if member["votes"]]
        round_trips_s = [each["pingMs"] / 1000 for each in voters if each.get("health") and "pingMs" in each]
        quickest_s = min(round_trips_s, default=math.inf)
        return SetView(replicas, config, bool(states), bool(status.get("tooStale")), held_at, quickest_s)

    def found(self, name: str, first: Replica) -> None:
        """Make the server the only member of a new set."""
        self._command("replSetInitiate", {"_id": name, "members": [_member(first, 0)], "settings": _SET_SETTINGS})

    def admit_oldest_version(self) -> None:
        """Keep to the features of the oldest server that is used, unless the primary is too new for that."""
        if self._command("buildInfo")["versionArray"][0] == OLDEST_VERSION[0]:
            self._command("setFeatureCompatibilityVersion", "{}.{}".format(*OLDEST_VERSION), confirm=True)

    def change(self, view: SetView, replicas: Sequence[Replica], *, force: bool = False) -> None:
        """Give the set these members. Without `force`, this fails unless the server is primary and `view` current."""
        numbers = {member["tags"]["replica"]: member["_id"] for member in view.config["members"]}
        # A number that was never used, so that nobody takes a newcomer for the member that it replaces.
        new = max(*numbers.values(), view.config["version"]) + 1
        members = [_member(each, numbers.get(each.id, new)) for each in replicas]
        config = {name: value for name, value in view.config.items() if name != "term"}
        config |= {"members": members, "version": config["version"] + 1}
        self._command("replSetReconfig", config, force=force, maxTimeMS=_COMMAND_MS)

    def step_down(self, *, force: bool = False) -> None:
        """Let another member become primary. `force`: also if none has the last writes, which nobody was promised."""
        self._command("replSetStepDown", 10, secondaryCatchUpPeriodSecs=1 if force else 3, force=force)

    def reload_certificates(self) -> None:
        """Use the present files for new connections."""
        self._command("rotateCertificates")

    def _command(self, name: str, value: Any = 1, **arguments: Any) -> dict[str, Any]:
        with self._translated_errors():
            return dict(self._client.admin.command(name, value, **arguments))

    @contextmanager
    def _translated_errors(self) -> Iterator[None]:
        try:
            yield
        except PyMongoError as problem:
            reason = str(problem).partition(", full error")[0].partition(" (configured timeouts")[0]
            raise StoreUnavailable(f"the server at {self._address}: {reason}") from problem


def _member(replica: Replica, number: int) -> dict[str, Any]:
    votes, tags = int(replica.has_vote), {"replica": replica.id, "host": replica.host}
    return {"_id": number, "host": replica.address, "votes": votes, "priority": votes, "tags": tags}


def _replica(member: dict[str, Any], states: dict[int, dict[str, Any]]) -> Replica:
    own = states.get(member["_id"], {})
    if not own.get("health"):
        state = ReplicaState.SILENT
    elif own["state"] == _PRIMARY:
        state = ReplicaState.PRIMARY
    elif own["state"] == _SECONDARY:
        newest = max(each["optimeDate"] for each in states.values() if "optimeDate" in each)
        is_current = (newest - own["optimeDate"]).total_seconds() <= _MAX_LAG_S
        state = ReplicaState.CURRENT if is_current else ReplicaState.BEHIND
    else:
        state = ReplicaState.BEHIND
    return Replica(member["tags"]["replica"], member["host"], member["tags"]["host"], bool(member["votes"]), state)
