"""A shell in which the commands of a task can be tried, with its inputs and its environment."""

import os
import shlex
import shutil
import subprocess
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from meshflow.client.debugging.recorded_task import Tell
from meshflow.client.debugging.replay import Replay
from meshflow.containers.container_task import ContainerTask
from meshflow.containers.order import Mount
from meshflow.containers.running import adapt_spec, find_runtime, new_container_name
from meshflow.containers.runtimes import remove_command, run_command
from meshflow.errors import WorkflowError
from meshflow.passwords import HIDDEN, hide_passwords, is_secret_name
from meshflow.system.bash_syntax import bash_syntax, shell_for
from meshflow.system.process_group import shell_text
from meshflow.tasks.bash_task import BashTask
from meshflow.tasks.command_step import Command, Launch
from meshflow.tasks.shell_task import ShellTask


class _Commands(NamedTuple):
    shown: Sequence[str]
    commands: Sequence[Command]
    cwd: str | os.PathLike[str] | None
    env: Mapping[str, str]


def has_shell(replay: Replay) -> bool:
    """Whether the task only runs commands. A `BashTask` with callbacks is Python, too."""
    if isinstance(replay.task, BashTask):
        return replay.task._command_reach() is not None
    return isinstance(replay.task, ShellTask | ContainerTask) and not replay.is_split


def open_shell(replay: Replay, tell: Tell) -> int:
    """Show the commands, and give this terminal to a shell. Returns its exit code.

    Raises: what the task raises before its first command.
    """
    with ExitStack() as stack:
        return _run_shell(replay, _commands_of(replay, stack), tell)


def _run_shell(replay: Replay, prepared: _Commands, tell: Tell) -> int:
    shown, commands, cwd, env = prepared
    if not os.path.isdir(cwd or "."):
        raise WorkflowError(f"the folder {str(cwd)!r} of task {replay.task.name!r} does not exist on this host")
    calls, scripts = [], replay.folder / "code"  # It is removed in any case. Commands may contain passwords.
    for number, command in enumerate(commands, 1):
        script = scripts / (f"command-{number}.sh" if len(commands) > 1 else "command.sh")
        script.write_bytes(os.fsencode(f"{shell_text(command)}\n"))
        needs_bash = isinstance(command, str) and bash_syntax(getattr(command, "source", command))
        calls.append(f"{'bash' if needs_bash else '/bin/sh'} {shlex.quote(str(script))} </dev/null")
    history = scripts / "history"
    history.write_bytes(os.fsencode(" && ".join(calls) + "\n"))
    tell(f"a shell in {os.path.abspath(cwd or '.')}, with the inputs and the environment of the task, which runs:")
    for text in shown:
        tell("\n".join(f"    {line}" for line in hide_passwords(text).splitlines()))
    tell(f"to run it (also with the up arrow): {' && '.join(calls)}\nto leave: exit")
    env = {"TERM": os.environ.get("TERM", "dumb"), **env, "HISTFILE": str(history), "PS1": "debug$ "}
    bash = shutil.which("bash")
    return subprocess.call([bash, "--norc"] if bash else ["/bin/sh"], cwd=cwd, env=env)


def _commands_of(replay: Replay, stack: ExitStack) -> _Commands:
    task, arguments = replay.task, replay.arguments()
    data, store = arguments[:2]
    os.environ.setdefault("OMP_NUM_THREADS", "1")  # A node always sets it.
    os.environ.update({**task.flow_env, **task._job_env})
    if task._callback_init is not None:
        task._callback_init(*arguments)
    if isinstance(task, BashTask):
        params = task._evaluate(data, store)
        return _Commands(
            [params.command], [params.command], params.cwd, os.environ if params.env is None else params.env
        )
    assert isinstance(task, ShellTask | ContainerTask)
    files = task.files(data, store)
    shown = [
        template.shown(values | dict.fromkeys(filter(is_secret_name, values), HIDDEN))
        for template, values in task._with_values(data, store, files)
    ]
    commands = task.commands(data, store, files)
    launch = stack.enter_context(task._launching(commands)) if task._scripts else Launch(commands)
    commands = [*launch.commands]
    staged = replay.stage(data).prepare(files, launch.scripts) if task.has_files else launch.folder
    if isinstance(task, ShellTask):
        return _Commands(shown, commands, staged or task._cwd, task._command_env())
    folder = staged or Path(task._workspace or replay.stage(data).prepare(files)).absolute()
    return _in_container(task, _Commands(shown, commands, folder, os.environ), task._linked_folders(staged))


def _in_container(task: ContainerTask, plain: _Commands, linked: Sequence[str]) -> _Commands:
    """The shell is on this host, and each command starts its container."""
    image = task._image or task.flow_image or ""
    runtime, name, env = find_runtime(task._runtime, image), new_container_name(), dict(plain.env)
    removal = remove_command(runtime, name)
    cleanup = f"trap {shlex.quote(shlex.join(removal) + ' >/dev/null')} EXIT\n" if removal else ""
    commands = []
    for command in plain.commands:
        program = (*shell_for(command), "-c", command) if isinstance(command, str) else command
        spec = task._spec(image, program, str(plain.cwd), [Mount(each, each) for each in linked])
        call = run_command(runtime, adapt_spec(runtime, spec), name)
        commands.append(cleanup + shlex.join(call.arguments))
        env |= call.env
    return _Commands([f"# in a container of {image}", *plain.shown], commands, plain.cwd, env)
