"""The filesystems of fsspec, with the additions that steps need. Only this module uses fsspec.

Invariants:
1. The memory is limited, whatever the size of a file.
2. A server that no longer answers causes an error, and the next step opens a new connection.
"""

import inspect
import os
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from meshflow.system.node_paths import local_name, with_slashes
from meshflow.volumes.known_hosts import USER_FILE, KnownHost, accepting_policy
from meshflow.volumes.local_folder import LocalFolder
from meshflow.volumes.volume import Volume

_PART_BYTES = 8 * 1024 * 1024
_MAX_PARTS = 10_000
"""The maximum number of parts of one upload to S3."""

_S3 = {"max_concurrency": 3, "default_block_size": _PART_BYTES}
"""The options for copies with s3fs. By default, it would hold ten parts of 50 MB in memory, and each of them up to
three times."""

_SSH = ("sftp", "ssh")
_SFTP = {"timeout": 30.0}
"""The seconds within which a server must accept the login."""

_SSH_TIMEOUT_S = 60.0
"""The maximum silence of an SSH file server after a request, in seconds."""

_DEFAULTS: dict[str, dict[str, Any]] = {"s3": _S3, "s3a": _S3, "sftp": _SFTP, "ssh": _SFTP}
"""Default options by protocol. The options of the volume take precedence."""


def open_filesystem(volume: Volume) -> tuple[Any, str]:
    """Open the filesystem of a volume. Also returns the path of the volume in it.

    Raises: the exceptions of fsspec and its filesystems.
    """
    if volume.url.startswith("/") and "::" not in volume.url:
        return LocalFolder(), with_slashes(local_name(volume.url)).rstrip("/")
    from fsspec.core import url_to_fs

    options = _DEFAULTS.get(volume.url.partition("://")[0], {}) | volume.resolved_options()
    for index, link in enumerate(re.split(r"::(?=\w+://)", volume.url)):  # fsspec chains filesystems so.
        if (protocol := link.partition("://")[0]) in _SSH:
            options = (
                options | {protocol: _with_host_key_check(link, options.get(protocol, {}))}
                if index
                else _with_host_key_check(link, options)
            )
    fs, top = url_to_fs(volume.url, **options)
    if "sftp" in fs.protocol:
        transport = fs.client.get_transport()
        if transport is None or not transport.is_active():  # Otherwise, fsspec would keep it.
            fs.clear_instance_cache()
            fs, top = url_to_fs(volume.url, **options)
        fs.ftp.get_channel().settimeout(_SSH_TIMEOUT_S)
    return LocalFolder() if "file" in fs.protocol and "local" in fs.protocol else fs, top.rstrip("/")


def _with_host_key_check(url: str, options: Mapping[str, Any]) -> dict[str, Any]:
    """The options of an SSH server with the check of its key."""
    own, parts = dict(options), urlsplit(url)
    host, port = own.get("host") or parts.hostname or "", int(own.get("port") or parts.port or 22)
    file = os.path.expanduser(own.pop("known_hosts", USER_FILE))
    if not (accepts_new := own.get("host_key_policy") != "reject"):
        del own["host_key_policy"]  # With it, fsspec would reject known hosts too.
    return _without_check_of_fsspec() | own | {"transport_factory": KnownHost(host, port, file, accepts_new)}


def _without_check_of_fsspec() -> dict[str, Any]:
    """Newer versions read `known_hosts` too. They fail at a line with `@`, and warn of hosts that are known."""
    from fsspec.implementations.sftp import SFTPFileSystem

    if "known_hosts" not in inspect.signature(SFTPFileSystem.__init__).parameters:
        return {}
    return {"known_hosts": os.devnull, "host_key_policy": accepting_policy()}


def close_filesystem(fs: Any) -> None:
    """Forget a failed filesystem, so that no other user gets its connection, which may be half dead."""
    if "sftp" in fs.protocol:
        fs.client.close()


def put_file(fs: Any, source: Path, path: str) -> None:
    """Copy a file of this node into the filesystem."""
    parts = {}
    if "s3" in fs.protocol:
        parts["chunksize"] = max(fs.default_block_size, source.stat().st_size // _MAX_PARTS + 1)
    fs.put_file(str(source), path, **parts)


def is_link(found: Mapping[str, Any]) -> bool:
    """Whether an entry that a filesystem has found in a directory is a link."""
    return found.get("islink") is True or found.get("type") == "link"
