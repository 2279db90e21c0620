"""Runs as keys, for Redis clients: `meshflow:run:<id>` is a hash with the state of a workflow run.

These keys are not stored. When a client asks for one, the run is read from the store, and the command is executed on
this data.
"""

from collections.abc import Callable

from meshflow.ids import RunId
from meshflow.keyspace.client import Client
from meshflow.keyspace.engine import Engine
from meshflow.keyspace.replies import CommandError, Reply, Wait
from meshflow.keyspace.resp import write
from meshflow.keyspace.table import Command
from meshflow.protocol.records import RunRecord
from meshflow.protocol.requests import Answer, LoadRun
from meshflow.store.store_thread import StoreThread

PREFIX = b"meshflow:run:"


class RunKeys:
    """Answers requests for the keys of runs."""

    def __init__(self, engine: Engine, store: StoreThread, wake: Callable[[], None]) -> None:
        self._engine = engine
        self._store = store
        self._wake = wake

    def route(self, client: Client, command: Command, request: list[bytes]) -> Wait | CommandError:
        """Answer a request; see `EngineHost.route_reserved`."""
        if "write" in command.flags:
            return CommandError("READONLY the keys 'meshflow:run:...' show runs; they cannot be written")
        if len(command.keys(request)) > 1:
            return CommandError("ERR the keys 'meshflow:run:...' can be read one at a time only")
        run = RunId(request[1].removeprefix(PREFIX).decode(errors="replace"))
        wait = Wait([], 0, None)

        def on_answers(answers: list[Answer]) -> None:
            (record,) = answers
            if client.waiting is wait:
                self._reply(client, _answer(command, request, record if isinstance(record, RunRecord) else None))

        def on_failure(problem: Exception) -> None:
            if client.waiting is wait:
                self._reply(client, CommandError(f"TRYAGAIN the store does not answer: {problem}"))

        self._store.ask([LoadRun(run)], on_answers, on_failure)
        return wait

    def _reply(self, client: Client, reply: Reply) -> None:
        self._engine.release(client, write(reply, client.protocol))
        self._wake()


def _answer(command: Command, request: list[bytes], record: RunRecord | None) -> Reply:
    engine = Engine()
    reader = engine.connect()
    if record is not None:
        reader.database.values[request[1]] = _fields(record)
    reply = engine.call(reader, command, request)
    return reply.otherwise if isinstance(reply, Wait) else reply


def _fields(record: RunRecord) -> dict[bytes, bytes]:
    """The fields of a run. Times are Unix times in seconds. Times in the future are missing."""
    fields = {
        "id": record.run,
        "workflow": record.workflow,
        "name": record.name,
        "queue": record.queue,
        "state": record.state.value,
        "reason": record.reason,
        "created_at": record.created_at,
        "started_at": record.started_at,
        "ended_at": record.ended_at,
        "total": record.total,
        "done": record.done,
        "owner": record.owner,
    }
    return {name.encode(): str(value).encode() for name, value in fields.items() if value is not None}
