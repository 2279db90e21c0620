"""The client's plan for the retry of a run. It loads the workflow again from its original place, and unchanged tasks
keep their results (`core/retry/changes.py`).

If this is impossible, the retry uses the code of the old run, and the plan contains the reason.
"""

import random
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import product
from typing import TYPE_CHECKING, Any

from meshflow.client.dependency_check import Inspector
from meshflow.client.other_retries import check_at_most_once, notice_of, other_retries
from meshflow.client.reloading import CannotReload, Reloader, flow_tasks, spec_of
from meshflow.core.retry.changes import DOWNSTREAM, Revision
from meshflow.core.retry.retry import Plan, Rerun, Retry, require_end, restart_advice
from meshflow.dependencies.paths import CodeVersion
from meshflow.errors import NotRetryable, UsageError, WorkflowError
from meshflow.ids import RunId, flow_run_id, new_run_id
from meshflow.packing.submission import Submission
from meshflow.protocol import wire
from meshflow.protocol.folders import BoundFolder
from meshflow.protocol.graph import DagDefinition
from meshflow.protocol.messages import RunOpen
from meshflow.protocol.records import RunRecord, State
from meshflow.protocol.requests import GetBlob
from meshflow.session.runs.creation import run_id_in_errors, save_code
from meshflow.session.runs.data import save_data
from meshflow.session.runs.handle import RunHandle
from meshflow.session.runs.own_folders import marked_folders
from meshflow.store.base import perform_steps
from meshflow.views.references import NotFound

if TYPE_CHECKING:
    from meshflow.client.client import Client


_MAX_LISTED = 8
"""The maximum number of task names that are listed for one reason."""


class PlannedRetry:
    """The plan of a retry, before it is performed."""

    def __init__(
        self,
        client: "Client",
        old: RunRecord,
        arguments: Mapping[str, Any] | None = None,
        *,
        same_code: bool = False,
        rerun_at_most_once: bool = False,
        again: str | Sequence[str] = (),
        keep_going: bool = False,
        remake: bool = False,
        _part: tuple[RunId, str] | None = None,
    ) -> None:
        """Plan the retry of a run with the current workflow. `arguments` replace those of the old run. `same_code`: use
        the code of the old run. The tasks in `again` run in any case. `_part` has the run of flows to which the new
        run belongs, and the name of its flow.

        Raises: as `RunHandle.retry`.
        """
        old = replace(old, keep_going=True) if keep_going else old
        self._client = client
        self._run = new_run_id(random.SystemRandom()) if _part is None else flow_run_id(*_part)
        self.note = ""
        """The reason why the code of the old run is used although the user did not ask for it; empty if it is not."""
        self.is_same_code = same_code
        """Whether the retry uses the code of the old run."""
        self._other_python = ""
        """The Python version of the old run, whose byte code cannot be compared. Empty: it is the current one."""
        self._submission: Submission | None = None
        """The current workflow; None: the code of the old run is used."""
        if same_code and arguments:
            raise NotRetryable("arguments can be changed only together with the code; leave out --same-code")
        perform_steps(client.mesh, require_end(old))  # A reload marks the project folder as used by a later run.
        reloader = Reloader(client, old, self._run)
        revision = None if same_code else self._reload(reloader, old, arguments or {})
        self._old_run, self._doubts = old.run, (*reloader.file_notes, *reloader.doubts)
        inspector = None if same_code else _inspector(client, old, self._submission)
        self._forced = [again] if isinstance(again, str) else list(again)
        self._retry = Retry(
            *(old, self._run, wire.StoredDefinitions(), time.time()),
            rerun_at_most_once=rerun_at_most_once,
            revision=revision,
            inspector=inspector,
            forced=self._forced,
            remake=remake,
            part_of=None if _part is None else _part[0],
            user=client._user(),
        )
        self._old = old
        self._ignores_changes = same_code
        self._remake = remake
        self._changed_arguments = () if revision is None else tuple(revision.changed)
        try:
            self._plan: Plan = perform_steps(client.mesh, self._retry.plan())
        except NotRetryable as refusal:
            raise NotRetryable("\n".join([str(refusal), *reloader.file_notes])) from refusal.__cause__
        self.other_versions: Sequence[str] = self._plan.other_versions
        """The packages and programs with which kept results were made, if other versions would run now."""
        self._other_retries = other_retries(client, old) if _part is None else []
        if not rerun_at_most_once:
            check_at_most_once(client, old, self._other_retries, [each.task for each in self._plan.again])
        if old.has_parts and not rerun_at_most_once:
            _refuse_at_most_once(client, old, [each.task for each in self._plan.again])

    def _reload(self, reloader: Reloader, old: RunRecord, arguments: Mapping[str, Any]) -> Revision | None:
        """The current workflow. None: it cannot be loaded, so the code of the old run is used."""
        try:
            revision = reloader.revision(arguments)
        except CannotReload as problem:
            if arguments:
                raise NotRetryable(
                    f"run {old.run} cannot run with other arguments: {problem}; {restart_advice(old)}"
                ) from None
            self.note = str(problem)
            self.is_same_code = True
            if reloader.file_notes:
                reloader.file_notes = ["Changes of parameter files do not apply to the code of the old run."]
            return None
        self._submission = reloader.submission
        self._other_python = reloader.other_python
        return revision

    @property
    def again(self) -> tuple[Rerun, ...]:
        """The tasks that will run, each with the reason. Tasks of sub-dags and instances of mapped tasks may be added
        while the run continues."""
        if not self._other_python:
            return self._plan.again
        why = f"made with Python {self._other_python}"
        return tuple(replace(each, why=why) if each.is_edited else each for each in self._plan.again)

    @property
    def kept_count(self) -> int:
        """The number of tasks that keep their results."""
        return self._plan.kept_count

    @property
    def doubts(self) -> tuple[str, ...]:
        """Sentences about results that may differ from those of a new run."""
        return (*self._doubts, *self._plan.doubts)

    @property
    def notices(self) -> tuple[str, ...]:
        """Sentences about earlier retries of the run, and about kept approvals and set-ups."""
        return (*notice_of(self._other_retries), *self._plan.notices)

    def start(self) -> RunHandle:
        """Create the new run. Raises as `RunHandle.retry`."""
        if self._submission is not None:
            save_code(self._client, self._submission)
            save_data(self._client.mesh, self._run, self._submission.data, self._old_run)
        # The task of a flow finds the run of its flow if that exists, and otherwise starts the flow as a whole.
        parts = [each.start() for each in self._plan_parts()] if self._old.has_parts else []
        try:
            with run_id_in_errors(self._run), self._client._own_folders.serving(self._run, self._folders()):
                record = perform_steps(self._client.mesh, self._retry.steps())
        except NotRetryable:
            for part in parts:
                part.cancel("the run of flows could not be retried")
            raise
        self._client.mesh.hint(RunOpen(self._run))
        return RunHandle(self._client, record)

    def _folders(self) -> tuple[BoundFolder, ...]:
        if self._submission is not None:
            return self._submission.spec.folders
        return () if self._client.mesh.has_own_node() else marked_folders(self._client, self._old.run)

    def _plan_parts(self) -> list["PlannedRetry"]:
        """The retries of the unfinished flows that can keep results."""
        repeated, plans = {each.task for each in self._plan.again}, []
        try:
            before = flow_tasks(self._client, self._old)
            now = before if self._submission is None else flow_tasks(self._client, self._old, self._submission)
        except CannotReload:
            return []
        for name, part in RunHandle(self._client, self._old).flows():
            if part.record.state is State.COMPLETED or name in self._forced or name not in now or name not in repeated:
                continue
            if self._remake or not now[name].continues(before[name], repeated, self._changed_arguments):
                continue
            with suppress(NotRetryable, WorkflowError, UsageError):  # The task of the flow will report an error.
                plan = PlannedRetry(
                    self._client,
                    part.record,
                    same_code=self._ignores_changes,
                    rerun_at_most_once=True,
                    _part=(self._run, name),
                )
                if self.is_same_code:
                    has_same_code = plan.is_same_code
                else:
                    snapshot = plan._submission.snapshot if plan._submission else None
                    has_same_code = snapshot is not None and snapshot.name == now[name].snapshot
                if has_same_code:
                    plans.append(plan)
        return plans

    def document(self) -> dict[str, object]:
        """The plan as a JSON object, for programs."""
        again = [{"dag": each.dag_run, "task": each.task, "reason": each.why} for each in self.again]
        return {
            "same_code": self.is_same_code,
            "note": self.note,
            "again": again,
            "kept": self.kept_count,
            "reusing": list(self._plan.reusing),
            "offered_calls": self._plan.offered_count,
            "doubts": list(self.doubts),
            "notices": list(self.notices),
            "other_versions": list(self.other_versions),
        }

    def __str__(self) -> str:
        """The tasks that will run again and the reasons, and any doubts."""
        started = f", and the dags that they start: {', '.join(self._plan.sub_dags)}" if self._plan.sub_dags else ""
        reasons = "; ".join(_format_reasons(self.again)) or "nothing"
        summary = f"runs again: {reasons}{started}. Tasks that keep their results: "
        code = f"The code is that of the old run: {self.note}.\n" if self.note else ""
        reusing = ", ".join(self._plan.reusing)
        elements = (
            f"\nInstances of {reusing} are kept in addition, if their elements and what they have used are the same."
            if reusing
            else ""
        )
        if self._plan.offered_count:
            elements += (
                "\nCalled tasks that are kept in addition, if their code, inputs and dependencies are the same: "
                f"{self._plan.offered_count}"
            )
        return "\n".join((f"{code}{summary}{self.kept_count}{elements}", *self.notices, *self.doubts))


def _inspector(client: "Client", old: RunRecord, current: Submission | None) -> Inspector:
    if current is None:
        spec = spec_of(client, old)
        return Inspector(client, None, partial(_subrun_stale_reason, client), folders=spec.folders if spec else ())
    code = CodeVersion.from_snapshot(current.snapshot, current.origin) if current.origin else None
    return Inspector(client, code, partial(_subrun_stale_reason, client), current.import_context, current.spec.folders)


def _refuse_at_most_once(client: "Client", old: RunRecord, flows: Sequence[str]) -> None:
    """A flow may run again as a whole, so none of its tasks with `at_most_once` may have run."""
    runs = [old]
    with suppress(NotFound):
        while runs[-1].retry_of is not None:
            runs.append(client.load(runs[-1].retry_of))
    for flow, run in product(flows, runs):
        with suppress(NotFound):
            part = client.load(flow_run_id(run.run, flow))
            for dag in RunHandle(client, part).view().dags.values():
                data = client.ask(GetBlob(part.run, f"dag/{dag.dag}"))
                tasks = wire.decode(DagDefinition, data).spec.tasks if isinstance(data, bytes) else ()
                once = {task.name for task in tasks if task.at_most_once}
                for task in dag.tasks:
                    if task.attempt and task.name.partition("[")[0] in once:
                        raise NotRetryable(
                            f"run {old.run} ({old.name}) cannot be retried: flow {flow!r} would run again as a whole, "
                            f"and its task {task.name!r} with at_most_once may have run already; to run it again, use "
                            "--rerun-at-most-once (in Python rerun_at_most_once=True)"
                        )


def _subrun_stale_reason(client: "Client", run: str) -> str:
    """Why the results of a completed run that is a part of another one do not hold; empty: they do."""
    try:
        retry = Retry(
            record := client.load(RunId(run)),
            RunId(run),
            wire.StoredDefinitions(),
            0.0,
            rerun_at_most_once=True,
            inspector=_inspector(client, record, None),
        )
        again = perform_steps(client.mesh, retry.plan()).again
    except (NotRetryable, NotFound):
        return ""
    return next((f"{each.task}: {each.why}" for each in again if each.why != DOWNSTREAM), "")


def _format_reasons(again: Iterable[Rerun]) -> Iterator[str]:
    """The tasks, grouped by reason. Tasks that only depend on other tasks come last."""
    names: dict[str, dict[str, None]] = {}
    for each in again:
        names.setdefault(each.why, {})[each.task] = None
    for why, tasks in sorted(names.items(), key=lambda item: item[0] == DOWNSTREAM):
        more = f" and {len(tasks) - _MAX_LISTED} more" if len(tasks) > _MAX_LISTED else ""
        yield f"{', '.join(list(tasks)[:_MAX_LISTED])}{more} ({why})"
