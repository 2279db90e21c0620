"""Whether two hosts see the very same folder. Runs and `meshflow doctor` use this one check.

One host appends a new random token to a marker file, and the others look for the token. An earlier copy of the folder
has the marker file, but not the token. A later copy has both, but is on a disk of its own host, under another inode.
A folder that must not be written is compared by its inode alone.

Invariant: in doubt, two folders differ. The mesh then serves the right folder, which only costs time.
"""

import os
import socket
import stat
import time
from contextlib import suppress
from functools import cache

from meshflow.ids import short_digest
from meshflow.protocol.folders import Claim, FolderIdentity
from meshflow.protocol.structs import replace
from meshflow.system import control_groups, file_systems
from meshflow.system.git_ignore import hide_from_git
from meshflow.system.node_paths import local_name, source_name
from meshflow.system.platforms import IS_LINUX, IS_WINDOWS, O_NOFOLLOW, O_PLAIN
from meshflow.system.users import process_user

MARKER = ".meshflow/identity"

_TOKEN_BYTES = 8
_SAME_BOOT_S = 0.001

_INODE_MASK = 2**63 - 1
"""Messages have signed numbers."""

_MAX_ROOT_INODE = 1024
"""The top folders of different disks have the same small inode numbers."""

_ROOT_INODES = (1, 2, 128, 256)
"""Those of tmpfs, ext4, XFS and Btrfs."""

_own_tokens: set[bytes] = set()
"""Those that this process has appended."""


def identify(folder: str, marker: str = "") -> FolderIdentity | None:
    """The identity of a folder of this host; None: there is no such folder. If possible, a token is appended to the
    file `marker` in the folder."""
    try:
        found = os.stat(f"{folder}/")
    except (OSError, ValueError):
        return None
    identity = FolderIdentity(
        path=os.fsencode(source_name(folder)),
        host=socket.gethostname(),
        boot=_boot(),
        mount_namespace=_mount_namespace(),
        device=found.st_dev & _INODE_MASK,
        inode=found.st_ino & _INODE_MASK,
        changed_ns=found.st_ctime_ns,
        is_local=file_systems.is_local(f"{folder}/"),
        is_empty=_is_empty(folder),
        booted_at=_booted_at(),
    )
    if marker:
        token = os.urandom(_TOKEN_BYTES)
        with suppress(OSError):
            offset = _append(f"{folder}/{marker}", token, stat.S_IMODE(found.st_mode))
            _own_tokens.add(token)
            if marker == MARKER:
                hide_from_git(os.path.dirname(f"{folder}/{marker}"))
            return with_token_time(replace(identity, marker=marker, offset=offset, token=token))
    return identity


def sees(identity: FolderIdentity, *, is_new: bool = False) -> bool:
    """Whether this process finds the identified folder at its path. `is_new`: the token was written a moment ago, so
    no copy has it."""
    if is_new:
        return _has_token(identity)
    try:
        found = os.stat(identity.path + b"/")
    except (OSError, ValueError):
        return False
    is_same_inode = found.st_ino & _INODE_MASK == identity.inode
    is_same_disk = (_boot(), found.st_dev) == (identity.boot, identity.device)
    if is_same_disk and (is_same_inode or _mount_namespace() == identity.mount_namespace):
        return True  # On its own host, the user may replace the folder.
    is_same_host = socket.gethostname() == identity.host
    if not identity.boot:
        return is_same_host
    is_bind_mount = found.st_dev == identity.device and abs(_booted_at() - identity.booted_at) < _SAME_BOOT_S
    may_export = is_same_inode and (is_bind_mount or not identity.is_local)
    if file_systems.is_local(os.fsdecode(identity.path)) and not (is_same_host or may_export):
        return False
    if identity.marker:
        return _has_token(identity)
    return is_same_inode and (
        is_same_host or found.st_ino > _MAX_ROOT_INODE or found.st_ctime_ns == identity.changed_ns
    )


def is_own_folder(identity: FolderIdentity) -> bool:
    """For a client: whether this computer has the folder of a client. Its name may have changed with its network."""
    if not identity.is_of_client:
        return False
    if is_marked(identity):
        return True
    with suppress(OSError, ValueError):
        inode = os.stat(f"{own_path(identity)}/").st_ino & _INODE_MASK
        return (inode, process_user()) == (identity.inode, identity.host)
    return False


def is_marked(identity: FolderIdentity) -> bool:
    """Whether this computer has the token of a folder. Only a folder that a run was bound to can have it."""
    return identity.marker == MARKER and len(identity.token) == _TOKEN_BYTES and _has_token(identity)


def _has_later_token(identity: FolderIdentity) -> bool:
    """For a marked folder: whether another run was bound to it after this one."""
    with suppress(OSError):
        return os.path.getsize(f"{own_path(identity)}/{MARKER}") > identity.offset + _TOKEN_BYTES
    return False


def with_token_time(identity: FolderIdentity) -> FolderIdentity:
    """For a folder that was just marked: `changed_ns` is the time of the token, by the clock of the disk."""
    with suppress(OSError):
        return replace(identity, changed_ns=os.stat(f"{own_path(identity)}/{MARKER}").st_mtime_ns)
    return identity


def is_of_later_run(identity: FolderIdentity, path: str) -> bool:
    """For such an identity: whether this file may be an output of a run that was bound to the folder after this one.

    A kept output shows no trace of its run. So once the command of this run has ended, every file counts. Until then,
    only newer files do, because runs with different outputs may work side by side.
    """
    if not identity.marker or not _has_later_token(identity):
        return False
    if identity.token not in _own_tokens:
        return True
    found = os.lstat(path)
    return (found.st_mtime_ns if IS_WINDOWS else found.st_ctime_ns) > identity.changed_ns


def own_path(identity: FolderIdentity) -> str:
    """The path of a folder, as this computer spells it."""
    return local_name(os.fsdecode(identity.path))


def find_replacement(identity: FolderIdentity, claim: Claim) -> FolderIdentity | None:
    """The folder that a host with this claim uses in place of the identified one. None: the host has no such folder,
    or what it has may be the mount point of a missing disk."""
    folder = os.fsdecode(identity.path)
    own = identify(folder) if claim else None
    if own is None or (identity.marker and _has_token(identity)):
        return own
    if claim is Claim.CHOSEN:
        return own if identity.is_empty or not identity.boot or _has_files(folder) else None
    is_unmounted = (own.boot, own.mount_namespace) == (identity.boot, identity.mount_namespace)
    was_mount_point = identity.inode in _ROOT_INODES and own.inode != identity.inode and not os.path.ismount(folder)
    if (own.host == identity.host and (is_unmounted or was_mount_point)) or (own.is_local and not identity.is_local):
        return None
    return own if _has_files(folder) else None


def _has_files(folder: str) -> bool:
    """A mount point may have hidden files, and empty folders that a program has made."""
    for _, folders, files in os.walk(folder):
        folders[:] = [name for name in folders if not name.startswith(".")]
        if any(not name.startswith(".") for name in files):
            return True
    return False


def own_view() -> str:
    """See `FolderClaims.view`."""
    return short_digest(f"{_boot()} {_mount_namespace()}".encode())[:12]


def _append(path: str, token: bytes, folder_mode: int) -> int:
    """Returns the offset of the token. Whoever may write to the folder may also append, whatever the umask."""
    with suppress(OSError):
        os.mkdir(os.path.dirname(path))
        os.chmod(os.path.dirname(path), folder_mode | stat.S_IRWXU)
    file = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | O_NOFOLLOW | O_PLAIN, 0o666)
    try:
        offset = -os.write(file, token) + os.lseek(file, 0, os.SEEK_CUR)
        if not offset:
            with suppress(OSError):  # Not every file system has permissions.
                os.chmod(path if IS_WINDOWS else file, folder_mode & 0o666)
        (os.fdatasync if IS_LINUX else os.fsync)(file)  # After a power cut, the host itself needs the token.
        return offset
    finally:
        os.close(file)


def _has_token(identity: FolderIdentity) -> bool:
    with suppress(OSError, ValueError, OverflowError):
        file = os.open(f"{own_path(identity)}/{identity.marker}", os.O_RDONLY | O_PLAIN)
        try:
            os.lseek(file, identity.offset, os.SEEK_SET)
            return os.read(file, _TOKEN_BYTES) == identity.token
        finally:
            os.close(file)
    return False


def _is_empty(folder: str) -> bool:
    with suppress(OSError), os.scandir(f"{folder}/") as entries:
        return all(entry.name.startswith(".") for entry in entries)
    return False


@cache
def _boot() -> str:
    return control_groups.read("/proc/sys/kernel/random", "boot_id").strip() or socket.gethostname()


def _booted_at() -> float:
    """The largest of several readings, because the process may be preempted between the two clocks."""
    if not hasattr(time, "CLOCK_BOOTTIME"):
        return 0.0
    return max(time.time() - time.clock_gettime(time.CLOCK_BOOTTIME) for _ in range(3))


def _mount_namespace() -> int:
    with suppress(OSError):
        return os.stat("/proc/self/ns/mnt").st_ino
    return 0
