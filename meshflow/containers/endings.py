"""The meaning of a container runtime's exit code.

The runtime and the command use the same numbers for their failures. So the record of the container is read too, if
there is one.
"""

from dataclasses import dataclass
from signal import strsignal

from meshflow.containers.order import Order
from meshflow.containers.runtimes import Runtime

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
