"""Sends a value to the inbox of a run (`docs/internals/waiting.md`).

Invariant: a value is checked against all values before it, because the append fails if the inbox has grown meanwhile.
"""

import difflib
import os
import re
import time
from collections.abc import Collection
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from meshflow.errors import MeshflowError, UsageError, WaitClosed
from meshflow.ids import dag_run_name
from meshflow.models.sent_values import pack_value, unpack_value
from meshflow.protocol import wire
from meshflow.protocol.graph import DagDefinition, TaskSpec, WorkflowSpec
from meshflow.protocol.inbox import FoundWait, SentValue, inbox_of
from meshflow.protocol.messages import RunOpen
from meshflow.protocol.noted_adapter import (
    as_noted,
)
from meshflow.protocol.records import Batch, Stop
from meshflow.protocol.requests import Append, GetBlob
from meshflow.protocol.structs import replace
from meshflow.rare_collection import rarely_collected
from meshflow.session.connection.offline import OfflineMesh
from meshflow.session.runs.wait_lookup import FIRST_BUILD_WITH_IDS, Findings, WaitLookup, open_dags, read_value
from meshflow.views.open_waits import OpenWait, as_open, open_waits
from meshflow.views.references import NotFound
from meshflow.views.run import RunView

if TYPE_CHECKING:
    from meshflow.session.runs.handle import RunHandle

_MAX_KEY_CHARS = 1000
_CONFIRM_S = 5.0
"""If a wait may close within this time, the sender waits as long for the decision of the owner."""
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
    lookup = WaitLookup(run, sent)
    while True:
        findings = lookup.look()
        if findings.key_seq is not None:
            return _repeat(run, lookup, findings, sent, findings.key_seq)
        if id:
            delivery = _by_id(run, findings, sent)
        elif findings.waits:
            delivery = _by_name(findings, sent)
        else:
            delivery = _for_later(run, lookup.view(), sent, force)
        batch = Batch(inbox_of(run.id), findings.inbox_count, os.urandom(12).hex(), (as_noted(sent),), time.time())
        if _append(run, batch):
            break
    with suppress(MeshflowError):  # The owners also read the inbox without a hint.
        for record in open_dags(run):
            run.session.mesh.hint(RunOpen(record.run))
    if id:
        _confirm(run, lookup, sent, batch.seq)
    lookup.keep_logs()
    return delivery


def _append(run: "RunHandle", batch: Batch) -> bool:
    mesh = run.session.mesh
    store = mesh.writable_store if isinstance(mesh, OfflineMesh) else mesh
    (is_written,) = store.perform([Append(batch)])
    if not isinstance(is_written, bool):
        raise UsageError(f"the store has refused the value: {is_written}")
    return is_written


def _repeat(run: "RunHandle", lookup: WaitLookup, findings: Findings, sent: SentValue, seq: int) -> Delivery:
    earlier = read_value(run, seq)
    assert earlier is not None
    if not findings.waits:
        types = {spec.wait_type for spec, _ in _waits_of(run, lookup.view()) if spec.wait_name == earlier.name}
    else:
        types = {
            each.type for each in findings.waits.values() if each.wait.seq == seq or each.wait.id == earlier.context
        }
    type_name = types.pop() if len(types) == 1 else ""
    value = unpack_value(earlier, type_name)
    if earlier.is_used_before_retry:  # The waits of a retry have new IDs.
        is_same_wait = not (sent.wait_id and any(each.open_count for each in findings.waits.values()))
    else:
        is_same_wait = sent.wait_id == earlier.wait_id
    is_same = is_same_wait and sent.name == earlier.name
    if not is_same or (sent.text != earlier.text and unpack_value(sent, type_name) != value):
        raise UsageError(
            f"the key {sent.key!r} was used for {earlier.name} = {value!r:.80}; another value or wait needs another key"
        )
    if earlier.is_used_before_retry:
        warning = f"the key {sent.key!r} was used before the retry; to answer another wait, use another key"
        return Delivery(value, warning, is_repeat=True)
    if sent.wait_id:
        _has_arrived(_find(run, findings, sent), seq)
    return Delivery(value, "", is_repeat=True)


# --- to one wait ---


def _by_id(run: "RunHandle", findings: Findings, sent: SentValue) -> Delivery:
    found = _find(run, findings, sent)
    if not found.open_count:
        raise _closed(found)
    if run.record.stop is Stop.CANCEL:
        raise WaitClosed(f"run {run.id} is cancelled, so it accepts no values")
    [dag] = findings.waits
    members = () if run.session.mesh.is_offline else run.session.mesh.living()
    old_nodes = {each.id: each.name for each in members if each.build < FIRST_BUILD_WITH_IDS}
    for record in open_dags(run) if old_nodes else ():
        if dag_run_name(record.run) == dag and record.owner in old_nodes:
            raise UsageError(
                f"node {old_nodes[record.owner]} manages run {run.id}, and its version knows no IDs of waits; upgrade "
                "it, or send the value without the ID"
            )
    return Delivery(unpack_value(sent, found.type), "", as_open(dag, found))


def _find(run: "RunHandle", findings: Findings, sent: SentValue) -> FoundWait:
    """The wait with the ID of a value."""
    if not findings.waits:
        raise NotFound(
            f"run {run.id} has no wait with the ID {sent.context!r}; see its waits: meshflow status {run.id}"
        )
    [found] = findings.waits.values()
    if found.wait.name != sent.name:
        raise UsageError(f"the wait {sent.wait_id} is for {found.wait.subject}, not for {sent.name!r}")
    return found


def _closed(found: FoundWait) -> WaitClosed:
    wait = found.wait
    if not wait.is_over and found.has_ended:
        why = "was cancelled"
    elif wait.value is None and (wait.is_over or (wait.until is not None and wait.until < time.time())):
        why = "has timed out"
    else:
        why = "is already answered" + (f" by {wait.value.user}" if wait.value and wait.value.user else "")
    return WaitClosed(f"the wait {wait.id} for {wait.subject} {why}, so it is closed; your value is not used")


def _has_arrived(found: FoundWait, seq: int) -> bool:
    """Whether the wait has got the value at this position of the inbox. Raises WaitClosed if it never will."""
    if found.wait.seq != seq and (found.wait.is_over or found.has_ended):
        raise _closed(found)
    return found.wait.is_over


def _confirm(run: "RunHandle", lookup: WaitLookup, sent: SentValue, seq: int) -> None:
    """The owner may have closed the wait while the value was on its way to the store."""
    found = _find(run, lookup.look(), sent)
    is_due = found.wait.until is not None and found.wait.until < time.time() + _CONFIRM_S
    until = time.monotonic() + (_CONFIRM_S if is_due or run.record.stop is not Stop.NONE else 0.0)
    while not _has_arrived(found, seq) and time.monotonic() < until:
        time.sleep(_POLL_S)
        found = _find(run, lookup.look(), sent)


# --- to the next wait with a name ---


def _by_name(findings: Findings, sent: SentValue) -> Delivery:
    first, *others = (as_open(dag, found) for dag, found in findings.waits.items())
    count = sum(each.open_count for each in findings.waits.values())
    receiver = "the oldest of each dag run" if others else f"the oldest, {first.about or first.label or first.task!r}"
    warning = f"{count} waits for {first.name!r} are open, and the value goes to {receiver}; to choose, add --id (id=)"
    return Delivery(unpack_value(sent, first.type), warning if count > 1 else "", first)


def _for_later(run: "RunHandle", view: RunView, sent: SentValue, force: bool) -> Delivery:
    if view.state.is_final:
        raise UsageError(f"run {run.id} has ended ({view.state.value}), so it accepts no values")
    name = sent.name
    known = _waits_of(run, view)
    names = sorted({spec.wait_name for spec, _ in known})
    if name not in names and not force:
        for wait in open_waits(view, (), time.time()):
            if name in (wait.id, wait.task):
                raise NotFound(f"{name!r} is a wait for {wait.name!r}; to answer it: {wait.command}")
        _check_spelling(run, name, names)
    types = {spec.wait_type for spec, is_open in known if is_open and spec.wait_name == name}
    return Delivery(unpack_value(sent, types.pop() if len(types) == 1 else ""), _warning(name, names))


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
