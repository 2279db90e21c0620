"""Reads from the log of `strace` which paths a command has used, and how."""

import codecs
import os
import re
from collections.abc import Iterable
from dataclasses import dataclass, field

from meshflow.dependencies.paths import WORKING_FOLDER, dependency_name

OPTIONS = (
    *("--follow-forks", "--seccomp-bpf", "--output-append-mode", "--decode-fds=path", "--string-limit=0"),
    *("--quiet=all", "--signal=none", "--status=successful,failed"),
    "--trace=%file,fchdir,?getdents,getdents64,?fork,?vfork,clone,?clone3,?io_uring_setup",
)
"""With these, each line is one whole call, and descriptors are followed by their paths."""

_LINE = re.compile(r"(\d+) +(\w+)\((.*)\) += (-?\d+)(?: (E\w+)|<(.*)>$)?")
_PATH = re.compile(r'''(?:<((?:[^>\\]|\\.)*)>, )?"((?:[^"\\]|\\.)*)"''')
"""An argument, with the folder from which it starts."""
_DESCRIPTOR = re.compile(r"\d+<((?:[^>\\]|\\.)*)>")

_FORKS = ("fork", "vfork", "clone", "clone3")
_CHANGES = ("creat", "rename", "unlink", "rmdir", "mkdir", "mknod", "truncate")
_LOOKS = ("stat", "lstat", "newfstatat", "fstatat", "access", "faccessat", "open", "link", "readlink")
"""The beginnings of the names of calls."""
_LOOKS_OF_IMPORT = 3
"""Python looks at a folder so often before it lists it for its imports."""


@dataclass(slots=True)
class Accesses:
    """What commands have done, by absolute paths."""

    read: dict[str, None] = field(default_factory=dict)
    """What they have opened, started or looked at."""
    started: dict[str, None] = field(default_factory=dict)
    written: dict[str, None] = field(default_factory=dict)
    """What they have made, removed, or opened for writing."""
    appended: dict[str, None] = field(default_factory=dict)
    missing: dict[str, None] = field(default_factory=dict)
    listed: dict[str, None] = field(default_factory=dict)
    searched: dict[str, None] = field(default_factory=dict)
    """The folders that were listed in the way in which Python searches for modules."""
    relative: dict[str, None] = field(default_factory=dict)
    """The paths that were given as relative ones."""
    gap: str = ""
    """Why they may have done more; empty: they have not."""


@dataclass(slots=True)
class _Process:
    """A process with its threads."""

    folder: str
    looked_at: str = ""
    look_count: int = 0
    """The last path, and how often it was looked at in a row."""
    stale: set[str] = field(default_factory=set)
    """The folders that Python will list again, because it has made `__pycache__` in them."""


def start_of(folder: str) -> str:
    """The line that must come before those of a command, after its process id."""
    return f"start({os.fsencode(folder).hex()}) = 0"


def read_log(lines: Iterable[str]) -> Accesses:
    """What the commands in a log have done."""
    reader, line = _Reader(), "\n"
    for line in lines:
        if call := _LINE.match(line):
            reader.add(call)
    found = reader.finish()
    if not line.endswith("\n"):
        found.gap = "the log of strace was cut off, as on a full disk"
    return found


def _decoded(text: str) -> str:
    return os.fsdecode(codecs.escape_decode(text.encode("latin-1"))[0]) if "\\" in text else text


def _was_link(path: str, opened: str) -> bool:
    """Whether a path that counts has led to this file through a link that is gone."""
    return path != opened and bool(dependency_name(path)) and not os.path.exists(path) and os.path.isfile(opened)


class _Reader:
    def __init__(self) -> None:
        self._found = Accesses()
        self._folder = "/"
        """That of the last command."""
        self._has_links = False
        self._processes: dict[str, _Process] = {}
        self._early: dict[str, list[re.Match[str]]] = {}
        """The calls of children whose parents have not yet returned from their `fork`."""

    def add(self, call: re.Match[str]) -> None:
        pid, name, arguments, result, error, opened = call.groups()
        process = self._processes.get(pid)
        if name == "start":
            self._folder = os.fsdecode(bytes.fromhex(arguments))
            self._processes[pid] = _Process(self._folder)
            self._found.read[self._folder] = None
        elif process is None:
            self._early.setdefault(pid, []).append(call)
        elif error:
            if error in ("ENOENT", "ENOTDIR") and name.startswith((*_LOOKS, "exec")):
                self._found.missing.update(dict.fromkeys(self._paths(process, arguments)[:1]))
        elif name in _FORKS:
            self._adopt(result, process if "CLONE_FS" in arguments else _Process(process.folder))
        elif name == "io_uring_setup":
            self._found.gap = "a program has used io_uring, which cannot be traced"
        elif name.startswith(("getdents", "fchdir")):
            self._add_descriptor(process, name, arguments, int(result))
        elif paths := self._paths(process, arguments):
            may_lead_out = self._has_links and WORKING_FOLDER in paths[0]  # By the links that the command has made.
            if opened and (may_lead_out or _was_link(paths[0], _decoded(opened))):
                paths = [_decoded(opened)]
            self._add_paths(process, name, paths, arguments.rpartition('"')[2])

    def finish(self) -> Accesses:
        """Also add the children of parents that were killed in their `fork`."""
        while self._early:
            self._adopt(next(iter(self._early)), _Process(self._folder))
        return self._found

    def _adopt(self, pid: str, process: _Process) -> None:
        self._processes[pid] = process
        for call in self._early.pop(pid, ()):
            self.add(call)

    def _paths(self, process: _Process, arguments: str) -> list[str]:
        paths = []
        for start, name in _PATH.findall(arguments)[:2]:
            if name:
                start = _decoded(start) or process.folder
                path = os.path.join(start, _decoded(name))
                if "/.." in path:  # The folders before the dots may be links.
                    self._found.read[os.path.normpath(path.partition("/..")[0] or "/")] = None
                paths.append(os.path.realpath(path) if "/.." in path else os.path.normpath(path))
                if name[0] != "/":
                    self._found.relative[paths[-1]] = None
        return paths

    def _add_descriptor(self, process: _Process, name: str, arguments: str, result: int) -> None:
        descriptor = _DESCRIPTOR.match(arguments)
        if descriptor is None:
            return
        path = _decoded(descriptor[1])
        if name == "fchdir":
            process.folder = path
        elif result:
            if os.path.realpath(process.looked_at) == path:  # A link may lead elsewhere next time.
                path = process.looked_at
            is_search = path == process.looked_at and process.look_count >= _LOOKS_OF_IMPORT
            (self._found.searched if is_search else self._found.listed)[path] = None

    def _add_paths(self, process: _Process, name: str, paths: list[str], flags: str) -> None:
        found, path = self._found, paths[0]
        if path != process.looked_at:
            process.looked_at, process.look_count = path, 0
        if name == "chdir":
            process.folder = path
            found.read[path] = None
        elif name.startswith("exec"):
            found.read[path] = found.started[path] = None
        elif name.startswith(_CHANGES):
            found.written.update(dict.fromkeys(paths))
            if path.endswith("/__pycache__"):
                process.stale.add(os.path.dirname(path))
        elif name.startswith(("link", "symlink")):
            self._has_links = True
            found.read[path] = found.written[paths[-1]] = None
        elif "O_APPEND" in flags and "O_WRONLY" in flags:
            found.appended[path] = None
        elif "O_WRONLY" in flags or "O_RDWR" in flags or "O_CREAT" in flags:
            found.written[path] = None
        elif name.startswith(_LOOKS):
            found.read[path] = None
            if path in process.stale:
                process.stale.remove(path)
                process.look_count = _LOOKS_OF_IMPORT
            elif not name.startswith("open"):
                process.look_count += 1
