"""The errors of a store for the errors of pymongo. None of them contains a secret of the URL."""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from bson.errors import BSONError
from pymongo import MongoClient
from pymongo.errors import (
    BulkWriteError,
    ClientBulkWriteException,
    ConnectionFailure,
    OperationFailure,
    PyMongoError,
    WriteConcernError,
)

from meshflow.errors import PeerError, StoreError, StoreRefusal, StoreUnavailable
from meshflow.protocol.outcome_adapter import NO_PRIMARY
from meshflow.store.base import NoPrimary

_UNAUTHORIZED, _LOGIN_FAILED = 13, 18
_TRANSIENT = {6, 7, 50, 64, 89, 91, 100, 112, 134, 187, 189, 262, 9001, 10058, 10107, 11600, 11602, 13435, 13436, 14031}
"""The errors of a server that steps down, shuts down, is too slow, or has too few members or a full disk."""

_TLS_REFUSALS = ("CERTIFICATE_VERIFY_FAILED", "certificate verify failed", "_ALERT_", "WRONG_VERSION_NUMBER")
"""Words of OpenSSL for a handshake that one side has rejected."""

_BULK = (BulkWriteError, ClientBulkWriteException)

_SETTINGS = re.compile(r" \(configured timeouts: [^)]*\)")


@contextmanager
def translated_errors(client: MongoClient[dict[str, Any]], name: str, auth_source: str) -> Iterator[None]:
    """Raise the errors of a store. `name` is its URL without secrets; `auth_source` is the database in which its user
    is looked up, and empty if there is no login."""
    try:
        yield
    except ConnectionFailure as problem:
        raise _connection_error(problem, client, name) from problem
    except PyMongoError as problem:
        raise _request_error(problem, client, name, auth_source) from problem
    except (BSONError, UnicodeError, OverflowError) as problem:
        raise StoreRefusal(f"{name} cannot save these data: {problem}") from problem
    except PeerError as problem:
        raise StoreRefusal(
            f"{name} contains data that cannot be read ({problem}); it was written by a later MeshFlow, or is damaged; "
            "upgrade, or restore it from a backup"
        ) from problem


def _connection_error(problem: ConnectionFailure, client: MongoClient[dict[str, Any]], name: str) -> StoreError:
    text, topology = error_text(problem), client.topology_description
    errors = [str(server.error or "") for server in topology.server_descriptions().values()]
    if not errors and topology.replica_set_name:
        return StoreError(
            f"no server of {name} belongs to the replica set {topology.replica_set_name!r}; check `replicaSet` in "
            "`store.url`"
        )
    if errors and all(any(word in error for word in _TLS_REFUSALS) for error in errors):
        return StoreError(
            f"TLS with {name} has failed: {text}; check `tlsCAFile`, `tlsCertificateKeyFile` and the host in "
            "`store.url`"
        )
    if any(word in text for word in ("connection closed", "Connection reset", "EOF")) and "Timeout:" in text:
        text += (
            "; a server hangs up like this if only one side uses TLS, or if it wants a certificate: check `tls` and "
            "`tlsCertificateKeyFile` in `store.url`"
        )
    return _unavailable(f"{name} cannot be reached: {text}", client)


def _request_error(
    problem: PyMongoError, client: MongoClient[dict[str, Any]], name: str, auth_source: str
) -> StoreError:
    text = error_text(problem)
    code = problem.code if isinstance(problem, OperationFailure) else None
    codes = {code, *(error.get("code") for error in write_errors(problem))}
    if code == _LOGIN_FAILED:
        return StoreError(
            f"{name} refuses the user name or the password, or has no such user in the database {auth_source!r}; check "
            "`store.url` and `store.password_file`; another database is named by `?authSource=` in a URL, and by "
            "`store.auth_source` only beside `store.host`"
        )
    if code == _UNAUTHORIZED and not auth_source:
        return StoreError(f"{name} wants a user with the role readWrite, and the settings name none: {text}")
    if code == _UNAUTHORIZED:
        reason = text.partition(" to execute command")[0]  # The rest is the command, with the data of users.
        return StoreError(f"{name} does not allow this user what a store needs (role readWrite): {reason}")
    if codes & _TRANSIENT or problem.has_error_label("RetryableWriteError") or write_concern_errors(problem):
        return _unavailable(f"{name} cannot do its work now: {text}", client)
    return StoreError(f"{name} refused a request: {text}")


def _unavailable(text: str, client: MongoClient[dict[str, Any]]) -> StoreUnavailable:
    return (
        NoPrimary(f"{text}; {NO_PRIMARY}") if client.topology_description.replica_set_name else StoreUnavailable(text)
    )


def error_text(problem: PyMongoError) -> str:
    """The message of an error, without the settings, the description of the cluster and the raw reply."""
    if isinstance(problem, _BULK):
        errors = write_concern_errors(problem) or write_errors(problem)
        return "; ".join(str(error.get("errmsg")) for error in errors[:3])
    return _SETTINGS.sub("", str(problem).partition(", Topology Description")[0].partition(", full error")[0])


def write_errors(problem: PyMongoError) -> list[dict[str, Any]]:
    """The errors of the single writes of a batch."""
    return list((problem.details or {}).get("writeErrors", [])) if isinstance(problem, _BULK) else []


def write_concern_errors(problem: PyMongoError) -> list[Any]:
    """The reason why writes were applied but not acknowledged in the required way; empty if there is another
    problem."""
    if isinstance(problem, _BULK):
        return list((problem.details or {}).get("writeConcernErrors", []))
    return [problem] if isinstance(problem, WriteConcernError) else []
