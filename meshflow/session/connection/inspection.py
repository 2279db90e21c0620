"""Asks the inspectors of nodes (`protocol/inspection.py`), which need no slot, what has changed on their hosts."""

import logging
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing
from functools import partial
from threading import TIMEOUT_MAX

from meshflow.errors import MeshflowError, PeerError
from meshflow.protocol.client_messages import AskStatus
from meshflow.protocol.dependencies import ABSENT, Dependency
from meshflow.protocol.inspection import CHANGES_SIGN, AskChanges, Changes
from meshflow.protocol.inspection_messages import AskInspection, Inspected
from meshflow.protocol.member import Member, Status
from meshflow.protocol.messages import Message
from meshflow.protocol.structs import from_line, to_line
from meshflow.session.connection.mesh import Link, Mesh
from meshflow.system.time_limit import results_within

_GREETING_S = 5.0
_ANSWER_S = 60.0
"""As long as a node waits for its inspector."""
_AT_ONCE = 1000
"""The dependencies in one request."""
_STAND_IN_COUNT = 8

Answers = dict[Dependency, str | None]
"""For each dependency that was looked at, how it is now; None: as it was recorded."""

_log = logging.getLogger(__name__)


def ask(link: Link, message: Callable[[int], Message], timeout_s: float) -> Message | None:
    """The answer to `message(number)`; None: there is none in time.

    Raises:
        Unreachable, PeerError: the link is of no use.
    """
    number, until = time.monotonic_ns(), time.monotonic() + timeout_s
    link.send(message(number))
    while (answer := link.receive(max(0.0, until - time.monotonic()))) is not None:
        if getattr(answer, "number", None) == number:
            return answer
    return None


def ask_hosts(mesh: Mesh, used: Mapping[str, Sequence[Dependency]]) -> Answers:
    """Each host looks at what was used on it, and a change on one of them counts. If it is gone or cannot look, others
    stand in, always in the same order, until one finds the thing."""
    if not used:
        return {}
    mesh._request_status()  # Nodes may have come and gone.
    nodes: dict[str, Member] = {}
    for each in sorted(mesh.living(), key=lambda each: ("task" not in each.queues, each.name)):
        if each.slots and each.status is Status.ALIVE and not each.is_outdated:
            nodes.setdefault(each.host, each)
    until = time.monotonic() + _ANSWER_S
    own = {host: partial(_ask_inspector, mesh, nodes[host], used[host]) for host in used if host in nodes}
    answers: Answers = {}
    for found in results_within(TIMEOUT_MAX / 2, own).values():
        answers |= {each: state for each, state in found.items() if answers.get(each) is None}
    wanted = [*{each: None for of_host in used.values() for each in of_host if is_open(each, answers)}]
    for node in [*nodes.values()][:_STAND_IN_COUNT]:
        if wanted and time.monotonic() < until:
            found = _ask_inspector(mesh, node, wanted)
            answers |= {each: state for each, state in found.items() if each not in answers or not is_open(each, found)}
            wanted = [each for each in wanted if is_open(each, answers) or answers[each] == ABSENT]
    return answers


def is_open(dependency: Dependency, answers: Answers) -> bool:
    """Whether no host could look at it."""
    state = answers.get(dependency, "?")
    return state is not None and state.startswith("?")


def _ask_inspector(mesh: Mesh, node: Member, wanted: Sequence[Dependency]) -> Answers:
    """Those of version 0.2 end when they get this request."""
    answers: Answers = {}
    try:
        with closing(mesh.dial(mesh.destination_of(node))) as link:
            if ask(link, AskStatus, _GREETING_S) is None:
                raise PeerError("it does not answer")
            for start in range(0, len(wanted), _AT_ONCE):
                part = tuple(wanted[start : start + _AT_ONCE])
                line = CHANGES_SIGN + to_line(AskChanges(part)).encode()
                answer = ask(link, partial(AskInspection, line=line), _ANSWER_S)
                if not isinstance(answer, Inspected) or answer.problem:
                    raise PeerError(answer.problem if isinstance(answer, Inspected) else "it does not answer")
                answers.update(zip(part, from_line(answer.line, Changes).states, strict=True))
            ask(link, partial(AskInspection, line=b""), _GREETING_S)
    except (MeshflowError, ValueError) as problem:
        _log.debug("node %s does not look at the files: %r", node.name, problem)
    return answers
