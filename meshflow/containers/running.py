"""Runs one container with the runtime of this node, and always removes it.

A container is not a child process of the program that requests it, so ending this program is not enough. The container
is removed by its name in every case, also if the task or its node was killed. If both were killed at the same time,
with all their processes, the next container task removes it; see `leftovers`.

The meaning of a container runtime's exit code.

The runtime and the command use the same numbers for their failures. So the record of the container is read too, if
there is one.

Removes containers that remain if a task and its node were killed at the same time.

The name of a container identifies its user, its host since the last start, and its process, by number and start time.
So the next container task on this host can determine which containers no longer have a process, and removes them.
Containers of other hosts and users are not touched, because their processes are not visible.
"""

import contextlib
import logging
import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from hashlib import blake2b
from pathlib import Path
from signal import strsignal
from uuid import uuid4

from meshflow.containers.order import Order
from meshflow.containers.runtimes import LACKS_CALL, Runtime, inspect_call, names_call, remove_call, run_call
from meshflow.errors import WorkflowError
from meshflow.system.process_group import Sink, StopSignal, TimeLimitReached, running
from meshflow.system.reaper import run_at_exit

PREFIX = "meshflow-"
"""The beginning of the names of all containers of tasks."""

_PROC = Path("/proc")


def new_name() -> str:
    """A new name for a container of this process."""
    return f"{PREFIX}{_place()}-{os.getpid()}-{_birth(os.getpid())}-{uuid4().hex[:8]}"


def abandoned(names: Iterable[str]) -> list[str]:
    """The names whose process belonged to this user and host, and has ended."""
    place, found = _place(), []
    for name in names:
        match name.removeprefix(PREFIX).split("-"):
            case [there, pid, birth, _] if there == place and birth and birth != _birth(int(pid)):
                found.append(name)
    return found


def _place() -> str:
    """An identifier for this user and process namespace. Process ids of other namespaces have another meaning."""
    try:
        host = (_PROC / "sys/kernel/random/boot_id").read_text() + os.readlink(_PROC / "self/ns/pid")
    except OSError:  # Without Linux, leftovers cannot be recognized.
        host = uuid4().hex
    return blake2b(f"{host} {os.geteuid()}".encode(), digest_size=6).hexdigest()


def _birth(pid: int) -> str:
    """The start time of a process, in ticks since the start of the host; empty if the process does not exist or has
    ended."""
    try:
        state, *fields = (_PROC / str(pid) / "stat").read_text("ascii", "replace").rpartition(")")[2].split()
    except OSError:
        return ""
    return "" if state in "ZX" else fields[18]


RUNTIME_FAILED = 125
"""The exit code of podman and docker for their own errors: a missing image, a wrong option, no daemon."""
NOT_EXECUTABLE = 126
NOT_FOUND = 127
KILLED = 128 + 9
"""The exit code of shells and runtimes after SIGKILL. The kernel sends this signal to processes that use too much
memory."""
APPTAINER_FAILED = 255


@dataclass(frozen=True, slots=True)
class Record:
    """The information of a runtime about a container."""

    is_out_of_memory: bool = False
    has_run: bool = False
    """Whether the command was started. In this case, the exit code is that of the command."""


def parsed(printed: str) -> Record:
    """The record from the output of `inspect_call`. It is empty if there is no such container."""
    match printed.split():
        case [is_out_of_memory, status]:
            return Record(is_out_of_memory == "true", status in ("exited", "running", "stopped", "dead"))
        case _:
            return Record()


def reason(code: int, runtime: Runtime, order: Order, record: Record) -> str:
    """The reason for the exit code `code`, which is not 0, as a text that follows "the command"."""
    if record.is_out_of_memory:
        return f"was ended, or a part of it, at its memory limit of {order.memory_bytes} bytes"
    if code < 0:
        return f"was lost: {runtime} was ended by a signal ({strsignal(-code)})"
    if code == RUNTIME_FAILED and runtime is not Runtime.APPTAINER and not record.has_run:
        return f"was not run: {runtime} failed (exit code {code})"
    if code == APPTAINER_FAILED and runtime is Runtime.APPTAINER:
        return f"was not run, or ended with exit code {code}, by which {runtime} also tells its own failures"
    if code == NOT_EXECUTABLE:
        return f"could not be run in image {order.image!r}: {order.command[0]!r} cannot be executed (exit code {code})"
    if code == NOT_FOUND:
        return f"could not be run: a program was not found in image {order.image!r} (exit code {code})"
    if code == KILLED and order.memory_bytes is not None:
        return f"was killed (exit code {code}), as happens at the memory limit, here of {order.memory_bytes} bytes"
    if 128 < code <= 128 + 64:
        return f"was ended by a signal ({strsignal(code - 128) or code - 128}), exit code {code}"
    return f"ended with exit code {code}"


_log = logging.getLogger(__name__)

TIME_IS_OVER = 124
"""The exit code after the time limit, as for the program `timeout`."""

_ANSWER_S = 30.0
"""The time limit for an answer of a runtime, and for the removal of a killed container."""

_GRACE_S = 1.0
"""The time between SIGTERM and SIGKILL. Most commands need all of it, because the first process of a container ignores
SIGTERM unless it has a handler. After it, the runtime needs a second to remove the container, before the node stops
waiting."""

_OUT_OF_MEMORY = "oom"
"""podman's monitor of a container writes this file into its working directory, even if only a part of the command was
killed. podman itself has no record of this."""

_NEW_CONTROL_GROUPS = Path("/sys/fs/cgroup/cgroup.controllers")
"""This file exists if the kernel has control groups of the second version."""


def ready_runtime(wanted: str | None) -> Runtime:
    """The container runtime of this node: the requested one, or the first available. Also removes containers of tasks
    that were killed together with the processes that would have removed them.

    Raises:
        WorkflowError: there is none. A task for a container never runs without one.
    """
    names = [each.value for each in Runtime]
    if wanted is not None and wanted not in names:
        raise WorkflowError(f"unknown container runtime {wanted!r}, expected one of: {', '.join(names)}")
    for name in names if wanted is None else [wanted]:
        if shutil.which(name) is not None:
            runtime = Runtime(name)
            if left := abandoned(_names(runtime)):
                _answer(remove_call(runtime, *left))
                if left := abandoned(_names(runtime)):
                    _log.warning("%s does not remove what tasks have left in it: %s", runtime, " ".join(left))
            return runtime
    looked_for = wanted or ", ".join(names)
    raise WorkflowError(
        f"this node has no container runtime (looked for {looked_for}), and the task does not run without; "
        "install one, or give the task a queue that only nodes with a runtime serve"
    )


def suited(runtime: Runtime, order: Order) -> Order:
    """The order, changed so that the runtime of this node executes it correctly.

    A rootless docker daemon treats the user of the node as root, and any other user as one of its own. Without the
    necessary control groups, podman and docker only print a warning for a limit, and ignore it.

    Raises:
        WorkflowError: the order has such a limit.
    """
    limits = {"memory": order.memory_bytes, "processors": order.cpus}
    ignored = [name for name, limit in limits.items() if limit is not None]
    if runtime is Runtime.DOCKER and (ignored or order.user_id):
        told = _answer(LACKS_CALL).split()
        ignored = [name for name in ignored if name in told]
        if "root" in told:
            order = replace(order, user_id=0, group_id=0)
    elif runtime is not Runtime.PODMAN or not order.user_id or _NEW_CONTROL_GROUPS.exists():
        ignored = []
    if ignored:
        raise WorkflowError(
            f"{runtime} cannot limit {' or '.join(ignored)} on this node, as it has no control groups there for that; "
            "leave the limit out, or give the task a queue of nodes that can"
        )
    return order


def run_order(
    runtime: Runtime,
    order: Order,
    stdout: Sink,
    stderr: Sink,
    *,
    stop: StopSignal | None,
    limit_s: float | None = None,
) -> int:
    """Run an order to its end, and return its exit code. If that is not 0, the last line for `stderr` says why.

    Raises:
        StopTask: the run was aborted. The container has ended by then.
        WorkflowError: the runtime would ignore a limit.
    """
    order = suited(runtime, order)
    name = new_name()
    call = run_call(runtime, order, name)
    with contextlib.ExitStack() as stack:
        is_podman = runtime is Runtime.PODMAN
        cwd = stack.enter_context(tempfile.TemporaryDirectory(prefix="meshflow-podman-")) if is_podman else None
        if removal := remove_call(runtime, name):
            stack.enter_context(run_at_exit(removal, _ANSWER_S, lambda: _tell_if_there(runtime, name, stderr)))
        env = {**os.environ, **call.env}
        try:
            with running(call.arguments, stdout=stdout, stderr=stderr, cwd=cwd, env=env, grace_s=_GRACE_S) as group:
                code = group.wait(stop, limit_s)
        except TimeLimitReached as exc:
            stderr.feed(f"{runtime}: {exc}\n".encode())
            return TIME_IS_OVER
        if code or order.memory_bytes is not None:
            record = parsed(_answer(inspect_call(runtime, name)))
            if record.is_out_of_memory or (cwd is not None and Path(cwd, _OUT_OF_MEMORY).exists()):
                record = replace(record, is_out_of_memory=True)
                # A shell continues after one of its programs was killed, and may report success.
                code = code or KILLED
        if code:
            stderr.feed(f"{runtime}: the command {reason(code, runtime, order, record)}\n".encode())
        return code


def _tell_if_there(runtime: Runtime, name: str, stderr: Sink) -> None:
    """Report the failed removal of a container, unless the container was never created."""
    if name in _names(runtime):
        told = (
            f"{runtime}: container {name} could not be removed, and may still run; see: {runtime} rm --force {name}\n"
        )
        stderr.feed(told.encode())


def _names(runtime: Runtime) -> list[str]:
    """The names of all containers of tasks."""
    return _answer(names_call(runtime, PREFIX)).split()


def _answer(question: Sequence[str] | None) -> str:
    """The output of the runtime; empty if it does not answer or has failed."""
    if question is None:
        return ""
    with contextlib.suppress(subprocess.SubprocessError):
        return subprocess.run(
            question, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=_ANSWER_S, check=True
        ).stdout
    return ""
