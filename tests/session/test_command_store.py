"""A foreground command shares the store with the mesh, and neither takes the work of the other."""

import pytest

from meshflow.protocol import catalog
from meshflow.protocol.catalog import HISTORY, LEDGERS, LIMITS, POOLS, SCHEDULES
from meshflow.protocol.limits import Limit
from meshflow.protocol.permits import LEDGER
from meshflow.protocol.records import RunEnded, State
from meshflow.protocol.requests import Append, CreateRun, ListNodes, ListRuns, LoadRun, ReadLog, RegisterNode, UpdateRun
from meshflow.session.history.command_store import CommandStore
from meshflow.session.history.interrupted import end_runs, end_runs_of_dead_commands
from meshflow.session.history.locks import CommandLocks
from meshflow.store.memory import MemoryStore
from tests.core.builders import ANN, ME, RUN, WF, dag_record, workflow_record

SUBMITTED = "ab" * 12


def ask(store, request):
    return store.perform([request])[0]


@pytest.fixture
def store():
    store = MemoryStore()
    ask(store, CreateRun(workflow_record(run=SUBMITTED), {}))
    return store


@pytest.fixture(autouse=True)
def view(store):
    view = CommandStore(store, "command", b"[]", "/project")
    view.perform([CreateRun(workflow_record(), {}), CreateRun(dag_record(), {})])
    return view


def test_the_runs_of_a_command_are_marked_and_are_its_only_work(store, view):
    assert [ask(store, LoadRun(run)).foreground for run in (WF, RUN)] == ["command", "command"]
    assert [each.value.run for each in HISTORY.read(ask(store, HISTORY.all()))] == [WF]
    assert {each.run for each in ask(view, ListRuns(is_open=True))} == {WF, RUN}
    assert ask(view, LoadRun(SUBMITTED)).foreground


@pytest.mark.parametrize("kind", [SCHEDULES, POOLS], ids=["schedules", "pools"])
def test_a_command_finds_no_schedules_and_no_pools(store, view, kind):
    ask(store, CreateRun(workflow_record(run="cd" * 12, parent=kind.parent, state=State.COMPLETED), {}))
    assert ask(store, kind.all())
    assert ask(view, kind.all()) == ()


def test_nodes_do_not_meet_through_the_store(store, view):
    ask(store, RegisterNode(ANN, "sim://ann", 1.0))
    ask(view, RegisterNode(ME, "sim://me", 1.0))
    assert ask(view, ListNodes(0.0)) == ()
    assert [each.node for each in ask(store, ListNodes(0.0)) if each.address] == [ANN]


def test_a_command_shares_the_limits_and_their_ledger(store, view):
    limit = Limit(1, 0, 0.0, "stage")
    store.perform([*catalog.set_limit(limit, 0.0), *catalog.claim_ledger(1, ANN)])
    view.perform(catalog.claim_ledger(2, ME))
    assert [each.value for each in LIMITS.read(ask(view, LIMITS.all()))] == [limit]
    assert [LEDGERS.read(ask(each, catalog.load(LEDGER)))[0].epoch for each in (store, view)] == [2, 2]


def test_a_run_is_ended_only_when_its_command_and_its_node_are_gone(store, tmp_path):
    def state_after_cleanup():
        end_runs_of_dead_commands(store, tmp_path, wait_s=0.0)
        return ask(store, LoadRun(WF)).state

    locks = CommandLocks(tmp_path, "command")
    for hold in (locks.hold_as_command, locks.hold_as_node):
        with hold():
            assert not state_after_cleanup().is_final
    assert state_after_cleanup() is State.CANCELLED
    assert not ask(store, LoadRun(SUBMITTED)).state.is_final
    assert CommandLocks.all_in(tmp_path) == []


@pytest.mark.parametrize("interrupted_at", [Append, UpdateRun])
def test_an_interrupted_cleanup_can_be_repeated(store, interrupted_at):
    class Interrupting:
        def perform(self, requests):
            if isinstance(requests[0], interrupted_at):
                raise InterruptedError
            return store.perform(requests)

    with pytest.raises(InterruptedError):
        end_runs(Interrupting(), "command")
    assert end_runs(store, "command")
    assert sum(isinstance(each, RunEnded) for batch in ask(store, ReadLog(WF)) for each in batch.entries) == 1
    assert ask(store, LoadRun(WF)).state is State.CANCELLED
