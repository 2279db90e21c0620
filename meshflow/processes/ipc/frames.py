"""Frames: the messages between a node and a task process.

Two sockets connect them, so that a task process needs no second thread to listen to its node:

- the job queue (`system/packet_queue.py`) carries `RunTask` to the process, one in each packet. The process reads it
  only between tasks. Large values go both ways as files in memory;
- the *talk* socket carries all messages of the process, and `Reply` and `StopRequest` to the process, which matter
  only to a running task.

A frame is a msgpack array with the number of its kind and the array of its fields. User data in it is opaque. The
process runs user code, which may write to any of its file descriptors, so the node does not trust its data. If a frame
does not have fields of the right types, this raises a PeerError, and the process is killed.
"""

from collections.abc import Iterator, Mapping
from typing import get_args

import msgpack

from meshflow.errors import PeerError
from meshflow.protocol import records
from meshflow.protocol.fields import from_plain, register
from meshflow.protocol.jobs import Job
from meshflow.protocol.outcomes import Outcome
from meshflow.protocol.records import State, Usage, Value
from meshflow.protocol.structs import Struct, field, replace
from meshflow.protocol.wire import TAGGED, reader, write
from meshflow.system.memory_file import MemoryFile

READ_BYTES = 64 * 1024
"""The maximum size of one read from a socket. For larger reads, Python would allocate new memory from the kernel each
time."""


class RunTask(Struct):
    """A job for the process."""

    number: int
    """The number of the task in this process, so that late messages about earlier tasks can be recognised. The tasks of
    a pack have this number and the following ones."""
    job: Job
    """The job. All its values are inline, or in files that are sent with it."""
    codes: dict[str, bytes]
    """`{digest: code}` for the code that the job needs and the process does not have."""
    drops_code: bool
    """Whether the process must drop all earlier code."""
    places: dict[str, tuple[int, int]] | None = None
    """`{blob: (number of the file, offset)}` for the values that are not inline; None: all are inline."""
    kill_grace_s: float = 0.0
    """The time that the node gives a task between SIGTERM and SIGKILL."""
    room_bytes: int = 0
    """For a chain: the total size of the large results after which it may continue. The node keeps these at once."""
    original: str = ""
    """The blob of the input that the process has kept from its previous task. No file comes for it."""


class Reply(Struct):
    """The answer to a call."""

    call: int
    answers: bytes
    """An encoded `StoreAnswers` with one answer."""


class StopRequest(Struct):
    """The dag run of task `number` was asked to stop."""

    number: int


class TaskEnded(Struct):
    """A task has ended. Its output was read before, or is in the pipes."""

    number: int
    state: State
    value: bytes
    limit: tuple[str, ...] | None
    outcome: Outcome | None
    """None stands for `PLAIN`."""
    started_at: float
    ended_at: float
    """The wall clock time at the end."""
    is_last: bool
    """Whether the process accepts no further task, because programs of this task are still running or printing, or
    because the task has replaced the pipes for output. If false, all output has been read."""
    rows: tuple[Value, ...] | None = None
    """The input of each instance of a mapped task. None: this is not a mapped task."""
    file_bytes: int = 0
    """The size of the file with the value, or with rows. It was sent before over the job queue, with this number.
    A second descriptor there is the channel of a writer that fills the file on request."""
    files: dict[str, int] = field(default_factory=dict)
    """The sizes of this task's files on this host, by their declared names."""
    usage: Usage | None = None
    dependencies: bytes = b""
    labels: str = ""
    needs: str = ""
    kept: tuple[records.TaskEnded, ...] = ()
    length: int = 0
    error: bytes = b""
    links: records.Links | None = None
    temporary: records.Temporary | None = None
    inputs: records.RowInputs | None = None
    continues: bool = False
    """In a chain: whether the process goes on with the next task."""


class TasksCompleted(Struct):
    """Tasks of a pack completed, one after the other, with small values, no limits and nothing else to report. Their
    output was read."""

    number: int
    """The number of the first task."""
    ends: bytes
    """The ends, in the format of `pack_results.py`."""


class NotStarted(Struct):
    """A task has not started: its code came with a job that the node took back while the process accepted this one, or
    the node wants no more tasks of the pack started, or the process has outdated values."""

    number: int
    is_last: bool = False
    """Whether the process accepts no further task."""


class SignalRequest(Struct):
    """A task has sent a request to its run."""

    number: int
    call: int
    action: str
    arguments: bytes
    """An encoded native value: a dict."""
    data: bytes | None


class StoreCall(Struct):
    """A task has sent a request to the store."""

    number: int
    call: int
    request: bytes
    """An encoded `Request`."""


class ImportReport(Struct):
    """The running job has imported these installed modules (`processes/runner/import_log.py`)."""

    modules: tuple[str, ...]
    is_tainted: bool
    """Whether it had changed its environment before."""
    stamps: tuple[tuple[str, int], ...] = ()
    """In a warm run: the state of the files of new modules that are not part of its snapshot
    (`system/file_stamps.py`)."""


class Downloaded(Struct):
    """The running job has fetched a large file from the server on this host."""

    host: str
    size_bytes: int
    took_s: float


Frame = (
    RunTask
    | Reply
    | StopRequest
    | TaskEnded
    | SignalRequest
    | StoreCall
    | TasksCompleted
    | NotStarted
    | ImportReport
    | Downloaded
)

_KINDS: tuple[type, ...] = get_args(Frame)
_NUMBERS = {kind: number for number, kind in enumerate(_KINDS)}


_NO_BYTES, _MANY_BYTES = b"\xc4\x00", b"\xc6"
"""In msgpack: empty bytes, and the beginning of bytes whose size follows in 32 bits."""

_FIRST_BYTES = 4096

_RESET_BYTES = 1024 * 1024
"""After this amount of data, an empty reader starts with a new buffer. The old one may have grown with a large frame,
and would keep its size."""


def pack(frame: Frame) -> bytes:
    """The bytes of a frame."""
    return write((_NUMBERS[type(frame)], frame))


def pieces(frame: Frame) -> tuple[bytes, ...]:
    """The bytes of a frame in pieces. If its last field has many bytes, these are a piece and are not copied."""
    name = frame.__struct_fields__[-1]
    last = getattr(frame, name)
    if type(last) is not bytes or len(last) < READ_BYTES:
        return (pack(frame),)
    head = pack(replace(frame, **{name: b""})).removesuffix(_NO_BYTES)
    return head + _MANY_BYTES + len(last).to_bytes(4, "big"), last


def unpack_job(packet: bytes) -> RunTask:
    """The frame in a packet of the job queue, which the node has made."""
    number, row = TAGGED.decode(packet)
    assert _KINDS[number] is RunTask, number
    frame: RunTask = reader(RunTask).decode(row)
    return frame


def locate_files(files: Mapping[str, MemoryFile]) -> tuple[dict[str, tuple[int, int]], list[int]]:
    """The place of each value, in the form of `RunTask`, and the descriptors. Several values may be in one file."""
    filenos = list(dict.fromkeys(memory_file.fileno for memory_file in files.values()))
    which = {fileno: place for place, fileno in enumerate(filenos)}
    return {blob: (which[memory_file.fileno], memory_file.offset) for blob, memory_file in files.items()}, filenos


class FrameReader:
    """Divides a stream of bytes into frames."""

    def __init__(self, max_frame_bytes: int) -> None:
        """`max_frame_bytes` limits the memory for an incomplete frame."""
        self._max_frame_bytes = max_frame_bytes
        self._reset()

    def feed(self, data: bytes) -> Iterator[Frame]:
        """The frames that `data` completes.

        Raises:
            PeerError: the stream contains invalid data. It must not be read any further.
        """
        try:
            self._unpacker.feed(data)
            self._fed_bytes += len(data)
            for plain in self._unpacker:
                self._cut_bytes = self._unpacker.tell()
                yield _frame(plain)
        # MemoryError: a header may announce more elements than fit into memory, before any of them is read.
        except (ValueError, TypeError, OverflowError, RecursionError, MemoryError, msgpack.UnpackException) as problem:
            raise PeerError(f"not a frame: {type(problem).__name__} {problem}") from None
        if self._fed_bytes > _RESET_BYTES and self._cut_bytes == self._fed_bytes:
            self._reset()

    def _reset(self) -> None:
        # The buffer grows as needed. By default it begins with a megabyte.
        first_bytes = min(_FIRST_BYTES, self._max_frame_bytes)
        self._unpacker = msgpack.Unpacker(
            strict_map_key=True, read_size=first_bytes, max_buffer_size=self._max_frame_bytes
        )
        self._fed_bytes = 0
        self._cut_bytes = 0
        """The end of the last complete frame. The unpacker itself may already be within the next frame."""


def _frame(plain: object) -> Frame:
    match plain:
        case [int(number), row] if 0 <= number < len(_KINDS):
            frame: Frame = from_plain(register(_KINDS[number]), row)
            return frame
    raise ValueError("expected an array of the number of a kind and the fields of a frame")
