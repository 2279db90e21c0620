"""A command that can be ended together with all processes that it has started.

The command runs in its own session, and so in its own process group. One loop waits for all events at the same time:
output, room for input, the exit of the command, and a request to stop. Nothing polls, and no pipe can fill up while the
loop waits for another one.

Invariants:
1. The command has ended when the shell has exited and every output pipe is closed. If a child process of the shell
   still has such a pipe, the loop waits for it. If it has none, it continues undisturbed.
2. Leaving the `with` block earlier ends the whole group, with SIGTERM, and with SIGKILL after `GRACE_S`. Only processes
   that have started their own session are not reached.
3. The exit status of the shell is read only after the last signal to its group. Until then the shell is a zombie and
   its group keeps its number, so no signal can reach another program. (Without `pidfd_open`, a thread must read the
   exit status at once.)
4. Remaining input is dropped when the command has ended or has closed its input, because a command need not read all
   input.
5. A program that needs no shell is started without one, and takes its place in these rules. If this fails, the shell
   is started after all, so its messages and its exit codes 126 and 127 tell why.
"""

import contextlib
import logging
import math
import os
import select
import shlex
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, NamedTuple, Protocol, Self

from meshflow.errors import StopTask, WorkflowError
from meshflow.system import linux
from meshflow.system.bash_syntax import shell_for
from meshflow.system.credentials import Identity
from meshflow.system.platforms import posix

GRACE_S = 2.0
"""Seconds between SIGTERM and SIGKILL: enough to close files, short enough for a user who waits for a stop. The node
gives the task itself more time, because it must remove folders after its command has ended."""

task_grace_s = 0.0
"""The time that the node gives the task (`node.cleanup_s`). A command gets one second less, and at least `GRACE_S`."""

_LINGER_S = 5.0
"""A warning tells if processes in the background keep the output open for so long after the shell has exited."""

_CHUNK_BYTES = 65536
"""The capacity of a pipe on Linux, so that one read can empty it."""

_LONG_CHARS = 30_000
"""Longer commands are passed to the shell as a file, because Linux limits a single argument to 128 KiB."""

_SAME_IDENTITY = Identity()

_log = logging.getLogger(__name__)

awaits_checkpoints = False
"""Whether commands may take their time after SIGTERM to this process. Its node sends them the signal too, and SIGKILL
when the time is over."""


class TimeLimitReached(WorkflowError):
    """A command took longer than its limit."""

    def __init__(self, limit_s: float) -> None:
        super().__init__(f"it was ended at its time limit of {limit_s:g} s")


class StopSignal(NamedTuple):
    """Tells when a command must end early."""

    fileno: int
    """A descriptor that becomes readable, and stays so, when the run is asked to stop."""
    is_urgent: Callable[[], bool] = lambda: True
    """Asked once at that time. False: the command may finish."""


class Sink(Protocol):
    """Receives the output of a command from one of its streams."""

    def feed(self, chunk: bytes) -> None:
        """Process the next bytes, at least one."""

    def finish(self) -> None:
        """Called at the end of the stream."""


def shell_text(command: str | Sequence[str]) -> str:
    """The command for a shell."""
    return command if isinstance(command, str) else f"exec {shlex.join(command)}"


def running(
    command: str | Sequence[str],
    *,
    stdin: bytes | None = None,
    stdout: Sink | None,
    stderr: Sink | None,
    cwd: str | os.PathLike[str] | None,
    env: Mapping[str, str] | None,
    identity: Identity = _SAME_IDENTITY,
    grace_s: float | None = None,
) -> "ProcessGroup":
    """Start `command`, for a `with` block. If this is left early, all its processes are ended.

    Args:
        command: A text for the shell (`bash_syntax.py`), or a program and its arguments.
        stdin: Written to the command, then closed. None: the command reads the null device, because a task has no
            terminal, and the mesh uses the standard input of its process.
        stdout: Receives the standard output. None: the command inherits the stream of this process.
        stderr: The same for the standard error.
        cwd: The working directory; None: that of this process.
        env: The complete environment; None: that of this process.
        identity: The user and groups that run the command.
        grace_s: The time between SIGTERM and SIGKILL if the block is left early; None: see `task_grace_s`.

    Raises:
        OSError, ValueError: the command could not be started; the reasons are those of `subprocess.Popen`.
    """
    group = ProcessGroup(max(GRACE_S, task_grace_s - 1.0) if grace_s is None else grace_s)
    try:
        group._start(command, stdin, stdout, stderr, None if cwd is None else os.fspath(cwd), env, identity)
    except BaseException:
        group.__exit__()
        raise
    return group


class ProcessGroup:
    """A running command and its descendants; created by `running`."""

    _process: "subprocess.Popen[bytes]"
    _lifeline: int

    def __init__(self, grace_s: float) -> None:
        self.pid = 0
        """The process id of the shell, which is also the number of the process group."""
        self._grace_s = grace_s
        self._poll = select.poll()  # Unlike epoll, it needs no setup.
        self._handlers: dict[int, Callable[[int], None]] = {}
        """By descriptors. All but that of a `StopSignal` are its own."""
        self._sinks: dict[int, Sink] = {}
        """Those of the output pipes that are still open."""
        self._input = memoryview(b"")
        self._report_signal: Callable[[int], int] | None = None
        self._has_exited = self._is_empty = self._is_ending = self._is_over = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None = None, *_: object) -> None:
        is_terminated = kind is not None and not issubclass(kind, Exception)
        try:
            if self.pid and not self._is_over:
                self._end(is_saving=awaits_checkpoints and is_terminated)
        finally:
            while self._handlers:
                os.close(self._handlers.popitem()[0])

    def wait(self, stop: StopSignal | None, limit_s: float | None = None) -> int:
        """Serve the command until it has ended, and return its exit code. A negative one is the number of the signal
        that ended it.

        Args:
            stop: When the command shall be ended; None: it will not be.
            limit_s: How long it may take from now on; None: as long as it likes.

        Raises:
            StopTask: `stop` has told it to end.
            TimeLimitReached: the command has reached the limit.
            BaseException: any exception that a sink raises.
        """
        try:
            if stop is not None:
                self._watch(stop.fileno, partial(self._note_stop, stop))
            limit_at = math.inf if limit_s is None else time.monotonic() + limit_s
            self._serve(lambda: self._has_exited, limit_at - time.monotonic())
            if not self._is_complete():
                self._await_background(limit_at)
        finally:
            if stop is not None and stop.fileno in self._handlers:
                self._forget(stop.fileno)
        if limit_s is not None and not self._is_complete():
            raise TimeLimitReached(limit_s)
        self._is_over = True
        code = self._process.wait()
        if code in (-signal.SIGTERM, 128 + signal.SIGTERM):
            from meshflow.system.process_tree import await_own_sigterm  # Programs that only define tasks need none.

            await_own_sigterm()
        return self._report_signal(-code) if code < 0 and self._report_signal else code

    def _await_background(self, limit_at: float) -> None:
        self._serve(self._is_complete, min(_LINGER_S, limit_at - time.monotonic()))
        if not self._is_complete() and time.monotonic() < limit_at:
            _log.warning(
                "the command has ended, but the task waits for a process in the background that still has its output; "
                "end this process, or start it with >/dev/null 2>&1"
            )
            self._serve(self._is_complete, limit_at - time.monotonic())

    def _is_complete(self) -> bool:
        return self._has_exited and not self._sinks

    def _start(
        self,
        command: str | Sequence[str],
        stdin: bytes | None,
        stdout: Sink | None,
        stderr: Sink | None,
        cwd: str | None,
        env: Mapping[str, str] | None,
        identity: Identity,
    ) -> None:
        passed: list[int] = []
        try:
            # Every process of the group inherits the writing end, so its closing tells that the last one has gone.
            self._lifeline, lifeline = os.pipe()
            passed.append(lifeline)
            self._handlers[self._lifeline] = self._note_empty
            start: Callable[..., Any] = partial(
                subprocess.Popen,
                cwd=cwd,
                stdin=subprocess.DEVNULL if stdin is None else self._input_pipe(stdin, passed),
                stdout=None if stdout is None else self._output_pipe(stdout, passed),
                stderr=None if stderr is None else self._output_pipe(stderr, passed),
                start_new_session=True,
                user=identity.user,
                group=identity.group,
                extra_groups=identity.groups,
            )
            words = getattr(command, "words", ()) if isinstance(command, str) else command
            if words and env is not None and identity == _SAME_IDENTITY and (program := _find_program(words[0], env)):
                try:
                    self._process = start(words, executable=program, env=_with_folder(env, cwd), pass_fds=[lifeline])
                except OSError:  # Invariant 5.
                    pass
                else:
                    self.pid = self._process.pid
                    self._report_signal = None if words is command else partial(_report_as_shell, stderr)
            if not self.pid:
                text = shell_text(command)
                shell = shell_for(text)
                if len(text) < _LONG_CHARS:
                    self._process = start([*shell, "-c", text], env=env, pass_fds=[lifeline])
                else:
                    passed.append(script := linux.memfd_create("meshflow-command"))
                    _write_script(script, text)
                    self._process = start([*shell, f"/dev/fd/{script}"], env=env, pass_fds=[lifeline, script])
                self.pid = self._process.pid
        finally:
            for fileno in passed:
                os.close(fileno)
        self._watch(_exit_fileno(self._process), self._note_exit)

    def _output_pipe(self, sink: Sink, passed: list[int]) -> int:
        """The writing end of a new pipe, which is added to `passed`."""
        reader, writer = os.pipe()
        passed.append(writer)
        self._watch(reader, self._read)
        self._sinks[reader] = sink
        return writer

    def _input_pipe(self, data: bytes, passed: list[int]) -> int:
        """The reading end of a new pipe, which is added to `passed`."""
        reader, writer = os.pipe()
        passed.append(reader)
        self._watch(writer, self._write, is_writing=True)
        os.set_blocking(writer, False)
        self._input = memoryview(data)
        return reader

    def _watch(self, fileno: int, handler: Callable[[int], None], is_writing: bool = False) -> None:
        self._poll.register(fileno, select.POLLOUT if is_writing else select.POLLIN)
        self._handlers[fileno] = handler

    def _forget(self, fileno: int) -> None:
        del self._handlers[fileno]
        self._poll.unregister(fileno)

    def _close(self, fileno: int) -> None:
        self._forget(fileno)
        os.close(fileno)

    def _serve(self, is_done: Callable[[], bool], limit_s: float = math.inf) -> None:
        """Handle input, output and stop requests until `is_done` is true or the limit is reached."""
        limit_at = time.monotonic() + limit_s
        while not is_done() and (left_s := limit_at - time.monotonic()) > 0:
            for fileno, _ in self._poll.poll(None if left_s == math.inf else 1000 * left_s):
                self._handlers[fileno](fileno)

    def _read(self, fileno: int) -> None:
        # While it is ended, its output is read and ignored, so that no process is stuck in a full pipe.
        if chunk := os.read(fileno, _CHUNK_BYTES):
            if not self._is_ending:
                self._sinks[fileno].feed(chunk)
            return
        self._close(fileno)
        sink = self._sinks.pop(fileno)
        if not self._is_ending:
            sink.finish()

    def _write(self, fileno: int) -> None:
        try:
            self._input = self._input[os.write(fileno, self._input[:_CHUNK_BYTES]) :]
        except BrokenPipeError:
            self._input = self._input[:0]
        if not self._input:
            self._close(fileno)

    def _note_exit(self, fileno: int) -> None:
        self._has_exited = True
        self._close(fileno)

    def _note_stop(self, stop: StopSignal, fileno: int) -> None:
        self._forget(fileno)
        if stop.is_urgent():
            raise StopTask("the run was asked to stop")

    def _note_empty(self, fileno: int) -> None:
        self._is_empty = True
        self._close(fileno)

    def _end(self, *, is_saving: bool) -> None:
        self._is_ending = not is_saving
        self._input = self._input[:0]
        self._watch(self._lifeline, self._note_empty)
        if not is_saving:  # A second signal might interrupt it.
            self._signal(signal.SIGTERM)
        try:
            self._serve(lambda: self._has_exited and self._is_empty, math.inf if is_saving else self._grace_s)
        finally:
            self._signal(signal.SIGKILL)
        # Not for ever: a process stuck in the kernel (a dead network disk) dies only when that answers.
        self._serve(lambda: self._has_exited, GRACE_S)
        if self._has_exited:
            self._process.wait()
        else:
            _log.warning("process group %d is still there %g s after SIGKILL", self.pid, GRACE_S)

    def _signal(self, number: signal.Signals) -> None:
        # An ended process needs no signal, and a process of another user (sudo) cannot be ended.
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.killpg(self.pid, number)


def _find_program(name: str, env: Mapping[str, str]) -> str:
    """The path of the program that the shell would start; empty: only the shell can tell."""
    if "/" in name:
        return name
    for folder in env.get("PATH", "").split(":"):
        if not folder.startswith("/"):
            break
        if posix.access(path := f"{folder}/{name}", os.X_OK):  # That of `os` is observed.
            return "" if f"BASH_FUNC_{name}%%" in env else path
    return ""


def _with_folder(env: Mapping[str, str], cwd: str | None) -> dict[str, str]:
    """The variables with `PWD`, which every shell sets."""
    return {**env, "PWD": cwd if cwd and cwd[0] == "/" and "/.." not in cwd else os.path.realpath(cwd or ".")}


def _report_as_shell(stderr: Sink | None, number: int) -> int:
    """Name the signal that has ended a program, and return the exit code that a shell has for it."""
    if stderr is not None and number not in (signal.SIGINT, signal.SIGPIPE):
        stderr.feed(f"{signal.strsignal(number)}\n".encode())
    return 128 + number


def _write_script(script: int, command: str) -> None:
    """Fill a file without a name, from which a shell can read the command.

    Raises:
        ValueError: the command has a zero byte, which a shell would leave out.
    """
    if "\0" in command:
        raise ValueError("embedded null byte")
    with open(script, "r+b", closefd=False) as file:
        os.fchmod(script, 0o444)  # The command may run as another user.
        file.write(os.fsencode(command))
        file.seek(0)


def _exit_fileno(process: "subprocess.Popen[bytes]") -> int:
    """A descriptor that becomes readable when the process has exited."""
    try:
        return linux.pidfd_open(process.pid)
    except OSError:  # Not every system, kernel and sandbox has it.
        reader, writer = os.pipe()
    threading.Thread(target=_close_after, args=(process, writer), daemon=True).start()
    return reader


def _close_after(process: "subprocess.Popen[bytes]", writer: int) -> None:
    process.wait()
    os.close(writer)
