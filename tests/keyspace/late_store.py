"""A store that answers when the test says so."""

from collections import deque
from collections.abc import Sequence
from typing import cast

from meshflow.ids import RunId
from meshflow.keyspace.client import Client
from meshflow.keyspace.engine import Engine
from meshflow.protocol.records import RunRecord
from meshflow.protocol.requests import Answer, LoadRun, Request
from meshflow.store.store_thread import Refuse, Reply, StoreThread
from tests.keyspace.oracle import parsed


class LateStore:
    """Has some runs; `as_storage` is what the code under test is given."""

    def __init__(self, *runs: RunRecord) -> None:
        self.runs: dict[RunId, RunRecord] = {record.run: record for record in runs}
        self.asked: deque[tuple[RunId, Reply, Refuse | None]] = deque()

    def ask(self, requests: Sequence[Request], reply: Reply, refuse: Refuse | None = None) -> None:
        """As `Storage.ask`, for single runs."""
        (request,) = requests
        assert isinstance(request, LoadRun)
        self.asked.append((request.run, reply, refuse))

    @property
    def as_storage(self) -> StoreThread:
        return cast(StoreThread, self)

    def answer(self) -> None:
        """All that was asked so far, and what is asked because of that."""
        while self.asked:
            run, reply, _ = self.asked.popleft()
            answers: list[Answer] = [self.runs.get(run)]
            reply(answers)

    def fail(self, problem: str) -> None:
        """Refuse those that want to know."""
        for _, _, refuse in [self.asked.popleft() for _ in range(len(self.asked))]:
            assert refuse is not None
            refuse(problem)


def say(engine: Engine, client: Client, *requests: str | Sequence[bytes]) -> list[object]:
    """Gives what the client has got since the last time."""
    parts = [each.encode().split() if isinstance(each, str) else list(each) for each in requests]
    engine.run(client, parts, 0)
    replies = [parsed(each) for each in client.output]
    client.output.clear()
    return replies
