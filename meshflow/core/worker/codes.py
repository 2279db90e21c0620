"""Pickled code from owners, kept by digest for later jobs. Code that was not used for longest is removed first."""

from collections import OrderedDict
from collections.abc import Sequence

_MAX_COUNT = 256
"""Owners send code again if it is missing. So a node that runs new code all the time need not fill `max_bytes` with
it."""


class Codes:
    """Stores up to `max_bytes` of code, and `_MAX_COUNT` codes. The latest codes are always kept, even if they are
    larger."""

    def __init__(self, max_bytes: int) -> None:
        self._max_bytes = max_bytes
        self._codes: OrderedDict[str, bytes] = OrderedDict()
        self._size_bytes = 0

    def keep(self, codes: dict[str, bytes]) -> None:
        """Add these codes."""
        for digest, code in codes.items():
            self._size_bytes += len(code) - len(self._codes.pop(digest, b""))
            self._codes[digest] = code
        while len(self._codes) > len(codes) and (self._size_bytes > self._max_bytes or len(self._codes) > _MAX_COUNT):
            _, dropped = self._codes.popitem(last=False)
            self._size_bytes -= len(dropped)

    def find(self, digests: Sequence[str]) -> dict[str, bytes] | None:
        """`{digest: code}` for all these digests; None if one is missing."""
        found: dict[str, bytes] = {}
        for digest in digests:
            if digest not in self._codes:
                return None
            self._codes.move_to_end(digest)
            found[digest] = self._codes[digest]
        return found
