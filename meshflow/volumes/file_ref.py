"""A reference to a file on a volume, with its properties."""

from dataclasses import dataclass, field

from meshflow.protocol.older_fields import reads_older_fields
from meshflow.volumes.volume import Volume


@reads_older_fields()
@dataclass(frozen=True, slots=True)
class FileRef:
    """One version of a file. Its text form is the key, which is also the path of the file in steps that have it as an
    input."""

    volume: Volume
    """The volume itself instead of its name, so that every receiver of the reference can find the file."""
    key: str
    """The path from the top of the volume."""
    type: str
    """The type for reading the content, one of `meshflow.volumes.file_types`."""
    size: int
    """The size in bytes."""
    sha256: str
    """The checksum of the content, as 64 hex digits."""
    mode: int | None = field(default=None, compare=False)
    """The permissions of the file; None: those of the volume, or of any new file."""

    def __str__(self) -> str:
        return self.key

    def __getstate__(self) -> list[object]:
        # As that of `dataclass`, which looks up the fields each time. A merge gets thousands of references.
        return [self.volume, self.key, self.type, self.size, self.sha256, self.mode]
