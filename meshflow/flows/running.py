"""Starts a run of one or several flows, and waits for it."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any

from meshflow.errors import UsageError
from meshflow.flows.errors import FlowFailedError
from meshflow.flows.fields import read_labels
from meshflow.protocol.outcome_adapter import read_outcome
from meshflow.protocol.records import State
from meshflow.session.runs.handle import RunHandle
from meshflow.session.runs.results import raise_with_error
from meshflow.views.references import WaitTimeout


@dataclass(frozen=True, slots=True)
class FlowRunConfig:
    """Options of one run, with the names of LUME-services."""

    poll_interval: timedelta = timedelta(seconds=10)
    """This has no effect, because the mesh reports the end of a run without polling."""
    parameters: Mapping[str, Any] = field(default_factory=dict)
    """Further parameters. Parameters in the call itself take precedence."""
    scheduled_start_time: datetime | str | None = None
    """The time of the start (without a time zone: local time); None: at once."""
    labels: tuple[str, ...] = ()
    """The queue for the tasks, instead of the queue of the flow. Flows with their own labels keep them."""
    run_name: str | None = None
    """The name of the run in lists; None: the name of the flow."""

    def __post_init__(self) -> None:
        """Raises:
        FlowInvalid: `labels` is not a list of names, or has more than one.
        """
        object.__setattr__(self, "labels", read_labels({"labels": self.labels}, type(self).__name__))


def run_arguments(
    parameters: Mapping[str, Any] | None, run_config: FlowRunConfig | None
) -> tuple[FlowRunConfig, dict[str, Any]]:
    """The options of a run, and all its given parameters.

    Raises:
        UsageError: `parameters` or `run_config` has the wrong type.
    """
    if not isinstance(parameters, Mapping | None):
        raise UsageError(f"parameters are given as a mapping from names to values, not as {parameters!r:.80}")
    if not isinstance(run_config, FlowRunConfig | None):
        raise UsageError(f"run_config is {run_config!r:.80}, but must be a FlowRunConfig")
    config = run_config or FlowRunConfig()
    return config, {**config.parameters, **(parameters or {})}


def await_success(run: RunHandle, flow: str, timeout_s: float | None, *, cancel_on_timeout: bool) -> None:
    """Wait until the run has completed.

    Raises:
        FlowFailedError: it ended in another state.
        WaitTimeout: it has not ended after `timeout_s`. It is cancelled if `cancel_on_timeout`, otherwise it continues.
    """
    try:
        state = run.wait(timeout_s)
    except WaitTimeout:
        if not cancel_on_timeout:
            raise
        reason = f"it has not ended within {timeout_s:g} s"
        run.cancel(reason)
        raise WaitTimeout(f"flow {flow!r} was cancelled (run {run.id}): {reason}") from None
    if state is not State.COMPLETED:
        failure = FlowFailedError(flow, run.id, state.value, read_outcome(run.record).summary)
        raise_with_error(failure, run.session.ask, run.view())
