"""What the user must know about the files of a step. It is in the log of the task, and a note of its run."""

import logging

from meshflow.core.run.notes import Topic
from meshflow.models import task_notes

_log = logging.getLogger(__name__)


def tell(topic: Topic, task: str, detail: str) -> None:
    """Say this of a task. Its run says it for one task of each step."""
    step = task.partition("[")[0]
    _log.warning("%s", topic.sentence([f"{task} ({detail})"]))
    if not any(note.startswith(topic.note(f"{step} (")) for note in task_notes.pending):  # A split has many rows.
        task_notes.pending[topic.note(f"{step} ({detail})")] = None
