"""The result of a function, or of the commands of a task."""

from dataclasses import dataclass
from signal import strsignal

from meshflow.errors import ProgramExit, WorkflowError
from meshflow.passwords import hide_passwords

_REPORTED_LINES = 10
_COMMAND_CHARS = 600


@dataclass(frozen=True, slots=True)
class StepResult:
    """The result of a step that has ended."""

    code: int
    """0 is success; a negative one is the signal that ended the command."""
    stdout: tuple[str, ...] = ()
    """One text for each command that was run."""
    stderr: tuple[str, ...] = ()
    """One text for each command that was run. For a function that has raised an exception, the traceback."""


class StepFailed(WorkflowError):
    """A step ended with a code other than 0. The task fails, and the node continues. `why` replaces the last lines
    on stderr in the message. `command` is the one that has failed, with its values."""

    def __init__(self, task: str, result: StepResult, why: str = "", command: str = "") -> None:
        last = "\n".join("".join(result.stderr[-1:]).splitlines()[-_REPORTED_LINES:])
        detail = f": {why}" if why else f"; its last lines on stderr:\n{last}" if last else ""
        if command:
            detail += f"\n(command: {_one_line(command)})"
        cause = f" ({strsignal(-result.code)})" if result.code < 0 else ""
        super().__init__(f"task {task!r} ended with code {result.code}{cause}{detail}")
        self.task = task
        self.result = result
        self._why = why
        if command:
            self._program_exit = ProgramExit(result.code, last)

    @property
    def code(self) -> int:
        """The exit code; never 0."""
        return self.result.code


def _one_line(command: str) -> str:
    """Of a long one, the program and the outputs are at its ends."""
    lines = hide_passwords(command).replace("\\\n", "").strip().splitlines()
    text, half = " \\n ".join(map(str.strip, lines)), _COMMAND_CHARS // 2
    return text if len(text) <= _COMMAND_CHARS else f"{text[:half]} [...] {text[-half:]}"
