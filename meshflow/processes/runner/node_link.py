"""The connection of a task process to its node: the received tasks, the reports, and the requests of tasks.

Between tasks, the process reads the job queue itself. Messages about a running task arrive on a separate socket, which
a thread reads. The first task that sends a request or wants to be told of a stop starts this thread. So a simple task
runs in a process with one thread, and may fork.

Invariants:
1. A caller waits for its own answer. Several threads of a task may ask at the same time.
2. Only the affected task sees its stop notice.
3. A thread or forked process that a task has left behind cannot send requests for it, or for the next task.
"""

import os
import select
import socket
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from pathlib import Path
from types import ModuleType

from meshflow.attempts.run_client import CACHE, RunClient
from meshflow.dependencies.observer import observer
from meshflow.errors import RequestFailed, StoreRefusal, StoreUnavailable
from meshflow.fingerprints.digest import digest_of
from meshflow.ids import NodeId, RunId
from meshflow.models.signal import Request, Response
from meshflow.models.task_data import MultiTaskData, to_parts
from meshflow.packing import datasets
from meshflow.pickling import manager_proxies, run_data
from meshflow.pickling.buffers import files
from meshflow.processes.ipc.frames import (
    READ_BYTES,
    Downloaded,
    Frame,
    FrameReader,
    ImportReport,
    NotStarted,
    Reply,
    RunTask,
    SignalRequest,
    StopRequest,
    StoreCall,
    TaskEnded,
    pack,
    pieces,
    unpack_job,
)
from meshflow.processes.ipc.pack_results import ResultBuffer
from meshflow.processes.runner import code_folder
from meshflow.protocol import parts, wire
from meshflow.protocol.attempts import CONFIRM
from meshflow.protocol.client_messages import StoreAnswers
from meshflow.protocol.dependencies import TRIGGER
from meshflow.protocol.jobs import DagJob, SingleJob
from meshflow.protocol.limits import BEGIN
from meshflow.protocol.links import LEAST_MEASURED_BYTES
from meshflow.protocol.node_actions import FETCH_DATA, FIND_FILES, LEND_SLOT, RECLAIM_SLOT
from meshflow.protocol.outcomes import Cause, Outcome
from meshflow.protocol.permits import USE_PERMIT
from meshflow.protocol.records import State
from meshflow.protocol.requests import Answer, ExpectLookups, ExtendField, GetBlob, PutBlob, SetFields
from meshflow.protocol.requests import Request as StoreRequest
from meshflow.protocol.stored_blobs import ANSWER_S, FILES
from meshflow.protocol.structs import Struct, field, replace
from meshflow.protocol.suspension import SUSPEND
from meshflow.protocol.triggers import IS_CUT_SHORT, IS_REUSED, REPORTS_REUSE
from meshflow.sources import importer
from meshflow.store.base import perform_steps
from meshflow.system import packet_queue
from meshflow.system.memory_file import MemoryFile
from meshflow.system.move import Writer
from meshflow.system.shared_progress import Progress
from meshflow.values import handover
from meshflow.volumes import run_folders
from meshflow.volumes.fence import fence

_MAX_FRAME_BYTES = 2**32 - 1
"""The limit of msgpack. The node creates the frames, and has already checked its own limits."""

_IDLE_S = 1.0
"""After this idle time, a process releases the memory files that it keeps for reuse."""

_CODE_S = 3600.0
"""The maximum time, in seconds, to wait for code. A missing store may come back, and a task cannot start without its
code."""

_REFUSAL_KINDS = {"start_dag": "DagNameUnknown"}
"""The error for a refused action, unless the answer names another `kind`."""


class _Call(Struct, frozen=False):
    """A request that has not been answered yet."""

    is_answered: threading.Event = field(default_factory=threading.Event)
    answers: StoreAnswers | None = None
    """None after the request was answered: it has ended with its task or its node."""


class NodeLink:
    """The two sockets of a task process."""

    def __init__(self, jobs: socket.socket, channel: socket.socket, progress: Progress) -> None:
        self.before_suspension: Callable[[], None] | None = None
        self._jobs = jobs
        self._channel = channel
        self._results = ResultBuffer(progress)
        self._pid = os.getpid()
        self._start_lock = threading.Lock()
        self._lock = threading.Lock()
        """Protects the following attributes, which a task's threads and the reader share."""
        self._number = 0
        self._calls: dict[int, _Call] = {}
        self._call_count = 0
        self._reader: threading.Thread | None = None
        self._frames: FrameReader | None = None
        """None until data has arrived. The reader needs memory, and most tasks send no requests."""
        self._stop_reader = -1
        self._stop_writer = -1
        self._is_stopping = False
        """Whether the running task was told to stop."""
        self._stops: dict[int, None] = {}
        """The numbers of tasks that must stop, but have not started."""

    def tasks(self) -> Iterator[tuple[RunTask, dict[str, MemoryFile]]]:
        """The tasks from the node, one after the other, with the values that arrive in files. Ends when the node has no
        more tasks for this process."""
        importer.provider = importer.SnapshotProvider(
            self._fetch_code, code_folder.path, observer.paused, code_folder.spare_path, _importing_package
        )
        manager_proxies.runs_tasks = True
        run_data.fetch_for_task = self._fetch_data
        fence.confirm = self._confirm
        run_folders.report_download = self._report_download
        while True:
            if files and not select.select([self._jobs], [], [], _IDLE_S)[0]:
                files.clear()
            packet = packet_queue.take_packet(self._jobs)
            if packet is None:
                return
            frame = unpack_job(packet[1])
            self.begin(frame.number)
            fence.run = frame.job.attempt.run if isinstance(frame.job, DagJob) else None
            yield frame, _memory_files(frame, packet[2]) if packet[2] else {}

    def has_task(self, wait_s: float = 0.0) -> bool:
        """Whether another task waits for this process, or arrives within this time."""
        return bool(select.select([self._jobs], [], [], wait_s)[0])

    def await_task(self, unless: socket.socket) -> bool:
        """Wait until a task arrives, or the socket becomes readable. Returns whether a task has arrived."""
        poll = select.poll()
        poll.register(self._jobs, select.POLLIN)
        poll.register(unless, select.POLLIN)
        poll.poll()
        return self.has_task()

    def complete(self, value: bytes, started_at: float, ended_at: float) -> None:
        """Note that the running task of a pack completed; the next one begins with `begin`, or `flush_results`
        follows."""
        with self._lock:
            must_flush = self._results.add(self._number, value, started_at, ended_at)
            self._number = 0
            if must_flush:
                self._send()

    def flush_results(self) -> None:
        """Send the notes that the node has not received."""
        with self._lock:
            self._send()

    def report_imports(self, imported: ImportReport) -> None:
        """Tell the node of the imports of the running job."""
        with self._lock:
            self._send(imported)

    def _report_download(self, host: str, size_bytes: int, took_s: float) -> None:
        if size_bytes >= LEAST_MEASURED_BYTES and os.getpid() == self._pid:
            with self._lock:
                self._send(Downloaded(host, size_bytes, took_s))

    def end(self, ended: TaskEnded, value: MemoryFile | None = None, writer: Writer | None = None) -> bool:
        """Report the end of the task, which can send no requests afterwards. `value` is its result if that is large.
        With a `writer`, that file is still empty. Returns whether its chain continues."""
        if value is not None:
            filenos = [value.fileno] if writer is None else [value.fileno, writer.channel.fileno()]
            try:
                packet_queue.send(self._jobs, ended.number, b"", filenos)
                ended = replace(ended, file_bytes=len(value))
            except OSError as problem:  # Too many descriptors are on their way.
                if writer is not None:
                    writer.finish()
                if ended.rows is None:
                    ended = replace(ended, value=value.flatten(), continues=False)
                else:
                    outcome = Outcome(Cause.VALUE_UNAVAILABLE, f"its rows cannot be kept: {problem}")
                    ended = replace(ended, state=State.FAILED, rows=None, outcome=outcome)
        with self._lock:
            self._number = 0
            self._send(ended)
        return ended.continues

    def refuse(self, number: int, *, is_last: bool = False) -> None:
        """Tell the node that this task does not begin. `is_last`: neither does any other in this process."""
        with self._lock:
            self._number = 0
            self._send(NotStarted(number, is_last))

    def wait_for_close(self) -> None:
        """Accept no more tasks. Returns when the node has closed the connection."""
        poll = select.poll()
        poll.register(self._channel, 0)  # The end of a connection is always reported.
        poll.poll()

    def ask(self, number: int, make: type[SignalRequest] | type[StoreCall], *fields: object) -> StoreAnswers:
        """Send a request of task `number`, and wait for the answer.

        Raises:
            RequestFailed: the task has ended, the process was forked by the task, or the node is gone.
        """
        with self._request_lock(number):
            self._start_reader()
            self._call_count += 1
            number_of_call = self._call_count
            call = self._calls[number_of_call] = _Call()
            self._send(make(number, number_of_call, *fields))  # type: ignore[arg-type]
        call.is_answered.wait()
        if call.answers is None:
            raise RequestFailed("there will be no answer: the task or its node ended in the meantime")
        return call.answers

    @property
    def is_node_gone(self) -> bool:
        """Whether the node has closed the connection."""
        poller = select.poll()
        poller.register(self._channel, select.POLLHUP)
        return any(events & select.POLLHUP for _, events in poller.poll(0))

    def start_lock(self) -> AbstractContextManager[object]:
        """Lets one thread at a time send `start_dag`, because the owner compares attempts by the order of these
        requests. A fork may have copied the lock while it was held, and cannot ask anyway."""
        return self._start_lock if os.getpid() == self._pid else nullcontext()

    def ask_for_cached(self, number: int, request: StoreRequest | ExpectLookups, timeout_s: float) -> Answer:
        """Send a request as `ask` does, before the task starts. This creates no thread. None if there is no answer in
        time.

        Raises:
            RequestFailed: as `ask`.
        """
        with self._request_lock(number):
            self._call_count += 1
            number_of_call = self._call_count
            call = self._calls[number_of_call] = _Call()
            self._send(StoreCall(number, number_of_call, wire.encode(request)))
        until = time.monotonic() + timeout_s
        if self._reader is not None:
            call.is_answered.wait(timeout_s)
        while self._reader is None and call.answers is None and (rest_s := until - time.monotonic()) > 0:
            if not select.select([self._channel], [], [], rest_s)[0] or not (data := self._channel.recv(READ_BYTES)):
                break
            self._feed(data)
        with self._lock:
            self._calls.pop(number_of_call, None)
        return None if call.answers is None or call.answers.error else call.answers.answers[0]

    def _fetch_code(self, snapshot: str) -> bytes | None:
        """The code that the running task imports."""
        answer = self.ask_for_cached(self._number, GetBlob(RunId(snapshot), FILES), _CODE_S)
        return answer if isinstance(answer, bytes) else None

    def _fetch_data(self, key: str, size_bytes: int) -> MemoryFile | None:
        """Large data of the running task's run. The node has handed its file over when it answers."""
        inbox = NodeId(os.urandom(16).hex())
        with handover.listen(inbox) as listener:
            arguments = wire.encode_value({"key": key, "size_bytes": size_bytes, "inbox": inbox})
            if error := self.ask(self._number, SignalRequest, FETCH_DATA, arguments, None).error:
                raise RequestFailed(error)
            peer = handover.accept(listener)
        received = None if peer is None else handover.receive(peer)
        return None if received is None else received[1]

    def ask_node(self, action: str, arguments: dict[str, object]) -> Answer:
        """The answer of the node to a request for the running task. Raises as `ask`, also if the node refuses."""
        reply = self.ask(self._number, SignalRequest, action, wire.encode_value(arguments), None)
        if reply.error:
            raise RequestFailed(reply.error)
        return reply.answers[0]

    def _confirm(self) -> None:
        """Wait for the answer to `CONFIRM`. A fork cannot ask."""
        if os.getpid() == self._pid and self._number:
            self.ask(self._number, SignalRequest, CONFIRM, wire.encode_value({}), None)

    def result_file(self, job: SingleJob, size_bytes: int) -> MemoryFile | None:
        """A file for the running task's huge result that the store takes without a copy; None: there is none. A task
        with a timeout gets none, because the time of the disk would count."""
        from meshflow.store.value_files import new_draft  # Few tasks need it.

        if job.persist and job.timeout_s is None:
            (folder,) = self.ask(self._number, SignalRequest, FIND_FILES, wire.encode_value({}), None).answers
            with suppress(OSError):
                file = new_draft(Path(os.fsdecode(folder)), size_bytes) if isinstance(folder, bytes) else None
                return None if file is None or file.is_in_memory else file
        return None

    def send_store_request(self, number: int, request: StoreRequest) -> None:
        """Send a request to the store, without waiting for an answer.

        Raises:
            RequestFailed: as `ask`.
        """
        with self._request_lock(number):
            self._call_count += 1
            self._send(StoreCall(number, self._call_count, wire.encode(request)))

    def lend_slot(self, is_lent: bool) -> None:
        """Tell the node to give the slot of the running task to other tasks, or ask for it back. A forked process has
        none."""
        if os.getpid() != self._pid:
            return
        with self._lock:
            if self._number:
                self._call_count += 1
                action = LEND_SLOT if is_lent else RECLAIM_SLOT
                self._send(SignalRequest(self._number, self._call_count, action, wire.encode_value({}), None))

    @property
    def is_stopping(self) -> bool:
        """Whether the running task was told to stop."""
        with self._lock:
            return self._is_stopping

    def stop_fileno(self, number: int) -> int:
        """A descriptor that is readable from when task `number` is asked to stop until it ends.

        Raises:
            RequestFailed: as `ask`.
        """
        with self._request_lock(number):
            self._start_reader()
            return self._stop_reader

    def _send(self, frame: Frame | None = None) -> None:
        """Send a frame, after the notes that were not sent yet."""
        buffered = self._results.frame()
        head, *rest = (b"",) if frame is None else pieces(frame)
        if head := head if buffered is None else pack(buffered) + head:
            for piece in (head, *rest):
                self._channel.sendall(piece)
            self._results.clear()

    @contextmanager
    def _request_lock(self, number: int) -> Iterator[None]:
        # This check comes before the lock, because a fork may have copied the lock while it was held.
        if os.getpid() != self._pid:
            raise RequestFailed("a process forked by a task cannot use the task's signal and store; let the task do it")
        with self._lock:
            if number != self._number:
                raise RequestFailed("the task has ended, so its signal and store can't be used any more")
            yield

    def begin(self, number: int) -> None:
        """The following requests and answers belong to this task."""
        with self._lock:
            self._number = number
            while self._calls:
                self._calls.popitem()[1].is_answered.set()
            if self._is_stopping:
                os.read(self._stop_reader, 1)
                self._is_stopping = False
            if self._stops:
                if number in self._stops:
                    self._stop()
                self._stops = {each: None for each in self._stops if each > number}

    def _stop(self) -> None:
        if not self._is_stopping:
            self._is_stopping = True
            self._open_stop_pipe()
            os.write(self._stop_writer, b"!")

    def _open_stop_pipe(self) -> None:
        if self._stop_writer == -1:
            self._stop_reader, self._stop_writer = os.pipe()

    def _start_reader(self) -> None:
        if self._reader is None:
            self._open_stop_pipe()
            self._reader = threading.Thread(target=self._read_answers, name="meshflow-answers", daemon=True)
            self._reader.start()

    def _read_answers(self) -> None:
        with suppress(OSError):
            while data := self._channel.recv(READ_BYTES):
                self._feed(data)
        with self._lock:
            for call in self._calls.values():
                call.is_answered.set()

    def _feed(self, data: bytes) -> None:
        if self._frames is None:
            self._frames = FrameReader(_MAX_FRAME_BYTES)
        for frame in self._frames.feed(data):
            with self._lock:
                self._dispatch(frame)

    def _dispatch(self, frame: Frame) -> None:
        match frame:
            case Reply(call=number, answers=answers):
                call = self._calls.pop(number, None)
                if call is not None:
                    call.answers = wire.decode(StoreAnswers, answers)
                    call.is_answered.set()
            case StopRequest(number=number):
                if number == self._number:
                    self._stop()
                elif number > self._number:
                    self._stops[number] = None
            case _:
                raise AssertionError(f"a node does not say {frame!r} here")


def _memory_files(frame: RunTask, filenos: Sequence[int]) -> dict[str, MemoryFile]:
    """The values in files, by the keys of their blobs."""
    places = frame.places or {}
    sizes = {value.blob: value.size_bytes for value in frame.job.blobs}
    files = [MemoryFile(fileno, 0) for fileno in filenos]
    # The first task of a chain that was divided comes with the files of the whole chain.
    return {blob: files[place].part(at, sizes[blob]) for blob, (place, at) in places.items() if blob in sizes}


class CacheStore:
    """The cache of results, for the task with this number. An answer is None if it does not arrive in time."""

    def __init__(self, link: NodeLink, number: int) -> None:
        self._link = link
        self._number = number

    def perform(self, requests: Sequence[StoreRequest]) -> list[Answer]:
        """Read or write blobs of the run `CACHE`.

        Raises:
            RequestFailed: the task has ended, or the node is gone.
        """
        return [self._link.ask_for_cached(self._number, request, ANSWER_S) for request in requests]

    def close(self) -> None:
        """Do nothing: the connection belongs to the process."""


class _RunStore:
    """The store for the blobs of the running task's run. The node fills in the id of the run."""

    def __init__(self, client: "TaskClient") -> None:
        self._client = client

    def perform(self, requests: Sequence[StoreRequest]) -> list[Answer]:
        return [*map(self._client.ask, requests)]

    def close(self) -> None:
        """Do nothing: the connection belongs to the process."""


class TaskClient(RunClient):
    """The connection of a task's signal and store to its run."""

    before_effect: Callable[[], None] | None = None
    """Called before the task changes its run. It raises if the attempt will be discarded."""
    _is_trigger = False
    """See `triggers.py`."""

    def __init__(self, link: NodeLink, number: int) -> None:
        self._link = link
        self._number = number

    def send(self, request: Request) -> Response:
        """Send a request to the run; see `meshflow.models.signal`."""
        if self.before_effect is not None:
            self.before_effect()
        self.has_signalled = True
        arguments = dict(request.payload)
        data = arguments.pop("data", None)
        if request.action == "start_dag":
            reply = self._start_dag(arguments, data)
        else:
            reply = self._link.ask(self._number, SignalRequest, request.action, wire.encode_value(arguments), None)
        result = reply.answers[0] if isinstance(reply.answers[0], dict) else {}
        if reply.error:
            kind = result.get("kind", _REFUSAL_KINDS.get(request.action))
            return Response(False, request.uid, payload={"error": reply.error, "kind": kind})
        self._is_trigger |= request.action == "is_dag_stopped"
        if self._is_trigger or result.get(IS_CUT_SHORT):
            from meshflow.processes.runner import triggers  # Few tasks need it.

            if result.get("is_stopped") or result.get(IS_CUT_SHORT):
                triggers.record_stop()
            if result.get(IS_REUSED):
                triggers.note_reused_dag(str(arguments["name"]))
        return Response(True, request.uid, payload=result)

    def _start_dag(self, arguments: dict[str, object], data: MultiTaskData | None) -> StoreAnswers:
        if self._is_trigger:
            arguments[REPORTS_REUSE] = True
            observer.add(TRIGGER)
        if record := observer.flush():
            arguments["dependencies"] = record
        pickled = None
        if data is not None:
            pickled = datasets.dump_inline(data, what="the data for the dag")
            arguments["digest"] = digest_of(to_parts(data))  # Pickles of equal data differ between processes.
        with self._link.start_lock():
            return self._link.ask(self._number, SignalRequest, "start_dag", wire.encode_value(arguments), pickled)

    def ask_owner(self, action: str, request: bytes) -> bytes:
        """The encoded answer to a request of `protocol/task_calls.py`.

        Raises:
            RequestFailed: it was refused, or the task has ended.
        """
        if self.before_effect is not None:
            self.before_effect()
        self.has_signalled = True
        if action == SUSPEND and self._link.before_suspension is not None:
            self._link.before_suspension()
        reply = self._link.ask(self._number, SignalRequest, action, wire.encode_value({"request": request}), None)
        if reply.error or not isinstance(answer := reply.answers[0], bytes):
            raise RequestFailed(reply.error)
        return answer

    def save_data(self, key: str, content: memoryview) -> None:
        """Store large data of a call with the run (`pickling/run_data.py`).

        Raises:
            StoreError: the store does not take it.
        """
        if refused := perform_steps(_RunStore(self), parts.write_data(RunId(""), key, content)):
            raise StoreRefusal(f"the arguments of the call cannot be stored: {refused.reason}")

    def begin(self, settle_s: float) -> None:
        """Send `BEGIN`, which is no effect of the task."""
        self._link.ask(self._number, SignalRequest, BEGIN, wire.encode_value({"settle_s": settle_s}), None)

    def use_permit(self, settle_s: float) -> float:
        """Send `USE_PERMIT`. Returns the seconds for which the job must still wait."""
        reply = self._link.ask(self._number, SignalRequest, USE_PERMIT, wire.encode_value({"settle_s": settle_s}), None)
        wait_s = reply.answers[0]
        assert isinstance(wait_s, float), reply
        return wait_s

    def stop_fileno(self) -> int:
        """A descriptor that becomes readable when the run asks the task to stop; see `meshflow.models.signal`."""
        return self._link.stop_fileno(self._number)

    @property
    def is_stopping(self) -> bool:
        """Whether the task was told to stop."""
        return self._link.is_stopping

    @property
    def is_node_gone(self) -> bool:
        """Whether the node of the task has died."""
        return self._link.is_node_gone

    def cached(self, key: str) -> bytes | None:
        """The stored result for a key; None if there is none, or if it is not available at once.

        Raises:
            RequestFailed: the task has ended, or the node is gone.
        """
        answer = self._link.ask_for_cached(self._number, GetBlob(CACHE, key), ANSWER_S)
        return answer if isinstance(answer, bytes) else None

    def expect_lookups(self, keys: Sequence[str]) -> bool:
        """Send `ExpectLookups`. Raises as `cached`."""
        return self._link.ask_for_cached(self._number, ExpectLookups(tuple(keys)), ANSWER_S) is True

    @property
    def cache(self) -> "CacheStore":
        """The cache as a store, for results in parts."""
        return CacheStore(self._link, self._number)

    def save_cached(self, key: str, data: bytes) -> None:
        """Store a result in the cache, if that is possible now.

        Raises:
            RequestFailed: the task has ended, the process was forked by the task, or the node is gone.
        """
        self._link.send_store_request(self._number, PutBlob(CACHE, key, data))

    def ask(self, request: StoreRequest) -> Answer:
        """Send one request to the store, and return the answer.

        Raises:
            StoreUnavailable: the store did not answer.
        """
        if self.before_effect is not None and isinstance(request, SetFields | ExtendField):
            self.before_effect()
        reply = self._link.ask(self._number, StoreCall, wire.encode(request, is_sound=True))
        if reply.error:
            raise StoreUnavailable(reply.error)
        return reply.answers[0]


def _importing_package(module: ModuleType, snapshot: importer.ActiveSnapshot) -> AbstractContextManager[object]:
    with observer.paused():
        from meshflow.dependencies.package_imports import importing_package  # Few runs need it.

    return importing_package(module, snapshot)
