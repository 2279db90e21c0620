"""Remembers the file that each object was loaded from, so that unchanged objects can be returned in the same file."""

import mmap
from collections.abc import Iterable, Sequence
from itertools import pairwise
from typing import NamedTuple
from weakref import ref

from meshflow.models.payload import Large
from meshflow.models.written_pages import address_of, is_unwritten


class Span(NamedTuple):
    """The place of a large object in a file."""

    offset: int
    size: int
    is_bytes: bool
    """Whether it is an object of type `bytes`; otherwise a buffer."""


class Arrived:
    """A file that was mapped privately (None: it was copied), and the objects that were created from it."""

    def __init__(self, size_bytes: int, mapped: mmap.mmap | None, made: Iterable[tuple[Large, Span]]) -> None:
        self._size_bytes = size_bytes
        self._mapped = None if mapped is None else ref(mapped)
        self._made = {id(each): (each, span) for each, span in made if span.is_bytes}

    def spans(self, large: Sequence[Large]) -> list[Span] | None:
        """The places of all these objects in the file. None in three cases: an object is not in the file or was
        changed; two objects share a part of it, because a receiver may change one of them; or the objects are a small
        part of the file, because the whole file would have to be kept for them."""
        found = self.places(large)
        return None if found is None or 2 * sum(span.size for span in found) < self._size_bytes else found

    def places(self, large: Sequence[Large]) -> list[Span] | None:
        """The same, however small a part of the file the objects are."""
        found = [span for each in large if (span := self._find(each)) is not None]
        if len(found) < len(large):
            return None
        if any(one.offset + one.size > other.offset for one, other in pairwise(sorted(found))):
            return None
        return found

    def _find(self, large: Large) -> Span | None:
        if isinstance(large, bytes):
            return self._made[id(large)][1] if id(large) in self._made else None
        mapped = None if self._mapped is None else self._mapped()
        start, at = None if mapped is None else address_of(mapped), address_of(large)
        if mapped is None or start is None or at is None or not start <= at <= start + len(mapped) - len(large):
            return None
        return Span(at - start, len(large), False) if is_unwritten(at, len(large)) else None
