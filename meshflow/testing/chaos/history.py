"""A list of events. It is saved as JSON lines, so that this or another program can check a history again.

Times (`at`) are seconds of one monotonic clock that all processes of the machine share. Events from a log have no time.
Their order is `seq`, the position in the log, and within an entry the order of the lines.
"""

import json
from collections.abc import Iterable
from dataclasses import asdict
from pathlib import Path

from meshflow.protocol.structs import Struct
from meshflow.testing.chaos.plans import Plan


class Event(Struct):
    """One line of a history."""


class Submitted(Event):
    """A client was told to submit a run. `mark` is the number of the run until it has an id."""

    at: float
    mark: int
    round: int
    workflow: str
    plan: Plan


class Accepted(Event):
    """`submit` returned an id. From here on, the run is promised."""

    at: float
    mark: int
    run: str


class Refused(Event):
    """`submit` failed, or its process died before it returned an id. The run may exist."""

    at: float
    mark: int
    reason: str


class Found(Event):
    """The store has a run with this mark."""

    mark: int
    run: str


class Claimed(Event):
    """The log contains a claim: from here on, the node with this name manages the run. `run` may be a dag run, here and
    below."""

    run: str
    seq: int
    epoch: int
    node: str


class LoggedStart(Event):
    """The log contains the start of an attempt. `task` begins with its dag run: `main:1/total`."""

    run: str
    seq: int
    task: str
    attempt: int


class LoggedEnd(Event):
    """The log contains the end of an attempt or of the task."""

    run: str
    seq: int
    task: str
    attempt: int
    state: str
    is_last: bool
    """Whether the task has ended, too."""
    node: str
    """The name of the node that had the attempt; empty: no node had it."""


class LoggedRunEnd(Event):
    """The log contains the end of the run."""

    run: str
    seq: int
    state: str


class Started(Event):
    """A task has started, according to its own note."""

    at: float
    run: str
    task: str
    execution: str
    """An identifier of this execution."""
    node: str
    work_s: float = 0.0
    """The time for which it now works without the mesh."""


class Completed(Event):
    """A task has completed its work, according to its own note."""

    at: float
    run: str
    task: str
    execution: str
    node: str


class Written(Event):
    """The store has answered that a task's value is appended, according to the task's own note."""

    at: float
    run: str
    task: str
    value: str
    node: str


class Stored(Event):
    """The values that the tasks of a run have appended were read from the store. The read began at `at`."""

    at: float
    run: str
    values: tuple[str, ...]


class FolderSought(Event):
    """A step has looked for the submitter's home folder on its own host, according to its own note."""

    at: float
    run: str
    task: str
    node: str
    is_visible: bool


class FilesRead(Event):
    """The files of a run were read from the disk of the submitter."""

    run: str
    digests: dict[str, str]
    """`{name: SHA-256}`."""
    must_be_served: bool
    """Whether the hosts have separate disks."""


class Ended(Event):
    """The store shows the end of a run for the first time. It is watched only on three hosts."""

    at: float
    run: str


class Observed(Event):
    """The state of a run was read."""

    at: float
    run: str
    by: str
    """The source: the store itself (`file`), or the mesh."""
    state: str
    is_final: bool
    reason: str
    answer: str
    """Empty: there is no answer."""
    delay_s: float
    """The time from the submission to the end of the run; if it has not ended, until now."""


class Applied(Event):
    """A fault was applied to these nodes."""

    at: float
    round: int
    fault: str
    victim: str
    nodes: tuple[str, ...]
    is_partial: bool = False
    """Whether their hosts half work, and the others must not suffer from it."""


class Proved(Event):
    """The evidence that the fault was present, or that it was not."""

    at: float
    round: int
    is_applied: bool
    text: str


class Reported(Event):
    """During a fault, `meshflow status` has named its host, or not."""

    at: float
    round: int
    is_named: bool
    text: str


class Healed(Event):
    """The fault has ended."""

    at: float
    round: int


class Repaired(Event):
    """After a fault, each host takes part again, with its replica if it has one; or the wait for this was given up."""

    at: float
    round: int
    is_whole: bool


class BrokenOff(Event):
    """The experiment could not continue. This says nothing about the mesh."""

    at: float
    round: int
    """The incomplete round. If the history lacks events of its runs, this proves nothing."""
    reason: str
    unread: tuple[str, ...]
    """Runs of earlier rounds whose logs were not read."""


_KINDS: dict[str, type[Event]] = {
    "submit": Submitted,
    "accept": Accepted,
    "refuse": Refused,
    "found": Found,
    "claim": Claimed,
    "logged-start": LoggedStart,
    "logged-end": LoggedEnd,
    "logged-run-end": LoggedRunEnd,
    "start": Started,
    "complete": Completed,
    "write": Written,
    "stored": Stored,
    "folder": FolderSought,
    "files": FilesRead,
    "end": Ended,
    "observe": Observed,
    "fault": Applied,
    "proof": Proved,
    "status": Reported,
    "heal": Healed,
    "repair": Repaired,
    "broken-off": BrokenOff,
}
_NAMES = {cls: kind for kind, cls in _KINDS.items()}


def to_line(event: Event) -> str:
    """An event as a line of JSON, without the newline."""
    return json.dumps({"kind": _NAMES[type(event)], **asdict(event)})


def from_line(line: str) -> Event:
    """The event in a line.

    Raises:
        KeyError, TypeError, ValueError: the line is not an event.
    """
    content = json.loads(line)
    kind = _KINDS[content.pop("kind")]
    if kind is Submitted:
        plan = content["plan"]
        orders = {name: {task: tuple(others) for task, others in plan[name].items()} for name in ("after", "joins")}
        lists = {name: tuple(value) for name, value in plan.items() if isinstance(value, list)}
        content["plan"] = Plan(**(plan | orders | lists))
    content |= {name: tuple(value) for name, value in content.items() if isinstance(value, list)}
    return kind(**content)


def write(path: Path, events: Iterable[Event]) -> None:
    """Write a history to a file."""
    path.write_text("".join(f"{to_line(event)}\n" for event in events), encoding="utf-8")


def read(path: Path) -> list[Event]:
    """Read a history from a file.

    Raises:
        OSError: the file cannot be read.
        KeyError, TypeError, ValueError: a line of the file is not an event.
    """
    return [from_line(line) for line in path.read_text(encoding="utf-8").splitlines()]
