"""Lets callers clean up before a private mesh ends. A node that stops would only suspend them, for good."""

from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from typing import TYPE_CHECKING

from meshflow.errors import MeshflowError
from meshflow.ids import RunId, dag_run_name, workflow_of
from meshflow.protocol.records import TaskCalled
from meshflow.protocol.requests import ReadLog
from meshflow.session.runs.session import Session

if TYPE_CHECKING:
    from meshflow.config.config import Config
    from meshflow.session.connection.mesh import Mesh
    from meshflow.views.run import DagView

_POLL_S = 0.05
_MAX_NAMED = 3


def clean_up_callers(
    config: "Config", connection: "Mesh", reason: str, tell: Callable[[str], None], followed: "Iterable[DagView]" = ()
) -> None:
    """If any task may have to clean up, cancel the open runs and wait for their ends. `tell` gets the messages.

    `connection` must be new, because an interruption may have left others within a request. It is closed at the end.
    The `followed` dag runs save reading long logs again.
    """
    first_seqs = {dag.run: dag.next_seq for dag in followed if not dag.called}
    on_silence = connection.on_silence
    connection.on_silence = None  # A node that hangs must not hold up the end for ever.
    warning = "warning: tasks may have been ended without their clean-up"
    try:
        with closing(connection), Session(config, mesh=connection) as session:
            dag_runs = [each.run for each in session.open_jobs() if each.run != workflow_of(each.run)]
            names = [name for run in dag_runs for name in _tasks_with_cleanup(session, run, first_seqs.get(run, 0))]
            if names:
                connection.on_silence = on_silence
                warning = f"warning: the clean-up of {_listed(names)} was abandoned; finish it by hand"
                tell(f"waiting for the clean-up of {_listed(names)}; Ctrl-C abandons it")
                _cancel_runs(session, reason, tell)
    except MeshflowError:
        tell(warning)
    except KeyboardInterrupt:
        tell(warning)
        raise


def _listed(names: list[str]) -> str:
    more = f" and {len(names) - _MAX_NAMED} more" if len(names) > _MAX_NAMED else ""
    return ", ".join(map(repr, names[:_MAX_NAMED])) + more


def _cancel_runs(session: Session, reason: str, tell: Callable[[str], None]) -> None:
    runs = [session.handle(record) for record in session.runs(is_open=True)]
    for run in runs:
        run.cancel(reason)
    for run in runs:
        while not run.state.is_final:  # `wait` would outlast a node that dies.
            session.mesh.sleep(_POLL_S)
        for sentence in run.notes:
            tell(f"note: {sentence}")


def _tasks_with_cleanup(session: Session, dag_run: RunId, first_seq: int) -> list[str]:
    """The names of the open callers with handlers, and of the open tasks that clean up."""
    callers: set[int] = set()
    cleanups: set[str] = set()
    for call in _calls(session, dag_run, first_seq):
        if call.facts is not None and call.facts.has_handlers:
            callers.add(call.caller)
        if call.is_cleanup:
            cleanups.update(call.names)
    if not callers and not cleanups:  # The view of a large run takes long.
        return []
    dag = session.run(workflow_of(dag_run)).view().dags[dag_run_name(dag_run)]
    tasks = [task for number, task in enumerate(dag.tasks) if number in callers or task.name in cleanups]
    return [task.name for task in tasks if not dag.summarize(task).state.is_final]


def _calls(session: Session, dag_run: RunId, next_seq: int) -> Iterator[TaskCalled]:
    while True:
        batches = session.ask(ReadLog(dag_run, next_seq, with_values=False))
        if not isinstance(batches, tuple) or not batches:
            return
        yield from [entry for batch in batches for entry in batch.entries if isinstance(entry, TaskCalled)]
        next_seq = batches[-1].seq + 1
