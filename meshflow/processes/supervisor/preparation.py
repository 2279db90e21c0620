"""Gives each job of a node its Python (`interpreters.py`), or refuses it. Meanwhile it waits with the other jobs.

Invariants:
1. A job of an owner that has not asked for it (`refused_grade`) is never returned for its packages.
2. The owner hears of a difference before each job that is returned, and once for the jobs that run.
"""

import asyncio
import time
from collections.abc import Callable
from typing import Protocol

from meshflow.ids import RunId
from meshflow.processes.supervisor.allocation import Allocator
from meshflow.processes.supervisor.assignment import Assignment
from meshflow.processes.supervisor.interpreters import Choice, Interpreters
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.jobs import DagJob, InstanceJob, Job, TaskJob
from meshflow.protocol.profile import Interpreter, profile_of
from meshflow.protocol.requests import WriteOutput
from meshflow.protocol.software import Fit
from meshflow.protocol.structs import replace

_MAX_PRINTED_BYTES = 1024 * 1024

_WITHOUT_ENVIRONMENT = Interpreter("without environment", ())
"""The Python of the node, in processes that no other jobs use."""


class PreparationEvents(Protocol):
    """Called about jobs that no process has."""

    def printed(self, attempt: Attempt, chunk: WriteOutput) -> None:
        """The build of its environment has printed something."""

    def differs(self, job: Job, fit: Fit) -> None:
        """Its packages differ from those of its submitter."""

    def hand_back(self, assignment: Assignment) -> None:
        """It no longer waits, because it should run elsewhere."""

    def cannot_load(self, assignment: Assignment, reason: str) -> None:
        """It no longer waits, because its environment cannot be made."""


class Preparation:
    """Prepares the jobs that wait at the `allocator`. `root` is the folder of the node's environments."""

    def __init__(
        self, root: str, loop: asyncio.AbstractEventLoop, allocator: Allocator, events: PreparationEvents
    ) -> None:
        self._interpreters = Interpreters(loop, root, self._printed)
        self._allocator = allocator
        self._events = events
        self._reported: Choice | None = None

    @property
    def builds(self) -> tuple[tuple[Attempt, str], ...]:
        """As in `NodeStatus`."""
        waiting = [each for each in self._allocator.waiting if not each.is_prepared]
        found = [(each.attempt, profile_of(each.job.profile).environment) for each in waiting]
        return tuple([(attempt, environment.name) for attempt, environment in found if environment])

    def compare(self, run: RunId, profile: bytes, answer: Callable[[Fit], None]) -> None:
        """Find out how well this node fits the jobs of a run. No environment is made for this."""
        if profile_of(profile).environment is not None:
            answer(Fit())
        elif (choice := self._interpreters.choose(run, profile, lambda later: answer(later.fit))) is not None:
            answer(choice.fit)

    def begin(self, assignment: Assignment) -> None:
        """Prepare a job that has just begun to wait. No environment is built before a job turns out to need it."""
        job = assignment.job
        if isinstance(job, TaskJob | InstanceJob) and self.lacks_environment(job):
            assignment.original = job
            assignment.job = replace(job, directives=replace(job.directives, is_unbuilt=True))
            assignment.interpreter = _WITHOUT_ENVIRONMENT
        else:
            self.choose_interpreter(assignment)

    def lacks_environment(self, job: DagJob) -> bool:
        """Whether the environment of a job is not built, and a kept result could make the build unnecessary."""
        return (
            profile_of(job.profile).environment is not None
            and not job.directives.needs_same_versions
            and self._interpreters.would_build(job.attempt.run, job.profile)
        )

    def choose_interpreter(self, assignment: Assignment) -> None:
        """Give a waiting job its Python, and build its environment if necessary."""
        run, profile = assignment.attempt.run, assignment.job.profile

        def chosen(choice: Choice) -> None:  # The job may have been divided or recalled by now.
            for each in self._waiting_for(run, profile):
                self._apply(each, choice)
            self._allocator.place()

        if (choice := self._interpreters.choose(run, profile, chosen)) is None:
            assignment.is_prepared = False
        else:
            self._apply(assignment, choice)

    async def close(self) -> None:
        """End all builds."""
        await self._interpreters.close()

    def _waiting_for(self, run: RunId, profile: bytes) -> list[Assignment]:
        unprepared = (each for each in self._allocator.waiting if not each.is_prepared)
        return [each for each in unprepared if each.attempt.run == run and each.job.profile == profile]

    def _apply(self, assignment: Assignment, choice: Choice) -> None:
        assignment.is_prepared, assignment.interpreter = True, choice.interpreter
        is_refused = 0 < assignment.job.refused_grade <= choice.fit.grade
        if is_refused or (choice.fit.grade and assignment.job.refused_grade and choice is not self._reported):
            self._reported = choice
            self._events.differs(assignment.job, choice.fit)
        if is_refused:
            self._allocator.waiting.remove(assignment)
            self._events.hand_back(assignment)
        elif choice.problem:
            self._allocator.waiting.remove(assignment)
            self._events.cannot_load(assignment, choice.problem)

    def _printed(self, run: RunId, profile: bytes, line: str) -> None:
        """The first job that waits for a build gets its output."""
        for each in self._waiting_for(run, profile)[:1]:
            if each.printed_bytes < _MAX_PRINTED_BYTES:
                attempt, data = each.attempt, line.encode()
                where = attempt.run, each.job.name, attempt.attempt
                self._events.printed(attempt, WriteOutput(*where, "stderr", each.printed_bytes, data, time.time()))
                each.printed_bytes += len(data)
