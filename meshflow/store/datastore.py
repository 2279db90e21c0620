"""Lightflow's DataStore: documents in MongoDB, without runs around them.

Nothing of MeshFlow needs it; programs that were written against Lightflow do.
"""

import importlib
import logging
import secrets
import time
from collections.abc import Callable
from pathlib import Path
from types import TracebackType
from typing import Any, Self, TypeVar

from meshflow.config.texts import read_text
from meshflow.errors import StoreError, StoreUnavailable, UsageError
from meshflow.ids import RunId
from meshflow.protocol.requests import Answer, CreateDocument, Refused, RemoveDocument, Request
from meshflow.store.mongo import MongoStore

logger = logging.getLogger(__name__)

T = TypeVar("T")

_RECONNECT_S = 300.0
_MAX_PAUSE_S = 10.0
_ID_BYTES = 12

_PORT, _DATABASE = 27017, "lightflow"
"""The defaults of Lightflow."""


class DataStore:
    """The documents in one MongoDB database. As a context manager, it is connected within the block.

    All methods except `connect` and `disconnect` raise StoreUnavailable (Lightflow's DataStoreNotConnected) if MongoDB
    cannot be reached. With `handle_reconnect`, methods that read or write first try again for 300 seconds.
    """

    def __init__(
        self,
        host: str,
        port: int,
        database: str,
        *,
        username: str | None = None,
        password: str | None = None,
        auth_source: str = "admin",
        auth_mechanism: str | None = None,
        connect_timeout: int = 30000,
        auto_connect: bool = False,
        handle_reconnect: bool = True,
        url: str = "",
        password_file: str = "",
        copy: bool = True,
        copy_port: int = 0,
    ) -> None:
        """`connect_timeout` is in milliseconds. Without `username` there is no authentication.

        The arguments can come from the section `store` of a configuration: `DataStore(**config.data_store)`. So empty
        values stand for the defaults, and `url` and `password_file` have the same meaning as there. `copy` and
        `copy_port` are for nodes, and are ignored.

        Raises:
            UsageError: the password file cannot be read.
        """
        self.host = host
        self.port = port
        self.database = database
        self._url = url or host
        if "://" not in self._url and (host or database):
            self._url = f"mongodb://{host or 'localhost'}:{port or _PORT}"
            self.database = database or _DATABASE
        self._options: dict[str, Any] = {"serverSelectionTimeoutMS": connect_timeout} if connect_timeout else {}
        if password_file:
            password = _read_password(password_file)
        if username:
            self._options |= {"username": username, "authSource": auth_source or "admin"}
        if password and (username or url):
            self._options["password"] = password
        if username and auth_mechanism:
            self._options["authMechanism"] = auth_mechanism
        self._handle_reconnect = handle_reconnect
        self._store: MongoStore | None = None
        if auto_connect:
            self.connect()

    def __enter__(self) -> Self:
        if self._store is None:
            self.connect()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.disconnect()

    def connect(self) -> None:
        """Prepare the connection to MongoDB. `is_connected` or the first use shows whether the server answers.

        Raises:
            UsageError: the host or the login is malformed, or the URL does not name a MongoDB server.
        """
        self.disconnect()
        if not self._url.startswith("mongodb"):
            raise UsageError(
                f"a DataStore reads MongoDB, and the configuration names {self._url or 'none'!r}; runs in an embedded "
                "store have their data store at meshflow.Client().run(...).store"
            )
        self._store = MongoStore(self._url, database=self.database or None, keeps_id=False, **self._options)

    def disconnect(self) -> None:
        """Close the connections, if there are any."""
        if self._store is not None:
            self._store.close()
            self._store = None

    @property
    def is_connected(self) -> bool:
        """Whether MongoDB answers now."""
        try:
            return bool(self.server_info)
        except StoreError:
            return False

    @property
    def server_info(self) -> dict[str, Any]:
        """Information from the server about itself."""
        return self._connected().server_info()

    def exists(self, workflow_id: str | None) -> bool:
        """Whether there is a document with this id.

        Raises:
            bson.errors.InvalidId: the id is invalid.
        """
        return workflow_id is not None and self._with_reconnect(lambda store: store.has_document(workflow_id))

    def add(self, payload: dict[str, Any] | None = None) -> str:
        """Create a document with `payload` as its `meta` section. Returns its id, which Lightflow calls the workflow
        id.

        Raises:
            UsageError: `payload` contains a value that MongoDB cannot store natively.
        """
        workflow_id = secrets.token_hex(_ID_BYTES)  # created here, so that a repetition creates no second document
        meta = payload if isinstance(payload, dict) else {}
        if isinstance(answer := self._perform(CreateDocument(RunId(workflow_id), {"meta": meta})), Refused):
            raise UsageError(answer.reason)
        return workflow_id

    def get(self, workflow_id: str) -> Any:
        """The `DataStoreDocument` with this id. Its first use shows whether the document exists."""
        # The module is imported by its name, because it can unpickle. Stores are part of nodes, which must not import
        # such modules.
        documents = importlib.import_module("meshflow.models.datastore")
        return documents.DataStoreDocument(self._perform, workflow_id)

    def remove(self, workflow_id: str) -> bool:
        """Remove a document with its large values. Returns whether there was one."""
        return self._perform(RemoveDocument(RunId(workflow_id))) is True

    # --- parts ---

    def _perform(self, request: Request) -> Answer:
        return self._with_reconnect(lambda store: store.perform([request])[0])

    def _with_reconnect(self, use: Callable[[MongoStore], T]) -> T:
        store = self._connected()
        began_at, pause_s, attempt = self._clock(), 1.0, 0
        while self._handle_reconnect and (elapsed_s := self._clock() - began_at) < _RECONNECT_S:
            try:
                return use(store)
            except StoreUnavailable:
                attempt += 1
                logger.warning("reconnecting to MongoDB, attempt %d (%.0f seconds elapsed)", attempt, elapsed_s)
                self._sleep(pause_s)
                pause_s = min(2 * pause_s, _MAX_PAUSE_S)
        return use(store)

    def _connected(self) -> MongoStore:
        if self._store is None:
            raise StoreUnavailable("this DataStore is not connected; call its connect() first")
        return self._store

    _clock: Callable[[], float] = staticmethod(time.monotonic)
    _sleep: Callable[[float], None] = staticmethod(time.sleep)


def _read_password(path: str) -> str:
    try:
        return read_text(Path(path)).strip()
    except OSError as problem:
        raise UsageError(f"the password file cannot be read: {problem}") from problem
