"""Runs the programs of a task under `strace`. What they have used takes the place of what their commands name.

Invariants:
1. A traced program has the process, the streams and the exit code that it would have without `strace`.
2. What is known to be out of its sight is refused before it starts. If this shows only later, the result never holds.
3. States can only be taken afterwards. So a file that has changed since the task began, and that no traced program has
   written, never holds.
"""

import inspect
import os
import shlex
import shutil
import stat
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cache, lru_cache, wraps
from pathlib import PurePath
from typing import IO, TYPE_CHECKING, Any

from meshflow.dependencies import commands, states
from meshflow.dependencies.named_files import is_file, read_text
from meshflow.dependencies.paths import CodeVersion, dependency_name, is_of_system, with_parents
from meshflow.dependencies.recording import Recording
from meshflow.errors import WorkflowError
from meshflow.protocol.dependencies import ABSENT, FILE, POSSIBLE, Dependency, Kind
from meshflow.protocol.outcomes import Note, Topic
from meshflow.system import lookup_watch

if TYPE_CHECKING:
    from meshflow.dependencies.strace_log import Accesses

_LAUNCHER = "meshflow-trace"
_DELEGATING = ("docker", "podman", "apptainer", "singularity", "srun", "sbatch", "qsub", "bsub", "ssh", "systemd-run")
"""Other processes do the work of these programs, or they need privileges."""
_PROBE_S = 30.0
_NOTED_FILES, _LOGGED_FILES = 5, 1000


class CannotTrace(WorkflowError):
    """A command would be out of the sight of `strace`."""


class NoTracer(CannotTrace):
    """`strace` does not work on this host, but it may on another one."""


def _launcher(strace: str, log: IO[str], folder: str, *, has_input: bool) -> list[str]:
    """What comes before a program. `strace` stays while anything runs in the background, and keeps all descriptors but
    the first two. So the standard error passes it as the standard input, if this is free."""
    hidden, restored = ("", "") if has_input else (" 0>&2 2>/dev/null", " 2>&0 </dev/null")
    path = f"/proc/{os.getpid()}/fd/{log.fileno()}"  # The log has no name, so that a killed task leaves none.
    from meshflow.dependencies import strace_log  # Few tasks are traced.

    start = f'echo "$$ {strace_log.start_of(folder)}" >>{path} && exec "$@"{hidden}'
    traced = [strace, "-D", *strace_log.OPTIONS, "-o", path, "/bin/sh", "-c", f'exec "$@"{restored}', "sh"]
    return ["/bin/sh", "-c", start, _LAUNCHER, *traced]


def is_launcher(words: Sequence[str]) -> bool:
    """Whether this command starts `strace` for a task."""
    return _LAUNCHER in words[3:4]


@lru_cache(maxsize=8)
def _strace(path: str) -> str:
    """The one in this PATH, after a trial. Raises `NoTracer`."""
    strace, problem = shutil.which("strace", path=path), "it is not installed"
    if strace is not None:
        with tempfile.TemporaryFile("r", encoding="latin-1") as log:
            trial = [*_launcher(strace, log, "/", has_input=True), "/bin/sh", "-c", ":"]
            ended = subprocess.run(trial, stdin=subprocess.DEVNULL, capture_output=True, timeout=_PROBE_S)
            if not ended.returncode and "execve(" in log.read():
                return strace
        problem = f"it says: {os.fsdecode(ended.stderr).strip()[:300]}"
    raise NoTracer(
        f"trace=True needs strace, which does not work on {os.uname().nodename}: {problem}; the command "
        "was not started. Install strace and allow ptrace there, or declare the inputs and leave out trace"
    )


def _obstacle(program: str) -> str:
    """Why the work of this program cannot be traced; empty: it can."""
    name, found = os.path.basename(program), states.status_of(program)
    if name in _DELEGATING:
        return f"what {name} starts cannot be traced"
    if found is not None and found.st_mode & stat.S_ISUID and found.st_uid != os.geteuid():
        return f"{program} is setuid, and would lose its privileges under strace"
    return ""


@cache
def wrap_popen(launch: Callable[[dict[str, Any]], bool]) -> None:
    """From now on `launch` may change the arguments of each `Popen`, and returns whether it has."""
    original, signature = subprocess.Popen.__init__, inspect.signature(subprocess.Popen.__init__)

    @wraps(original)
    def start(process: Any, args: Any, *others: Any, **keywords: Any) -> None:
        given = signature.bind(process, args, *others, **keywords).arguments
        try:
            if launch(given):
                original(**given)
                process.args = args
            else:
                original(process, args, *others, **keywords)
        except BaseException as exc:
            exc.__traceback__ = exc.__traceback__ and exc.__traceback__.tb_next  # Hides this frame.
            raise

    subprocess.Popen.__init__ = start  # type: ignore[method-assign,assignment]


class Trace:
    """The programs that one attempt has started."""

    def __init__(self, recording: Recording, path: str) -> None:
        """`path` is the PATH of the node."""
        self._recording, self._path = recording, path
        self._log = tempfile.TemporaryFile("r", encoding="latin-1")  # noqa: SIM115 (`finish` closes it)
        self._undeclared: list[str] = []
        """The files that they have read, except inputs, software and the code of the run."""
        self.missing: list[str] = []
        """The paths at which they have found nothing."""

    def launch(self, given: dict[str, Any]) -> bool:
        """Put `strace` before the program in these arguments of `Popen`. False: there is no such program, which `Popen`
        will say.

        Raises:
            CannotTrace: the command must not be started.
        """
        arguments = [given["args"]] if isinstance(given["args"], str | bytes | os.PathLike) else given["args"]
        words = [*map(os.fsdecode, ["/bin/sh", "-c", *arguments] if given.get("shell") else arguments)]
        words[0] = os.fsdecode(given.get("executable") or words[0])
        folder, variables = os.path.abspath(os.fsdecode(given.get("cwd") or ".")), variables_of(given.get("env"))
        with lookup_watch.unwatched():
            named = commands.parse_command(words, folder, variables)
        program = os.path.join(folder, words[0]) if "/" in words[0] else words[0]
        if shutil.which(program, path=variables.get("PATH", os.defpath)) is None:
            return False
        obstacles = [*filter(None, map(_obstacle, named.programs))]
        if given.get("user") not in (None, os.geteuid()):
            obstacles.append("a command of another user cannot be traced")
        if obstacles:
            raise CannotTrace(f"{obstacles[0]}; the command was not started. Give this task trace=False")
        launcher = _launcher(_strace(self._path), self._log, folder, has_input=given.get("stdin") != subprocess.DEVNULL)
        given.update(args=[*launcher, *words], executable=None, shell=False)
        self._recording.add_versions(named, variables)
        return True

    def finish(self) -> None:
        """Collect the rest, and close the log."""
        with self._log:
            self.collect()

    def collect(self) -> None:
        """Add what the programs have used since the last call to the recording."""
        from meshflow.dependencies import strace_log  # Few tasks are traced.

        found = strace_log.read_log(self._log)
        self.missing += found.missing
        events, used = self._recording.events, [*self._dependencies(found)]
        declared = tuple(f"/{each.name}" for each in events if each.kind is Kind.INPUT)
        read = (each.name for each in used if each.kind is Kind.READ and each.name[0] == "/" and not each.detail)
        self._undeclared += [path for path in read if not path.endswith(declared) and not _is_software(path)]
        events += [*_problems(found), *used]
        self._recording.add_links([*found.read, *found.written, *found.missing])
        here = os.path.join(os.getcwd(), "")
        if any(path.startswith(here) and dependency_name(path) and is_file(path) for path in found.relative):
            events.append(Dependency(Kind.CWD, os.getcwd()))

    def report(self) -> list[Note]:
        """After `finish`: the notes for the user. They name a few undeclared files; the log of the task has more."""
        if len(self._undeclared) > _NOTED_FILES:
            more = " ..." if len(self._undeclared) > _LOGGED_FILES else ""
            print(f"undeclared files: {shlex.join(self._undeclared[:_LOGGED_FILES])}{more}", file=sys.stderr)
        gaps = dict.fromkeys(each.name for each in self._recording.events if each.kind is Kind.UNKNOWN)
        undeclared = [Note(Topic.UNDECLARED, path) for path in self._undeclared[:_NOTED_FILES]]
        return undeclared + [Note(Topic.UNTRACED, gap) for gap in gaps]

    def _dependencies(self, found: "Accesses") -> Iterator[Dependency]:
        recording = self._recording
        changed = {path for path in found.written if not recording.is_older(path)}
        parents = {os.path.dirname(path) for path in changed}
        for path in filter(dependency_name, sorted(changed)):
            yield Dependency(Kind.WROTE, dependency_name(path), FILE)
            if path not in parents and os.path.isdir(path):  # It may have been renamed with its files.
                recording.add_output(path)
        for path in filter(dependency_name, found.appended):
            yield Dependency(Kind.APPENDED, dependency_name(path))
        changed.update(found.appended)
        for path in dict.fromkeys([*found.read, *found.written, *_interpreters(found.started)]):
            if path not in changed and not is_of_system(path) and os.path.isfile(path):
                name = dependency_name(path)
                yield Dependency(Kind.READ, name or path, recording.former_state(path), "" if name else POSSIBLE)
        for path in filter(dependency_name, found.missing):
            if changed.isdisjoint(with_parents(path)):
                yield Dependency(Kind.EXISTS, dependency_name(path), ABSENT)
        changed |= parents
        for path in filter(dependency_name, _listed(found)):
            entries = states.entries_of(path)
            known = (each for each in entries if each.path in changed or recording.is_older(each.path))
            yield Dependency(Kind.LISTED, dependency_name(path), "\n".join(each.name for each in known))


def variables_of(environment: Mapping[Any, Any] | None) -> dict[str, str]:
    """The variables of a program that is started with this `env`."""
    chosen = os.environ if environment is None else environment
    return {os.fsdecode(name): os.fsdecode(text) for name, text in chosen.items()}


def _is_software(path: str) -> bool:
    marks = (f"{folder}/{name}" for folder in with_parents(path) for name in ("conda-meta", "pyvenv.cfg"))
    return ".so" in PurePath(path).suffixes or any(map(os.path.exists, marks))


def _problems(found: "Accesses") -> Iterator[Dependency]:
    for obstacle in filter(None, map(_obstacle, found.started)):
        yield Dependency(Kind.UNKNOWN, obstacle)
    if found.gap:
        yield Dependency(Kind.UNKNOWN, found.gap)


def _interpreters(programs: Mapping[str, None]) -> list[str]:
    """Those that the kernel has started for scripts."""
    lines = (read_text(path).partition("\n")[0] for path in programs)
    return [word for line in lines if line.startswith("#!") for word in line[2:].split()[:1]]


def _listed(found: "Accesses") -> list[str]:
    """The listed folders, without those from which Python has imported. Each new file in them would count."""
    modules = {os.path.dirname(path) for path in found.read if path.endswith((".py", ".so"))}
    with_modules = {*modules, *map(os.path.dirname, modules), *CodeVersion.active().roots}
    return [*found.listed, *(folder for folder in found.searched if folder not in with_modules)]
