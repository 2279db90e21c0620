"""Sends a value to the inbox of a run (`docs/internals/waiting.md`)."""

import difflib
import os
import re
import time
from collections.abc import Collection
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from meshflow.errors import MeshflowError, UsageError
from meshflow.models.sent_values import pack_value, unpack_value
from meshflow.protocol import wire
from meshflow.protocol.graph import DagDefinition, TaskSpec, WorkflowSpec
from meshflow.protocol.inbox import SentValue, inbox_of
from meshflow.protocol.messages import RunOpen
from meshflow.protocol.noted_adapter import (
    as_noted,
    with_values,
)
from meshflow.protocol.records import Batch
from meshflow.protocol.requests import Append, GetBlob, ListRuns, ReadLog
from meshflow.protocol.structs import replace
from meshflow.session.connection.offline import OfflineMesh
from meshflow.views.references import NotFound
from meshflow.views.run import RunView

if TYPE_CHECKING:
    from meshflow.session.runs.handle import RunHandle

_SIMILARITY = 0.8
_SUFFIX = re.compile(r"(?<=[\W_])[^\W_]$|\d+")
"""What distinguishes the names of a series, such as `round_2` or `sample-b`."""


class Delivery(NamedTuple):
    """A value that the store has."""

    value: object
    """As the task will get it."""
    warning: str
    """Why no task may ever get it; empty: a task waits for it, or will."""


def send_value(run: "RunHandle", name: str, value: object, *, force: bool = False) -> Delivery:
    """See `RunHandle.send`."""
    sent, mesh, view = pack_value(name, value), run.session.mesh, run.view()
    if view.state.is_final:
        raise UsageError(f"run {run.id} has ended ({view.state.value}), so it takes no value")
    if run.record.has_parts:
        raise UsageError(f"run {run.id} is a flow of flows; send the value to the run of one flow: meshflow runs")
    waits = _waits_of(run, view)
    names = sorted({spec.wait_name for spec, _ in waits})
    if name not in names and not force:
        _check_spelling(run, name, names)
    expecting = [spec for spec, is_open in waits if is_open and spec.wait_name == name]
    types = {spec.wait_type for spec in expecting}
    unpacked = unpack_value(sent, types.pop() if len(types) == 1 else "")
    used = {task.wait.seq for dag in view.dags.values() for task in dag.tasks if task.wait}
    ahead_count = len(_append(run, replace(sent, user=run.session._user())) - used)
    with suppress(MeshflowError):  # The owners also read the inbox without a hint.
        dags = run.session.ask(ListRuns(is_open=True, parent=run.id))
        for record in dags if isinstance(dags, tuple) else ():
            mesh.hint(RunOpen(record.run))
    return Delivery(unpacked, "" if ahead_count < len(expecting) else _warning(name, names))


def _waits_of(run: "RunHandle", view: RunView) -> list[tuple[TaskSpec, bool]]:
    """The known waits of a run, each with whether it still needs a value."""
    dags = [dag for dag in view.dags.values() if dag.spec is not None]
    found = [
        (dag.spec_of(number), not task.state.is_final and not (task.wait and task.wait.is_over))
        for dag in dags
        for number, task in enumerate(dag.tasks)
        if dag.spec_of(number).takes_value
    ]
    stored = run.session.ask(GetBlob(run.id, "workflow"))
    names = wire.decode(WorkflowSpec, stored).dags if isinstance(stored, bytes) else ()
    for name in {*names} - {dag.dag for dag in dags}:
        if isinstance(stored := run.session.ask(GetBlob(run.id, f"dag/{name}")), bytes):
            found += [(spec, True) for spec in wire.decode(DagDefinition, stored).spec.tasks if spec.takes_value]
    return found


def _check_spelling(run: "RunHandle", name: str, names: Collection[str]) -> None:
    """Any task may still call `wait_for` with a new name, so only a likely mistake is refused."""
    if any(_SUFFIX.sub("#", each) == _SUFFIX.sub("#", name) for each in names):
        return
    lowered = {each.lower(): each for each in names}
    for close in difflib.get_close_matches(name.lower(), lowered, 1, _SIMILARITY):
        raise NotFound(
            f"run {run.id} does not wait for {name!r}; did you mean {lowered[close]!r}? To send the value for a later "
            "wait, add --force (force=True)"
        )


def _warning(name: str, names: Collection[str]) -> str:
    if name in names:
        return f"each wait for {name!r} has an earlier value or has ended; this value is kept for a further wait"
    others = f", only for {', '.join(map(repr, [*names][:5]))}" if names else ""
    return f"the run has no wait for {name!r} so far{others}; the value is kept for a later wait"


def _append(run: "RunHandle", sent: SentValue) -> set[int]:
    """Write the value at the first free position. Returns the positions of the earlier values for its name."""
    inbox, token, seq, earlier = inbox_of(run.id), os.urandom(12).hex(), 0, set[int]()
    mesh = run.session.mesh
    store = mesh.writable_store if isinstance(mesh, OfflineMesh) else mesh
    while True:
        request = Append(Batch(inbox, seq, token, (as_noted(sent),), time.time()))
        is_written, batches = store.perform([request, ReadLog(inbox, seq)])
        if is_written is True:
            return earlier
        if not (isinstance(batches, tuple) and batches):
            raise UsageError(f"the store has refused the value for {sent.name!r}: {is_written}")
        earlier |= {each.seq for each, value in with_values(batches) if value.name == sent.name and not value.context}
        seq = batches[-1].seq + 1
