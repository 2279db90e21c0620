"""The functions in a task process that it must call, for the node and for clients with a lease.

A function of a script or a notebook has its own globals, in which an initializer or a call may store objects. So each
function is created only once in a process, whether its calls come from the node or from a client.
"""

from collections.abc import Sequence

from meshflow.core.caller.shared_files import parted
from meshflow.packing.calls import Callee, Data, Result, folder_of, here
from meshflow.pickling.buffers import beside
from meshflow.system.memory_file import Parcel, filed

_MAX_LEASED_BYTES = 64 * 1024 * 1024
"""The maximum size of the code of functions that only clients have sent. When it is exceeded, the oldest functions are
removed. The node limits the size of its own functions itself."""


class _Sharing:
    """A function whose calls share a file. The file came with the function from another host."""

    def __init__(self, callee: "Callee | _Sharing", content: memoryview) -> None:
        self._callee = callee
        self._content = content
        self._file: Parcel | None = None

    def run(
        self,
        calls: Sequence[Data],
        packet: int = 1,
        cells: "list[int] | memoryview[int] | None" = None,
        notes: memoryview | None = None,
    ) -> list[Result]:
        """As `Callee.run`, for calls with data that is not in the file."""
        if self._file is None:
            self._file, self._content = filed([self._content]), memoryview(b"")
        return self._callee.run(
            [beside(self._file, data) for data in calls if isinstance(data, bytes)], packet, cells, notes
        )


class Callees:
    """Functions by digest."""

    def __init__(self, max_leased_bytes: int = _MAX_LEASED_BYTES) -> None:
        self._max_leased_bytes = max_leased_bytes
        self._folder = folder_of(here(""))
        """The initial working folder of calls, unless the function has another one."""
        self._callees: dict[str, Callee | _Sharing] = {}
        self._leased: dict[str, int] = {}
        """The functions that only clients have sent, with the size of their code in bytes."""

    def of_node(self, digest: str, code: bytes | None) -> Callee | _Sharing:
        """A function from the node. The first time, the node sends its code, too."""
        self._leased.pop(digest, None)
        return self._get(digest, code)

    def of_client(self, digest: str, code: bytes | None) -> Callee | _Sharing:
        """A function from a client. The first time in a lease, the client sends its code, too."""
        if code is not None and digest not in self._callees:
            self._leased[digest] = len(code)
        return self._get(digest, code)

    def __contains__(self, digest: str) -> bool:
        return digest in self._callees

    def begin_lease(self) -> None:
        """From now on, a client may send calls directly. Until the lease ends, it can rely on data that it has sent."""
        while self._leased and sum(self._leased.values()) > self._max_leased_bytes:
            oldest = next(iter(self._leased))
            del self._leased[oldest], self._callees[oldest]

    def clear(self) -> None:
        """Remove all functions."""
        self._callees.clear()
        self._leased.clear()

    def _get(self, digest: str, code: bytes | None) -> Callee | _Sharing:
        callee = self._callees.get(digest)
        if callee is None:
            assert code is not None, digest
            if shared := parted(digest, code):
                own_digest, own_code, file = shared
                callee = _Sharing(self._get(own_digest, own_code), file)
            else:
                folder = folder_of(digest)
                callee = Callee(code, b"" if folder == self._folder else folder)
            self._callees[digest] = callee
        return callee
