"""How many bytes the jobs of each kind move (`slow_links.py`). An error costs only time."""

from meshflow.core.dispatch.slow_links import ASSUMED_BYTES

_SECTION = "bytes"
_MAX_KINDS = 1000


class JobSizes:
    """For one dag run or client. `earlier` has the `lines` of the last run of the dag, among others."""

    def __init__(self, earlier: bytes = b"") -> None:
        self._bytes: dict[str, int] = {}
        for line in earlier.decode(errors="replace").split("\n") if earlier else ():
            section, _, rest = line.partition(" ")
            size, _, kind = rest.partition(" ")
            if section == _SECTION and size.isascii() and size.isdecimal():
                self.note(kind, int(size))

    @property
    def lines(self) -> list[str]:
        """What the next run should know."""
        return [f"{_SECTION} {size} {kind}" for kind, size in self._bytes.items() if kind.isprintable()]

    def note(self, kind: str, size_bytes: int) -> None:
        """A job has completed with a result and declared files of this size."""
        if kind in self._bytes or len(self._bytes) < _MAX_KINDS:
            self._bytes[kind] = (self._bytes.get(kind, size_bytes) + size_bytes) // 2

    def expected(self, kind: str, input_bytes: int, *, has_files: bool = False) -> int:
        """As `JobBytes`. The `input_bytes` of a step with files may be a guess, and its earlier ones include them."""
        if kind not in self._bytes:
            return max(input_bytes, ASSUMED_BYTES)
        return self._bytes[kind] + (0 if has_files else input_bytes)
