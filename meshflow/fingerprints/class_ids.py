"""Gives each class that is sent by value an id that follows from its content.

Classes with one id are one class in a process. With cloudpickle's random ids, a result of an earlier submission, which
a retry, the cache or a warm process has kept, would be of another class than the code knows: `Kind.DARK != Kind.DARK`.
"""

from collections import Counter
from contextlib import suppress

from meshflow.fingerprints.digest import digest_of
from meshflow.ids import short_digest
from meshflow.pickling import pickler

_counts = Counter[str]()
"""The number of classes with each content since `reset`. Two equal classes are still two."""


def reset() -> None:
    """A workflow is packed. Its classes get the same ids as in any other submission of it."""
    _counts.clear()


def assign_id(kind: type) -> None:
    """Give the class its id, unless it cannot be described."""
    with suppress(Exception):  # A user's __reduce__ may raise anything.
        content = digest_of(kind)
        _counts[content] += 1
        pickler.set_class_id(kind, short_digest(f"{content} {_counts[content]}".encode()))
