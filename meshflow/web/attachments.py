"""The names and headers of downloads.

Invariant: whatever a user has named a thing, a browser saves it as one file, and never shows it as a page.
"""

import re
from urllib.parse import quote

_UNSAFE = re.compile(r'[\\/:*?"<>|]')
_MAX_NAME_BYTES = 150
_MAX_ENDING_CHARS = 16


def safe_name(name: str) -> str:
    """A name of a file that every operating system accepts, with the same ending."""
    name = (
        "".join(character if character.isprintable() else "_" for character in _UNSAFE.sub("_", name)).strip(" .")
        or "file"
    )
    stem, dot, ending = name.rpartition(".")
    if not dot or len(ending) > _MAX_ENDING_CHARS:
        stem, dot, ending = name, "", ""
    return stem.encode()[:_MAX_NAME_BYTES].decode(errors="ignore") + dot + ending


def attachment(name: str, media: str = "application/octet-stream") -> dict[str, str]:
    """The headers of a download."""
    name = safe_name(name)
    plain = re.sub(r"[^\w.\[\]-]", "_", name, flags=re.ASCII)
    disposition = f"attachment; filename=\"{plain}\"; filename*=UTF-8''{quote(name, safe='')}"
    return {"Content-Type": media, "Content-Disposition": disposition}
