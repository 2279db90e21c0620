"""The one way from a task of a dag run to its job. Owners, the debugger and dry runs all use it."""

from collections.abc import Sequence
from typing import Any

from meshflow.core.run.called_jobs import called_job
from meshflow.core.run.dagrun import DagRun
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.directives import Directives
from meshflow.protocol.graph import Names, TaskSpec
from meshflow.protocol.jobs import ChainJob, Input, InstanceJob, PackJob, SingleJob, TaskJob, shared_fields
from meshflow.protocol.needs import NO_NEEDS
from meshflow.protocol.records import Value
from meshflow.protocol.structs import replace


class JobBuilder:
    """Builds the jobs of one dag run. `initial` is the data that the run was started with."""

    def __init__(self, run: DagRun, workflow: str, initial: Value | None = None, trace: str = "") -> None:
        self._run = run
        self._workflow = workflow
        self._initial = initial
        self._trace = trace
        self._dag_directives = run.spec.directives

    def job(self, attempt: Attempt, inputs: tuple[Input, ...], *, is_probe: bool = False) -> SingleJob:
        """The job for an attempt. `inputs` are the results of the task's parents."""
        run = self._run
        task = attempt.task
        spec = run.tasks.shapes[task]
        fields: dict[str, Any] = {
            "attempt": attempt,
            "name": run.tasks.names[task],
            "queue": spec.queue,
            "profile": run.profile_of(spec),
            "needs": NO_NEEDS if is_probe else run.needs.of(task, spec),
            "is_resumable": spec.resumes > 0,
            "workflow": self._workflow,
            "payload": spec.payload,
            "inputs": inputs,
            # A result that cannot be created again must not only be on a node. A split can always be repeated.
            "persist": (spec.persist or spec.at_most_once) and spec.splits is None,
            "trace": self._trace,
            "directives": self._directives(task, spec, is_probe=is_probe),
            "folders": run.spec.folders,
            "timeout_s": spec.timeout_s,
        }
        mapped = run.mapped_name(task)
        job: SingleJob
        if mapped:
            job = InstanceJob(**fields, mapped=mapped, is_reusing=mapped in run.spec.reusing)
        elif self._initial is None or run.has_parents(task):
            job = TaskJob(**fields)
        else:
            job = TaskJob(**fields, initial=self._initial)
        return called_job(job, run) if task in run.calls.of_task else job

    def pack(self, first: SingleJob, more: Sequence[int]) -> PackJob:
        """Extend a job by tasks that differ only in their names (`packs.py`)."""
        return PackJob(**self._group_fields(first, more), persist=first.persist)

    def chain(
        self, first: SingleJob, more: Sequence[int], more_inputs: Sequence[tuple[Input, ...]], *, expects_large: bool
    ) -> ChainJob:
        """Extend a job by tasks that follow it one by one (`chains.py`)."""
        run = self._run
        shapes = run.tasks.shapes
        tasks = (first.attempt.task, *more)
        transient = tuple([task for task in tasks if not shapes[task].persist])
        persist = len(transient) < len(tasks)
        earlier_count = run.attempts[more[0]]
        return ChainJob(
            **self._group_fields(first, more),
            persist=persist,
            more_payloads=tuple([shapes[task].payload for task in more]),
            transient=transient if persist else (),
            maps=tuple(map(run.mapped_name, tasks)) if run.mapped_name(more[-1]) else (),
            more_inputs=tuple(more_inputs) if any(more_inputs) else (),
            expects_large=expects_large,
            more_number=0 if earlier_count == run.attempts[tasks[0]] else earlier_count + 1,
        )

    def _group_fields(self, first: SingleJob, more: Sequence[int]) -> dict[str, Any]:
        names = self._run.tasks.names
        return shared_fields(first) | {
            "attempt": first.attempt,
            "name": first.name,
            "payload": first.payload,
            "inputs": first.inputs,
            "initial": first.initial if isinstance(first, TaskJob) else None,
            "more": tuple(more),
            "more_names": tuple(names.at(more) if isinstance(names, Names) else map(names.__getitem__, more)),
        }

    def _directives(self, task: int, spec: TaskSpec, *, is_probe: bool) -> Directives:
        run = self._run
        callers = run.calls.callers
        return replace(
            self._dag_directives,
            is_probe=is_probe,
            must_run=task in run.temporaries.remade,
            is_last=bool(self._dag_directives.only and spec.has_files and run.is_last(task)),
            first_attempt=callers[task].first_attempt if task in callers else 0,
            may_lend=spec.may_lend,
            wait=run.value_waits.get(task) if spec.wait_name else None,
        )
