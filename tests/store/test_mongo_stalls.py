"""A MongoDB server that is silent for longer than a heartbeat may take, as on a loaded host."""

import socket
import threading
from contextlib import closing

import pytest

from meshflow.ids import RunId
from meshflow.protocol.requests import GetBlob, PutBlob
from meshflow.store.mongo import MongoStore
from tests.patience import PATIENCE_S
from tests.store.mongod_standin import MongodStandIn
from tests.store.standin_documents import Document

RUN = RunId("0123456789abcdef01234567")


class StallingServer(MongodStandIn):
    """At the first command for blobs, it falls silent until the driver has given up, and connects again."""

    def __init__(self) -> None:
        super().__init__()
        self.has_stalled = False
        self._reconnected = threading.Semaphore(0)

    def _serve(self, connection: socket.socket) -> None:
        if self.has_stalled:
            self._reconnected.release()
        super()._serve(connection)

    def _answer(self, command: Document) -> Document | None:
        with self._lock:
            if not self.has_stalled and command.get("update") == "blobs":
                self.has_stalled = True
                for _ in range(4):
                    assert self._reconnected.acquire(timeout=PATIENCE_S)
        return super()._answer(command)


@pytest.mark.slow
def test_a_batch_outlasts_a_stall_of_the_only_server() -> None:
    server = StallingServer()
    server.start()
    try:
        with closing(MongoStore(f"mongodb://{server.address}/stall?connectTimeoutMS=300&retryWrites=false")) as store:
            assert store.perform([PutBlob(RUN, "key", b"value"), GetBlob(RUN, "key")]) == [True, b"value"]
    finally:
        server.stop()
    assert server.has_stalled
