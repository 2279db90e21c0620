"""What `meshflow debug` and `RunHandle.debug` do before the task runs."""

import dataclasses
import logging
from typing import Any

from meshflow.client.debugging.environment import in_environment
from meshflow.client.debugging.inputs import Consent, with_inputs
from meshflow.client.debugging.recorded_task import Caller, RecordedDag, RecordedTask, Tell, find_call, find_task
from meshflow.client.debugging.replay import replaying
from meshflow.errors import UsageError
from meshflow.protocol.outcomes import Cause
from meshflow.session.runs.handle import RunHandle

_log = logging.getLogger(__name__)


def prepare(
    run: RunHandle, name: str | None, tell: Tell, consent: Consent, *, same_code: bool
) -> tuple[RecordedTask, Caller]:
    """A task with all that it needs. Raises as `RunHandle.debug`, but no error of the task."""
    name, call = find_call(run, name)
    run, view, place = find_task(run, name)
    dag = RecordedDag(run, view, tell)
    task = dataclasses.replace(dag.task(place, same_code=same_code), call=call)
    if call:
        tell("note: the calls before it in its task are left out, so it gets other random numbers than in the run")
    if task.outcome.cause in (Cause.CACHED, Cause.REUSED):
        tell("note: its result was kept from an earlier run, so it may get other random numbers than it had then")
    return with_inputs(dag, task, consent), dag.caller


def refuse_at_most_once(name: str) -> None:
    """The `Consent` if nobody can be asked."""
    raise UsageError(
        f"task {name!r} has at_most_once; to run it again, use --rerun-at-most-once (in Python rerun_at_most_once=True)"
    )


def debug_task(run: RunHandle, task: str | None, *, same_code: bool, rerun_at_most_once: bool) -> Any:
    """`RunHandle.debug`."""
    consent = (lambda _: None) if rerun_at_most_once else refuse_at_most_once
    recorded, caller = prepare(run, task, _log.warning, consent, same_code=same_code)
    return in_environment(_call, recorded, caller, run.session.config, stays_here=True)


def _call(task: RecordedTask, caller: Caller) -> Any:
    with replaying(task, caller, keeps_sources=not task.is_edited) as replay:
        return replay.call()
