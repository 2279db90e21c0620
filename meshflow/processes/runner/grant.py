"""Tells the task in this process what its node has set aside for it."""

import os
import re
import signal
import sys
from contextlib import suppress

from meshflow.interpreter import process_environment
from meshflow.models import job_needs
from meshflow.protocol.needs import Needs
from meshflow.system import host_resources
from meshflow.system.error_analysis import KilledAtLimit, exit_error, foreign_text, program_of
from meshflow.system.out_of_memory import OomKills

oom_kills: OomKills | None = None
"""Those that the fork server counts."""

_KILLED = r"\b(?:code|status) (?:137|-9)\b|SIGKILL|BrokenProcessPool|TerminatedWorkerError"
"""How libraries and programs say that a child process was killed."""


def apply(needs: Needs) -> None:
    """Set the variables for threads and devices. All jobs of a process have the same ones (`Assignment.tenant`)."""
    is_first = not job_needs.granted
    job_needs.granted = needs
    pinned = process_environment.pinned_variables
    cpus = needs.cpus
    if cpus:
        pinned |= dict.fromkeys(host_resources.THREAD_VARIABLES, str(cpus))
    if needs.devices:
        pinned[host_resources.device_variable()] = ",".join(needs.devices)
    os.environ.update(pinned)
    if cpus and is_first and "numpy" in sys.modules:  # With `node.preload`, it has read the variables of the node.
        with suppress(ImportError):
            from threadpoolctl import threadpool_limits

            threadpool_limits(cpus)


def is_out_of_memory(exc: BaseException) -> bool:
    """Whether a task has raised this because the kernel has killed one of its programs for lack of memory. The exit
    code alone does not tell. A container at its own limit would not get more."""
    program = program_of(exc)
    is_killed = program is not None and exit_error(program.code).signal == signal.SIGKILL
    is_killed = is_killed or re.search(_KILLED, foreign_text(exc)) is not None
    is_at_limit = program is not None and isinstance(program.code, KilledAtLimit)
    return is_killed and oom_kills is not None and oom_kills.take() and not is_at_limit
