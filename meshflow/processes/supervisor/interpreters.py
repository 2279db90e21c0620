"""Chooses the Python for the jobs with some profile: that of their declared environment, which is made if necessary.

Else it is the submitter's, if this host has it, unless the node's own has all its packages in the same versions. Nobody
knows all that work will import: pandas loads `openpyxl` when it needs it, and a notebook has its own imports.

Other Pythons are looked at, and environments are made, by child processes, because their disks may hang.
"""

import asyncio
import os
import sys
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from meshflow.core.worker.recent import Recent
from meshflow.ids import RunId
from meshflow.interpreter.installed_packages import Installed, installed, is_standard, package_folders
from meshflow.interpreter.loaded_modules import INSTALLED
from meshflow.interpreter.python_version import PYTHON
from meshflow.processes.supervisor.launcher import task_environment
from meshflow.protocol.environment import FOLDER, Environment
from meshflow.protocol.profile import ACTIVATED, ACTIVATED_PYTHON, Interpreter, profile_of
from meshflow.protocol.software import PYTHON_PACKAGE, Fit, Software
from meshflow.protocol.structs import Struct, field, msgspec
from meshflow.system import pinned_code
from meshflow.system.file_stamps import are_current

if TYPE_CHECKING:
    from meshflow.environments.builds import Built

_VALID_S = 5.0
"""A choice is made again after this time, and for each run, because packages may have been installed."""

_KNOWN_S = 60.0
"""The time for which the lack of another Python, and the failure of a build within a run, are remembered."""

_PROBE_S = 12.0
"""Jobs wait this long for a Python on a disk that hangs."""

_MAX_KEPT = 256
_REASON_LINES = 20
_LINE_BYTES = 16 * 1024 * 1024

_PROBE = """\
import sys
sys.path += [folder for folder in sys.argv[1:] if folder not in sys.path]
import cloudpickle, msgspec
from meshflow.interpreter.installed_packages import installed
print("\\n" + msgspec.json.encode(installed()).decode())
"""


class Choice(Struct):
    """Where jobs run."""

    interpreter: Interpreter | None = None
    """None: in the node's own Python."""
    fit: Fit = Fit()
    problem: str = ""
    """Why they cannot run on this node."""


class _Child(Struct, frozen=False, eq=False):
    """A probe or a build."""

    listeners: list[Callable[[str], None]] = field(default_factory=list)
    task: "asyncio.Task[tuple[bytes, str]] | None" = None
    """Its result is the last line of the output, and the reason of a failure."""


class Interpreters:
    """The choices of a node. `root` is the folder of its environments. `printed` gets each line of a build, with the
    run and the profile that wait for it."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, root: str, printed: Callable[[RunId, bytes, str], None]
    ) -> None:
        self._loop, self._root, self._printed = loop, root, printed
        self._choices: Recent[tuple[RunId, bytes], tuple[Choice | None, float]] = Recent(_MAX_KEPT)
        """Each with the time until which it holds."""
        self._pending: dict[tuple[RunId, bytes], list[Callable[[Choice], None]]] = {}
        self._probed: Recent[object, tuple[Installed | None, float]] = Recent(_MAX_KEPT)
        self._children: dict[object, _Child] = {}
        self._is_renewing = False

    def choose(self, run: RunId, profile: bytes, then: Callable[[Choice], None]) -> Choice | None:
        """The choice for the jobs of a run. None: it takes time, and `then` gets it later."""
        key = run, profile
        known, until = self._choices.get(key, (None, 0.0))
        if self._loop.time() < until:
            return known
        if key not in self._pending and (choice := self._begin(key)) is not None:
            self._choices.note(key, (choice, self._loop.time() + _VALID_S))
            return choice
        self._pending.setdefault(key, []).append(then)
        return None

    def would_build(self, run: RunId, profile: bytes) -> bool:
        """Whether `choose` would begin to build the declared environment of this profile."""
        from meshflow.environments import builds, places  # Most nodes need none.

        environment = profile_of(profile).environment
        if environment is None or environment.kind == FOLDER or environment.digest in self._children:
            return False
        is_chosen = self._choices.get((run, profile), (None, 0.0))[0] is not None
        return not is_chosen and builds.find(environment, places.root_of(self._root)) is None

    async def close(self) -> None:
        """End all probes and builds."""
        self._pending.clear()
        tasks = [child.task for child in self._children.values() if child.task]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    def _finish(self, key: tuple[RunId, bytes], choice: Choice) -> None:
        self._choices.note(key, (choice, self._loop.time() + (_KNOWN_S if choice.problem else _VALID_S)))
        for then in self._pending.pop(key, ()):
            then(choice)

    def _begin(self, key: tuple[RunId, bytes]) -> Choice | None:
        profile = profile_of(key[1])
        if profile.environment is not None:
            return self._declared(key, profile.environment, profile.runs_functions)
        return Choice() if profile.software is None else self._closest(key, profile.software)

    # --- the submitter's Python ---

    def _closest(self, key: tuple[RunId, bytes], software: Software) -> Choice | None:
        is_own = software.python == sys.executable and software.folders == tuple(package_folders())
        if is_own or software.digest == installed().digest:
            return Choice(None, installed().fit(software))
        place = software.python, software.folders
        known, until = self._probed.get(place, (None, 0.0))
        if are_current(known.stamps) if known else self._loop.time() < until:
            return _better(software, known)

        def probed(output: bytes, problem: str) -> None:
            found = None
            with suppress(msgspec.MsgspecError):
                found = None if problem else msgspec.json.decode(output, type=Installed)
            self._probed.note(place, (found, self._loop.time() + _KNOWN_S))
            self._finish(key, _better(software, found))

        pinned_code.pin()
        command = [software.python, "-P", "-c", pinned_code.prelude + _PROBE, *software.folders]
        self._start(place, command, b"", _variables_of(software), _PROBE_S, probed)
        return None

    # --- declared environments ---

    def _declared(self, key: tuple[RunId, bytes], environment: Environment, runs_functions: bool) -> Choice | None:
        from meshflow.environments import builds, places, upkeep  # Most nodes need none.

        pinned_code.pin()
        root = places.root_of(self._root)
        if not self._is_renewing:
            self._is_renewing = True
            upkeep.keep_renewing(root)
        if environment.digest not in self._children and (built := builds.find(environment, root)):
            return Choice(interpreter_of(built, runs_functions))

        def made(output: bytes, problem: str) -> None:
            found = None if problem else interpreter_of(builds.Built.from_json(output), runs_functions)
            self._finish(key, Choice(found, problem=problem))

        command, given = builds.make_command(environment, root)
        child = self._start(environment.digest, command, given, {}, None, made)
        child.listeners.append(lambda line: self._printed(*key, line))
        return None

    # --- child processes ---

    def _start(
        self,
        name: object,
        command: Sequence[str],
        given: bytes,
        variables: dict[str, str],
        limit_s: float | None,
        then: Callable[[bytes, str], None],
    ) -> _Child:
        """Run a command, unless one of this `name` is running. `then` gets its result."""
        child = self._children.setdefault(name, _Child())
        if child.task is None:
            child.task = self._loop.create_task(_run(child, command, given, variables, limit_s))
            child.task.add_done_callback(lambda _: self._children.pop(name))
        child.task.add_done_callback(lambda task: None if task.cancelled() else then(*task.result()))
        return child


async def _run(
    child: _Child, command: Sequence[str], given: bytes, variables: dict[str, str], limit_s: float | None
) -> tuple[bytes, str]:
    pipe, lines = asyncio.subprocess.PIPE, deque[str](maxlen=_REASON_LINES)
    try:
        process = await asyncio.create_subprocess_exec(
            *("/bin/sh", "-c", 'exec "$@"', "sh", *command),  # A disk that hangs must not block this call.
            stdin=pipe,
            stdout=pipe,
            stderr=pipe,
            env=task_environment() | variables,
            limit=_LINE_BYTES,
            start_new_session=True,  # The node handles Ctrl-C at its terminal.
        )
    except (OSError, ValueError) as problem:
        return b"", f"no process can be started for it: {problem}"
    assert process.stdin is not None
    assert process.stdout is not None
    assert process.stderr is not None
    try:
        async with asyncio.timeout(limit_s):
            process.stdin.write(given)
            process.stdin.close()
            async for line in process.stderr:
                lines.append(line.decode(errors="replace"))
                for listener in child.listeners:
                    listener(lines[-1])
            output, code = await process.stdout.read(), await process.wait()
    except (TimeoutError, ValueError):
        return b"", "it gives no answer"
    finally:
        if process.returncode is None:
            process.terminate()
    return output.strip().rpartition(b"\n")[2], _reason(lines, code) if code else ""


def _reason(lines: Sequence[str], code: int) -> str:
    text = "".join(lines).strip()
    return text[max(0, text.rfind("the environment ")) :] or f"its build has ended with code {code}"


def _variables_of(software: Software) -> dict[str, str]:
    """Those that decide where the submitter's Python finds its modules."""
    targets = [folder for folder in software.folders if not folder.endswith(INSTALLED)]
    return {"PYTHONPATH": os.pathsep.join(targets), "PYTHONHOME": ""}


def _better(software: Software, theirs: Installed | None) -> Choice:
    own = installed()
    own_fit = own.fit(software)
    if theirs is None or own.has_all_of(theirs):
        return Choice(None, own_fit)
    fit = theirs.fit(software, software.python)
    if theirs.digest != software.digest and own_fit.grade <= fit.grade:  # This host has another one at that path.
        return Choice(None, own_fit)
    lent = [*map(os.path.abspath, sys.path)] if theirs.versions.get(PYTHON_PACKAGE) == PYTHON else []
    lent = [folder for folder in lent if not is_standard(folder) and folder not in software.folders]
    paths = software.python, software.folders, tuple(lent)
    variables = tuple(_variables_of(software).items())
    return Choice(Interpreter(theirs.digest, variables, *paths, _folder_for(paths), pinned_code.prelude), fit)


def interpreter_of(built: "Built", runs_functions: bool) -> Interpreter:
    """That for the jobs of a declared environment."""
    all_variables = built.activated(os.environ)
    variables = {name: all_variables[name] for name in built.variables}
    variables |= {ACTIVATED: " ".join(variables), ACTIVATED_PYTHON: built.python}
    if not runs_functions:
        return Interpreter(built.prefix, tuple(variables.items()))
    variables |= {"PYTHONPATH": "", "PYTHONHOME": "", "PYTHONNOUSERSITE": "1"}
    folder = _folder_for((built.prefix, sys.prefix, __file__))
    return Interpreter(built.prefix, tuple(variables.items()), built.python, (), (), folder, pinned_code.prelude)


def _folder_for(subject: object) -> str:
    from meshflow.environments import places

    return str(places.cache_folder() / "pythons" / places.digest_of(subject))
