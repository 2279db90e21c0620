"""Runs one container with the runtime of this node, and always removes it.

A container is not a child process of the program that requests it, so ending this program is not enough. The container
is removed by its name in every case, also if the task or its node was killed.

If both were killed at the same time, the container is an orphan. Its name identifies its user, its host since the last
start, and its process, by number and start time. So the next container task on this host finds the orphans, and removes
them. Containers of other hosts and users are not touched, because their processes are not visible.

The runtime and the command use the same exit codes for their failures. So the state of the container is read too, if
the runtime has it.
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

from meshflow.containers.order import ContainerSpec
from meshflow.containers.runtimes import (
    DOCKER_INFO_COMMAND,
    Runtime,
    inspect_command,
    is_path,
    list_command,
    remove_command,
    run_command,
)
from meshflow.errors import WorkflowError
from meshflow.interpreter.process_environment import pinned_variables
from meshflow.system.error_analysis import KilledAtLimit
from meshflow.system.host_resources import DEVICE_VARIABLES
from meshflow.system.process_group import Sink, StopSignal, TimeLimitReached, running
from meshflow.system.reaper import run_at_exit
from meshflow.volumes.working_folder import working_folder

PREFIX = "meshflow-"
"""The beginning of the names of all containers of tasks."""

_PROC = Path("/proc")

RUNTIME_FAILED = 125
"""The exit code of podman and docker for their own errors: a missing image, a wrong option, no daemon."""
NOT_EXECUTABLE = 126
NOT_FOUND = 127
KILLED = 128 + 9
"""The exit code of shells and runtimes after SIGKILL. The kernel sends this signal to processes that use too much
memory."""
APPTAINER_FAILED = 255

_log = logging.getLogger(__name__)

TIMED_OUT = 124
"""The exit code after the time limit, as for the program `timeout`."""

_QUERY_TIMEOUT_S = 30.0
"""The time limit for an answer of a runtime, and for the removal of a killed container."""

_GRACE_S = 1.0
"""The time between SIGTERM and SIGKILL. Most commands need all of it, because the first process of a container ignores
SIGTERM unless it has a handler. After it, the runtime needs a second to remove the container, before the node stops
waiting."""

_OUT_OF_MEMORY = "oom"
"""podman's monitor of a container writes this file into its working directory, even if only a part of the command was
killed. podman itself has no record of this."""

_GPU_DRIVERS = {"nvidia": "/dev/nvidiactl", "amd": "/dev/kfd"}

_CGROUP_V2 = Path("/sys/fs/cgroup/cgroup.controllers")
"""This file exists if the kernel has control groups of the second version."""


def find_runtime(wanted: str | None, image: str = "") -> Runtime:
    """The container runtime of this node: the requested one, or the first available that can run the image. Also
    removes containers of tasks that were killed together with the processes that would have removed them.

    Raises:
        WorkflowError: there is none. A task for a container never runs without one.
    """
    names = [each.value for each in Runtime]
    wanted = Runtime.APPTAINER.value if wanted is None and is_path(image) else wanted
    if wanted is not None and wanted not in names:
        raise WorkflowError(f"unknown container runtime {wanted!r}, expected one of: {', '.join(names)}")
    for name in names if wanted is None else [wanted]:
        if shutil.which(name) is not None:
            runtime = Runtime(name)
            if orphans := orphan_names(_container_names(runtime)):
                _query(remove_command(runtime, *orphans))
                if orphans := orphan_names(_container_names(runtime)):
                    _log.warning("%s does not remove what tasks have left in it: %s", runtime, " ".join(orphans))
            return runtime
    searched = wanted or ", ".join(names)
    raise WorkflowError(
        f"this node has no container runtime (looked for {searched}), and the task does not run without; "
        "install one, or give the task a queue that only nodes with a runtime serve"
    )


def with_grant(spec: ContainerSpec) -> ContainerSpec:
    """The container with the threads, devices, groups and shared memory of the task in this process."""
    has_devices = not pinned_variables.keys().isdisjoint(DEVICE_VARIABLES)
    drivers = [name for name, path in _GPU_DRIVERS.items() if has_devices and os.path.exists(path)]
    return replace(
        spec,
        env={**pinned_variables, **spec.env},
        gpu_driver=next(iter(drivers), ""),
        groups=tuple(sorted(set(os.getgroups()) - {spec.group_id})),
        shared_memory_bytes=spec.memory_bytes or os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") // 2,
    )


def run_container(
    runtime: Runtime,
    spec: ContainerSpec,
    stdout: Sink,
    stderr: Sink,
    *,
    stop: StopSignal | None,
    limit_s: float | None = None,
) -> int:
    """Run a container to its end, and return its exit code. If that is not 0, the last line for `stderr` says why.

    Raises:
        StopTask: the run was aborted. The container has ended by then.
        WorkflowError: the runtime would ignore a limit.
    """
    spec = adapt_spec(runtime, with_grant(spec))
    name = new_container_name()
    with contextlib.ExitStack() as stack:
        if runtime is Runtime.APPTAINER:
            spec = replace(spec, scratch=str(stack.enter_context(working_folder())))
        call = run_command(runtime, spec, name)
        is_podman = runtime is Runtime.PODMAN
        cwd = stack.enter_context(tempfile.TemporaryDirectory(prefix="meshflow-podman-")) if is_podman else None
        if removal := remove_command(runtime, name):
            stack.enter_context(run_at_exit(removal, _QUERY_TIMEOUT_S, lambda: _report_leftover(runtime, name, stderr)))
        env = {**os.environ, **call.env}
        try:
            with running(call.arguments, stdout=stdout, stderr=stderr, cwd=cwd, env=env, grace_s=_GRACE_S) as group:
                code = group.wait(stop, limit_s)
        except TimeLimitReached as exc:
            stderr.feed(f"{runtime}: {exc}\n".encode())
            return TIMED_OUT
        if code or spec.memory_bytes is not None:
            state = parse_state(_query(inspect_command(runtime, name)))
            if state.is_out_of_memory or (cwd is not None and Path(cwd, _OUT_OF_MEMORY).exists()):
                state = replace(state, is_out_of_memory=True)
                # A shell continues after one of its programs was killed, and may report success.
                code = code or KILLED
        if code:
            stderr.feed(f"{runtime}: the command {describe_exit(code, runtime, spec, state)}\n".encode())
            if state.is_out_of_memory or (code == KILLED and spec.memory_bytes is not None):
                return KilledAtLimit(code)
        return code


def adapt_spec(runtime: Runtime, spec: ContainerSpec) -> ContainerSpec:
    """The spec, changed so that the runtime of this node executes it correctly.

    A rootless docker daemon treats the user of the node as root, and any other user as one of its own. Without the
    necessary control groups, podman and docker only print a warning for a limit, and ignore it. apptainer refuses
    to start instead, as in most batch jobs. Its processes are those of the task, so the node watches their memory.

    Raises:
        WorkflowError: the spec has such a limit.
    """
    if runtime is Runtime.APPTAINER and (spec.user_id or not os.access(_CGROUP_V2.parent, os.W_OK)):
        return replace(spec, memory_bytes=None, cpus=None)
    limits = {"memory": spec.memory_bytes, "processors": spec.cpus}
    ignored = [name for name, limit in limits.items() if limit is not None]
    if runtime is Runtime.DOCKER and (ignored or spec.user_id):
        text = _query(DOCKER_INFO_COMMAND).split()
        ignored = [name for name in ignored if name in text]
        if "root" in text:
            spec = replace(spec, user_id=0, group_id=0, groups=())
    elif runtime is not Runtime.PODMAN or not spec.user_id or _CGROUP_V2.exists():
        ignored = []
    if ignored:
        raise WorkflowError(
            f"{runtime} cannot limit {' or '.join(ignored)} on this node, as it has no control groups there for that; "
            "leave the limit out, or give the task a queue of nodes that can"
        )
    return spec


@dataclass(frozen=True, slots=True)
class ContainerState:
    """The information of a runtime about a container."""

    is_out_of_memory: bool = False
    has_run: bool = False
    """Whether the command was started. In this case, the exit code is that of the command."""


def parse_state(output: str) -> ContainerState:
    """The state in the output of `inspect_command`. It is empty if there is no such container."""
    match output.split():
        case [is_out_of_memory, status]:
            return ContainerState(is_out_of_memory == "true", status in ("exited", "running", "stopped", "dead"))
        case _:
            return ContainerState()


def describe_exit(code: int, runtime: Runtime, spec: ContainerSpec, state: ContainerState) -> str:
    """The reason for the exit code `code`, which is not 0, as a text that follows "the command"."""
    if state.is_out_of_memory:
        return f"was ended, or a part of it, at its memory limit of {spec.memory_bytes} bytes"
    if code < 0:
        return f"was lost: {runtime} was ended by a signal ({strsignal(-code)})"
    if code == RUNTIME_FAILED and runtime is not Runtime.APPTAINER and not state.has_run:
        return f"was not run: {runtime} failed (exit code {code})"
    if code == APPTAINER_FAILED and runtime is Runtime.APPTAINER:
        return f"was not run, or ended with exit code {code}, by which {runtime} also tells its own failures"
    if code == NOT_EXECUTABLE:
        return f"could not be run in image {spec.image!r}: {spec.command[0]!r} cannot be executed (exit code {code})"
    if code == NOT_FOUND:
        return f"could not be run: a program was not found in image {spec.image!r} (exit code {code})"
    if code == KILLED and spec.memory_bytes is not None:
        return f"was killed (exit code {code}), as happens at the memory limit, here of {spec.memory_bytes} bytes"
    if 128 < code <= 128 + 64:
        return f"was ended by a signal ({strsignal(code - 128) or code - 128}), exit code {code}"
    return f"ended with exit code {code}"


def new_container_name() -> str:
    """A new name for a container of this process."""
    return f"{PREFIX}{_host_id()}-{os.getpid()}-{_start_ticks(os.getpid())}-{uuid4().hex[:8]}"


def orphan_names(names: Iterable[str]) -> list[str]:
    """The names whose process belonged to this user and host, and has ended."""
    host_id, found = _host_id(), []
    for name in names:
        match name.removeprefix(PREFIX).split("-"):
            case [owner_id, pid, start_ticks, _] if (
                owner_id == host_id and start_ticks and start_ticks != _start_ticks(int(pid))
            ):
                found.append(name)
    return found


def _host_id() -> str:
    """An identifier for this user and process namespace. Process ids of other namespaces have another meaning."""
    try:
        host = (_PROC / "sys/kernel/random/boot_id").read_text() + os.readlink(_PROC / "self/ns/pid")
    except OSError:  # Without Linux, orphans cannot be recognized.
        host = uuid4().hex
    return blake2b(f"{host} {os.geteuid()}".encode(), digest_size=6).hexdigest()


def _start_ticks(pid: int) -> str:
    """The start time of a process, in ticks since the start of the host; empty if the process does not exist or has
    ended."""
    try:
        state, *fields = (_PROC / str(pid) / "stat").read_text("ascii", "replace").rpartition(")")[2].split()
    except OSError:
        return ""
    return "" if state in "ZX" else fields[18]


def _report_leftover(runtime: Runtime, name: str, stderr: Sink) -> None:
    """Report the failed removal of a container, unless the container was never created."""
    if name in _container_names(runtime):
        text = (
            f"{runtime}: container {name} could not be removed, and may still run; see: {runtime} rm --force {name}\n"
        )
        stderr.feed(text.encode())


def _container_names(runtime: Runtime) -> list[str]:
    """The names of all containers of tasks."""
    return _query(list_command(runtime, PREFIX)).split()


def _query(command: Sequence[str] | None) -> str:
    """The output of the runtime; empty if it does not answer or has failed."""
    if command is None:
        return ""
    with contextlib.suppress(subprocess.SubprocessError):
        return subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=_QUERY_TIMEOUT_S, check=True
        ).stdout
    return ""
