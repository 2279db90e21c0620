"""A job that task processes have: a task, a pack or chain of tasks, a batch of calls, or a lease."""

import asyncio
from collections.abc import Mapping

from meshflow.ids import RunId, is_calls, workflow_of
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.jobs import DagJob, GroupJob, Job
from meshflow.protocol.outcomes import Outcome
from meshflow.protocol.profile import NO_PROFILE, Interpreter, Profile, profile_of
from meshflow.protocol.structs import Struct, field, replace
from meshflow.system.host_resources import THREAD_VARIABLES
from meshflow.system.memory_file import MemoryFile
from meshflow.values.pending_file import PendingFile

WARM = "warm:"
"""The beginning of a tenant that warm runs share."""


class Assignment(Struct, frozen=False, eq=False):
    """A job that was given to a task process, or is about to be."""

    job: Job
    codes: Mapping[str, bytes]
    files: Mapping[str, MemoryFile]
    """`{blob: value}` of the job's large values."""
    room_bytes: int = 0
    """As in `RunTask`."""
    attempts: tuple[Attempt, ...] = ()
    """The attempts of this job that were not returned, including ended ones. A pack or chain has more than one."""
    ended_count: int = 0
    """The number of ended attempts. The next attempt is running, or will run."""
    first_number: int = 0
    """The number of its first task, from a count of all tasks of the process. The others have the following numbers."""
    new_codes: tuple[str, ...] = ()
    """The digests of the code that was sent with it."""
    drops_code: bool = False
    may_repeat: bool = False
    """Whether it may run again after it has started. This is true for all jobs in packs."""
    process: int = 0
    """The number of its process; 0: it waits for one."""
    stopping: frozenset[Attempt] = frozenset()
    """The attempts that were asked to stop."""
    pending_kills: Mapping[Attempt, Outcome] = field(default_factory=dict)
    """The attempts that must end before they start, and their outcomes. Other attempts of their pack are running."""
    is_halted: bool = False
    """Whether its run was paused, so that the tasks that have not started go back to their owner."""
    death_count: int = 0
    """The number of processes that died when this was their next job, but had not started."""
    is_calling: bool = False
    """Whether it has called tasks. No job waits behind it in its process, because it may wait for that job."""
    excludes_waits: bool = False
    """Whether its timeout stands still while it waits for its calls."""
    untimed_call: int | None = None
    """The request whose answer starts its timeout again, with `timeout_left_s`."""
    timeout_left_s: float = 0.0
    started_at: float = 0.0
    """The start time on the clock of the event loop; 0 while it waits."""
    wall_started_at: float = 0.0
    timeout: asyncio.TimerHandle | None = None
    """None: there is no time limit, or it has not started."""
    is_prepared: bool = True
    """False: it waits until its Python is chosen, or its environment is made."""
    awaits_input: bool = False
    """Whether it waits until its `pending_input` is written."""
    interpreter: Interpreter | None = None
    printed_bytes: int = 0
    """What the build of its environment has written to its standard error."""
    original: Job | None = None
    """While the job is tried without its environment: the job as its owner has sent it."""
    has_dropped_output: bool = False
    """Whether the job has printed something meanwhile. It then runs again, because the output may be wrong."""

    def __post_init__(self) -> None:
        self.attempts = self.job.attempts
        self.may_repeat = isinstance(self.job, GroupJob)

    @property
    def profile(self) -> Profile:
        """What the job needs of its process."""
        profile = profile_of(self.job.profile)
        if self.interpreter is not None:
            profile = replace(profile, interpreter=self.interpreter)
        cpus = self.job.needs.cpus
        if not cpus or profile is NO_PROFILE:
            return profile
        threads = {name.encode(): b"%d" % cpus for name in THREAD_VARIABLES}  # Libraries read them at their import.
        return replace(profile, variables=profile.variables | threads)

    @property
    def tenant(self) -> RunId:
        """Jobs share a process only if this is the same: their workflow run, their client, or the code of warm runs;
        and their Python, threads, devices and units of named resources. A task that may lend its units gets no process
        that is connected to them."""
        profile = profile_of(self.job.profile)
        tenant = RunId(f"{WARM}{profile.warm}") if profile.warm else workflow_of(self.job.attempt.run)
        if self.interpreter is not None:
            tenant = RunId(f"{tenant} {hash(self.interpreter):x}")
        elif is_calls(tenant) and profile.software is not None:  # A notebook may install something between two calls.
            tenant = RunId(f"{tenant} {profile.software.digest}")
        needs = self.job.needs
        if not (needs.cpus or needs.devices or needs.units):
            return tenant
        may_lend = bool(needs.units) and isinstance(self.job, DagJob) and self.job.directives.may_lend
        return RunId(f"{tenant} {needs.cpus} {needs.devices} {sorted(needs.units)} {may_lend}")

    @property
    def pending_input(self) -> PendingFile | None:
        """The input whose file is not written. Only the process with the original can run the job."""
        file = self.files.get(self.job.directives.sole_input) if isinstance(self.job, DagJob) else None
        return file if isinstance(file, PendingFile) and not file.is_complete else None

    @property
    def attempt(self) -> Attempt:
        """The attempt that is running, or will run next."""
        return self.attempts[self.ended_count]

    @property
    def left_count(self) -> int:
        """The number of attempts that have not ended."""
        return len(self.attempts) - self.ended_count

    @property
    def number(self) -> int:
        """The number of the running task."""
        return self.first_number + self.ended_count
