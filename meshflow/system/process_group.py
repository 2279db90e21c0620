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
"""

import contextlib
import logging
import math
import os
import selectors
import shlex
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import IO, NamedTuple, Protocol

from meshflow.errors import StopTask, WorkflowError
from meshflow.system import linux
from meshflow.system.credentials import Identity

GRACE_S = 2.0
"""Seconds between SIGTERM and SIGKILL: enough to close files, short enough for a user who waits for a stop. The node
gives the task itself more time, because it must remove folders after its command has ended."""

_CHUNK_BYTES = 65536
"""The capacity of a pipe on Linux, so that one read can empty it."""

_LONG_CHARS = 30_000
"""Longer commands are passed to the shell as a file, because Linux limits a single argument to 128 KiB."""

_SAME_IDENTITY = Identity()

_log = logging.getLogger(__name__)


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


@contextlib.contextmanager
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
) -> Iterator["ProcessGroup"]:
    """Start `command`. If the block is left early, end all its processes.

    Args:
        command: A text for `/bin/sh`, or a program and its arguments.
        stdin: Written to the command, then closed. None: the command reads the null device, because a task has no
            terminal, and the mesh uses the standard input of its process.
        stdout: Receives the standard output. None: the command inherits the stream of this process.
        stderr: The same for the standard error.
        cwd: The working directory; None: that of this process.
        env: The complete environment; None: that of this process.
        identity: The user and groups that run the command.
        grace_s: The time between SIGTERM and SIGKILL if the block is left early; None: `GRACE_S`.

    Raises:
        OSError, ValueError: the command could not be started; the reasons are those of `subprocess.Popen`.
    """
    if not isinstance(command, str):
        # The shell is used nevertheless, because its exit codes show that a program is missing.
        command = f"exec {shlex.join(command)}"
    with contextlib.ExitStack() as resources:
        selector = resources.enter_context(selectors.PollSelector())  # Unlike epoll, it needs no setup.
        script = None if len(command) < _LONG_CHARS else resources.enter_context(_script(command))
        # Every process of the group inherits the writing end, so its closing tells that the last one has gone.
        lifeline, held = os.pipe()
        resources.callback(os.close, lifeline)
        try:
            process = subprocess.Popen(
                ["/bin/sh", "-c", command] if script is None else ["/bin/sh", f"/dev/fd/{script}"],
                bufsize=0,
                cwd=cwd,
                env=env,
                stdin=subprocess.DEVNULL if stdin is None else subprocess.PIPE,
                stdout=None if stdout is None else subprocess.PIPE,
                stderr=None if stderr is None else subprocess.PIPE,
                pass_fds=(held,) if script is None else (held, script),
                start_new_session=True,
                user=identity.user,
                group=identity.group,
                extra_groups=identity.groups,
            )
        finally:
            os.close(held)
        group = ProcessGroup(process, selector, lifeline)
        try:
            group._watch(resources, stdin, stdout, stderr)
            yield group
        finally:
            group._end(GRACE_S if grace_s is None else grace_s)


class ProcessGroup:
    """A running command and its descendants; created by `running`."""

    def __init__(self, process: "subprocess.Popen[bytes]", selector: selectors.BaseSelector, lifeline: int) -> None:
        self.pid = process.pid
        """The process id of the shell, which is also the number of the process group."""
        self._process = process
        self._selector = selector
        self._lifeline = lifeline
        self._input = memoryview(b"")
        self._open_output_count = 0
        self._has_exited = False
        self._is_empty = False
        self._is_ending = False
        self._is_over = False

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
        if stop is not None:
            self._selector.register(stop.fileno, selectors.EVENT_READ, partial(self._note_stop, stop))
        try:
            self._serve(self._is_complete, math.inf if limit_s is None else limit_s)
        finally:
            if stop is not None and stop.fileno in self._selector.get_map():
                self._selector.unregister(stop.fileno)
        if limit_s is not None and not self._is_complete():
            raise TimeLimitReached(limit_s)
        self._is_over = True
        return self._process.wait()

    def _is_complete(self) -> bool:
        return self._has_exited and not self._open_output_count

    def _watch(
        self, resources: contextlib.ExitStack, stdin: bytes | None, stdout: Sink | None, stderr: Sink | None
    ) -> None:
        exit_fileno = _exit_fileno(self._process)
        resources.callback(os.close, exit_fileno)
        self._selector.register(exit_fileno, selectors.EVENT_READ, partial(self._note_exit, exit_fileno))
        for stream, sink in ((self._process.stdout, stdout), (self._process.stderr, stderr)):
            if stream is not None and sink is not None:
                resources.enter_context(stream)
                self._selector.register(stream, selectors.EVENT_READ, partial(self._read, stream, sink))
                self._open_output_count += 1
        if self._process.stdin is not None and stdin is not None:
            resources.enter_context(self._process.stdin)
            self._input = memoryview(stdin)
            os.set_blocking(self._process.stdin.fileno(), False)
            write = partial(self._write, self._process.stdin)
            self._selector.register(self._process.stdin, selectors.EVENT_WRITE, write)

    def _serve(self, is_done: Callable[[], bool], limit_s: float = math.inf) -> None:
        """Handle input, output and stop requests until `is_done` is true or the limit is reached."""
        limit_at = time.monotonic() + limit_s
        while not is_done() and (left_s := limit_at - time.monotonic()) > 0:
            for key, _ in self._selector.select(None if left_s == math.inf else left_s):
                key.data()

    def _read(self, stream: IO[bytes], sink: Sink) -> None:
        chunk = os.read(stream.fileno(), _CHUNK_BYTES)
        if not chunk:
            self._close(stream)
            self._open_output_count -= 1
        if self._is_ending:
            return  # Continue to read, so that an ending process is not stuck in a full pipe, but ignore the output.
        if chunk:
            sink.feed(chunk)
        else:
            sink.finish()

    def _write(self, stream: IO[bytes]) -> None:
        try:
            self._input = self._input[os.write(stream.fileno(), self._input[:_CHUNK_BYTES]) :]
        except BrokenPipeError:
            self._input = self._input[:0]
        if not self._input:
            self._close(stream)

    def _close(self, stream: IO[bytes]) -> None:
        self._selector.unregister(stream)
        stream.close()

    def _note_exit(self, exit_fileno: int) -> None:
        self._has_exited = True
        self._selector.unregister(exit_fileno)

    def _note_stop(self, stop: StopSignal) -> None:
        self._selector.unregister(stop.fileno)
        if stop.is_urgent():
            raise StopTask("the run was asked to stop")

    def _note_empty(self) -> None:
        self._is_empty = True
        self._selector.unregister(self._lifeline)

    def _end(self, grace_s: float) -> None:
        if self._is_over:
            return
        self._is_ending = True
        self._input = self._input[:0]
        self._selector.register(self._lifeline, selectors.EVENT_READ, self._note_empty)
        self._signal(signal.SIGTERM)
        try:
            self._serve(lambda: self._has_exited and self._is_empty, grace_s)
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


@contextlib.contextmanager
def _script(command: str) -> Iterator[int]:
    """The descriptor of a file without a name, from which a shell can read the command.

    Raises:
        ValueError: the command has a zero byte, which a shell would leave out.
    """
    if "\0" in command:
        raise ValueError("embedded null byte")
    with open(linux.memfd_create("meshflow-command"), "r+b") as file:
        os.fchmod(file.fileno(), 0o444)  # The command may run as another user.
        file.write(os.fsencode(command))
        file.seek(0)
        yield file.fileno()


def _exit_fileno(process: "subprocess.Popen[bytes]") -> int:
    """A descriptor that becomes readable when the process has exited."""
    with contextlib.suppress(OSError):  # Not every system, kernel and sandbox has it.
        return linux.pidfd_open(process.pid)
    reader, writer = os.pipe()
    threading.Thread(target=_close_after, args=(process, writer), daemon=True).start()
    return reader


def _close_after(process: "subprocess.Popen[bytes]", writer: int) -> None:
    process.wait()
    os.close(writer)
