"""A task that runs commands in containers."""

import os
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Self, Unpack

from meshflow.config import durations
from meshflow.config.amounts import read
from meshflow.config.durations import Duration
from meshflow.containers.order import WORKSPACE, ContainerSpec, Mount
from meshflow.containers.running import find_runtime, run_container
from meshflow.containers.runtimes import is_path, reads_variable
from meshflow.dependencies.observer import observer
from meshflow.errors import UsageError, WorkflowError
from meshflow.fingerprints.reach import Reach
from meshflow.models import job_needs
from meshflow.models.job_needs import PerElement
from meshflow.protocol.directives import NO_DIRECTIVES
from meshflow.protocol.job_adapter import read_needs
from meshflow.protocol.resources import CPUS, MEMORY
from meshflow.system.bash_syntax import shell_for
from meshflow.system.process_group import Sink, StopSignal
from meshflow.tasks.command_step import Command, CommandStep, Execute, Launch
from meshflow.tasks.executor import StepExecutor
from meshflow.tasks.options import StepOptions
from meshflow.volumes.working_folder import retain_on_failure, working_folder

_MAX_ARGUMENT_BYTES = 100_000
"""Linux limits a single argument to 128 KiB."""


class ContainerTask(CommandStep):
    """Runs commands, each in a new container of one image, until one fails.

    The containers share only the workspace, a folder of the node. They start in it, and the files that they write there
    belong to the user of the node. Placeholders in commands are those of `ShellTask`.

    The runtime is podman, docker or apptainer, called by its command line. On a node without a runtime the task fails;
    it never runs outside of a container.
    """

    KINDS = ("docker",)
    _FOLDER_OPTION = "workspace"
    _script_mounts: Sequence[Mount] = ()
    """The submitted scripts that the running attempt cannot get through a new working folder."""

    def __init__(  # type: ignore[misc]  # Here `memory` and `cpus` are limits too.
        self,
        name: str,
        image: str | None = None,
        commands: str | Sequence[str | Sequence[str]] = (),
        *,
        arg: str | None = None,
        env: Mapping[str, str | int] | None = None,
        workspace: str | os.PathLike[str] | None = None,
        mounts: Sequence[Mount] = (),
        memory: PerElement[int | str] = None,
        cpus: PerElement[float] = None,
        time_limit: Duration | None = None,
        network: bool = True,
        runtime: str | None = None,
        executor: StepExecutor | None = None,
        **options: Unpack[StepOptions],
    ) -> None:
        """Describe the task.

        Args:
            name: Unique within its dag.
            image: The name for podman and docker; for apptainer also a `.sif` file. A missing image is pulled. None:
                the image of the flow, see `FlowConfig`.
            commands: One text for the shell of the image, or a list of commands. In the list, a command is a text for
                the shell, or a list of a program and its arguments. An entry point of the image is not used.
            arg: The key in the data for the standard output of the commands, as one text without the newlines at its
                end; None: the output is not passed on.
            env: Environment variables. They take precedence over those of the executor, and these over those of the
                image. The environment of the node is not used.
            workspace: The folder; None: a new one, which is removed if the task succeeds. A task with files always has
                a new one.
            mounts: Further folders of the node that the containers can use.
            memory: What the task needs, and the limit for each command, in bytes or as `2 GB`; None: no limit.
            cpus: The same for the number of processors, for example `1.5`; None: one slot, and no limit.
            time_limit: The time for each command, including the pull of its image. `timeout` is that for all.
            network: Whether the commands have a network.
            runtime: `podman`, `docker` or `apptainer`; None: the first of these that the node has.
            executor: An executor of the kind `docker`; None: the default one.
            **options: The options of `Step`.

        Raises:
            UsageError: a command is empty or invalid, a dollar sign in it is not a placeholder, or an option is out of
                its range.
        """
        if memory is not None:
            options["memory"] = memory
        if cpus is not None:
            options["cpus"] = cpus
        super().__init__(name, commands, arg, env, executor, **options)
        if image is not None and (not isinstance(image, str) or not image):
            raise UsageError(f"the image of task {name!r} is {image!r:.80}, but must be the name of one")
        self._image = image
        self._workspace = workspace
        self._refuse_own_folder()
        self._mounts = tuple(mounts)
        self._set_limits()
        self._time_limit_s = read(f"task {name!r}: time_limit", durations.time_limit, time_limit)
        self._has_network = network
        self._runtime = runtime

    def _set_limits(self) -> None:
        if self._is_traced(NO_DIRECTIVES):
            raise UsageError(f"task {self.name!r} runs in a container, which cannot be traced; give it trace=False")
        cpus = self._given.get("cpus")
        self._memory_bytes = read_needs(self.job_needs).memory_bytes or None
        self._cpus = None if callable(cpus) else cpus

    def _changed(self, name: str, changes: Mapping[str, Any]) -> Self:
        step = super()._changed(name, changes)
        step._set_limits()
        return step

    def fingerprint_parts(self) -> dict[str, object]:
        """The same as for all steps. Its limits do not count."""
        return super().fingerprint_parts() | {"_memory_bytes": None, "_cpus": None}

    def _command_reach(self) -> Reach | None:
        if not self.has_declared_inputs_only:
            return None
        is_relative = self._workspace is not None and not os.path.isabs(self._workspace)
        return Reach(reads_variable, is_relative or is_path(self._image or self.flow_image or ""), False)

    @property
    def _vars(self) -> dict[str, object]:
        """The variables of the executor, and the programs of the image, with the same names as in `ShellTask`."""
        return {"python": "python", "java": "java", **super()._vars}

    @contextmanager
    def _launching(self, commands: Sequence[Command]) -> Iterator[Launch]:
        from meshflow.tasks.script_launch import UsedScripts  # Few steps need it.

        used = UsedScripts(self, commands)
        targets = {f"{used.scripts.project}/{key}": key for key in used.absolute}
        for key in () if self._workspace is None else used.relative:
            with observer.paused():
                if not used.scripts.is_at(key, os.path.join(self._workspace or "", used.from_start(key))):
                    targets[f"{WORKSPACE}/{used.from_start(key)}"] = key
        self._script_mounts = [Mount(f"{used.scripts.folder}/{key}", target) for target, key in targets.items()]
        if self.has_files or self._workspace is not None:
            yield Launch(commands, used.relative)
            return
        with working_folder() as folder:
            used.copy_to(folder)
            with retain_on_failure(self.name, folder, {folder / key for key in used.keys}.__contains__):
                yield Launch(commands, folder=folder)

    @contextmanager
    def _executing(self, staged: Path | None, stop: StopSignal | None) -> Iterator[Execute]:
        image = self._image or self.flow_image
        if image is None:
            raise WorkflowError(f"task {self.name!r} names no image, and neither does its flow; give it image=")
        runtime = find_runtime(self._runtime, image)
        linked = [Mount(each, each) for each in self._linked_folders(staged)]

        def execute(command: Command, stdout: Sink, stderr: Sink) -> int:
            with _program(command, folder) as program:
                spec = self._spec(image, program, folder, linked)
                return run_container(runtime, spec, stdout, stderr, stop=stop, limit_s=self._time_limit_s)

        with self._folder(staged) as folder:
            yield execute

    def _spec(self, image: str, command: tuple[str, ...], folder: str, linked: Sequence[Mount] = ()) -> ContainerSpec:
        granted = job_needs.granted.amounts
        of_element = {name: granted.get(name) for name in self.job_need_functions}
        targets = {each.target for each in self._mounts}
        return ContainerSpec(
            image=image,
            command=command,
            mounts=(
                Mount(folder, WORKSPACE, is_writable=True),
                *(each for each in linked if each.target not in targets),
                *self._mounts,
                *(each for each in self._script_mounts if each.target not in targets),
            ),
            env=self._env,
            user_id=os.geteuid(),
            group_id=os.getegid(),
            memory_bytes=of_element.get(MEMORY, self._memory_bytes),
            cpus=of_element.get(CPUS, self._cpus and min(self._cpus, granted.get(CPUS, self._cpus))),
            has_network=self._has_network,
        )

    @contextmanager
    def _folder(self, staged: Path | None) -> Iterator[str]:
        if staged is not None:
            yield str(staged)
            return
        if self._workspace is None:
            with working_folder() as created, retain_on_failure(self.name, created):
                yield str(created)
            return
        folder = Path(self._workspace).absolute()
        if not folder.is_dir():
            raise WorkflowError(f"the workspace {str(folder)!r} of task {self.name!r} is not a folder on this node")
        yield str(folder)


@contextmanager
def _program(command: Command, workspace: str) -> Iterator[tuple[str, ...]]:
    """The program and the arguments for a command. A long text for the shell is a file in the workspace meanwhile."""
    if not isinstance(command, str):
        yield command
    elif len(text := os.fsencode(command)) <= _MAX_ARGUMENT_BYTES:
        yield *shell_for(command), "-c", command
    else:
        with tempfile.NamedTemporaryFile(prefix=".meshflow-command-", dir=workspace) as script:
            script.write(text)
            script.flush()
            yield *shell_for(command), f"./{os.path.basename(script.name)}"
