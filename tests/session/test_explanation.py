"""The reasons that need the reports of the nodes, and how often a follower asks for these."""

import pytest

from meshflow.client.client import Client
from meshflow.core.reasons import Node, of_run
from meshflow.protocol.client_messages import Hindrance, NodeStatus
from meshflow.protocol.member import Member
from meshflow.protocol.requests import Append
from meshflow.protocol.waits import Mismatch, PassedOver, TaskState, Waits, pack_states
from meshflow.session.runs.explanation import Explainer, store_error_of, wait_reasons
from meshflow.views.nodes import NodeReport
from tests.client.fake_mesh import FakeMesh
from tests.client.run_stories import DAG, RUN, creation, dag_log, workflow_log


def test_node_reports_are_polled_after_delay_with_backoff(client: Client, mesh: FakeMesh) -> None:
    mesh.store.perform([creation()])
    began, asked = mesh.clock.now, []

    def ask() -> list[NodeReport]:
        asked.append(mesh.clock.now - began)
        mesh.clock.sleep(1.0 if len(asked) == 2 else 0.0)
        return client.nodes()

    explainer = Explainer(client.run(RUN).view(), ask, mesh.clock)
    assert explainer.reason() is None
    while len(asked) < 3:
        mesh.clock.sleep(0.5)
        assert str(explainer.reason()) == "run of 'simple' is about to start"
    assert asked == [0.5, 1.5, 12.5]


def test_explain_reports_unreachable_store(client: Client, mesh: FakeMesh) -> None:
    mesh.store.perform([creation()])
    run = client.run(RUN)
    mesh.alice.store_error = mesh.bob.store_error = "disk full"
    assert str(run.explain()) == "run of 'simple' pauses: the store does not answer: disk full"


def test_tasks_held_back_by_owner_are_explained_as_limit_reached(client: Client, mesh: FakeMesh) -> None:
    mesh.store.perform([creation(), Append(workflow_log()[0]), Append(dag_log()[0])])
    run = client.run(RUN)
    mesh.alice.owned, mesh.bob.is_behind = (RUN, DAG), True
    assert run.explain("put").code == "starting"
    mesh.alice.is_behind = True
    text = "waits: limit reached: node alice starts no task until the store has saved more of its logs"
    own = run.explain("put")
    assert (own.code, own.text, own.since) == ("limit_reached", text, 102.0)
    assert (run.explain().code, run.explain().because, run.explain("print").because) == (own.code, (own,), (own,))
    assert wait_reasons(run.view(), client.nodes())["main_dag:1", "put"] == text
    run.pause()
    assert run.explain("put").code == "paused_run"


def test_a_task_that_idle_nodes_do_not_fit_waits_for_a_slot(client: Client, mesh: FakeMesh) -> None:
    misfit = "node carol has numpy 1.26 instead of 2.4"
    passed_over = PassedOver("task", (), (("carol", Mismatch.PACKAGES, "numpy 1.26 instead of 2.4"),))
    owned = {DAG: Waits(DAG, pack_states(bytearray([TaskState.QUEUED])), (passed_over,))}
    mesh.store.perform([creation(), Append(workflow_log()[0]), Append(dag_log()[0])])
    view = client.run(RUN).view()
    idle, full = Node("carol", ("task",), 1, ()), Node("bob", ("task",), 1, ("other",), owned=owned)
    assert of_run(view, [idle, full._replace(running=())], 0.0).because[0].code == "starting"
    (own,) = of_run(view, [idle, full], 0.0).because
    assert (own.code, own.text) == ("slots_busy", f"waits for a slot on a node that fits it: {misfit}")


@pytest.mark.parametrize("at_most_once", [True, False])
def test_a_task_that_must_start_in_its_project_names_the_option_for_other_hosts(
    client: Client, mesh: FakeMesh, at_most_once: bool
) -> None:
    passed_over = PassedOver("task", (), (("carol", Mismatch.FOLDER, ""),))
    owned = {DAG: Waits(DAG, pack_states(bytearray([TaskState.QUEUED])), (passed_over,))}
    mesh.store.perform([creation(), Append(workflow_log()[0]), Append(dag_log()[0])])
    view = client.run(RUN).view()
    next(each for each in view.tasks if each.name == "put").at_most_once = at_most_once
    nodes = [Node("carol", ("task",), 1, ()), Node("bob", ("task",), 1, ("other",), owned=owned)]
    (own,) = of_run(view, nodes, 0.0).because
    assert "node carol lacks its folder" in own.text
    assert ("--node-folder" in own.text) is at_most_once


def test_a_store_that_only_this_command_cannot_reach_is_no_outage():
    here = Member("a", "tcp://a:1", name="a", has_store=False)
    there = Member("b", "tcp://b:1", name="b", has_store=True)

    def error(*hindrances):
        status = NodeStatus(0, here, "", (), {}, (), (), 0, 0.0, hindrances=hindrances)
        return store_error_of([NodeReport(here, status), NodeReport(there, None)])

    assert error() == "no answer from where it is kept: b"
    assert error(Hindrance("cut_link", "b", "c")) == ""
