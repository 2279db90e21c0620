"""Opens the files of `FileRef`s in any process. A client that lacks a file gets it from a host of its mesh.

A reference has the checksum of its file, so it does not matter whose folder the content comes from.

Invariants:
1. A `FileReader` searches for the folders at a path only once, and keeps its connections until it is closed. They are
   not kept for longer, because a node that drains waits for all connections to its file server.
2. It holds the copies of one group of files at a time, on disk.
"""

from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from itertools import islice
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, BinaryIO, Self

from meshflow.errors import MeshflowError
from meshflow.protocol.folders import folder_sources
from meshflow.volumes.file_ref import FileRef
from meshflow.volumes.places import folder_of
from meshflow.volumes.storage import Access, FileChanged, MissingFile, Storage, VolumeFailed
from meshflow.volumes.volume import Volume

if TYPE_CHECKING:
    from meshflow.volumes.served_storage import ServedStorage
    from meshflow.volumes.server_link import ServerLink

_GROUP_FILES = 1000
_GROUP_BYTES = 32 * 1024 * 1024
"""A larger file is a group by itself."""

_NOT_HERE = (MissingFile, FileChanged, VolumeFailed)

_Version = tuple[str, str, str]
"""The URL of a volume, a key and a checksum."""


@contextmanager
def open_file(ref: FileRef) -> Iterator[BinaryIO]:
    """Open exactly this version of a file. Raises as `Storage.opened`."""
    with FileReader() as reader, reader.opened(ref) as file:
        yield file


def size_of(ref: FileRef) -> int:
    """The size of the file with this key and checksum. Raises as `Storage.locate`."""
    with FileReader() as reader:
        return reader.size_of(ref)


class FileReader:
    """Reads many files in few round trips. Use it in a `with` block, in one thread."""

    def __init__(self, expected: Iterable[FileRef] = ()) -> None:
        """`expected` are the files that will be opened, in this order. Those of other hosts are fetched in groups."""
        self._expected = deque(expected)
        self._servers: dict[str, _Servers] = {}
        self._group: dict[_Version, Path | MeshflowError] = {}
        self._group_folder = ExitStack()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        for servers in self._servers.values():
            servers.close()
        self._group_folder.close()

    @contextmanager
    def opened(self, ref: FileRef) -> Iterator[BinaryIO]:
        """Open exactly this version of a file, until the next one is opened. Raises as `Storage.opened`."""
        if self._expected and self._expected[0] == ref:
            self._expected.popleft()
        with ExitStack() as stack:
            try:
                file = stack.enter_context(Storage(ref.volume).opened(ref))
            except _NOT_HERE as own_problem:
                if _version_of(ref) not in self._group:
                    self._fetch_group(ref)
                copy = self._group.get(_version_of(ref))
                if not isinstance(copy, Path):
                    raise _most_telling(own_problem, copy or self._search_problem(ref.volume)) from None
                file = stack.enter_context(copy.open("rb"))
            yield file

    def size_of(self, ref: FileRef) -> int:
        """The size of the file with this key and checksum. Raises as `Storage.locate`."""
        try:
            return Storage(ref.volume).locate(ref)[1].size
        except _NOT_HERE:
            for storage in self._storages(ref.volume):
                with suppress(MeshflowError):
                    return storage.locate(ref)[1].size
            raise

    def _search_problem(self, volume: Volume) -> MeshflowError | None:
        servers = self._servers.get(folder_of(volume) or "")
        return None if servers is None else servers.problem

    def _fetch_group(self, first: FileRef) -> None:
        """Replace the group by the one that begins with this file. Each host is asked for what is still missing."""
        self._group_folder.close()
        self._group = {}
        missing: list[tuple[FileRef, Path]] | None = None
        for storage in self._storages(first.volume):
            if missing is None:
                folder = Path(self._group_folder.enter_context(TemporaryDirectory(prefix="meshflow-file-")))
                missing = [(ref, folder / str(number)) for number, ref in enumerate(self._group_from(first))]
            problems = storage.fetch_versions(missing)
            for (ref, path), problem in zip(missing, problems, strict=True):
                if problem is None:
                    self._group[_version_of(ref)] = path
                else:
                    self._group.setdefault(_version_of(ref), problem)
            missing = [each for each, problem in zip(missing, problems, strict=True) if problem is not None]
            if not missing:
                return

    def _group_from(self, first: FileRef) -> Sequence[FileRef]:
        group = {_version_of(first): first}
        size_bytes = first.size
        for ref in islice(self._expected, _GROUP_FILES - 1):
            if ref.volume.url == first.volume.url:
                size_bytes += ref.size
                if size_bytes > _GROUP_BYTES:
                    break
                group[_version_of(ref)] = ref
        return [*group.values()]

    def _storages(self, volume: Volume) -> "Iterator[ServedStorage]":
        """The folders that other hosts have at the path of this volume."""
        path = folder_of(volume)
        if not path or not folder_sources:
            return
        from meshflow.volumes.served_storage import ServedStorage  # It imports the cipher.

        if path not in self._servers:
            self._servers[path] = _Servers(path)
        for link in self._servers[path]:
            yield ServedStorage(volume, Access.READ, link)


class _Servers:
    """The links to the folders at one path. Further hosts are only asked when the links so far were not enough."""

    problem: VolumeFailed | None = None
    """Why the hosts could not be asked."""

    def __init__(self, path: str) -> None:
        self._links: list[ServerLink] = []
        self._further = self._search(path)

    def __iter__(self) -> "Iterator[ServerLink]":
        yield from self._links
        for link in self._further:
            self._links.append(link)
            yield link

    def _search(self, path: str) -> "Iterator[ServerLink]":
        from meshflow.volumes.server_link import ServerLink

        for source in [*folder_sources]:
            try:
                for folder in source._folders_at(path):
                    yield ServerLink(folder, source._folder_ticket)
            except VolumeFailed as problem:
                self.problem = problem
            except MeshflowError:  # The process may have clients of meshes that are gone.
                continue

    def close(self) -> None:
        for link in self._links:
            link.close()


def _version_of(ref: FileRef) -> _Version:
    return ref.volume.url, ref.key, ref.sha256


def _most_telling(own_problem: MeshflowError, of_server: MeshflowError | None) -> MeshflowError:
    """That this host lacks the whole folder does not explain why one file is missing."""
    return of_server if of_server is not None and isinstance(own_problem, VolumeFailed) else own_problem
