"""A task that runs commands with values of its run.

`shell_template.py` inserts the values, and `system/process_group.py` runs a command and ends its processes. A
`BashTask` passes everything to callbacks; this task needs none. It stops at the first command that fails, and returns
the output.
"""

import os
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import lru_cache, partial
from pathlib import Path
from typing import Unpack

from meshflow.dependencies import command_settings, shell_settings, shell_variables
from meshflow.dependencies.environment import is_of_host
from meshflow.dependencies.observer import observer
from meshflow.dependencies.versions import Versions
from meshflow.errors import WorkflowError
from meshflow.fingerprints.reach import Reach
from meshflow.interpreter import misfit
from meshflow.interpreter.misfit import python_for_programs
from meshflow.interpreter.process_environment import environment, pinned_variables
from meshflow.interpreter.submitter_shell import LOCALE_VARIABLES, shared_variables
from meshflow.protocol.dependencies import SETTING, Dependency
from meshflow.protocol.profile import ACTIVATED, profile_of
from meshflow.sources import importer
from meshflow.system.host_resources import THREAD_VARIABLES
from meshflow.system.process_group import Sink, StopSignal, running
from meshflow.tasks.command_step import Command, CommandStep, Execute, Launch, arguments_of
from meshflow.tasks.executor import StepExecutor
from meshflow.tasks.options import StepOptions

INHERITED = ("PATH", "HOME", "LANG", "TMPDIR")
"""The variables that commands get from the environment of their node: enough to find programs and to write files, and
no secrets. They always get those for their threads, devices, locale and time zone too."""

_OF_SRUN = ("SLURM_OVERLAP", "SLURM_JOB_ID", "SLURM_CONF", "SLURM_CONF_SERVER")
"""With these, `srun` stays in a job that has set the first. With more, `mpirun` would see room for one process."""


class ShellTask(CommandStep):
    """Runs commands one after the other until one fails.

    In a command, `$name` or `${name}` is replaced by a value of the executor, of the data, or of the data store, which
    contains the arguments of the workflow. A value becomes one argument, whatever it contains; a list becomes several.
    `$python` is the Python of its environment, `$java` the Java of its node. A dollar sign for the shell is doubled:
    `$$HOME`, `$$(date)`.

    All values are looked up before the first command starts. The log of the task contains the output of the commands.
    An abort, a cancellation or a timeout ends the running command, with all processes that it has started. A stop does
    not.
    """

    KINDS = ("subprocess",)
    _FOLDER_OPTION = "cwd"
    _CONSTANT = (*CommandStep._CONSTANT, "node_variables", "_reach")

    def __init__(
        self,
        name: str,
        commands: str | Sequence[str | Sequence[str]],
        *,
        arg: str | None = None,
        env: Mapping[str, str | int] | None = None,
        inherit: Sequence[str] = INHERITED,
        cwd: str | os.PathLike[str] | None = None,
        executor: StepExecutor | None = None,
        **options: Unpack[StepOptions],
    ) -> None:
        """Describe the task.

        Args:
            name: Unique within its dag.
            commands: One text for the shell, or a list of commands. In the list, a command is a text for the shell, or
                a list of a program and its arguments, which runs without a shell.
            arg: The key in the data for the standard output of the commands, as one text without the newlines at its
                end; None: the output is not passed on.
            env: Environment variables. They take precedence over those of the executor, and these over inherited ones.
            inherit: The names of the variables that commands get from the environment of the node, besides `PATH`,
                `HOME`, `LANG` and `TMPDIR`.
            cwd: The working directory; None: that of the node. A task with files always has a new one.
            executor: An executor of the kind `subprocess`; None: the default one.
            **options: The options of `Step`.

        Raises:
            UsageError: a command is empty or invalid, a dollar sign in it is not a placeholder, or an option is out of
                its range.
        """
        super().__init__(name, commands, arg, env, executor, **options)
        self._inherit = tuple(inherit)
        self._cwd = cwd
        self._refuse_own_folder()

    @property
    def _vars(self) -> dict[str, object]:
        """The variables of the executor, and the paths of the node's programs. The programs are searched for where the
        command runs, because nodes differ."""
        home = os.environ._data.get(b"JAVA_HOME")  # type: ignore[attr-defined]  # Unobserved.
        java = os.path.join(os.fsdecode(home), "bin", "java") if home else "java"
        return {"python": python_for_programs(), "java": java, **super()._vars}

    @property
    def node_variables(self) -> list[str]:
        """The names of the inherited variables on which its result depends."""
        return [name for name in self._inherit if name not in self._env and not is_of_host(name)]

    def _command_reach(self) -> Reach | None:
        return self._reach

    @property
    def _reach(self) -> Reach | None:
        if not self.has_declared_inputs_only:
            return None
        used = self.value_names
        # See `_executing`.
        names = {*THREAD_VARIABLES, *INHERITED, *LOCALE_VARIABLES, "TZ", *self._inherit, *_OF_SRUN} - self._env.keys()
        if "java" in used:
            names.add("JAVA_HOME")
        return Reach(names.__contains__, not self.has_files and not os.path.isabs(self._cwd or ""), "python" in used)

    def _launch(self, commands: Sequence[Command]) -> AbstractContextManager[Launch]:
        if importer.active is None or not importer.active.has_editable_packages:
            return super()._launch(commands)
        return self._launch_with_packages(commands)

    @contextmanager
    def _launch_with_packages(self, commands: Sequence[Command]) -> Iterator[Launch]:
        from meshflow.dependencies.scripts import NOWHERE  # Few steps need these.
        from meshflow.tasks.command_packages import CommandPackages
        from meshflow.tasks.script_launch import outside_stand_in

        start = NOWHERE
        if self._scripts:
            scripts = self._submitted_scripts()
            start = self._start_in(scripts.project, scripts.folder) or NOWHERE
        with observer.paused(), outside_stand_in():
            packages = CommandPackages([*map(arguments_of, commands)], start, self._command_env())
        with packages.provided(), super()._launch(commands) as launch:
            yield launch

    def _launching(self, commands: Sequence[Command]) -> AbstractContextManager[Launch]:
        from meshflow.tasks.script_launch import UsedScripts  # Few steps need it.

        return UsedScripts(self, commands).on_host(self._cwd or ".")

    def _executing(self, staged: Path | None, stop: StopSignal | None) -> AbstractContextManager[Execute]:
        for name in self.node_variables:
            observer.record_variable(name)
        env = self._command_env()
        with observer.paused():
            cwd = None if (folder := staged or self._cwd) is None else os.fspath(folder)
            settings = _settings_of(observer.versions, misfit.profile, *self._env)
        observer.add(*settings)
        if staged is None or not self._scripts or observer.is_tracing:
            return nullcontext(partial(self._execute, cwd, env, stop))
        return self._executing_scripts(os.fspath(staged), env, stop)

    @contextmanager
    def _executing_scripts(self, folder: str, env: dict[str, str], stop: StopSignal | None) -> Iterator[Execute]:
        from meshflow.dependencies.script_lookups import logged_lookups  # Few steps need it.

        scripts = self._submitted_scripts()
        paths = [f"{scripts.folder}/{key}" for key in scripts.keys]
        with logged_lookups(folder, self._sources, paths, env) as added:
            yield partial(self._execute, folder, env, stop, added=added)

    def _command_env(self) -> dict[str, str]:
        inherited = (*pinned_variables, *shared_variables(misfit.profile), *self._inherit)
        env = _variables_of_node(inherited, *environment().items()) | self._env
        if self._environments and (environments := self._used_environments) is not None:
            env |= environments.variables()
        return env if importer.active is None else env | importer.active.with_local_paths(env)

    def _execute(
        self,
        cwd: str | None,
        env: dict[str, str],
        stop: StopSignal | None,
        command: Command,
        out: Sink,
        err: Sink,
        added: dict[str, str] | None = None,
    ) -> int:
        """The variables `added` are MeshFlow's own, so the result does not depend on them."""
        words = arguments_of(command)
        code = () if observer.is_tracing else observer.record_command(words, cwd or ".", env or os.environ)
        with observer.paused():
            read = shell_variables.read_by(words, code, cwd or ".")
            missing = [name for name in read if name not in env and name not in self._inherit]
            shell_settings.note_command(words, code, env)
        if missing:
            observer.add(*shell_variables.note_missing_in_step(missing))
        try:
            with nullcontext() if observer.is_tracing else observer.paused():
                group = running(command, stdout=out, stderr=err, cwd=cwd, env=env | added if added else env)
        except (OSError, ValueError) as exc:
            raise WorkflowError(
                f"a command of task {self.name!r} could not be started: {exc}; check cwd={str(cwd)!r}, and that no "
                "value has a zero byte"
            ) from exc
        with group:
            return group.wait(stop)


@lru_cache(maxsize=8)
def _settings_of(versions: Versions, profile: bytes, *own: str) -> list[Dependency]:
    """The time zone and the locale, unless the step's `own` variables or its script choose them."""
    chosen = {*own, *map(os.fsdecode, profile_of(profile).variables)}
    return versions.of(command_settings.inherited_settings(chosen), SETTING)


@lru_cache(maxsize=8)
def _variables_of_node(inherit: tuple[str, ...], *encoded: tuple[bytes, bytes]) -> dict[str, str]:
    """Those of these variables that a command gets. `os.environ` would be observed."""
    codec = sys.getfilesystemencoding(), "surrogateescape"
    found = {name.decode(*codec): value.decode(*codec) for name, value in encoded}
    names = [*THREAD_VARIABLES, *INHERITED, *found.get(ACTIVATED, "").split(), *inherit]
    if _OF_SRUN[0] in found:
        names += _OF_SRUN
    return {name: found[name] for name in names if name in found}
