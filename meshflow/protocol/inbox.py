"""The values that are sent to a run, and the tasks that wait for them (`docs/internals/waiting.md`)."""

from typing import NamedTuple

from meshflow.ids import RunId, dag_run_id, short_digest, workflow_of
from meshflow.protocol.structs import Struct

_ID_PREFIX = "w"
"""No context begins with it, and no parser takes such an ID for a number."""
USED_BEFORE_RETRY = "-"
"""The context of a value that a retry has copied only for its key. No wait has this context."""


class SentValue(Struct, tag=175):
    """A value for the tasks that wait for `name`."""

    name: str
    text: str
    is_json: bool
    """False: the text is as a person has typed it."""
    context: str = ""
    """In a retry, for a value that a called wait has got before: only a wait with this context gets it. Or the ID of a
    wait, which version 0.4.0 takes for a context that no wait has."""
    user: str = ""
    """Who has sent the value."""
    key: str = ""
    """Chosen by the sender. An inbox has at most one value with each key."""

    @property
    def wait_id(self) -> str:
        """The only wait that may get the value; empty: it was sent by name."""
        return self.context if self.context.startswith(_ID_PREFIX) else ""

    @property
    def is_used_before_retry(self) -> bool:
        """Whether it only keeps its key from being used again."""
        return self.context == USED_BEFORE_RETRY


class ValueWait(Struct, tag=176):
    """The wait of one task. Times are wall clock."""

    name: str
    since: float
    until: float | None
    command: str
    """The command that sends the value."""
    is_over: bool = False
    value: SentValue | None = None
    """None in a wait that is over: the time has run out."""
    seq: int = -1
    """The position of the value in the inbox."""
    context: str = ""
    """Of a wait that a task has called (`core/owner/wait_contexts.py`)."""
    is_sleep: bool = False
    id: str = ""
    """Empty for a sleep, and if version 0.4.0 has written the entry."""
    about: str = ""
    sent_at: float = 0.0
    """Of its value; 0: unknown."""

    @property
    def is_from_earlier_run(self) -> bool:
        """Whether it has a value that a retry has kept."""
        return self.value is not None and (self.seq < 0 or self.value.context not in ("", self.id))

    @property
    def subject(self) -> str:
        """The name, and what the wait is about, for a sentence."""
        return f"{self.name!r} about {self.about!r}" if self.about else repr(self.name)


class FoundWait(NamedTuple):
    """A wait, as a sender needs to know it."""

    wait: ValueWait
    task: str
    label: str
    type: str
    has_ended: bool
    """Whether its task or run has ended."""
    open_count: int
    """The number of open waits in its dag run that match the value, with this one. 0: it is closed."""


def wait_id(dag_run: RunId, task: int) -> str:
    """The ID of the wait of a task."""
    return _ID_PREFIX + short_digest(f"{dag_run} {task}".encode(errors="surrogatepass"))[:12]


def inbox_of(run: RunId) -> RunId:
    """The log with the values that were sent to a workflow run, one in each batch. No dag run has this id, because the
    name of a dag run ends with a number."""
    return dag_run_id(workflow_of(run), "inbox")
