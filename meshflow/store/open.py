"""Opens the store that a URL names.

mongodb://…  mongodb+srv://…        MongoDB
sqlite:///path                      the SQLite file at this absolute path
a path, with a slash or `.sqlite`   the SQLite file there
embedded, or nothing                the SQLite file of this host's mesh; see `host_file.py` for hosts that share it
memory:                             nothing is saved; for tests and simulations
"""

import socket
from pathlib import Path

from meshflow.errors import UsageError
from meshflow.event_log import log_problem
from meshflow.store import mongo_url
from meshflow.store.base import Store
from meshflow.store.host_file import own_file, owner_of

_MONGO = ("mongodb://", "mongodb+srv://")
_SQLITE = "sqlite://"
_SUFFIXES = (".sqlite", ".sqlite3", ".db")


def open_store(url: str, embedded: Path | None = None, *, is_alone: bool = False) -> Store:
    """The store for this `url`. `embedded` is the path of this host's embedded store, which is used if `url` is empty.
    SQLite is opened at once. MongoDB is connected with the first batch, which raises StoreUnavailable if there is no
    server. `is_alone`: this process is in a session of its own, which no terminal suspends, so it needs no store
    process.

    Raises:
        UsageError: `url` does not name a store, or is malformed.
        StoreUnavailable, StoreError: the SQLite file cannot be used, or the hosts of a mongodb+srv URL cannot be looked
            up.
    """
    url = url.strip()  # The URL may come from a file, and end with a line end.
    if is_mongo(url):
        from meshflow.store.mongo import MongoStore  # Importing pymongo takes a third of a second.

        return MongoStore(url)
    if url == "memory:":
        from meshflow.store.memory import MemoryStore

        return MemoryStore()
    path = sqlite_path(url, embedded)
    if url in ("", "embedded") and embedded is not None and path != embedded and not path.exists():
        log_problem(
            f"this host begins an empty store, {path}: host {owner_of(embedded)} has its runs in the same folder, and "
            f"two hosts cannot share a file; to use these runs, join a node of that host (--join); if this host had "
            f"another name before, stop its nodes and rename its old file to {path.name}"
        )
    if is_alone:
        from meshflow.store.sqlite import SqliteStore

        return SqliteStore(path)
    from meshflow.store.store_process import StoreProcess

    return StoreProcess(path)


def store_name(url: str, embedded: Path | None = None) -> str:
    """The name of a store for display, made from its URL. It is the same for all nodes that use this store, and
    contains no secrets.

    Raises:
        UsageError: `url` does not name a store.
    """
    url = url.strip()
    if is_mongo(url):
        return mongo_url.store_name(url)
    if url == "memory:":
        return url
    return f"{_SQLITE}{socket.gethostname()}{sqlite_path(url, embedded)}"


def is_mongo(url: str) -> bool:
    """Whether the URL names a MongoDB."""
    return url.startswith(_MONGO)


def sqlite_path(url: str, embedded: Path | None) -> Path:
    """The file that a URL names. Raises as `store_name`."""
    if url in ("", "embedded"):
        if embedded is None:
            raise UsageError("the path of this host's embedded store is unknown; set it as `store.url`")
        return own_file(embedded)
    if url.startswith(_SQLITE + "/"):
        return Path(url.removeprefix(_SQLITE))
    scheme, colon, _ = url.partition("/")[0].partition(":")  # The rest may contain a password.
    if (not colon and ("/" in url or url.endswith(_SUFFIXES))) or Path(url).is_file():
        return Path(url).expanduser().absolute()
    raise UsageError(
        f"unknown kind of store {scheme!r}; expected 'embedded', 'sqlite:///absolute/path', the path of a file, "
        "or 'mongodb://host:port/database'"
    )
