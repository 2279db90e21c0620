"""The needs of tasks under `meshflow run`, whose mesh will never get another node."""

import time
from typing import TYPE_CHECKING

from meshflow.cli.base import hint
from meshflow.core.shortfall import shortfall_among
from meshflow.errors import WorkflowError
from meshflow.protocol.job_adapter import read_needs
from meshflow.protocol.records import State
from meshflow.session.runs.part import Part, restricted
from meshflow.session.runs.unmet_needs import tasks_with_needs, unmet_needs

if TYPE_CHECKING:
    from meshflow.cli.shared_resources import SharedResources
    from meshflow.packing.submission import Submission
    from meshflow.session.connection.mesh import Mesh
    from meshflow.views.run import RunView

_CHECK_S = 1.0

_FIX = "request less, or declare this machine's resources with --memory, --gpus or --offers"
_NAMED_FIX = "; create a limit with meshflow limits set; for an instrument of another host, submit to a node"


class LoneNode:
    """The only node of this mesh, for a run of this submission."""

    def __init__(self, mesh: "Mesh", submission: "Submission", part: Part, shared: "SharedResources") -> None:
        """Raises:
        WorkflowError: a task needs what the node lacks. If it lacks only cpus, there is a note instead.
        """
        self._mesh = mesh
        self._check_at = time.monotonic() + _CHECK_S
        self._stuck: list[str] = []
        """The tasks that lacked something at the last check. Then, they may still have been waiting for probes."""
        mesh.connect()
        dags = restricted(submission, part).dags.values()
        names = [name for task in tasks_with_needs(dags) for name, _ in read_needs(task.needs).named]
        if unmet_needs(dags, mesh) and (unmet := unmet_needs(dags, mesh, _spared(submission, part))):
            shared.refuse_unshared(mesh, names)
            named = _NAMED_FIX if names else ""
            raise WorkflowError(f"{'; '.join(each.text for each in unmet)}; {_FIX}{named}")
        shared.refuse_unshared(mesh, names)
        slots = max(member.slots for member in mesh.living())
        wide = [task for task in tasks_with_needs(dags) if read_needs(task.needs).slots > slots]
        if wide:
            task, others = wide[0], ", and so do other tasks" if len(wide) > 1 else ""
            cpus = read_needs(task.needs).cpus
            hint(f"note: task {task.name!r} needs {cpus} cpus, and runs with the {slots} here{others}")

    def check(self, view: "RunView") -> None:
        """Notice needs that are only known during the run.

        Raises:
            WorkflowError: all tasks that could run now need what the node lacks.
        """
        if time.monotonic() < self._check_at:
            return
        self._check_at = time.monotonic() + _CHECK_S
        tasks = [task for dag in view.dags.values() for task in dag.tasks]
        if any(task.state is State.RUNNING for task in tasks):
            return
        queued = {(read_needs(task.needs), task.queue): task for task in tasks if task.state is State.QUEUED}
        members = [report.member for report in self._mesh.nodes()] if queued else []
        lacks = [(task, shortfall_among(*key, members)) for key, task in queued.items()]
        before, self._stuck = self._stuck, [task.name for task, lack in lacks if lack]
        if lacks and len(self._stuck) == len(lacks) and before == self._stuck:
            task, lack = lacks[0]
            raise WorkflowError(f"task {task.title!r} {lack and lack.text}; {_FIX}")


def _spared(submission: "Submission", part: Part) -> set[str]:
    """The steps that may not have to run, so that they would need nothing."""
    from meshflow.client.planner import plan  # Few runs need these.
    from meshflow.views.plan import Prospect

    if submission.has_parts:
        return set()
    cached = {
        task.name for dag in submission.dags.values() for task in dag.spec.tasks if task.has_cache and task.has_files
    }
    if not cached and not part.only:
        return set()
    planned = plan(submission, part=part, warn=lambda *_: None)  # The submission warns.
    tasks = [(each.task.partition("[")[0], each.prospect) for each in planned.tasks]
    spared = {name for name, prospect in tasks if prospect is Prospect.LEFT_OUT or name in cached}
    return spared - {name for name, prospect in tasks if prospect is Prospect.RUN}
