"""The checks can fail: variants, each with one safeguard taken out, are caught by seeds that pass with it in.

`test_faults.py` plays the same seeds with all safeguards in, and with further runs that call tasks.
"""

from collections.abc import Sequence
from dataclasses import replace

import pytest

from meshflow.core.membership.beliefs import Beliefs
from meshflow.core.owner import task_states
from meshflow.core.owner.active_attempts import ActiveAttempts
from meshflow.core.owner.attempts import Attempts
from meshflow.ids import NodeId
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.effects import Effect
from meshflow.protocol.records import Batch, Claimed
from meshflow.protocol.requests import Answer, Append, ReadLog, Request
from meshflow.store.base import Store
from meshflow.store.memory import MemoryStore
from meshflow.testing.sim.scenario import Scenario, Simulation
from meshflow.testing.sim.violation import Violation
from tests.sim.playing import VARIED


class CarelessStore(MemoryStore):
    """Takes an append at a position that is taken, and puts it at the end of the log: `claims`, or all else."""

    def __init__(self, *, claims: bool) -> None:
        super().__init__()
        self._is_careless_with_claims = claims

    def perform(self, requests: Sequence[Request]) -> list[Answer]:
        """Perform `requests`, but move those appends that should be refused."""
        return [answer for request in requests for answer in super(CarelessStore, self).perform([self._moved(request)])]

    def _moved(self, request: Request) -> Request:
        if not isinstance(request, Append) or self._is_claim(request.batch) is not self._is_careless_with_claims:
            return request
        (log,) = super().perform([ReadLog(request.batch.run, max_bytes=2**40)])
        assert isinstance(log, tuple)
        if any(batch.token == request.batch.token for batch in log) or request.batch.seq >= len(log):
            return request
        return replace(request, batch=replace(request.batch, seq=len(log)))

    def _is_claim(self, batch: Batch) -> bool:
        return any(isinstance(entry, Claimed) for entry in batch.entries)


def caught(store: type[CarelessStore] | None = None, *, claims: bool = False, trouble: str = "usual") -> Violation:
    """The first violation within the seeds.

    Raises:
        AssertionError: none is found.
    """
    for seed in VARIED:
        given: Store | None = store(claims=claims) if store is not None else None
        try:
            Simulation(Scenario(seed, trouble=trouble, callers=0), given).run()
        except Violation as violation:
            return violation
    raise AssertionError(f"not caught within {len(VARIED)} seeds")


def test_checks_catch_unconditional_appends() -> None:
    assert caught(CarelessStore, claims=False)


def test_checks_catch_unconditional_claims() -> None:
    assert caught(CarelessStore, claims=True, trouble="partitions")


def test_checks_catch_lost_attempts_that_are_not_requeued(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def keep_still(self: Attempts, task: int, why: str, **_: object) -> list[Effect]:
        self._active.take(task)
        return []

    monkeypatch.setattr(Attempts, "lose", keep_still)

    assert "is RUNNING, but should be" in str(caught())


def test_checks_catch_results_accepted_from_stale_attempts(monkeypatch: pytest.MonkeyPatch) -> None:
    def is_any(self: ActiveAttempts, attempt: Attempt, node: NodeId) -> bool:
        return attempt.task in self

    def take_any(self: ActiveAttempts, node: NodeId, first: Attempt, tasks: Sequence[int]) -> list[bool]:
        return [task in self and bool(self.take(task)) for task in tasks]

    monkeypatch.setattr(ActiveAttempts, "is_current", is_any)
    monkeypatch.setattr(ActiveAttempts, "take_pack", take_any)

    assert caught(trouble="partitions")


def test_checks_catch_members_that_do_not_refute_their_death(monkeypatch: pytest.MonkeyPatch) -> None:
    def accept(self: Beliefs, *_: object) -> list[Effect]:
        return []

    monkeypatch.setattr(Beliefs, "_refute", accept)

    assert "alive are" in str(caught())


def test_checks_catch_a_transition_that_the_table_lacks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(task_states, "_ALLOWED", task_states._ALLOWED - {(task_states.RUNNING, task_states.READY)})

    assert "went from RUNNING to READY" in str(caught())
