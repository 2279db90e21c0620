"""The embedded store as a history, which a user may remove during a run in order to make room."""

from meshflow.errors import StoreUnavailable
from meshflow.protocol.requests import READS, Answer
from meshflow.store.base import Asks
from meshflow.store.sqlite import SqliteStore


class HistoryFile(SqliteStore):
    """After its file was removed or replaced, it refuses writes, but still reads through its open descriptors. So
    `OverflowStore` can copy the runs."""

    def perform_asks(self, asks: Asks) -> list[list[Answer]]:
        """See `SqliteStore.perform_asks`."""
        if self._session is None or self._is_in_place():
            return super().perform_asks(asks)
        if not all(isinstance(request, READS) for first, then in asks for request in (*first, *then)):
            raise StoreUnavailable(f"the store {self._path} was removed")
        try:
            return self._session.read(asks)
        except Exception as problem:
            self.close()
            self._raise_as_store_error(problem)
            raise

    def _is_in_place(self) -> bool:
        try:
            return self._path.stat().st_ino == self._inode
        except OSError:
            return False
