"""Files with mesh keys: one key per line, the one in use first.

A node listens with the first key, and authenticates with it. When it connects, it tries all keys at the same time, and
the other side accepts the one that it listens with. So a key can be changed without an interruption in three steps.
Each step is completed everywhere before the next one starts:

    old          one key
    old, new     all nodes can communicate with either key
    new, old     listening nodes change to the new key; connections with the old one are closed
    new          the old key is not tried any more

Files always appear complete, and only their owner can read them.
"""

import os
import stat
import tempfile
from contextlib import suppress
from pathlib import Path

from meshflow.config.texts import BadText, to_text
from meshflow.network.mesh_key import BadKey, MeshKey, UnsafeKeyFile, parse_key
from meshflow.system.durable_files import replacing

MAX_KEYS = 8
"""The maximum number of keys in a file. A change needs two keys, and each new connection needs one socket per key."""

_COMMENT = """\
# The key of a MeshFlow mesh: who can read this may run code on all of its nodes.
# Of several, the first is in use, and the others are tried as well.
"""
_MAX_FILE_BYTES = 4096
_OTHERS = stat.S_IRWXG | stat.S_IRWXO
_STRIPPED = " \t\xa0\u200b\ufeff'\"“”"
"""The characters that may surround a key that was copied from a message."""


def read_keys(path: Path) -> tuple[MeshKey, ...]:
    """The keys in the file, at least one. The current key comes first.

    Raises:
        BadKey: there is no such file, it cannot be read, or its content is not a list of keys.
        UnsafeKeyFile: other users may read or change it.
    """
    try:
        with path.open("rb") as file:
            mode = stat.S_IMODE(os.fstat(file.fileno()).st_mode)
            if mode & _OTHERS:
                raise UnsafeKeyFile(path, mode)
            data = file.read(_MAX_FILE_BYTES + 1)
    except OSError as problem:
        raise BadKey(f"the key file '{path}' cannot be read: {problem.strerror}") from problem
    try:
        text = to_text(data[:_MAX_FILE_BYTES], f"the key file '{path}'")
    except BadText as problem:
        raise BadKey(str(problem)) from None
    lines = [line.strip(_STRIPPED) for line in text.splitlines()]
    words = dict.fromkeys(line for line in lines if line and not line.startswith("#"))
    if len(data) > _MAX_FILE_BYTES or len(words) > MAX_KEYS:
        raise BadKey(
            f"the key file '{path}' holds more than {MAX_KEYS} keys or {_MAX_FILE_BYTES} bytes; expected one key per "
            "line, and comments that begin with '#'"
        )
    try:
        return tuple(parse_key(word) for word in words or [""])
    except BadKey as problem:
        raise BadKey(f"in the key file '{path}': {problem}") from None


def create_key_file(path: Path, keys: tuple[MeshKey, ...]) -> tuple[MeshKey, ...]:
    """Write the keys to a new file. An existing file stays as it is. Returns the keys in the file. If several processes
    do this at the same time, all get the same keys.

    Raises:
        BadKey, UnsafeKeyFile: the file exists, but cannot be used.
        OSError: it cannot be written.
    """
    # Linking a complete file to the name is atomic, and fails if the name exists. With O_EXCL, other processes could
    # read an incomplete file.
    with tempfile.NamedTemporaryFile(prefix=".key-", dir=path.parent) as file:  # The mode is 0600.
        file.write(_content(keys))
        file.flush()
        os.fsync(file.fileno())
        with suppress(FileExistsError):
            os.link(file.name, path)
    return read_keys(path)


def replace_keys(path: Path, keys: tuple[MeshKey, ...]) -> None:
    """Replace the keys in the file. The owner of the file does not change, and a link remains a link.

    Raises:
        OSError: it cannot be written; the file has not changed.
    """
    target = Path(os.path.realpath(path))
    before = target.stat() if target.exists() else None
    with replacing(target) as file:
        file.write(_content(keys))
        if before is not None and before.st_uid != os.geteuid():
            os.fchown(file.fileno(), before.st_uid, before.st_gid)  # Root is changing the key of another user.


def read_only_reason(path: Path) -> str:
    """The reason why the keys in the file cannot be replaced; empty if they can. This does not change the file."""
    target = Path(os.path.realpath(path))
    try:
        if target.stat().st_dev != target.parent.stat().st_dev:
            return f"the key file '{path}' is a mount of its own, and cannot be replaced from here"
        handle, name = tempfile.mkstemp(prefix=".key-", dir=target.parent)
        os.close(handle)
        os.unlink(name)
    except OSError as problem:
        return f"the key file '{path}' cannot be replaced: {problem.strerror}"
    return ""


def _content(keys: tuple[MeshKey, ...]) -> bytes:
    return (_COMMENT + "".join(f"{key.text()}\n" for key in keys)).encode("ascii")
