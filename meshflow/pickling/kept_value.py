"""A value that many calls use: pickled once, and in memory once for all processes of a host."""

from collections.abc import Mapping, Sequence
from pickle import PickleBuffer
from typing import Any, Generic, Protocol, TypeVar

from meshflow.pickling import pickler
from meshflow.pickling.buffers import dump_kept, kept_parts
from meshflow.pickling.pickler import Large

T = TypeVar("T")


class KeptValue(Generic[T]):
    """Replaces a value in pickles. Unpickling returns the value itself."""

    def __init__(self, value: T) -> None:
        """Raises:
        PickleFailed: it cannot be pickled.
        """
        self._kind = type(value).__name__
        self._data = dump_kept(value)
        self._parts: tuple[Large, list[Large]] | None = None

    def __reduce__(self) -> tuple[Any, ...]:
        if self._parts is None:
            self._parts = kept_parts(self._data)
        pickled, large = self._parts
        return pickler.loads, (_buffer(pickled), [_buffer(each) for each in large])

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._kind}, {len(self._data):,} bytes>"


class FutureLike(Protocol):
    """A future of any library."""

    def add_done_callback(self, call: Any, /) -> Any:
        """Register a function that is called with the future when the future has ended."""


ArgumentProxy = KeptValue[Any] | FutureLike | Sequence[FutureLike] | Mapping[Any, FutureLike]
"""Objects that a call accepts in place of a value of another type."""


def _buffer(piece: Large) -> object:
    """The piece in a form that is not copied into a pickle."""
    return piece if isinstance(piece, bytes) else PickleBuffer(piece)
