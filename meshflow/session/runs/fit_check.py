"""Tells a submitter at once which nodes have other packages than the work was written with.

Only nodes whose packages have another digest are asked, one of each host and digest. The owner of the run decides by
itself (`core/dispatch/fits.py`).
"""

import logging
from collections.abc import Iterable
from contextlib import suppress
from functools import partial

from meshflow.ids import RunId
from meshflow.protocol.graph import DagDefinition
from meshflow.protocol.job_adapter import read_needs
from meshflow.protocol.member import Member
from meshflow.protocol.profile import profile_of
from meshflow.protocol.resources import lacking, total_of
from meshflow.protocol.software import AskFit, Fit, FitAnswer, Role
from meshflow.session.connection.mesh import Mesh, NoMesh

_LOG = logging.getLogger(__name__)

_ANSWER_S = 3.0

told: set[str] = set()
"""The parts of the sentences that this program has logged, as in `notes_of`."""

_checked: set[int] = set()
"""Hashes of the packages, queues and nodes for which it has asked."""


def warn_of_misfits(run: RunId, dags: Iterable[DagDefinition], mesh: Mesh) -> None:
    """Log a warning for each difference of which this program was not `told` yet."""
    members = [member for member in mesh.living() if member.software and not member.is_draining]
    for dag in dags:
        software = profile_of(dag.spec.profile).software
        if software is None or all(member.software == software.digest for member in members):
            continue
        for profile, lines in dag.spec.profiles.items():
            own = profile_of(profile).software
            case = hash((own, *lines, *(member.id for member in members)))
            if own is not None and case not in _checked and any(each.role < Role.INDIRECT for each in own.packages):
                _checked.add(case)
                with suppress(NoMesh):
                    _warn(run, profile, lines, members, mesh)


def _warn(run: RunId, profile: bytes, lines: Iterable[tuple[str, str]], members: list[Member], mesh: Mesh) -> None:
    from meshflow.core.dispatch.fits import notes_of  # Most meshes have the submitter's packages.

    software = profile_of(profile).software
    members = [member for member in members if any(queue in member.queues for queue, _ in lines)]
    asked = {(each.host, each.software): each for each in members if software and each.software != software.digest}
    answers = mesh.ask_each([*asked.values()], partial(_question, run, profile), _ANSWER_S)
    fits = {kind: found.fit for kind, each in asked.items() if isinstance(found := answers.get(each.id), FitAnswer)}
    for queue, needs in lines:
        serving = [
            each for each in members if queue in each.queues and not lacking(read_needs(needs).amounts, total_of(each))
        ]
        notes = notes_of({each.name: fits.get((each.host, each.software), Fit()) for each in serving})
        for subject, text in notes.items():
            if subject not in told:
                told.add(subject)
                _LOG.warning("%s", text)


def _question(run: RunId, profile: bytes, _member: Member, number: int) -> AskFit:
    return AskFit(number, run, profile)
