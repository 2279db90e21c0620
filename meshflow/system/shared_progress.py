"""The progress of a task process in a packet of calls, in memory pages that it shares with the sender of the packet.

The process receives the packet as a whole, and the kernel cannot return a part of it. So before each call, the process
writes down its number, and then checks whether it should start no more calls. To take calls back, the sender first sets
this mark, and some milliseconds later reads how far the process is. By then, the process has either seen the mark, or
its number is visible. So no call both runs there and is taken back (`leases.py`, `processes/supervisor/split.py`).

For a client, the process also writes the result of each call before it starts the next one. So no result waits for a
long call in the same packet.
"""

import mmap
import os
import sys

from meshflow.system import linux

STARTED, HALT, BUFFERED, RESULT_ENDS = range(4)
"""The cells for the started call and its packet, for the packet that must be stopped, and for the state of
`Progress.buffer` (`processes/ipc/pack_results.py`). The cells from `RESULT_ENDS` on contain the position in the notes
at which each result of a packet ends (`packing/calls.py`)."""

BITS = 32
"""The bits for the number of a call. The bits above contain the number of the packet."""

_CELLS_BYTES = mmap.PAGESIZE
MAX_RESULTS = 500
"""The maximum number of results of a packet: the smallest page has this number of cells."""
_REPORTED_AT = _CELLS_BYTES - 3 * 8
_BUFFER_BYTES = 48 * 1024


class Progress:
    """The shared pages. `fileno` is the descriptor from the other side. This object closes it. None: create new pages,
    with room for this number of bytes of notes. They use no memory before they are written."""

    def __init__(self, fileno: int | None = None, buffer_bytes: int = _BUFFER_BYTES) -> None:
        """Raises OSError: there is no descriptor or memory for it."""
        self.fileno = linux.memfd_create("meshflow-progress") if fileno is None else fileno
        """The descriptor for the other side. `sent` closes it."""
        try:
            if fileno is None:
                os.ftruncate(self.fileno, _CELLS_BYTES + buffer_bytes)
            pages = memoryview(mmap.mmap(self.fileno, 0))
            self.cells: memoryview[int] | list[int] = pages[:_CELLS_BYTES].cast("Q")
            """The cells for `calls.Callee`."""
            self.reported: memoryview[float] | list[float] = pages[_REPORTED_AT:_CELLS_BYTES].cast("d")
            """The arguments of the last `context.progress`, and the number of its task (`models/task_context.py`)."""
            self.buffer = pages[_CELLS_BYTES:]
            """The notes of a task process for its node. They use no memory before they are written."""
        except BaseException:
            os.close(self.fileno)
            raise
        if fileno is not None:
            self.sent()

    def sent(self) -> None:
        """The other side has the pages, or does not need them. Close the descriptor."""
        if (fileno := self.detach()) >= 0:
            os.close(fileno)

    def detach(self) -> int:
        """The descriptor. The caller must close it. -1: it was already closed."""
        fileno, self.fileno = self.fileno, -1
        return fileno

    def close(self) -> None:
        """Release the pages. Afterwards nothing is read or written."""
        self.cells, self.reported, self.buffer = [0, 0, 0], [0.0] * 3, memoryview(b"")

    def halt(self, packet: int) -> None:
        """Tell the process to start no more calls of a packet, except the first."""
        self.cells[HALT] = packet

    def started_count(self, packet: int) -> int:
        """The number of started calls of a packet. It is larger than the size of the packet if the process already runs
        a later one."""
        number, count = divmod(self.cells[STARTED], 1 << BITS)
        return int(count) if number == packet else sys.maxsize if number > packet else 0
