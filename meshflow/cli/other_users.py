"""The question before a command affects the work of another user. It prevents accidents, and is no access control."""

from collections.abc import Collection, Iterable
from contextlib import suppress
from typing import TYPE_CHECKING

import click

from meshflow.cli.base import hint, is_terminal, open_client
from meshflow.cli.output import one_line
from meshflow.errors import MeshflowError
from meshflow.ids import NodeId, account_of
from meshflow.protocol.records import RunRecord
from meshflow.system.users import current_user

if TYPE_CHECKING:
    from meshflow.client.client import Client
    from meshflow.config.config import Config

_MAX_LISTED = 5


def is_other_user(user: str) -> bool:
    """Whether the user is known, and has another account than the user of this command."""
    return bool(user) and account_of(user) != account_of(current_user())


def confirm_runs(question: str, records: Iterable[RunRecord], *, yes: bool) -> bool:
    """At a terminal, list the runs of other users among the records, and ask. Returns whether there was a question.

    Raises:
        click.Abort: the answer is no.
    """
    if yes or not is_terminal():
        return False
    by_user: dict[str, dict[str, str]] = {}
    for record in records:
        if is_other_user(record.user):
            by_user.setdefault(record.user, {})[record.run] = record.name
    for user, runs in by_user.items():
        listed = ", ".join(f"{run[:8]} ({name})" for run, name in [*runs.items()][:_MAX_LISTED])
        subject = "1 run belongs" if len(runs) == 1 else f"{len(runs):,} runs belong"
        hint(one_line(f"{subject} to {user}: {listed}{', ...' if len(runs) > _MAX_LISTED else ''}"))
    return bool(by_user) and click.confirm(question, abort=True, err=True)


def confirm_drain(client: "Client", leaving: Collection[NodeId], *, yes: bool) -> None:
    """As `confirm_runs` for all open runs, if these nodes are the last ones with the store, or for a queue."""
    if yes or not leaving or not is_terminal():
        return
    members = [each for each in client.mesh.living() if not each.is_draining and not each.is_keeper]
    staying = [each for each in members if each.id not in leaving]
    unserved = {queue for each in members for queue in each.queues}.difference(*(each.queues for each in staying))
    if unserved or not any(each.has_store for each in staying):
        with suppress(MeshflowError):  # A node must be able to leave a mesh whose store is broken.
            question = "No other node can take over, so open runs may have to wait. Stop anyway?"
            confirm_runs(question, client.runs(is_open=True), yes=yes)


def confirm_shutdown(config: "Config", *, yes: bool) -> bool:
    """As `confirm_runs` for all open runs, if the mesh answers."""
    if not yes and is_terminal():
        with suppress(MeshflowError), open_client(config) as client:
            question = "This may interrupt open runs. Stop the nodes anyway?"
            return confirm_runs(question, client.runs(is_open=True), yes=yes)
    return False
