"""A *trigger* is a task that reads `signal.is_stopped`, typically in a loop that starts a dag for each event.

It differs from other tasks in three ways. If it returns for a stop, its work is incomplete. When it runs again, its old
events do not come again. And equal data for `start_dag` may then mean a new event, which nobody can tell from the
repetition of an old one.
"""

import logging

from meshflow.core.run.notes import WORDINGS
from meshflow.dependencies.observer import observer
from meshflow.models import task_notes
from meshflow.protocol.dependencies import SAW_STOP, Dependency, Kind
from meshflow.protocol.outcomes import Note, Topic

_log = logging.getLogger(__name__)


def record_stop() -> None:
    """The task has seen that its run is stopping, so a retry must not keep its result."""
    observer.add(Dependency(Kind.UNKNOWN, "it returned after it was asked to stop", "", SAW_STOP))


def note_reused_dag(dag: str) -> None:
    """Also print the note, because the run gets it only when the task ends."""
    note = Note(Topic.REUSED_DAGS, repr(dag))
    if note not in task_notes.pending.values():
        task_notes.add(note)
        _log.warning("%s", WORDINGS[note.topic].sentence([note.detail]))
