"""A task that runs a shell command.

`system/process_group.py` runs the command, and `system/output_stream.py` processes its output. This module has the
options and their rules.

Invariants:
1. Callbacks run in the thread of the task, one at a time.
2. If anything ends the task before its command (a stop, an exception in a callback, SystemExit), the command and its
   child processes are ended before `run` returns, and `callback_end` is not called.
"""

import contextlib
import os
import tempfile
from collections.abc import Callable, Collection, Mapping, Sequence
from signal import Signals, strsignal
from typing import IO, TypeAlias, Unpack

from meshflow.errors import ProgramExit, WorkflowError
from meshflow.fingerprints.reach import Reach
from meshflow.interpreter.process_environment import pinned_variables
from meshflow.models.action import Action
from meshflow.models.datastore import DataStoreDocument
from meshflow.models.signal import TaskSignal
from meshflow.models.task import BaseTask
from meshflow.models.task_context import TaskContext
from meshflow.models.task_data import MultiTaskData
from meshflow.models.task_parameters import TaskParameters
from meshflow.system.bash_syntax import bash_syntax
from meshflow.system.credentials import resolve
from meshflow.system.output_stream import Output, last_lines
from meshflow.system.process_group import StopSignal, running
from meshflow.tasks.options import TaskOptions, ValueOrCallable
from meshflow.tasks.shell_strict import Shell

ProcessCallback: TypeAlias = Callable[[int, MultiTaskData, DataStoreDocument, TaskSignal, TaskContext], object]
LineCallback: TypeAlias = Callable[[str, MultiTaskData, DataStoreDocument, TaskSignal, TaskContext], object]
EndCallback: TypeAlias = Callable[
    [int, IO[bytes] | None, IO[bytes] | None, MultiTaskData, DataStoreDocument, TaskSignal, TaskContext], object
]

_Arguments: TypeAlias = tuple[MultiTaskData, DataStoreDocument, TaskSignal, TaskContext]

_OPTION_TYPES: dict[str, tuple[type, ...]] = {
    "command": (str,),
    "cwd": (str, os.PathLike, type(None)),
    "env": (Mapping, type(None)),
    "user": (int, str, type(None)),
    "group": (int, str, type(None)),
    "stdin": (str, type(None)),
    "ok_codes": (list, tuple, range, set, frozenset, type(None)),
}


class BashTask(BaseTask):
    """Runs `command` with `/bin/sh -c`, or with bash if it has the syntax of bash.

    Each option may be a function of `(data, store)`. These functions are called once, in the order of the arguments,
    `command` last. All callbacks get the arguments `data, store, signal, context` at the end. They may raise `StopTask`
    and `AbortWorkflow`, with the usual meaning. Any other exception fails the task. All of these end the command at
    once.

    If the run is stopped, the command and all its child processes are ended (with SIGTERM, and with SIGKILL two seconds
    later), and the task counts as stopped. Otherwise the task ends when the shell has exited and every stream that is
    captured or has a callback is closed. So a background process that keeps such a stream open makes the task longer.
    One without such a stream continues after the task.

    Args:
        name: Unique within its dag.
        command: The text for the shell.
        cwd: The working directory; None: that of the node.
        env: The complete environment, with only the variables for `cpus` and `gpus` added; None: that of the node.
        user: Name or id; needs a node that runs as root. Alone, it changes only the user id. Give `group` too, so that
            the command does not have the groups of the node.
        group: Name or id. Together with `user`, the supplementary groups are those of the user.
        stdin: Text that is written to the command; then its input is closed. None: the input is empty.
        refresh_time: Accepted for compatibility with Lightflow, without any effect.
        capture_stdout: Keep the standard output in a temporary file for `callback_end`.
        capture_stderr: The same for the standard error.
        callback_process: Called once with the process id of the shell, directly after its start.
        callback_end: Called with `returncode, stdout_file, stderr_file` after the end. The files are binary, at their
            beginning, and are closed afterwards; None if the stream was not captured. A negative return code is a
            signal number.
        callback_stdout: Called with each line of the standard output, including its newline.
        callback_stderr: The same for the standard error.
        ok_codes: The exit codes that count as success. With any other exit code the task fails, after `callback_end`
            was called. None: any exit code is success, but a command that was killed has failed, unless `callback_end`
            or `callback_process` is there to deal with it.
        **options: Those of `BaseTask`.
    """

    _job_role = "command"

    def __init__(
        self,
        name: str,
        command: ValueOrCallable[str],
        cwd: ValueOrCallable[str | os.PathLike[str] | None] = None,
        env: ValueOrCallable[Mapping[str, str] | None] = None,
        user: ValueOrCallable[int | str | None] = None,
        group: ValueOrCallable[int | str | None] = None,
        stdin: ValueOrCallable[str | None] = None,
        refresh_time: ValueOrCallable[float] = 0.1,
        capture_stdout: ValueOrCallable[bool] = False,
        capture_stderr: ValueOrCallable[bool] = False,
        callback_process: ProcessCallback | None = None,
        callback_end: EndCallback | None = None,
        callback_stdout: LineCallback | None = None,
        callback_stderr: LineCallback | None = None,
        *,
        ok_codes: ValueOrCallable[Sequence[int] | None] = None,
        **options: Unpack[TaskOptions],
    ) -> None:
        super().__init__(name, **options)
        self.params = TaskParameters(
            command=command,
            cwd=cwd,
            env=env,
            user=user,
            group=group,
            stdin=stdin,
            refresh_time=refresh_time,
            capture_stdout=capture_stdout,
            capture_stderr=capture_stderr,
            ok_codes=ok_codes,
        )
        if isinstance(command, str) and bash_syntax(command):
            self._shell = (Shell.BASH,)
        self._callback_process = callback_process
        self._callback_end = callback_end
        self._callback_stdout = callback_stdout
        self._callback_stderr = callback_stderr

    def run(
        self,
        data: MultiTaskData,
        store: DataStoreDocument,
        signal: TaskSignal,
        context: TaskContext,
        **kwargs: object,
    ) -> Action:
        """Run the command, and pass on the data as the callbacks left it.

        Raises:
            WorkflowError: an option is wrong, the command cannot be started, or its exit code is not in `ok_codes`.
            StopTask: the run was asked to stop.
            BaseException: whatever a callback or a function given as an option raises.
        """
        params = self._evaluate(data, store)
        arguments = (data, store, signal, context)
        with contextlib.ExitStack() as files:
            stdout = _output(files, params.capture_stdout, self._callback_stdout, arguments)
            stderr = _output(files, params.capture_stderr, self._callback_stderr, arguments)
            code = self._execute(params, stdout, stderr, arguments)
            # Before `callback_end`, which may do anything with the files.
            failure = self._failure(code, params.ok_codes)
            tail = "" if failure is None or stderr.file is None else last_lines(stderr.file)
            if self._callback_end is not None:
                self._callback_end(code, stdout.file, stderr.file, *arguments)
        if failure is not None:
            shows_tail = tail and params.ok_codes is not None
            error = WorkflowError(f"{failure}; its last lines on stderr:\n{tail}" if shows_tail else failure)
            error._program_exit = ProgramExit(code, tail)
            raise error
        return Action(data)

    def _command_reach(self) -> Reach | None:
        callbacks = self._callback_process, self._callback_end, self._callback_stdout, self._callback_stderr
        if type(self) is not BashTask or self._has_callbacks or any(map(callable, (*callbacks, *self.params.values()))):
            return None
        return Reach(lambda _: self.params.env is None, not str(self.params.cwd).startswith("/"), False)

    def _evaluate(self, data: MultiTaskData, store: DataStoreDocument) -> TaskParameters:
        params = self.params.eval(data, store, exclude=["command"])
        params["command"] = self.params.eval_single("command", data, store)
        for key, accepted in _OPTION_TYPES.items():
            if not isinstance(params[key], accepted):
                expected = ", ".join(kind.__name__ for kind in accepted)
                raise WorkflowError(f"{key} of task {self.name!r} is {params[key]!r:.80}, expected one of: {expected}")
        for key, value in (params["env"] or {}).items():
            if not (isinstance(key, str) and isinstance(value, (str, os.PathLike))):
                raise WorkflowError(f"env of task {self.name!r} has {key!r}: {value!r:.80}, expected strings")
        return params

    def _execute(self, params: TaskParameters, stdout: Output, stderr: Output, arguments: _Arguments) -> int:
        signal = arguments[2]
        stop_fileno = signal.stop_fileno()
        with contextlib.ExitStack() as stack:
            try:
                group = stack.enter_context(
                    running(
                        params.command,
                        stdin=None if params.stdin is None else os.fsencode(params.stdin),
                        stdout=stdout if stdout.is_wanted else None,
                        stderr=stderr if stderr.is_wanted else None,
                        cwd=params.cwd,
                        env=None if params.env is None else pinned_variables | dict(params.env),
                        identity=resolve(params.user, params.group),
                    )
                )
            except (OSError, ValueError, OverflowError) as exc:
                raise WorkflowError(
                    f"the command of task {self.name!r} could not be started: {exc}; "
                    f"check cwd={params.cwd!r}, user={params.user!r} and group={params.group!r}"
                ) from exc
            if self._callback_process is not None:
                self._callback_process(group.pid, *arguments)
            # A signal object from a test has no descriptor, and requests no stop.
            return group.wait(StopSignal(stop_fileno) if isinstance(stop_fileno, int) else None)

    def _failure(self, code: int, ok_codes: Collection[int] | None) -> str | None:
        """Why the task fails, or None if the exit code is a success."""
        if ok_codes is None:
            is_watched = self._callback_end is not None or self._callback_process is not None
            number = -code if code < 0 else code - 128  # The shell tells the signal of a program in this way.
            if is_watched or number not in (Signals.SIGKILL, Signals.SIGTERM, Signals.SIGINT, Signals.SIGHUP):
                return None
            return f"the command of task {self.name!r} was killed ({strsignal(number)}), exit code {code}"
        if code in ok_codes:
            return None
        cause = f" ({strsignal(-code)})" if code < 0 else ""
        ending = f"ended with exit code {code}{cause}, which is not in ok_codes {ok_codes!r}"
        return f"the command of task {self.name!r} {ending}"


def _output(
    files: contextlib.ExitStack, is_captured: bool, callback: LineCallback | None, arguments: _Arguments
) -> Output:
    file = files.enter_context(tempfile.TemporaryFile()) if is_captured else None  # noqa: SIM115 (`files` closes it)
    return Output(file, None if callback is None else lambda line: callback(line, *arguments))
