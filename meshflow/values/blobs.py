"""The large values of jobs: where to find the inputs of tasks, and where to keep their results.

Invariants:
1. A blob is fetched only once at a time, even if many jobs wait for it. At most `AT_ONCE` blobs are fetched at the same
   time.
2. A blob is searched on this node, then on its holder, then in the store. A node that moves a blob first saves it in
   the store. So a blob that is in none of these places is lost. Those of calls are never in the store.
3. A `PendingFile` is written before anybody gets it, except for the job that is its only reader.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial

from meshflow.core.caller.caller_settings import MARGIN_BYTES
from meshflow.core.membership.relaying import route
from meshflow.core.node import Node
from meshflow.event_log import log_problem
from meshflow.ids import NO_NODE, NodeId, RunId, is_calls
from meshflow.network.address import BadAddress, parse_address
from meshflow.network.transport import Transport
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.blob_messages import AskBlob, BlobAt
from meshflow.protocol.client_messages import PendingResult, Watched
from meshflow.protocol.effects import Send
from meshflow.protocol.jobs import DagJob, Job
from meshflow.protocol.keys import is_persistent, part_of, value_key
from meshflow.protocol.member import Status
from meshflow.protocol.records import Value
from meshflow.protocol.requests import Refused
from meshflow.protocol.structs import Struct, field
from meshflow.store.store_thread import StoreThread
from meshflow.store.value_files import MIN_FILE_BYTES
from meshflow.system.memory_file import MemoryFile, write_memory_file
from meshflow.values import handover
from meshflow.values.exchange import Exchange
from meshflow.values.large_values import Callback, LargeValues
from meshflow.values.pending_file import PendingFile
from meshflow.values.shelf import Shelf
from meshflow.values.stored_values import Found, StoredValues, StoreProxy
from meshflow.values.ticket_port import AT_ONCE

_AT_ONCE_BYTES = 256 * 1024 * 1024
"""The maximum total size of values that are fetched at the same time. A single value may be larger."""

_MAX_AHEAD = 256

_ANNOUNCE_S = 1.0
"""The announcement of a result is repeated at this interval, for clients that begin to wait later."""

_NOT_WRITTEN = Refused("the process that held it was killed, or had no memory for its file")

_CLIENT = "client"
"""In place of the host of a client, to which nobody connects."""


class MissingInputs(Struct):
    """The inputs of a job that are not available."""

    keys: tuple[str, ...]
    """The blobs that no longer exist anywhere."""
    problem: str
    """The reason why an existing blob cannot be read; empty: all missing blobs are gone."""


class _Fetch(Struct, frozen=False):
    run: RunId
    value: Value
    then: list[Callable[[Found], None]] = field(default_factory=list)


class Blobs:
    """Fetches large values for jobs, and keeps the large results of tasks. These stay on this node, unless they must
    persist."""

    def __init__(
        self,
        node: Node,
        transport: Transport,
        shelf: Shelf,
        storage: StoreThread,
        large: LargeValues,
        loop: asyncio.AbstractEventLoop,
    ) -> None:
        self._node = node
        self._transport = transport
        self._shelf = shelf
        self._large = large
        self._loop = loop
        self.exchange = Exchange(transport.me, transport.host, loop, self)
        """Exchanges blobs with other nodes."""
        proxy = StoreProxy(node, self.exchange, loop)
        self._stored = StoredValues(node, storage, large, proxy, shelf, transport.max_message_bytes - MARGIN_BYTES)
        self._pending: dict[str, tuple[RunId, PendingFile]] = {}
        """The results that go to the shelf if they are written."""
        self._fetches: dict[str, _Fetch] = {}
        self._waiting: deque[_Fetch] = deque()
        self._ahead: deque[_Fetch] = deque(maxlen=_MAX_AHEAD)
        """What no job needs yet. It is fetched one by one, while nothing else is."""
        self._running_count = self._running_bytes = 0

    def get(self, job: Job, then: Callable[[Mapping[str, MemoryFile] | MissingInputs], None]) -> None:
        """Get all large values of a job, and call `then` with them. If all are here, this happens at once."""
        wanted = {value.blob: value for value in job.blobs}
        files: dict[str, MemoryFile] = {}
        gone: list[str] = []
        problem = ""

        def fetched(key: str, found: Found) -> None:
            nonlocal problem
            del wanted[key]
            if isinstance(found, MemoryFile):
                files[key] = found
            elif found is None:
                gone.append(key)
            else:
                problem = f"its input {key!r} cannot be read: {found.reason}"
            if not wanted:
                then(MissingInputs(tuple(gone), problem) if gone or problem else files)

        for key, value in list(wanted.items()):
            local = self._pending_input(job, key) if key in self._pending else self.find(key)
            if local is not None:
                fetched(key, local)
            else:
                self._fetch_input(job.attempt.run, value, partial(fetched, key))

    def _pending_input(self, job: Job, key: str) -> PendingFile | None:
        """The file, if the job may get its original instead."""
        _, file = self._pending[key]
        is_sole = isinstance(job, DagJob) and job.directives.sole_input == key
        is_used_once = [value.blob for value in job.blobs].count(key) == 1
        return file if is_sole and is_used_once and not (file.is_requested or file.has_had_reader) else None

    def hand_over(self, run: RunId, value: Value, inbox: NodeId, then: Callable[[str], None]) -> None:
        """Pass data of a run to a task process, if it exists. `then` gets the reason for a failure, or nothing."""

        def fetched(found: Found) -> None:
            if isinstance(found, MemoryFile) and not handover.send(inbox, 0, found):
                found = Refused("the node cannot pass on its file")
            then(f"its data cannot be read: {found.reason}" if isinstance(found, Refused) else "")

        if (local := self.find(value.blob)) is not None:
            fetched(local)
        else:
            self._fetch(run, value, fetched)

    def fetch_ahead(self, run: RunId, values: Sequence[Value]) -> None:
        """Fetch values that a job will probably need, if there is room for them in memory."""
        self._ahead += [_Fetch(run, value) for value in values]
        self._start_fetches()

    def save_result(
        self,
        attempt: Attempt,
        result: MemoryFile | bytes,
        then: Callable[[Value | Refused], None],
        *,
        persist: bool,
        must_store: bool = False,
    ) -> None:
        """Keep the result of an attempt. `then` gets its key, or the reason why it could not be kept."""
        run, key = attempt.run, value_key(attempt, persist=persist)
        if isinstance(result, PendingFile) and not result.is_complete:
            if persist or must_store or result.is_requested or not self._has_room_for_pending(len(result)):
                save = partial(self.save_result, attempt, result, then, persist=persist, must_store=must_store)
                result.write(lambda: save() if result.is_complete else then(_NOT_WRITTEN))
            else:
                then(self.keep(run, key, result))
            return
        try:
            memory_file = result if isinstance(result, MemoryFile) else write_memory_file([result])
            if (persist or must_store or self._shelf.is_full) and not is_calls(run):
                self._cache_copy(run, key, memory_file)
                self._store(run, key, then)
                if len(memory_file) >= MIN_FILE_BYTES:
                    self._announce_while_saving(run, key, len(memory_file))
                return
        except OSError as problem:
            then(Refused(str(problem)))
            return
        self._shelf.call_after_spill(partial(then, self.keep(run, key, memory_file)))

    def keep(self, run: RunId, key: str, file: MemoryFile) -> Value:
        """Keep a result on this node at once."""
        if isinstance(file, PendingFile) and not file.is_complete:
            self._pending[key] = (run, file)
            file.when_ended(partial(self._on_writer_ended, key))
        else:
            self._shelf.put(run, key, file)
        return Value(b"", key, len(file), self._transport.me)

    def _has_room_for_pending(self, size_bytes: int) -> bool:
        """Inputs of running tasks need no room, as on the shelf."""
        waiting = [file for _, file in self._pending.values() if file.is_requested or not file.has_had_reader]
        return self._shelf.has_room_for(size_bytes + sum(map(len, waiting)))

    def _on_writer_ended(self, key: str) -> None:
        if key not in self._pending:  # It was dropped.
            return
        run, file = self._pending.pop(key)
        if file.is_complete:
            self._shelf.put(run, key, file)
        else:
            log_problem(f"the large value {key!r} is lost: {_NOT_WRITTEN.reason}")

    def _pending_file(self, key: str) -> PendingFile | None:
        """The file that must be written before this blob, or part of a blob, can be found."""
        if not self._pending:
            return None
        part = part_of(key)
        found = self._pending.get(key if part is None else part.key)
        return None if found is None else found[1]

    def put_all_into_store(self, run: RunId, keys: Sequence[str], then: Callable[[], None]) -> None:
        """Save the local ones of these blobs in the store, one after the other, then call `then`."""
        left = iter(keys)

        def save_next() -> None:
            key = next(left, None)
            if key is None:
                then()
            else:  # A direct call of `save_next` would cause a deep recursion if thousands of blobs are missing.
                self.put_into_store(run, key, lambda _: self._loop.call_soon(save_next))

        save_next()

    def slow_host_count(self) -> int:
        """The number of the members' hosts with which blobs have lately crawled."""
        members = self._node.membership.members
        return len({members[node].host for node in self.exchange.slow_partners() if node in members})

    def drop(self, run: RunId, keys: tuple[str, ...]) -> None:
        """Remove blobs that are no longer needed; empty: all blobs of the run."""
        self._shelf.drop(run, keys)
        for key, (its_run, file) in list(self._pending.items()):
            if key in keys or (not keys and its_run == run):
                del self._pending[key]
                file.end_writer()
        self.exchange.abandon(run, keys or self._fetches)
        for fetch in [each for each in self._ahead if each.run == run and (not keys or each.value.blob in keys)]:
            self._ahead.remove(fetch)

    def _announce_while_saving(self, run: RunId, key: str, size_bytes: int) -> None:
        if self._stored.is_writing(key) and not self.exchange.is_closed:
            self.announce(run, key, size_bytes, self._transport.me)
            self._loop.call_later(_ANNOUNCE_S, self._announce_while_saving, run, key, size_bytes)

    def _cache_copy(self, run: RunId, key: str, memory_file: MemoryFile) -> None:
        self._shelf.put(run, key, memory_file, is_copy=True)
        self._node.inventory.note_fetched(run, self._loop.time())

    # --- what the exchange needs (Surroundings) ---

    def find(self, key: str) -> MemoryFile | None:
        """The blob with this key, which may be a part of another one; None: it is not here."""
        found = self._shelf.find(key)
        if found is not None or (part := part_of(key)) is None:
            return found
        whole = self._shelf.find(part.key)
        if whole is None or part.offset + part.size_bytes > len(whole):
            return None
        return whole.part(whole.offset + part.offset, part.size_bytes)

    def new_file(self, size_bytes: int) -> MemoryFile:
        """An empty file for a blob of this size: in memory if there is room. Called in a thread."""
        return self._shelf.new_file(size_bytes)

    def new_draft(self, size_bytes: int) -> MemoryFile | None:
        """A file of this size that the store takes without a copy; None: there is none. Called in a thread."""
        return self._large.new_draft(size_bytes)

    def announce(self, run: RunId, key: str, size_bytes: int, producer: NodeId) -> None:
        """Tell waiting clients of a large result that this node saves in the store. A client may wait at any node."""
        if size_bytes < MIN_FILE_BYTES or not is_persistent(key) or not (me := self._node.membership.me).has_store:
            return
        news = Watched(None, pending=PendingResult(run, key, size_bytes, me.id, me.host, producer))
        for member in self._node.membership.nodes():
            if member.id != me.id:
                self.send(member.id, news)
        for effect in self._node.handle(me.id, news, self._loop.time()):
            if isinstance(effect, Send):
                self._transport.send(effect.to, effect.message)

    def fetch_for_peer(self, run: RunId, key: str, holder: NodeId, then: Callable[[MemoryFile | None], None]) -> None:
        """Fetch a blob for another node, if this node has the store but not the blob: from its holder, or from the
        store. Or let its writer on this node write it."""
        if self._node.membership.me.has_store or self._pending_file(key) is not None:
            value = Value(b"", key, _AT_ONCE_BYTES, holder)  # The request does not contain the size.
            self._fetch(run, value, lambda found: then(found if isinstance(found, MemoryFile) else None))
        else:
            then(None)

    def put_into_store(self, run: RunId, key: str, then: Callable[[bool], object]) -> None:
        """Save a blob in the store, if it is local; `then` gets whether this succeeded."""
        pending = self._pending_file(key)
        if pending is not None:
            pending.write(partial(self.put_into_store, run, key, then))
            return
        try:
            self._store(run, key, lambda saved: then(isinstance(saved, Value)))
        except OSError as problem:
            log_problem(f"the large value {key!r} is lost, its file cannot be read: {problem}")
            then(False)

    def _store(self, run: RunId, key: str, then: Callback) -> None:
        if (memory_file := self._shelf.find(key)) is None:
            then(Refused("it is not here"))
        else:
            self._stored.put(run, key, memory_file, then)

    def note_download(self, holder: NodeId, size_bytes: int, took_s: float) -> None:
        """See `ExchangeHost`."""
        self._node.membership.note_download(self.host_of(holder), size_bytes, took_s, self._loop.time())

    def host_of(self, node: NodeId) -> str:
        """The host at which this node is reached; empty: the node is gone."""
        if self._node.has_caller(node):
            return _CLIENT
        member = self._node.membership.members.get(node)
        is_alive = member is not None and member.status in (Status.ALIVE, Status.SUSPECT)
        with suppress(BadAddress):  # The node reports its own address.
            if member is not None and is_alive:
                return (self._transport.address_in_use(node) or parse_address(member.address)).host
        return ""

    def gateway_to(self, node: NodeId) -> NodeId:
        """A node with the store and several networks, if there is no connection to this node. Nodes with the store ask
        no others, so that no two wait for each other."""
        is_connected = self._node.has_caller(node) or self._transport.address_in_use(node) is not None
        if self._node.membership.me.has_store or is_connected or self._transport.is_forwarded(node):
            return NO_NODE
        gateways = (each.id for each in self._node.membership.nodes() if each.has_store and each.further_hosts)
        return next((each for each in gateways if each != node), NO_NODE)

    def has_detour(self, node: NodeId) -> bool:
        """Whether messages reach this node only through another one."""
        return node in self._node.membership.links.detours or self._transport.is_forwarded(node)

    def send(self, node: NodeId, message: AskBlob | BlobAt | Watched) -> None:
        """Send a message, which may get lost."""
        routed = route(self._node.membership, Send(node, message))
        self._transport.send(routed.to, routed.message)

    # --- inside ---

    def _fetch_input(self, run: RunId, value: Value, then: Callable[[Found], None]) -> None:
        """Fetch a blob. For a part of a blob that its holder no longer has, fetch the whole blob from the store."""

        def fetched(found: Found) -> None:
            if found is None and (part := part_of(value.blob)) is not None:
                self._fetch(run, Value(b"", part.key, part.total_bytes), whole_fetched)
            else:
                then(found)

        def whole_fetched(found: Found) -> None:
            then(self.find(value.blob) if isinstance(found, MemoryFile) else found)

        self._fetch(run, value, fetched)

    def _fetch(self, run: RunId, value: Value, then: Callable[[Found], None]) -> None:
        pending = self._pending_file(value.blob)
        if pending is not None:
            pending.write(lambda: then(self.find(value.blob)))
            return
        fetch = self._fetches.get(value.blob)
        if fetch is None:
            fetch = self._fetches[value.blob] = _Fetch(run, value)
            self._waiting.append(fetch)
        fetch.then.append(then)
        self._start_fetches()

    def _start_fetches(self) -> None:
        while self._ahead and not self._fetches:
            value = (fetch := self._ahead.popleft()).value
            if self.find(value.blob) is None and self._shelf.has_room_for(value.size_bytes):
                self._fetch(fetch.run, value, lambda _: None)
        while self._waiting and self._running_count < AT_ONCE:
            size_bytes = self._waiting[0].value.size_bytes
            if self._running_count and self._running_bytes + size_bytes > _AT_ONCE_BYTES:
                return
            fetch = self._waiting.popleft()
            self._running_count += 1
            self._running_bytes += size_bytes
            self._shelf.make_room(self._running_bytes)
            holder = fetch.value.holder
            if holder and holder != self._transport.me:
                self.exchange.fetch(fetch.run, fetch.value.blob, holder, partial(self._on_holder_reply, fetch))
            else:
                self._ask_store(fetch)

    def _on_holder_reply(self, fetch: _Fetch, found: MemoryFile | None) -> None:
        if found is None:
            self._ask_store(fetch)
        else:
            self._on_fetched(fetch, found)

    def _ask_store(self, fetch: _Fetch) -> None:
        if is_calls(fetch.run):
            self._loop.call_soon(self._on_fetched, fetch, None)
        else:
            self._stored.get(fetch.run, fetch.value, partial(self._on_fetched, fetch))

    def _on_fetched(self, fetch: _Fetch, found: Found) -> None:
        self._running_count -= 1
        self._running_bytes -= fetch.value.size_bytes
        key = fetch.value.blob
        del self._fetches[key]
        if isinstance(found, MemoryFile):
            self._cache_copy(fetch.run, key, found)
        for then in fetch.then:
            then(self._shelf.find(key) if isinstance(found, MemoryFile) else found)
        self._start_fetches()
