"""What the user must know about the files of a step. It is in the log of the task, and a note of its run."""

import logging

from meshflow.core.run.notes import WORDINGS
from meshflow.models import task_notes
from meshflow.protocol.outcomes import Note, Topic

_log = logging.getLogger(__name__)


def tell(topic: Topic, task: str, detail: str) -> None:
    """Say this of a task. Its run says it for one task of each step."""
    step = task.partition("[")[0]
    _log.warning("%s", WORDINGS[topic].sentence([f"{task} ({detail})"]))
    task_notes.add(Note(topic, f"{step} ({detail})", step))
