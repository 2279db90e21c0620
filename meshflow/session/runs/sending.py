"""Sends a value to the inbox of a run (`docs/internals/waiting.md`).

Invariant: a value is checked against all values before it, because the append fails if the inbox has grown meanwhile.
"""

import difflib
import os
import re
import time
from collections.abc import Collection, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from meshflow.errors import MeshflowError, UsageError, WaitClosed
from meshflow.models.sent_values import pack_value, unpack_value
from meshflow.protocol import wire
from meshflow.protocol.graph import DagDefinition, TaskSpec, WorkflowSpec
from meshflow.protocol.inbox import SentValue, inbox_of
from meshflow.protocol.messages import RunOpen
from meshflow.protocol.noted_adapter import (
    as_noted,
    with_values,
)
from meshflow.protocol.records import Batch, Stop
from meshflow.protocol.requests import Append, GetBlob, ListRuns, ReadLog
from meshflow.protocol.structs import replace
from meshflow.rare_collection import rarely_collected
from meshflow.session.connection.offline import OfflineMesh
from meshflow.session.connection.subscriptions import RunSubscription
from meshflow.views.open_waits import OpenWait, begun_waits, open_waits
from meshflow.views.references import NotFound
from meshflow.views.run import DagView, RunView

if TYPE_CHECKING:
    from meshflow.session.runs.handle import RunHandle

_FIRST_BUILD_WITH_IDS = 11
_MAX_KEY_CHARS = 1000
_CONFIRM_S = 5.0
"""If a wait may close within this time, the sender waits as long for the decision of the owner."""
_MANY_TASKS = 100
_POLL_S = 0.05
_SIMILARITY = 0.8
_SUFFIX = re.compile(r"(?<=[\W_])[^\W_]$|\d+")
"""What distinguishes the names of a series, such as `round_2` or `sample-b`."""


class Delivery(NamedTuple):
    """A value that the store has."""

    value: object
    """As the task will get it."""
    warning: str
    """Why another wait may get it than the sender expects; empty: exactly one wait was open for it."""
    wait: OpenWait | None = None
    """The wait that it answers; None: a later one, or it is a repeat."""
    is_repeat: bool = False
    """Whether it was sent with the same key before, so that nothing has changed."""


@rarely_collected
def send_value(
    run: "RunHandle", name: str, value: object, *, id: str | None = None, key: str | None = None, force: bool = False
) -> Delivery:
    """See `RunHandle.send`."""
    for word, text in (("id", id), ("key", key)):
        if text is not None and not (isinstance(text, str) and 0 < len(text) <= _MAX_KEY_CHARS and text.isprintable()):
            raise UsageError(
                f"the {word} is {text!r:.80}, but must be a text of 1 to {_MAX_KEY_CHARS} printable characters"
            )
    sent = replace(pack_value(name, value), user=run.session._user(), context=id or "", key=key or "")
    if run.record.has_parts:
        raise UsageError(f"run {run.id} is a flow of flows; send the value to the run of one flow: meshflow runs")
    mesh = run.session.mesh
    logs = _take_logs(run)
    inbox: list[Batch] = []
    while True:
        logs.refresh()
        inbox += read_inbox(run, len(inbox))
        for batch, earlier in with_values(inbox):
            if earlier.key == key:
                return _repeat(run, logs.view, sent, earlier, batch.seq)
        now = time.time()
        waits = open_waits(logs.view, inbox, now)
        delivery = _by_id(run, logs.view, sent, waits, now) if id else _by_name(run, logs.view, sent, waits, force)
        if _append(run, Batch(inbox_of(run.id), len(inbox), os.urandom(12).hex(), (as_noted(sent),), now)):
            break
    with suppress(MeshflowError):  # The owners also read the inbox without a hint.
        dags = run.session.ask(ListRuns(is_open=True, parent=run.id))
        for record in dags if isinstance(dags, tuple) else ():
            mesh.hint(RunOpen(record.run))
    if id:
        _confirm(logs, sent, len(inbox))
    if logs.view.task_count >= _MANY_TASKS:
        run._logs_for_send[:] = [logs]
    return delivery


def _take_logs(run: "RunHandle") -> RunSubscription:
    """Reading a large run takes seconds, so a further value continues where the last one has ended."""
    with suppress(IndexError):
        logs = run._logs_for_send.pop()
        if logs.mesh is run.session.mesh:
            return logs
    return run.follow(with_output=False, with_events=False, mesh=run.session.mesh)


def read_inbox(run: "RunHandle", start: int = 0) -> list[Batch]:
    """The values that were sent to a run, from this position on."""
    inbox: list[Batch] = []
    while True:
        batches = run.session.ask(ReadLog(inbox_of(run.id), start + len(inbox)))
        if not (isinstance(batches, tuple) and batches):
            return inbox
        inbox += batches


def _append(run: "RunHandle", batch: Batch) -> bool:
    mesh = run.session.mesh
    store = mesh.writable_store if isinstance(mesh, OfflineMesh) else mesh
    (is_written,) = store.perform([Append(batch)])
    if not isinstance(is_written, bool):
        raise UsageError(f"the store has refused the value: {is_written}")
    return is_written


def _repeat(run: "RunHandle", view: RunView, sent: SentValue, earlier: SentValue, seq: int) -> Delivery:
    types = {spec.wait_type for spec, _ in _waits_of(run, view) if spec.wait_name == earlier.name}
    type_name = types.pop() if len(types) == 1 else ""
    value = unpack_value(earlier, type_name)
    is_same = (sent.name, sent.wait_id) == (earlier.name, earlier.wait_id)
    if not is_same or (sent.text != earlier.text and unpack_value(sent, type_name) != value):
        raise UsageError(
            f"the key {sent.key!r} was used for {earlier.name} = {value!r:.80}; another value or wait needs another key"
        )
    if sent.wait_id:
        _has_arrived(view, sent, seq)
    return Delivery(value, "", is_repeat=True)


# --- to one wait ---


def _by_id(run: "RunHandle", view: RunView, sent: SentValue, waits: Sequence[OpenWait], now: float) -> Delivery:
    dag, _ = _find(view, sent)
    wait = next((each for each in waits if each.id == sent.wait_id), None)
    if wait is None:
        raise _closed(view, sent, now)
    if run.record.stop is Stop.CANCEL:
        raise WaitClosed(f"run {run.id} is cancelled, so its waits take no value")
    members = () if run.session.mesh.is_offline else run.session.mesh.living()
    if any(each.name == dag.owner and each.build < _FIRST_BUILD_WITH_IDS for each in members):
        raise UsageError(
            f"node {dag.owner} manages run {run.id}, and its version knows no IDs of waits; upgrade it, or send the "
            "value without the ID"
        )
    return Delivery(unpack_value(sent, wait.type), "", wait)


def _find(view: RunView, sent: SentValue) -> tuple[DagView, int]:
    """The task of the wait with the ID of a value."""
    for dag in view.dags.values():
        for number, wait in begun_waits(dag):
            if wait.id == sent.context:
                if wait.name != sent.name:
                    raise UsageError(f"the wait {sent.wait_id} is for {wait.subject}, not for {sent.name!r}")
                return dag, number
    raise NotFound(
        f"run {view.run} has no wait with the ID {sent.context!r}; see its waits: meshflow status {view.run}"
    )


def _closed(view: RunView, sent: SentValue, now: float) -> WaitClosed:
    dag, number = _find(view, sent)
    task = dag.tasks[number]
    wait = task.wait
    assert wait is not None
    if not wait.is_over and (task.state.is_final or view.state.is_final):
        why = "was cancelled"
    elif wait.value is None and (wait.is_over or (wait.until is not None and wait.until < now)):
        why = "has timed out"
    else:
        why = "is already answered" + (f" by {wait.value.user}" if wait.value and wait.value.user else "")
    return WaitClosed(f"the wait {sent.wait_id} for {wait.subject} {why}, so it is closed; your value is not used")


def _has_arrived(view: RunView, sent: SentValue, seq: int) -> bool:
    """Whether the wait has got the value at this position of the inbox. Raises WaitClosed if it never will."""
    dag, number = _find(view, sent)
    task = dag.tasks[number]
    assert task.wait is not None
    if task.wait.seq != seq and (task.wait.is_over or task.state.is_final):
        raise _closed(view, sent, time.time())
    return task.wait.is_over


def _confirm(logs: RunSubscription, sent: SentValue, seq: int) -> None:
    """The owner may have closed the wait while the value was on its way to the store."""
    dag, number = _find(logs.view, sent)
    wait = dag.tasks[number].wait
    assert wait is not None
    is_closing = logs.view.stopping is not None or (wait.until is not None and wait.until < time.time() + _CONFIRM_S)
    until = time.monotonic() + (_CONFIRM_S if is_closing else 0.0)
    while True:
        logs.refresh()
        if _has_arrived(logs.view, sent, seq) or time.monotonic() >= until:
            return
        time.sleep(_POLL_S)


# --- to the next wait with a name ---


def _by_name(run: "RunHandle", view: RunView, sent: SentValue, waits: Sequence[OpenWait], force: bool) -> Delivery:
    if view.state.is_final:
        raise UsageError(f"run {run.id} has ended ({view.state.value}), so it takes no value")
    name = sent.name
    matching = [wait for wait in waits if wait.name == name]
    if matching:
        return Delivery(unpack_value(sent, matching[0].type), _ambiguity(matching), matching[0])
    known = _waits_of(run, view)
    names = sorted({spec.wait_name for spec, _ in known})
    if name not in names and not force:
        for wait in waits:
            if name in (wait.id, wait.task):
                raise NotFound(f"{name!r} is a wait for {wait.name!r}; to answer it: {wait.command}")
        _check_spelling(run, name, names)
    types = {spec.wait_type for spec, is_open in known if is_open and spec.wait_name == name}
    return Delivery(unpack_value(sent, types.pop() if len(types) == 1 else ""), _warning(name, names))


def _ambiguity(waits: Sequence[OpenWait]) -> str:
    first, *others = waits
    if not others:
        return ""
    receiver = f"the oldest, {first.about or first.label or first.task!r}"
    if any(each.dag != first.dag for each in others):
        receiver = "the oldest of each dag run"
    return (
        f"{len(waits)} waits for {first.name!r} are open, and the value goes to {receiver}; to choose, add --id (id=)"
    )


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
        return f"no wait for {name!r} is open now; the value is kept for a later wait"
    others = f", only for {', '.join(map(repr, [*names][:5]))}" if names else ""
    return f"the run has no wait for {name!r} so far{others}; the value is kept for a later wait"
