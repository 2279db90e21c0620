"""The notes (`core/run/notes.py`) that the task in this process has for its user, however it ends."""

from meshflow.protocol.outcomes import Note, Topic

pending: dict[tuple[Topic, str], Note] = {}


def add(note: Note) -> None:
    """Add a note, unless the task has said the same already."""
    pending.setdefault((note.topic, note.step or note.detail), note)


def take() -> tuple[Note, ...]:
    """Remove the notes, and return them for the outcome of the task."""
    notes = tuple(pending.values())
    pending.clear()
    return notes
