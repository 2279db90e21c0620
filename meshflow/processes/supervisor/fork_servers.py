"""The fork servers of a node: which modules each has imported, which one serves a job, and when they end.

The *root* has only MeshFlow. Every other fork server is forked from the one that has its first modules, and imports the
rest (`processes/runner/preload.py`). A job needs the modules of its profile, and those that jobs of its kind have
imported before. Each other Python, and each declared environment, has a root of its own below the first one.

Invariants:
1. A job gets no module that it does not need, and none that was imported in another order or with other variables than
   its own. Only the modules of `node.preload` are in all fork servers of the node's Python, with its variables.
2. A fork server whose files have changed before a run begins gets no processes for it.
3. A fork server ends after its last process and the last fork server that was forked from it, never before.
"""

import asyncio
import json
import socket
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from itertools import count

from meshflow.core.worker.recent import Recent
from meshflow.processes.ipc.fork_requests import FIRST_SERVER, Command, Imports
from meshflow.processes.supervisor.launcher import Launcher, LauncherEvents, ServerLink
from meshflow.protocol import wire
from meshflow.protocol.profile import NO_PROFILE, Interpreter, Profile
from meshflow.system.file_stamps import Stamp, are_current
from meshflow.system.folder_watch import FolderWatch
from meshflow.system.memory_file import write_memory_file

_MAX_KINDS = 256
_MAX_LEARNED = 512
"""The number of modules that are learned for one kind."""

_MAX_DEPTH = 8
"""A fork server with this many ancestors gets no descendants, because each of them is a process."""

_MAX_REFUSALS = 4
"""After this number, a fork server goes without all later modules too. Each refusal repeats the imports before it."""

_numbers = count(FIRST_SERVER)


class ChildServer(ServerLink):
    """The node's side of a fork server that another one has forked. Orders wait until it has made its imports."""

    def __init__(
        self, parent: ServerLink, imports: Imports, loop: asyncio.AbstractEventLoop, events: LauncherEvents
    ) -> None:
        """Raises:
        OSError: no descriptors are left.
        """
        super().__init__(loop, events)
        self.parent = parent
        self.ancestors: tuple[ChildServer, ...] = (parent, *parent.ancestors) if isinstance(parent, ChildServer) else ()
        self.modules: tuple[str, ...] = (*(self.ancestors[0].modules if self.ancestors else ()), *imports.modules)
        """All modules that were asked of it and its ancestors, including those that were left out."""
        self.interpreter: Interpreter | None = self.ancestors[0].interpreter if self.ancestors else imports.interpreter
        self.has_packages = any(name.partition(".")[0] not in sys.stdlib_module_names for name in self.modules)
        self.imports = imports
        self.used_at = loop.time()
        self.is_ending = False
        """Whether it gets no more processes."""
        self._importing = ""
        self._refusal_count = 0
        self._was_too_slow = False
        self._stamps: list[Stamp] = []
        self._watch: FolderWatch | None = None
        self._fork()

    @property
    def is_gone(self) -> bool:
        """Whether the process has ended, and is not replaced."""
        return self._control is None

    def is_prefix_of(self, modules: tuple[str, ...], interpreter: Interpreter | None) -> bool:
        """Whether it is of that Python, and has the first of these modules, and no others."""
        return not self.is_ending and modules[: len(self.modules)] == self.modules and self.interpreter == interpreter

    def is_current(self) -> bool:
        """Whether the files from which it has imported are unchanged."""
        return are_current(self._stamps) and not (self._watch and self._watch.has_changed())

    @property
    def may_hang(self) -> bool:
        """Whether it is still importing, although a task that waited for it was ended."""
        return self._was_too_slow and not self._is_ready

    def suspect_hang(self) -> None:
        """A task that has a process of this fork server must end, perhaps because the imports take too long."""
        for each in (self, *self.ancestors):
            each._was_too_slow = True

    def drop(self) -> None:
        """Close the connection, and stop watching its files."""
        super().drop()
        if self._watch is not None:
            self._watch.close()

    def close(self) -> None:
        """End it. Programs that its tasks left running continue."""
        if self._is_ready:
            self.parent.command(Command.RETIRE, self._number)
            self.command(Command.EXIT, 0)
        else:
            self.parent.command(Command.KILL, self._number)
        self.drop()

    def _fork(self) -> None:
        with ExitStack() as opened:
            control, theirs = map(opened.enter_context, socket.socketpair())
            imports = write_memory_file([wire.write(tuple(self.imports))])
            filenos = theirs.fileno(), imports.fileno
            self._number = next(_numbers)
            self.parent.fork_server(self._number, filenos)
            self._connect(control.dup(), is_ready=False)

    def _feed(self, data: bytes) -> None:
        """Until it is ready, it sends lines of JSON."""
        if self._is_ready:
            return super()._feed(data)
        *lines, self._partial = (self._partial + data).split(b"\n")
        for line in lines:
            match json.loads(line):
                case ["importing", name]:
                    self._importing = name
                case ["left out", reason] if self.imports.is_setting:
                    print(f"node.preload: {self._importing!r} is left out: {reason}", file=sys.stderr, flush=True)
                case ["ready", stamps, folders]:
                    self._stamps, self._watch = stamps, FolderWatch(folders) if folders else None
                    self._become_ready()

    def _lose_server(self) -> None:
        """If it has ended during an import, another one goes without this module."""
        refused, self._importing, modules = self._importing, "", self.imports.modules
        if modules and not self._is_ready:
            self._refusal_count += 1
            if self._refusal_count >= _MAX_REFUSALS or not refused:
                modules = modules[: modules.index(refused) if refused else 0]
            modules = tuple(name for name in modules if not f"{name}.".startswith(f"{refused}."))
            self.imports = self.imports._replace(modules=modules)
            try:
                return self._fork()
            except OSError:
                pass
        super()._lose_server()


class ForkServers:
    """Chooses and makes the fork servers for jobs."""

    def __init__(
        self,
        root: Launcher,
        preload: Sequence[str],
        max_count: int,
        loop: asyncio.AbstractEventLoop,
        events: LauncherEvents,
        on_change: Callable[[], None],
    ) -> None:
        """`max_count` is the number of fork servers that are kept, without their ancestors; 0: jobs get none of their
        own. `on_change` is called when a package has changed."""
        self._root = root
        self._preload = tuple(dict.fromkeys(preload))
        self._max_count = max_count
        self._loop = loop
        self._events = events
        self._on_change = on_change
        self._forked: list[ChildServer] = []
        """Parents come before their children."""
        self._learned: Recent[str, dict[str, None] | None] = Recent(_MAX_KINDS)
        """The modules that jobs of each kind have imported; None: nothing must be learned from them."""

    def __iter__(self) -> Iterator[ChildServer]:
        return iter(self._forked)

    def __len__(self) -> int:
        return len(self._forked)

    def check(self, profile: Profile) -> None:
        """Notice it if a package has changed that jobs with this profile use. This makes no fork server."""
        needed = self._needed(profile)
        for server in self._forked:
            if server.is_prefix_of(needed, profile.interpreter):
                self._use(server)
                if not server.is_current():
                    self._invalidate(server)
                    self._on_change()

    def server_for(self, profile: Profile) -> ServerLink:
        """The fork server for jobs with this profile. It is made if necessary, and accepts orders at once.

        Raises:
            OSError: no descriptors are left.
        """
        base = self._base_of(profile.interpreter)
        if profile is NO_PROFILE or not self._max_count:
            return base
        needed = self._needed(profile)
        if len(needed) == len(self._preload_of(profile)):
            return base
        return self._server_with(base, Imports(needed, profile.variables, profile.folder), profile.interpreter)

    def must_import(self, profile: Profile) -> bool:
        """Whether no fork server has the modules for this profile yet."""
        known = [(self._preload, None), *((each.modules, each.interpreter) for each in self._forked)]
        return (self._needed(profile), profile.interpreter) not in known

    def learn(self, kind: str, modules: Sequence[str], is_tainted: bool) -> None:
        """A job has imported these modules. `is_tainted`: it had changed its environment before."""
        if not kind:
            return
        learned = self._learned.get(kind, {})
        if learned is not None and len(learned) + len(modules) <= _MAX_LEARNED:
            learned |= dict.fromkeys(modules)
        self._learned.note(kind, None if is_tainted else learned)

    def shrink(self, busy: Sequence[ServerLink], unused_since: float) -> None:
        """Give up the fork servers that were last used before this time, and the oldest ones if there are too many.
        Those that are `busy` with tasks stay."""
        for server in busy:
            self._use(server)
        while leaves := sorted(self._leaves(), key=lambda each: each.used_at):
            oldest = leaves[0]
            if oldest in busy or (len(leaves) <= self._max_count and oldest.used_at >= unused_since):
                break
            oldest.is_ending = True

    def close_unused(self) -> None:
        """End the fork servers that were given up, and that nothing needs any more."""
        for server in reversed(self._forked):
            is_needed = server.has_processes or any(each.parent is server for each in self._forked)
            if server.is_gone or (server.is_ending and not is_needed):
                server.close()
                self._forked.remove(server)

    def close(self) -> None:
        """End all fork servers, and at once all processes that were ever started below them."""
        self._root.close()
        while self._forked:
            self._forked.pop().drop()

    def _preload_of(self, profile: Profile) -> tuple[str, ...]:
        return self._preload if profile.interpreter is None else ()

    def _needed(self, profile: Profile) -> tuple[str, ...]:
        learned = self._learned.get(profile.kind, None) or ()
        return tuple(dict.fromkeys((*self._preload_of(profile), *profile.modules, *learned)))

    def _base_of(self, interpreter: Interpreter | None) -> ServerLink:
        """The fork server from which all others of a Python descend."""
        if interpreter is None:
            return self._server_with(self._root, Imports(self._preload, {}, b"", is_setting=True), None)
        self._invalidate_broken()
        base = next((each for each in self._forked if each.is_prefix_of((), interpreter)), None)
        if base is None:
            base = ChildServer(self._root, Imports((), {}, b"", interpreter=interpreter), self._loop, self._events)
            self._forked.append(base)
        self._use(base)
        return base

    def _invalidate_broken(self) -> None:
        for each in self._forked:
            if each.is_gone or each.may_hang:
                self._invalidate(each)

    def _server_with(self, base: ServerLink, imports: Imports, interpreter: Interpreter | None) -> ServerLink:
        """A fork server with exactly these modules. `base` has the first of them."""
        if not imports.modules:
            return base
        wanted = imports.modules
        self._invalidate_broken()
        fitting = [
            each
            for each in self._forked
            if each.is_prefix_of(wanted, interpreter) and each.imports[1:] == imports[1:]
            if each.modules == wanted or len(each.ancestors) < _MAX_DEPTH
        ]
        best = max(fitting, key=lambda each: len(each.modules), default=None)
        if best is None or best.modules != wanted:
            parent = best or base
            rest = wanted[len(parent.modules) :] if isinstance(parent, ChildServer) else wanted
            best = ChildServer(parent, imports._replace(modules=rest), self._loop, self._events)
            self._forked.append(best)
        self._use(best)
        return best

    def _invalidate(self, server: ChildServer) -> None:
        for each in self._forked:
            each.is_ending |= each is server or server in each.ancestors

    def _use(self, server: ServerLink) -> None:
        for each in (server, *server.ancestors) if isinstance(server, ChildServer) else ():
            each.used_at = self._loop.time()

    def _leaves(self) -> list[ChildServer]:
        kept = [each for each in self._forked if not each.is_ending and not each.imports.is_setting]
        return [each for each in kept if not any(other.parent is each for other in kept)]
