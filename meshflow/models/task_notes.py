"""The notes (`core/run/notes.py`) that the task in this process has for its user, however it ends."""

pending: dict[str, None] = {}


def take() -> str:
    """The text to add to the reason of the task."""
    text = "".join(pending)
    pending.clear()
    return text
