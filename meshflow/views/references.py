"""Finds the run or node that a user means.

A run can be given as `@last` (never a run that is part of another one), as the name of its workflow (the newest run),
or as the beginning of its id. A node can be given as its name, or as the beginning of its id. Names have priority over
ids. If a text matches several runs or nodes, the error lists them.
"""

import difflib
from collections.abc import Sequence

from meshflow.errors import UsageError
from meshflow.protocol.member import Member
from meshflow.protocol.records import RunRecord

LAST = "@last"

_MAX_LISTED = 5


class NotFound(UsageError):
    """The run or node does not exist. `hint` suggests a similar name; empty if there is none."""

    def __init__(self, message: str, hint: str = "") -> None:
        self.hint = hint
        super().__init__(message)


class Ambiguous(UsageError):
    """A reference matches several runs or nodes."""


class WaitTimeout(UsageError, TimeoutError):
    """The waiting time is over. The run or call continues."""


def find_run(reference: str, records: Sequence[RunRecord]) -> RunRecord:
    """The workflow run in `records` that matches the reference. `records` begin with the newest run.

    Raises:
        NotFound: none fits.
        Ambiguous: several do.
    """
    if reference == LAST:
        if not records:
            raise NotFound("there is no run yet", "submit one: meshflow submit simple")
        return next((record for record in records if record.part_of is None), records[0])
    # The newest run comes first. So the name of a workflow means its newest run.
    by_name = next((record for record in records if record.name == reference), None)
    if by_name is not None:
        return by_name
    by_id = [record for record in records if reference and record.run.startswith(reference)]
    if len(by_id) == 1:
        return by_id[0]
    if by_id:
        listed = ", ".join(f"{record.run} ({record.name})" for record in by_id[:_MAX_LISTED])
        raise Ambiguous(f"{len(by_id)} runs start with {reference!r}: {listed}; use a longer prefix")
    known = [*(record.run for record in records), *dict.fromkeys(record.name for record in records)]
    close = difflib.get_close_matches(reference, known, 1)
    hint = f"did you mean {close[0]!r}?" if close else "list them: meshflow status"
    raise NotFound(f"no run starts with {reference!r}, and no workflow of that name was run", hint)


def check_task(reference: str, names: Sequence[str], run: str) -> None:
    """Check that a run has a task with this name. `names` are the names of its tasks. While the run waits, there are
    none.

    Raises:
        NotFound: it has none.
    """
    if names and reference not in names:
        close = difflib.get_close_matches(reference, names, 1)
        hint = f"did you mean {close[0]!r}?" if close else f"list them: meshflow status {run}"
        raise NotFound(f"run {run} has no task {reference!r}", hint)


def find_node(reference: str, members: Sequence[Member]) -> Member:
    """The member that matches the reference.

    Raises:
        NotFound: none fits.
        Ambiguous: several do.
    """
    found = [member for member in members if reference in (member.name, member.id)]
    found = found or [member for member in members if reference and member.id.startswith(reference)]
    if len(found) == 1:
        return found[0]
    if found:
        listed = ", ".join(f"{member.id} ({member.name})" for member in found[:_MAX_LISTED])
        raise Ambiguous(f"{len(found)} nodes fit {reference!r}: {listed}; give the id")
    raise NotFound(f"there is no node {reference!r}", suggest_node(reference, members) or "list them: meshflow nodes")


def suggest_node(reference: str, members: Sequence[Member]) -> str:
    """A hint at the member with a similar name; empty if there is none."""
    close = difflib.get_close_matches(reference, [member.name for member in members], 1)
    return f"did you mean {close[0]!r}?" if close else ""
