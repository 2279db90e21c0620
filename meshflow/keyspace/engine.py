"""Executes the requests of all clients, one after the other: commands, transactions, and commands that wait.

The owner of the sockets passes requests to `run`, sends the `output` of this client and of the clients in
`with_output`, and calls `wake` at `wakes_at_ms`. `log` contains all requests that have changed keys. If another engine
executes them in the same order, it has the same keys.

Invariants:
1. A waiting command delays only the later requests of the same client.
2. Clients that wait for a key are served in the order of their arrival, after the command or transaction that has
   written the key.
3. The changes of a transaction or script follow each other in the log, without anything in between.
"""

import heapq
import threading
from collections import Counter, deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from itertools import count
from typing import NamedTuple

from meshflow.keyspace import commands as _commands  # noqa: F401  # Each module there registers its own.
from meshflow.keyspace.access import TRUSTED, User
from meshflow.keyspace.channels import Channels
from meshflow.keyspace.client import Client
from meshflow.keyspace.database import Database, Keyspace
from meshflow.keyspace.engine_host import EngineHost
from meshflow.keyspace.lua import Scripts
from meshflow.keyspace.pause import Pause, Paused
from meshflow.keyspace.replies import OK, CommandError, Reply, Several, Wait
from meshflow.keyspace.resp import write
from meshflow.keyspace.settings import Settings
from meshflow.keyspace.table import COMMANDS, PLAIN, Command, find_command
from meshflow.keyspace.undo import Undo
from meshflow.keyspace.upkeep import evict
from meshflow.keyspace.users import Refused, Users
from meshflow.protocol.keyspace_messages import Change

_NOT_ALL_KEYS = "access at least one of the keys mentioned in the command arguments"

_ESCAPES = {ord(char): f"\\{name}" for char, name in zip('\\"\n\r\t\a\b', '\\"nrtab', strict=True)}

_PARTS, _PART_BYTES = 32, 128

_WHILE_SUBSCRIBED = "(P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET"
"""The commands that a client of protocol 2 may send while it listens to channels. With others, it could not distinguish
replies from messages."""

_SUBSCRIBER_COMMANDS = {"subscribe", "psubscribe", "ssubscribe", "unsubscribe", "punsubscribe", "sunsubscribe"} | {
    "ping",
    "quit",
    "reset",
}

_UNRESTRICTED = {"auth", "hello", "quit", "reset"}
"""The commands that need no permissions."""

_NOT_MONITORED = {b"auth", b"hello", b"monitor"}
"""The commands that MONITOR does not show."""

_SCRIPT_TICK_NS = 50_000_000
"""The interval between two calls of `EngineHost.on_script_tick`."""

_LONG_US, _YIELD_MS = 500_000, 100
"""If a request has taken longer than the first value, further requests of its client wait for the second one, so that
other clients have their turn."""

_QUICK_US = 1000
"""If the slow log wants requests that take less than this, the time of each request is measured."""

_NOT_QUEUED = {"exec", "discard", "multi", "watch", "quit", "reset"}
"""The commands that run at once, even in a transaction."""

_RUNS = b"meshflow:run:"
RESERVED_PREFIXES = (_RUNS, b"lightflow:")
"""The prefixes of keys with a possible meaning for the mesh."""


class Engine:
    """One keyspace and its clients.

    Args:
        settings: the settings that CONFIG reads and changes. Engines of one process may share them.
        now_ms: Unix time.
        host: the surrounding process; None: there is none.
    """

    def __init__(self, settings: Settings | None = None, now_ms: int = 0, host: EngineHost | None = None) -> None:
        self.settings = settings or Settings()
        self.host = host or EngineHost()
        self.started_ms = now_ms
        self.statistics = Counter[str]()
        self.space = Keyspace()
        self.space.now_ms = now_ms
        self.users = Users(self.settings.password)
        self.clients: dict[int, Client] = {}
        self.with_output: dict[Client, None] = {}
        """The clients with output that does not answer their current request."""
        self.monitors: dict[Client, None] = {}
        """The clients that have sent MONITOR."""
        self.pause: Pause | None = None
        self.slow = SlowLog()
        self.channels = Channels(self.with_output)
        self.log: list[Change] = []
        self.keeps_log = True
        """Whether changes are written to the log."""
        self.is_direct = True
        """Whether all keys are here. If so, `EngineHost.route` is not called."""
        self.undelivered: dict[Client, list[tuple[int, list[bytes]]]] = {}
        """The requests that would put back the values that were removed for clients, with the number of the database.
        The code that sends the answers empties this."""
        self._scripts: Scripts | None = None
        self._script_began_ns = self._script_tick_ns = 0
        self.script_client: Client | None = None
        """The client whose script is running."""
        self.script_count = 0
        """The number of scripts that have started."""
        self.guard = threading.Lock()
        """Held while a script calls a command, and when it ends; `keeper.py` explains the reason."""
        self.refusal = ""
        """The reason why no keys can be reached from here now; empty: they can."""
        self.copy_count = 0
        """The number of copies that receive each change before it is answered."""
        self.space.scripts = self.get_scripts
        self._last_number = 0
        self._waiting = WaitingClients()
        self._serving = False

    def connect(self, is_connected: Callable[[], bool] = lambda: True, user: User | None = TRUSTED) -> Client:
        """Add a new client. `is_connected` returns whether the client can still receive data."""
        self._last_number += 1
        client = self.clients[self._last_number] = Client(self, self._last_number, self.space.databases[0], user)
        client.is_connected = is_connected
        return client

    def disconnect(self, client: Client) -> None:
        """Remove a client. It gets no more values, and loses its watches, subscriptions and waiting requests."""
        client.is_connected = lambda: False
        self._waiting.drop(client)
        client.watch.clear()
        self.channels.unsubscribe_all(client)
        self.monitors.pop(client, None)
        self.clients.pop(client.number, None)
        self.with_output.pop(client, None)

    def run(self, client: Client, requests: Sequence[list[bytes]], now_ms: int) -> None:
        """Run the requests of `client`. The answers are in its `output`."""
        space, output = self.space, client.output
        space.now_ms = now_ms
        is_plain_here = self.is_direct and space.meter is None and not self.monitors and self.pause is None
        self.statistics["total_commands_processed"] += len(requests)
        if requests:
            client.last_request, client.active_at_ms = requests[-1], now_ms
        slow_us = self.settings.slow_us
        is_free = is_plain_here and not client.guarded and client.waiting is None
        if len(requests) > 1 and is_free and not 0 <= slow_us < _QUICK_US and _serve_get_pipeline(client, requests):
            return
        clock_ns, waiting = self.host.clock_ns, self._waiting
        began_ns = clock_ns()
        slow_ns = slow_us * 1000 if 0 <= slow_us < _LONG_US else _LONG_US * 1000
        for request in requests:
            command = PLAIN.get(request[0])
            if (
                command is not None
                and is_plain_here
                and not client.guarded
                and client.waiting is None
                and command.min_words <= len(request) <= command.max_words
                and not request[1].startswith(RESERVED_PREFIXES)
            ):
                # Most requests are of this kind. The following lines do the same for them as `_answer` does for all
                # requests.
                before = space.changes
                space.seed += 1
                try:
                    reply = command.run(client.database, *request[1:])
                except CommandError as error:
                    reply = error
                assert not isinstance(reply, Wait)
                if command.undo is not None:
                    self._record_undo(client, command.undo, request, reply)
                output.append(b"+OK\r\n" if reply is OK else write(reply, client.protocol))
                if space.changes != before and self.keeps_log:
                    self.log.append(Change(now_ms, space.seed, client.database.index, request))
            elif client.waiting is not None:
                client.backlog.append(request)
                continue
            else:
                if self.monitors and request[0].lower() not in _NOT_MONITORED:
                    self.notify_monitors(f"{client.database.index} {client.address}", request)
                reply = self._answer(client, request)
                if isinstance(reply, Wait):
                    client.backlog.append(reply.request or request)
                    self._waiting.add(client, reply, now_ms)
                else:
                    output.append(write(reply, client.protocol))
            if waiting.ready and not self._serving:
                self._serve_waiting()
            ended_ns = clock_ns()
            if ended_ns - began_ns > slow_ns:
                self._note_slow(client, request, ended_ns - began_ns, has_more=request is not requests[-1])
            began_ns = ended_ns

    def _note_slow(self, client: Client, request: list[bytes], took_ns: int, *, has_more: bool) -> None:
        if 0 <= self.settings.slow_us * 1000 < took_ns:
            most = self.settings.slow_count
            self.slow.note(self.space.now_ms, took_ns // 1000, request, client.address, client.name, most=most)
        if has_more and took_ns > _LONG_US * 1000 and client.waiting is None:
            pause_s = took_ns / 1e9 + _YIELD_MS / 1000  # `now_ms` is the time of the start.
            self._waiting.add(client, Paused([], pause_s, None), self.space.now_ms)

    def notify_monitors(self, place: str, request: list[bytes]) -> None:
        """Show a request to the clients that have sent MONITOR. `place` is the number of the database and the address
        of the client."""
        line = f"+{format_monitor_line(self.space.now_ms, place, request)}\r\n".encode()
        for monitor in self.monitors:
            monitor.output.append(line)
            self.with_output[monitor] = None

    def wake(self, now_ms: int) -> None:
        """Answer the clients whose waiting time is over."""
        self.space.now_ms = now_ms
        for client in self._waiting.overdue(now_ms):
            assert client.waiting is not None
            if isinstance(client.waiting, Paused):
                self.release(client)
            else:
                self.release(client, write(client.waiting.otherwise, client.protocol))
        if self.pause is not None and now_ms >= self.pause.until_ms:
            self.pause = None

    def end_pause(self) -> None:
        """End the pause of all clients."""
        self.pause = None
        for client in [each for each in self.clients.values() if isinstance(each.waiting, Paused)]:
            self.release(client)

    @property
    def wakes_at_ms(self) -> float:
        """The time at which `wake` must be called; infinite if there is none."""
        return self._waiting.next_at_ms()

    def release(self, client: Client, *answers: bytes) -> None:
        """Give a waiting client its answers, one per request, and run its further requests."""
        self._waiting.drop(client)
        if not client.muted:
            client.output += answers
        elif answers and client.muted == "skip":
            client.muted = ""
            client.guard()
        self.with_output[client] = None
        backlog = list(client.backlog)[len(answers) :]
        client.backlog.clear()
        self.run(client, backlog, self.space.now_ms)

    def get_scripts(self) -> Scripts:
        """The object that runs scripts. It is created for the first script, because this takes time and memory.

        Raises:
            CommandError: the package for it is missing.
        """
        if self._scripts is None:
            self._scripts = Scripts(self._call_from_script, self._check_script)
        return self._scripts

    def _call_from_script(self, request: list[bytes]) -> Reply:
        with self.guard:
            return call_from_script(self.script_client, request)

    def _check_script(self, is_new: bool) -> bool:
        """Whether the running script must be stopped, because it has taken too long."""
        now_ns = self.host.clock_ns()
        if is_new:
            self._script_began_ns = self._script_tick_ns = now_ns
        elif now_ns - self._script_tick_ns > _SCRIPT_TICK_NS:
            self._script_tick_ns = now_ns
            with self.guard:
                self.host.on_script_tick((now_ns - self._script_began_ns) / 1e9)
        return now_ns - self._script_began_ns > self.settings.script_s * 1e9

    def replay(self, change: Change) -> None:
        """Apply a change of another engine."""
        self.space.now_ms, self.space.seed = change.now_ms, change.seed
        command = COMMANDS.get(change.request[0]) or find_command(change.request)
        assert isinstance(command, Command)
        with suppress(CommandError):  # The other engine refused it, too, after it had changed something.
            command.run(self.space.databases[change.database], *change.request[command.words :])

    def call(self, client: Client, command: Command, request: list[bytes]) -> Reply | Wait:
        """Run a command of a client that is not waiting. The command may arrive alone, in a transaction or from a
        script.

        A refusal is returned, not raised.
        """
        if not command.min_words <= len(request) <= command.max_words:
            return CommandError(f"ERR wrong number of arguments for '{command.name}' command")
        space = self.space
        if space.meter is not None and "denyoom" in command.flags and not evict(self, space.meter):
            return CommandError("OOM command not allowed when used memory > 'maxmemory'.")
        before = space.changes
        space.seed += 1
        reply: Reply | Wait
        try:
            reply = command.run(client.database if command.on_keys else client, *request[command.words :])
        except CommandError as error:
            reply = error
        if command.on_keys and space.changes != before and self.keeps_log:
            self.log.append(Change(space.now_ms, space.seed, client.database.index, request))
        return reply

    def _answer(self, client: Client, request: list[bytes]) -> Reply | Wait:
        command = COMMANDS.get(request[0]) or find_command(request)
        if self.pause is not None and isinstance(command, Command):
            queued = client.queued if command.name == "exec" else None
            if self.pause.holds([command, *(each for each, _ in queued or ())], self.space.now_ms):
                return Paused([], max(self.pause.until_ms - self.space.now_ms, 1) / 1000, None)
        if client.guarded:
            return self._answer_guarded(client, command, request)
        if isinstance(command, CommandError):
            return command
        return self._perform(client, command, request)

    def _perform(self, client: Client, command: Command, request: list[bytes]) -> Reply | Wait:
        if len(request) > 1 and request[1].startswith(RESERVED_PREFIXES):
            routed = self.host.route_reserved(client, command, request)
            if routed is not None:
                return routed
        if not self.is_direct and (routed := self.host.route(client, command, request)) is not None:
            return routed
        reply = self.call(client, command, request)
        if command.undo is not None:
            self._record_undo(client, command.undo, request, reply)
        return reply

    def _record_undo(self, client: Client, undo: Undo, request: list[bytes], reply: Reply | Wait) -> None:
        """Note how to put back what a request has removed for a client."""
        if type(reply) is bytes or (isinstance(reply, list) and reply):
            self.undelivered.setdefault(client, []).append((client.database.index, undo(request, reply)))
            client.has_undelivered = True

    def _answer_guarded(self, client: Client, command: Command | CommandError, request: list[bytes]) -> Reply | Wait:
        """Run a request of a client that has not logged in, is in a transaction, listens to channels, or wants no
        replies."""
        if client.muted:
            return self._answer_muted(client, command, request)
        name = "" if isinstance(command, CommandError) else command.name
        if client.user is None:
            if name not in _UNRESTRICTED:
                return CommandError("NOAUTH Authentication required.")
        elif isinstance(command, Command) and name not in _UNRESTRICTED and not client.user.is_unrestricted:
            refusal = client.user.refusal(command, request)
            if refusal is not None:
                client.refused = client.queued is not None
                context = "multi" if client.refused else "toplevel"
                return self.users.refuse(
                    Refused(client.user.name, refusal, context, client.describe(), self.space.now_ms)
                )
        if client.queued is not None and name not in _NOT_QUEUED:
            fits = isinstance(command, Command) and command.min_words <= len(request) <= command.max_words
            if not fits:
                client.refused = True
            elif request[1:] and request[1].startswith(_RUNS):
                client.refused = True
                return CommandError("ERR the keys 'meshflow:run:...' cannot be used in transactions")
            elif isinstance(command, Command):
                client.queued.append((command, request))
                return "QUEUED"
        if isinstance(command, CommandError):
            return command
        if client.protocol == 2 and (client.channels or client.patterns) and name not in _SUBSCRIBER_COMMANDS:
            return CommandError(f"ERR Can't execute '{name}': only {_WHILE_SUBSCRIBED} are allowed in this context")
        return self._perform(client, command, request)

    def _answer_muted(self, client: Client, command: Command | CommandError, request: list[bytes]) -> Reply | Wait:
        muted, client.muted = client.muted, ""
        client.guard()
        reply = self._answer(client, request)
        sets_muting = isinstance(command, Command) and command.name == "client|reply"
        stays_off = muted == "off" and not client.muted and not sets_muting
        if isinstance(reply, Wait) or stays_off:
            client.muted = muted
            client.guard()
        return reply if isinstance(reply, Wait) or sets_muting else Several()

    def _serve_waiting(self) -> None:
        """Repeat the requests that wait for changed keys, until no further keys change."""
        self._serving = True
        while self._waiting.ready:
            key = next(iter(self._waiting.ready))
            del self._waiting.ready[key]
            for client in self._waiting.of(*key):
                if not client.is_connected():
                    self._waiting.drop(client)
                    continue
                reply = self._answer(client, client.backlog[0])
                if not isinstance(reply, Wait):
                    self.release(client, write(reply, client.protocol))
        self._serving = False


def _serve_get_pipeline(client: Client, requests: Sequence[list[bytes]]) -> bool:
    """Answer a pipeline that only reads strings, in a fifth of the usual time. False: it does something else, and
    nothing was done."""
    word, database = requests[0][0], client.database
    if word not in (b"GET", b"get"):
        return False
    keys = [request[1] for request in requests if len(request) == 2 and request[0] == word]
    joined = b"".join(keys)
    if len(keys) < len(requests) or RESERVED_PREFIXES[0] in joined or RESERVED_PREFIXES[1] in joined:
        return False
    try:
        values = list(map(database.string, keys))
    except CommandError:
        return False
    nothing = write(None, client.protocol)
    client.output += [nothing if value is None else b"$%d\r\n%b\r\n" % (len(value), value) for value in values]
    return True


def call_from_script(client: Client | None, request: list[bytes]) -> Reply:
    """Run a command of the script that runs for `client`. A refusal is returned, not raised."""
    assert client is not None, "a script calls only while it runs"
    found = find_command(request)
    if isinstance(found, CommandError):
        return CommandError("ERR Unknown Redis command called from script")
    if not found.min_words <= len(request) <= found.max_words:
        return CommandError("ERR Wrong number of args calling Redis command from script")
    if "noscript" in found.flags or "blocking" in found.flags:
        return CommandError("ERR This Redis command is not allowed from script")
    if client.only_reads and "write" in found.flags:
        return CommandError("ERR Write commands are not allowed from read-only scripts.")
    refusal = None if client.user is None or client.user.is_unrestricted else client.user.refusal(found, request)
    if refusal is not None and client.user is not None:
        now_ms = client.engine.space.now_ms
        client.engine.users.note(Refused(client.user.name, refusal, "lua", client.describe(), now_ms))
        what = "run this command or subcommand" if refusal.reason == "command" else _NOT_ALL_KEYS
        return CommandError(f"ERR The user executing the script can't {what}")
    if client.engine.monitors:
        client.engine.notify_monitors(f"{client.database.index} lua", request)
    reply = client.engine.call(client, found, request)
    return reply.otherwise if isinstance(reply, Wait) else reply


def format_monitor_line(now_ms: int, place: str, request: list[bytes]) -> str:
    """A request in the form of MONITOR. `place` is the number of the database and the address of the client."""
    seconds, milliseconds = divmod(now_ms, 1000)
    return f"{seconds}.{milliseconds:03}000 [{place}] {' '.join(map(_quote, request))}"


def _quote(part: bytes) -> str:
    escaped = (_ESCAPES.get(code) or (chr(code) if 32 <= code < 127 else f"\\x{code:02x}") for code in part)
    return f'"{"".join(escaped)}"'


class SlowRequest(NamedTuple):
    """A request that has taken long."""

    number: int
    at_ms: int
    took_us: int
    request: list[bytes]
    address: str
    client_name: bytes


class SlowLog:
    """The latest slow requests."""

    def __init__(self) -> None:
        self.entries: deque[SlowRequest] = deque()
        """The entries, the newest first."""
        self._last_number = -1

    def note(self, now_ms: int, took_us: int, request: list[bytes], address: str, name: bytes, *, most: int) -> None:
        """Add a request, and keep at most `most` of them. Only the beginning of a long request is kept."""
        self._last_number += 1
        words = [part if len(part) <= _PART_BYTES else _truncate(part) for part in request[:_PARTS]]
        if len(request) > _PARTS:
            words[-1] = b"... (%d more arguments)" % (len(request) - _PARTS + 1)
        self.entries.appendleft(SlowRequest(self._last_number, now_ms, took_us, words, address, name))
        while len(self.entries) > most:
            self.entries.pop()


def _truncate(part: bytes) -> bytes:
    return part[:_PART_BYTES] + b"... (%d more bytes)" % (len(part) - _PART_BYTES)


class WaitingClients:
    """The clients with waiting commands, by key, in order of arrival, and their time limits."""

    def __init__(self) -> None:
        self.ready: dict[tuple[Database, bytes], None] = {}
        """The changed keys for which clients wait. The code that serves the clients empties this."""
        self._by_key: dict[tuple[Database, bytes], dict[Client, None]] = {}
        self._deadlines: list[tuple[float, int, Client, Wait]] = []
        self._number = count()

    def key_written(self, database: Database, key: bytes) -> None:
        """A key for which clients wait was changed."""
        self.ready[database, key] = None

    def add(self, client: Client, wait: Wait, now_ms: int) -> None:
        """Let `client` wait, beginning at `now_ms`."""
        client.waiting = wait
        for key in wait.keys:
            self._by_key.setdefault((client.database, key), {})[client] = None
            client.database.listen(key, self)
        if wait.timeout_s:
            heapq.heappush(self._deadlines, (now_ms + wait.timeout_s * 1000, next(self._number), client, wait))

    def drop(self, client: Client) -> None:
        """End the waiting of `client`, if it is waiting."""
        for key in dict.fromkeys(client.waiting.keys if client.waiting else ()):
            clients = self._by_key[client.database, key]
            del clients[client]
            if not clients:
                del self._by_key[client.database, key]
                client.database.unlisten(key, self)
        client.waiting = None

    def of(self, database: Database, key: bytes) -> list[Client]:
        """The clients that wait for `key`, the first one first."""
        return list(self._by_key.get((database, key), ()))

    def overdue(self, now_ms: int) -> Iterator[Client]:
        """The clients whose waiting time is over. Each must be removed before the next one is read."""
        while self.next_at_ms() <= now_ms:
            yield heapq.heappop(self._deadlines)[2]

    def next_at_ms(self) -> float:
        """The next time at which a waiting time ends; infinite if there is none."""
        while self._deadlines and self._deadlines[0][2].waiting is not self._deadlines[0][3]:
            heapq.heappop(self._deadlines)
        return self._deadlines[0][0] if self._deadlines else float("inf")
