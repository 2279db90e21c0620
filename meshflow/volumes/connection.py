"""An open volume: its paths, listings and notes, and the errors of its filesystem in our words."""

import os
import socket
from collections.abc import Sequence
from contextlib import suppress
from enum import Enum, auto
from functools import lru_cache
from pathlib import Path
from stat import S_IMODE, S_IRWXU, S_ISREG
from tempfile import gettempdir
from typing import Any

from meshflow.dependencies.observer import observer
from meshflow.dependencies.states import status, status_of
from meshflow.errors import MeshflowError
from meshflow.pickling import pickler
from meshflow.protocol.dependencies import Dependency, Kind
from meshflow.system.git_ignore import hide_from_git
from meshflow.system.node_paths import local_name
from meshflow.system.platforms import IS_LINUX, IS_WINDOWS, NeedsLinux
from meshflow.volumes import diversion, listing, run_folders
from meshflow.volumes.errors import FileChanged, MissingFile, VolumeFailed
from meshflow.volumes.filesystems import close_filesystem, is_link, open_filesystem
from meshflow.volumes.keys import RESERVED, is_outside, spelling_hint, without_caches
from meshflow.volumes.known_hosts import HostKeyRefused
from meshflow.volumes.local_folder import LocalFolder, is_own_disk
from meshflow.volumes.places import HOST, folder_of
from meshflow.volumes.volume import Volume

StrPath = str | Path


TRIES = 3
"""The number of attempts to read a file that changes meanwhile."""


MODE = 0o777
"""The permissions to read, write and run a file."""


WORK_AREA = f"{RESERVED}/work"

DRAFT_PREFIX = f"{RESERVED}-new-"
"""Begins the name of a draft beside its key, which is on another disk than `.meshflow/`."""

_MAX_NOTE_BYTES = 64 * 1024 * 1024


class Access(Enum):
    """What a `Storage` may do to find the checksum of a file."""

    FULL = auto()
    """Read it, and leave a note for others."""
    READ = auto()
    STAMPS = auto()
    """Only compare its stamp, and only in a folder. Otherwise it raises `FileChanged`."""


class Connection:
    """The part of a `Storage` that needs the content of no file."""

    is_served = False
    """Whether it is a folder of another host."""

    @property
    def is_of_client(self) -> bool:
        """Whether a client serves it."""
        return False

    def __init__(self, volume: Volume, access: Access = Access.FULL) -> None:
        """Raises:
        VolumeFailed: a required package is missing, the volume cannot be reached, or its folder does not exist.
        """
        if not IS_LINUX:
            self._check_system(volume)
        self._volume = volume
        takes_no_notes = volume == HOST or diversion.volume is not None
        self._access = Access.READ if access is Access.FULL and takes_no_notes else access
        self._fs: Any = None
        self.ignored_links: list[str] = []
        """The links that the last `keys_below` has left out, because they lead to no file."""
        try:
            self._fs, self._top = open_filesystem(volume)
        except HostKeyRefused as exc:
            raise VolumeFailed(f"volume {volume.name!r} is not opened: {exc}") from None
        except ImportError as exc:
            from meshflow.system.extras import install_advice

            extra = {"s3": "s3", "sftp": "sftp", "ssh": "sftp"}.get(volume.url.partition(":")[0], "volumes")
            raise VolumeFailed(
                f"volume {volume.name!r} cannot be opened: {exc}; the node needs the extra {extra!r}; "
                f"there, {install_advice(extra)}"
            ) from exc
        except Exception as exc:
            raise self._failure(exc, "opened") from None
        self._is_local = isinstance(self._fs, LocalFolder)
        self._check_folder()
        self._device, self._is_beside_tmpdir = _disk_of(self._top, gettempdir()) if self._is_local else (-1, False)
        self.is_remote = (
            not (self._is_beside_tmpdir or not IS_LINUX or is_own_disk(self._top))
            if self._is_local
            else "memory" not in self._fs.protocol
        )
        """Whether copies of its files on this node save time."""
        if access is Access.STAMPS and not self._is_local:
            raise FileChanged(f"the files of volume {volume.name!r} are too far away")
        self._description = describe(volume)

    def _check_system(self, volume: Volume) -> None:
        """On macOS and Windows, a folder is one of the nodes, unless this computer serves it or has served it."""
        folder = folder_of(volume)
        if folder is None and IS_WINDOWS:
            raise NeedsLinux(f"opening volume {volume.name!r}")
        if folder is None or os.path.exists(f"{local_name(folder)}/{RESERVED}") or run_folders.is_own(folder):
            return
        raise VolumeFailed(
            f"volume {volume.name!r} is the folder {folder} of the nodes; copy its files with scp, or fetch the "
            "outputs of a run: meshflow files RUN --to FOLDER"
        )

    @property
    def volume(self) -> Volume:
        """The one that it has opened."""
        return self._volume

    @property
    def folder(self) -> str | None:
        """Its path without a slash at the end; None: it is no folder of this host."""
        return self._top if self._is_local else None

    @property
    def home_folder(self) -> str | None:
        """As `folder`, but also for a served folder, whose path means nothing on this host."""
        return self._top if self._is_local or self.is_served else None

    def work_area(self) -> Path | None:
        """The place for working folders from which outputs are renamed; None: `TMPDIR` serves as well, or better."""
        if not self._is_local or self._is_beside_tmpdir or self.is_remote or set(self._top) & set(',:"\n'):
            return None  # Containers cannot mount such names.
        area = Path(self._top, WORK_AREA)
        with suppress(OSError):
            self._make_folder(f"{area}/")
        return area if os.access(area, os.W_OK) else None

    def keys_below(self, tree: str) -> list[str]:
        """The files below a directory whose name ends in a slash, at any depth, without caches; none if it does not
        exist."""
        top = self._path(tree)
        with self._translate_errors(f"searched for {tree!r}"):
            self._fs.invalidate_cache()
            try:
                found = self._fs.find(top, detail=True)
            except FileNotFoundError:
                return []
            # The target of a link may be a directory, or missing.
            paths = [path for path, info in found.items() if not is_link(info) or self._fs.isfile(path)]
        start = top.removesuffix(tree)
        self.ignored_links = sorted(path.removeprefix(start) for path in found.keys() - paths)
        # Some filesystems return a file of that name, and some list markers of empty directories.
        keys = [path.removeprefix(start) for path in paths if path.startswith(top) and not path.endswith("/")]
        keys = [key for key in keys if key.startswith(tree) and f"/{DRAFT_PREFIX}" not in key]
        return without_caches(keys, tree)

    def names_in(self, folder: str) -> Sequence[str]:
        """The sorted names in a directory, with a slash after those of directories; none if it does not exist. The
        top of the volume is the empty text."""
        path = self._path(folder)
        with self._translate_errors(f"searched in {folder!r}"), suppress(FileNotFoundError, NotADirectoryError):
            if self._is_local:
                with observer.paused():
                    return listing.names_in(path)
            self._fs.invalidate_cache()
            names = set()
            for info in self._fs.ls(path, detail=True):
                own = info["name"].rstrip("/")
                is_folder = self._fs.isdir(own) if is_link(info) else info["type"] == "directory"
                if own.strip("/") != path.strip("/"):  # Some filesystems list a marker of the directory itself.
                    names.add(own.rpartition("/")[2] + "/" * is_folder)
            return sorted(names)
        return []

    def broken_links_in(self, folder: str) -> list[str] | None:
        """The names of the links in a directory that lead nowhere; None: it is no directory of a folder volume."""
        with observer.paused():
            path = self._path(folder)
            return listing.broken_links_in(path) if self._is_local and os.path.isdir(path) else None

    def linked_dependencies(self, key: str) -> list[Dependency]:
        """The files to which an HDF5 file of a folder volume leads."""
        from meshflow.volumes import hdf5_links  # Few steps need it.

        with suppress(OSError):
            return [*hdf5_links.dependencies_of([self._path(key)])] if self._is_local else []
        return []

    def declare(self, name: str) -> None:
        """A step has this file or tree as an input. A server refuses other paths outside of its folder."""

    def exists(self, key: str) -> bool:
        """Whether it has such a file."""
        with self._translate_errors(f"searched for {key!r}"):
            self._fs.invalidate_cache()
            return bool(self._fs.isfile(self._path(key)))

    def refresh(self, key: str) -> None:
        """Make the client of a network disk ask its server about this file again."""
        for end in [at for at, character in enumerate(f"/{key}") if character == "/"]:
            with suppress(OSError), os.scandir(self._path(key[:end])) as entries:
                for _ in entries:
                    pass
        with suppress(OSError):
            self._fs.open(self._path(key), "rb").close()

    def mode(self, key: str) -> int | None:
        """The permissions of a file; None: the volume has none. Raises as `fetch`."""
        if not self._is_local:
            return None
        found = status_of(path := self._path(key))
        mode: int = found.st_mode if found and S_ISREG(found.st_mode) else self._info(path, key)["mode"]
        return mode & MODE

    def read_note(self, name: str) -> bytes:
        """The content of a small file below `.meshflow/`; empty if it cannot be read."""
        try:
            path = self._path(f"{RESERVED}/{name}")
            if self._is_local:
                return self._fs.read(path, _MAX_NOTE_BYTES)  # type: ignore[no-any-return]
            self._fs.invalidate_cache()
            with self._fs.open(path, "rb") as file:
                return bytes(file.read(min(_MAX_NOTE_BYTES, self._fs.size(path))))
        except Exception:  # The libraries of filesystems raise anything.
            return b""

    def write_note(self, name: str, data: bytes) -> None:
        """Replace a small file below `.meshflow/`. It is not synced, so its readers must notice damage.

        Raises:
            VolumeFailed: it cannot be written.
        """
        path = self._path(f"{RESERVED}/{name}")
        if self._is_local:
            with suppress(OSError):  # Most notes are new.
                self._fs.pipe_file(path, data)
                return
        draft = self._draft_path()
        with self._translate_errors("written to"):
            self._make_folder(path)
            self._make_folder(draft)
            self._fs.pipe_file(draft, data)
            self._fs.mv(draft, path)

    def record(self, kind: Kind, key: str, state: str) -> None:
        """Make a file or folder a dependency of the running task."""
        observer.add(self.dependency(kind, key, state))

    def dependency(self, kind: Kind, key: str, state: str) -> Dependency:
        """A file or folder of this volume as a dependency."""
        return Dependency(kind, key, state, self._description)

    def _check_folder(self) -> None:
        """Refuse a missing folder. Its name may be misspelt, or its disk may not be mounted. A new folder would then be
        on another disk, where nobody looks."""
        if not self._top or not (self._is_local or "sftp" in self._fs.protocol):
            return
        if self._is_local and self._fs.exists(f"{self._top}/"):
            return
        with self._translate_errors("opened"):
            exists = self._fs.isdir(self._top)
        if not exists:
            raise VolumeFailed(
                f"volume {self._volume.name!r} has the folder {self._top!r}, which is not there, as seen from "
                f"{socket.gethostname()}; see that it is spelt so and its disk is mounted, or make it if it is new; "
                "if only the nodes have it, do this on one of their hosts"
            )

    def _path(self, key: str) -> str:
        return key if self._is_local and key.startswith("/") else f"{self._top}/{key}"

    def _draft_path(self) -> str:
        return f"{self._top}/{RESERVED}/new/{os.urandom(16).hex()}"

    def _draft_path_beside(self, path: str) -> str:
        return f"{path.rpartition('/')[0]}/{DRAFT_PREFIX}{os.urandom(16).hex()}"

    def _version_path(self, sha256: str) -> str:
        return self._path(version_key(sha256))

    def _info(self, path: str, key: str) -> dict[str, Any]:
        """The information of the volume about a file."""
        with self._translate_errors(f"read for {key!r}"):
            self._fs.invalidate_cache()
            try:
                found: dict[str, Any] = self._fs.info(path)
            except FileNotFoundError:
                raise self._missing(key) from None
        if found["type"] == "directory":
            raise MissingFile(
                f"{key!r} on volume {self._volume.name!r} is a directory, not a file; write {key + '/'!r} for all "
                "files below it",
                is_host_fault=False,
            )
        return found

    def _file_info(self, key: str) -> dict[str, Any]:
        if not self._is_local:
            self._fs.invalidate_cache()
        found: dict[str, Any] = self._fs.info(self._path(key))
        if found["type"] == "directory":
            raise VolumeFailed(
                f"file {key!r} cannot be written: volume {self._volume.name!r} has a directory of that name"
            )
        return found

    def _make_folder(self, path: str) -> None:
        if self._is_local and self._fs.exists(path[: path.rfind("/") + 1]):
            return
        if self._is_local and path.startswith(self._path(f"{RESERVED}/")):
            self._make_reserved(path.rpartition("/")[0])
            return
        # Buckets have no folders, and creating one would create the bucket.
        if not hasattr(self._fs, "async_impl") or not self._fs.async_impl:
            folder = path.rpartition("/")[0]
            for _ in range(TRIES):
                with suppress(OSError):  # By SSH, this fails if another process creates the folder at the same time.
                    self._fs.makedirs(folder, exist_ok=True)
                    return
            self._fs.makedirs(folder, exist_ok=True)

    def _make_reserved(self, folder: str) -> None:
        """Whoever may write to the volume needs these folders too, so they get its permissions, whatever the umask."""
        if (parent := folder.rpartition("/")[0]) != self._top and not self._fs.exists(parent):
            self._make_reserved(parent)
        with suppress(FileExistsError):
            os.mkdir(folder)
            with suppress(OSError):  # Not every filesystem has permissions.
                os.chmod(folder, S_IMODE(status(f"{self._top}/").st_mode) | S_IRWXU)
            if parent == self._top:
                hide_from_git(folder)

    def _missing(self, key: str) -> MissingFile:
        hint = spelling_hint(key)
        if is_outside(key):
            return MissingFile(f"there is no file {self._path(key)!r} on {socket.gethostname()}{hint}")
        return MissingFile(f"there is no file {key!r} on volume {self._volume.name!r} ({self._volume.url}){hint}")

    def _translate_errors(self, action: str) -> "_ErrorTranslator":
        """Convert all exceptions of filesystem libraries to `VolumeFailed`."""
        return _ErrorTranslator(self, action)

    def _failure(self, exc: Exception, action: str) -> MeshflowError:
        if isinstance(exc, MeshflowError):
            return exc
        if self._fs is not None:
            close_filesystem(self._fs)
        return VolumeFailed(
            f"volume {self._volume.name!r} ({self._volume.url}) cannot be {action}: {type(exc).__name__}: {exc}; "
            "check that it exists, has room, and gives this node access"
        )


class _ErrorTranslator:
    __slots__ = ("_action", "_connection")

    def __init__(self, connection: Connection, action: str) -> None:
        self._connection, self._action = connection, action

    def __enter__(self) -> None:
        pass

    def __exit__(self, _kind: object, exc: BaseException | None, _trace: object) -> None:
        if isinstance(exc, Exception) and not isinstance(exc, MeshflowError):
            raise self._connection._failure(exc, self._action) from None  # The steps of the libraries would fill pages.


def version_key(sha256: str) -> str:
    """The key under which a replaced file with this checksum is kept."""
    return f"{RESERVED}/old/{sha256}"


@lru_cache(maxsize=64)
def _disk_of(folder: str, tmpdir: str) -> tuple[int, bool]:
    """The device of a folder, and whether `TMPDIR` is on it."""
    with suppress(OSError):
        return (device := status(f"{folder}/").st_dev), device == status(tmpdir).st_dev
    return -1, True


def describe(volume: Volume) -> str:
    """The volume in a dependency."""
    return _describe(volume) if volume.options else _describe_plain(volume.name, volume.url)


def _describe(volume: Volume) -> str:
    return pickler.dumps((volume.name, volume.url, sorted(volume.options.items()))).hex()


@lru_cache(maxsize=64)
def _describe_plain(name: str, url: str) -> str:
    return _describe(Volume(name, url))
