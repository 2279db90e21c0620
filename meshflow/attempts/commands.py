"""Takes an attempt up to its first command, so that a person can run the commands by hand."""

import os
import shlex
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from meshflow.attempts import pipeline
from meshflow.attempts.attempt import TaskAttempt
from meshflow.attempts.host import Host
from meshflow.containers.container_task import ContainerTask
from meshflow.containers.order import Mount
from meshflow.containers.running import adapt_spec, find_runtime, new_container_name
from meshflow.containers.runtimes import remove_command, run_command
from meshflow.models.task_data import MultiTaskData
from meshflow.passwords import HIDDEN, is_secret_name
from meshflow.system.bash_syntax import shell_for
from meshflow.tasks.bash_task import BashTask
from meshflow.tasks.command_step import Command
from meshflow.tasks.local_staging import LocalStaging
from meshflow.tasks.shell_task import ShellTask


class Commands(NamedTuple):
    """What a task would run, and where. `shown` are the commands without secrets."""

    shown: Sequence[str]
    commands: Sequence[Command]
    cwd: str | os.PathLike[str] | None
    env: Mapping[str, str]


def has_commands_only(attempt: TaskAttempt) -> bool:
    """Whether the task only runs commands. A `BashTask` with callbacks is Python, too."""
    if isinstance(attempt.task, BashTask):
        return attempt.task._command_reach() is not None
    return isinstance(attempt.task, ShellTask | ContainerTask) and not attempt.is_split


def prepare_commands(
    attempt: TaskAttempt, host: Host, stage: Callable[[MultiTaskData], LocalStaging], stack: ExitStack
) -> Commands:
    """Do all that the task does before its first command. Its scripts exist until `stack` is closed."""
    task = attempt.task
    store = host.store
    data = pipeline.bind_inputs(attempt, host)
    os.environ.setdefault("OMP_NUM_THREADS", "1")  # A node always sets it.
    os.environ.update({**task.flow_env, **task._job_env})
    if task._callback_init is not None:
        task._callback_init(data, store, host.signal, attempt.context)
    if isinstance(task, BashTask):
        params = task._evaluate(data, store)
        return Commands(
            [params.command], [params.command], params.cwd, os.environ if params.env is None else params.env
        )
    assert isinstance(task, ShellTask | ContainerTask)
    files = task.files(data, store)
    shown = [
        template.shown(values | dict.fromkeys(filter(is_secret_name, values), HIDDEN))
        for template, values in task._with_values(data, store, files)
    ]
    commands = task.commands(data, store, files)
    launch = stack.enter_context(task._launch(commands))
    commands = [*launch.commands]
    staged = stage(data).prepare(store, files, launch.scripts) if task.has_files else launch.folder
    if isinstance(task, ShellTask):
        return Commands(shown, commands, staged or task._cwd, task._command_env())
    folder = staged or Path(task._workspace or stage(data).prepare(store, files)).absolute()
    return _in_container(task, Commands(shown, commands, folder, os.environ), task._linked_folders(staged))


def _in_container(task: ContainerTask, plain: Commands, linked: Sequence[str]) -> Commands:
    """The shell is on this host, and each command starts its container."""
    image = task._image or task.flow_image or ""
    runtime = find_runtime(task._runtime, image)
    name = new_container_name()
    env = dict(plain.env)
    removal = remove_command(runtime, name)
    cleanup = f"trap {shlex.quote(shlex.join(removal) + ' >/dev/null')} EXIT\n" if removal else ""
    commands = []
    for command in plain.commands:
        program = (*shell_for(command), "-c", command) if isinstance(command, str) else command
        spec = task._spec(image, program, str(plain.cwd), [Mount(each, each) for each in linked])
        call = run_command(runtime, adapt_spec(runtime, spec), name)
        commands.append(cleanup + shlex.join(call.arguments))
        env |= call.env
    return Commands([f"# in a container of {image}", *plain.shown], commands, plain.cwd, env)
