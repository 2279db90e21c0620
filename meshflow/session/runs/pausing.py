"""Waits until the nodes obey a pause that the store already has."""

import logging
from typing import TYPE_CHECKING

from meshflow.ids import NodeId
from meshflow.protocol.client_messages import AskStatus, NodeStatus
from meshflow.protocol.member import Status
from meshflow.protocol.requests import PAUSED_BLOB, GetBlob

if TYPE_CHECKING:
    from meshflow.session.runs.handle import RunHandle

_FOREGROUND_S, _POLL_S = 15.0, 0.05

_LOG = logging.getLogger(__name__)


def confirm_pause(run: "RunHandle") -> None:
    """Return when no node will start a task of the run. A warning names the nodes that have not confirmed this."""
    if unconfirmed := _await_private_node(run) if run.record.foreground else _ask_members(run):
        _LOG.warning(
            "run %s is paused, but tasks may still start on nodes that have not confirmed the pause: %s",
            run.id,
            ", ".join(unconfirmed),
        )


def _ask_members(run: "RunHandle") -> list[str]:
    """The answers may name further members, which have joined since this client has last asked."""
    mesh, asked, unconfirmed = run.session.mesh, set[NodeId](), list[str]()
    members = {each.id: each for each in mesh.living()}
    while new := [each for each in members.values() if each.id not in asked and each.status <= Status.SUSPECT]:
        asked.update(each.id for each in new)
        answers = mesh.ask_each(new, lambda _, number: AskStatus(number, paused_run=run.id))
        for answer in answers.values():
            members |= {each.id: each for each in answer.members} if isinstance(answer, NodeStatus) else {}
        living = [each for each in new if members[each.id].status <= Status.SUSPECT]
        unconfirmed += [each.name for each in living if each.id not in answers]
    return unconfirmed


def _await_private_node(run: "RunHandle") -> list[str]:
    """The node of `meshflow run` has no address, so it confirms in the store."""
    mesh = run.session.mesh
    until = mesh.now() + _FOREGROUND_S
    while (record := run.record).paused_at is not None and not record.state.is_final:
        if run.session.ask(GetBlob(run.id, PAUSED_BLOB)) == repr(record.paused_at).encode():
            break
        if mesh.now() > until:
            return ["the node of `meshflow run`"]
        mesh.sleep(_POLL_S)
    return []
