"""The backend for a folder that only another host has. Its file server runs the ordinary `Storage` of that folder.

So checksums are computed where the files are, and drafts, old versions and fencing work as on any folder. Only the
content of inputs and outputs crosses the network, and an input that is in the `file_cache` does not.
"""

import hashlib
import os
import time
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import nullcontext, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

from meshflow.errors import MeshflowError
from meshflow.protocol.dependencies import Dependency, Kind
from meshflow.system.permissions import current_umask
from meshflow.values.channel import Channel
from meshflow.volumes import checksums, diversion, file_cache, later_runs, read_ahead, run_folders
from meshflow.volumes.checksums import FileState
from meshflow.volumes.connection import TRIES, Access, StrPath, describe
from meshflow.volumes.errors import MissingFile
from meshflow.volumes.file_ref import FileRef
from meshflow.volumes.keys import is_outside
from meshflow.volumes.places import folder_of
from meshflow.volumes.storage import Draft, Storage
from meshflow.volumes.volume import Volume

if TYPE_CHECKING:
    from meshflow.volumes.server_link import Request, ServerLink

_writable: set[object] = set()


class ServedStorage(Storage):
    """The methods are those of `Storage`. Without a `link`, it is the one of the active run."""

    is_served = is_remote = True
    _is_local = False

    def __init__(self, volume: Volume, access: Access = Access.FULL, link: "ServerLink | None" = None) -> None:
        self._uses_cache = link is None
        link = link or run_folders.link_to(folder_of(volume))
        assert link is not None
        self._volume, self._link, self._top, self._description = volume, link, link.folder.path, describe(volume)
        self._access = Access.READ if access is Access.FULL and diversion.volume is not None else access
        self._fs = None
        self._declared: set[str] = set()
        self._sources: dict[str, StrPath] = {}
        """The files of the drafts, by their keys."""
        self.ignored_links = []

    @property
    def is_of_client(self) -> bool:
        """Whether a client serves the folder."""
        return self._link.folder.identity.is_of_client

    def _call(self, method: str, *arguments: Any, transfer: Callable[[Channel], object] | None = None) -> Any:
        return self._link.call(self._request(method, *arguments), transfer)

    def _look_up(self, method: str, *arguments: Any) -> Any:
        return self._link.look_up(self._request(method, *arguments))

    def _expect(self, method: str, arguments: Iterable[Sequence[Any]]) -> None:
        if (lookups := read_ahead.current.get()) is not None:
            for each in arguments:
                lookups.expect(self._link, self._request(method, *each))

    def _request(self, method: str, *arguments: Any) -> "Request":
        request = {"method": method, "arguments": arguments, "volume": self._volume.name, "access": self._access.name}
        if self._declared and arguments and isinstance(key := arguments[0], str) and is_outside(key):
            ends = [len(key), *(at + 1 for at, character in enumerate(key) if character == "/")]
            request["declared"] = [key[:end] for end in ends if key[:end] in self._declared]
        return dict(request)

    def declare(self, name: str) -> None:
        """Note the inputs outside the volume, which the server gives only to a step that declares them."""
        if is_outside(name):
            self._declared.add(name)

    def _url(self, key: str) -> str:
        return f"{self._link.folder.server}:{self._top}/{key}"

    # --- looking ---

    def keys_below(self, tree: str) -> list[str]:
        """The keys below a folder, from the server."""
        keys, self.ignored_links = self._look_up("keys_and_links", tree)
        return list(keys)

    def names_in(self, folder: str) -> Sequence[str]:
        """The names in a folder, from the server."""
        return list(self._look_up("names_in", folder))

    def broken_links_in(self, folder: str) -> list[str] | None:
        """The links that are broken on the serving host."""
        names = self._look_up("broken_links_in", folder)
        return None if names is None else list(names)

    def exists(self, key: str) -> bool:
        """Whether the server has the file."""
        return bool(self._look_up("exists", key))

    def mode(self, key: str) -> int | None:
        """The permissions of a file on the serving host."""
        return int(self._look_up("mode", key))

    def state(self, key: str, earlier: FileState | None = None) -> FileState | None:
        """The state of a file, which the server computes."""
        found = self._look_up("state", key, earlier)
        return None if found is None else self._remembered(key, found, earlier)

    def existing_state(self, key: str, earlier: FileState | None = None) -> FileState:
        """As `state`, for a file that may be missing."""
        return self._remembered(key, self._look_up("existing_state", key, earlier), earlier)

    def expect_outputs(self, earlier: Mapping[str, FileState]) -> None:
        """Let `state` share a round trip for these files."""
        self._expect("state", earlier.items())

    def expect_inputs(self, earlier: Mapping[str, FileState | None]) -> None:
        """Let `existing_state` and `mode` share a round trip for these files."""
        self._expect("existing_state", earlier.items())
        self._expect("mode", ([key] for key in earlier))

    def _remembered(self, key: str, fields: Sequence[Any], earlier: FileState | None = None) -> FileState:
        checksums.remember(self._url(key), state := FileState(*fields))
        return earlier if earlier is not None and earlier.stamp and earlier == state else state

    def has_size(self, ref: FileRef) -> bool:
        """Whether the file on the serving host has this size."""
        return bool(self._look_up("has_size", *_fields(ref)))

    def changed_ns(self, key: str) -> int:
        """When the file on the serving host has last changed."""
        with suppress(MissingFile):
            _, _, properties = self._call("find_current", key)
            return int(properties["ctime_ns"])
        return 0

    def linked_dependencies(self, key: str) -> list[Dependency]:
        """The dependencies on the targets of links, as the serving host resolves them."""
        return [Dependency(Kind(kind), *rest) for kind, *rest in self._look_up("linked_dependencies", key)]

    def read_note(self, name: str) -> bytes:
        """Read a receipt from the server."""
        return str(self._look_up("read_note", name)).encode("latin-1")

    # --- reading ---

    def fetch(self, key: str, target: StrPath) -> tuple[int, str]:
        """Copy a file to this host."""
        return self._fetch(key, target, lambda: self._call("find_current", key))

    def fetch_version(self, ref: FileRef, target: StrPath) -> None:
        """Copy one version of a file to this host."""
        self._fetch(ref.key, target, lambda: self._call("find_version", *_fields(ref)))

    def _fetch(self, key: str, target: StrPath, find: Callable[[], Any]) -> tuple[int, str]:
        for _ in range(TRIES):
            source, fields, properties = find()
            size, sha256, _ = self._remembered(source, fields)
            try:
                if self._copy(source, size, sha256, target):
                    self._copy_metadata(properties, target)
                    return size, sha256
            except OSError as problem:
                raise self._copy_failure(problem, key, target) from None
        raise self._unsteady(key)

    def _copy(self, key: str, size: int, sha256: str, target: StrPath) -> bool:
        """False: the file on the server has another content by now."""
        if self._uses_cache:
            with file_cache.downloading_alone(sha256):
                if not file_cache.has(sha256, size):
                    return self._download(key, size, sha256, target, is_cached=True)
            if file_cache.copy(sha256, Path(target)):
                return True
        return self._download(key, size, sha256, target)

    def _download(self, key: str, size: int, sha256: str, target: StrPath, *, is_cached: bool = False) -> bool:
        """Returns whether this content has arrived."""
        download = _Download(target, size, sha256 if is_cached else "")
        began_at = time.monotonic()
        self._link.call(self._request("send_file", key) | {"size": size, "sha256": sha256}, download.receive)
        if run_folders.report_download is not None and download.sha256 == sha256:
            run_folders.report_download(self._link.folder.server, size, time.monotonic() - began_at)
        return download.sha256 == sha256

    def fetch_versions(self, wanted: Sequence[tuple[FileRef, StrPath]]) -> list[MeshflowError | None]:
        """As `fetch_version` for each file and its target, in shared round trips and without the cache. Returns the
        error of each file; None: it was copied."""
        places = [*self._link.answers_to(self._request("find_version", *_fields(ref)) for ref, _ in wanted)]
        problems = [place.error for place in places]
        downloads = {at: _Download(target) for at, (_, target) in enumerate(wanted) if problems[at] is None}
        calls = ((self._request("send_file", places[at].result[0]), each.receive) for at, each in downloads.items())
        try:
            answers = [*self._link.call_all(calls)]
        except OSError as problem:
            failure = self._copy_failure(problem, wanted[0][0].key, wanted[0][1])
            return [earlier or failure for earlier in problems]
        for (at, download), answer in zip(downloads.items(), answers, strict=True):
            ref, target = wanted[at]
            try:
                answer.value()
                if download.sha256 == ref.sha256:
                    self._copy_metadata(places[at].result[2], target)
                else:  # It was replaced after it was found.
                    self.fetch_version(ref, target)
            except MeshflowError as problem:
                problems[at] = problem
        return problems

    # --- writing ---

    def check_writable(self) -> None:
        """Refuse a volume to which the server cannot write."""
        if self._link.folder not in _writable:
            self._call("check_writable")
            _writable.add(self._link.folder)

    def write_note(self, name: str, data: bytes) -> None:
        """Write a receipt on the serving host."""
        self._call("write_note", name, data.decode("latin-1"))

    def _has_file(self, ref: FileRef) -> bool:
        return bool(self._call("has_file", *_fields(ref)))

    def _copy_to_draft(self, source: StrPath, ref: FileRef) -> Draft:
        def send(channel: Channel) -> None:
            with open(source, "rb", buffering=0) as file:
                channel.send_pieces(file)
            channel.end_pieces()

        self._sources[ref.key], changed_ns = source, os.stat(source).st_mtime_ns
        return Draft(ref, self._call("receive_draft", _fields(ref), changed_ns, current_umask(), transfer=send))

    def publish_all(self, drafts: Sequence[Draft]) -> None:
        """Let the server move the uploaded drafts into their places."""
        while (states := self._call("publish_all", [(_fields(each.ref), each.path) for each in drafts])) is None:
            with self._translate_errors("written to"):  # The drafts were lost with their connection.
                drafts = [self._copy_to_draft(self._sources[d.ref.key], d.ref) if d.path else d for d in drafts]
        for draft, state in zip(drafts, states, strict=True):
            self._remembered(draft.ref.key, state)
            self.record(Kind.SAVED, draft.ref.key, draft.ref.sha256)

    def discard(self, draft: Draft) -> None:
        """Let the server remove drafts."""
        self._link.close()  # The server removes the drafts of a connection that ends.

    def restore(self, ref: FileRef) -> bool:
        """Let the server put a kept version back."""
        with later_runs.replacing(self, [ref]):
            return bool(self._call("restore", *_fields(ref)))

    def remove(self, ref: FileRef) -> None:
        """Let the server remove a file."""
        self._call("remove", *_fields(ref))

    def remove_others(self, tree: str, kept: Collection[str]) -> None:
        """Let the server remove the old files of a `directory()`."""
        self._call("remove_others", tree, [*kept])

    def remove_empty(self, trees: Sequence[str]) -> None:
        """Let the server remove empty folders."""
        self._call("remove_empty", trees)


class _Download:
    """Receives one file. With `cached_as`, a file of this size is also added to the cache."""

    def __init__(self, target: StrPath, size: int = 0, cached_as: str = "") -> None:
        self.sha256 = ""
        """The checksum of what has arrived."""
        self._target = target
        self._size = size
        self._cached_as = cached_as

    def receive(self, channel: Channel) -> None:
        digest = hashlib.sha256()
        caching = file_cache.writing(self._cached_as, self._size) if self._cached_as else nullcontext(len)
        with open(self._target, "wb") as file, caching as add_to_cache:
            for piece in channel.pieces():
                file.write(piece)
                add_to_cache(piece)
                digest.update(piece)
        self.sha256 = digest.hexdigest()


def _fields(ref: FileRef) -> tuple[str, int, str, int | None]:
    return ref.key, ref.size, ref.sha256, ref.mode
