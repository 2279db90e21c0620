"""A shell in which the commands of a task can be tried, with its inputs and its environment."""

import os
import shlex
import shutil
import subprocess
from contextlib import ExitStack

from meshflow.attempts.commands import Commands, prepare_commands
from meshflow.client.debugging.recorded_task import Tell
from meshflow.client.debugging.replay import Replay
from meshflow.errors import WorkflowError
from meshflow.passwords import hide_passwords
from meshflow.system.bash_syntax import bash_syntax
from meshflow.system.process_group import shell_text


def open_shell(replay: Replay, tell: Tell) -> int:
    """Show the commands, and give this terminal to a shell. Returns its exit code.

    Raises: what the task raises before its first command.
    """
    with ExitStack() as stack:
        prepared = prepare_commands(replay.attempt, replay.host, replay.stage, stack)
        replay.tell_package_notes()
        return _run_shell(replay, prepared, tell)


def _run_shell(replay: Replay, prepared: Commands, tell: Tell) -> int:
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
