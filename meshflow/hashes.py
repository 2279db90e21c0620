"""Hash functions for the modules of every task process. Importing `hashlib` loads OpenSSL, which takes a megabyte."""

from _blake2 import blake2b
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from _hashlib import HASH


__all__ = ["blake2b", "sha256"]


def sha256(data: bytes | bytearray | memoryview = b"") -> "HASH":
    """As in `hashlib`."""
    import hashlib

    return hashlib.sha256(data)
