"""How often a follower asks the nodes for its reasons."""

from meshflow.client.client import Client
from meshflow.client.explanation import Explainer
from meshflow.client.node_report import NodeReport
from tests.client.fake_mesh import FakeMesh
from tests.client.run_stories import RUN, creation


def test_the_nodes_are_asked_late_and_the_less_often_the_longer_it_takes(client: Client, mesh: FakeMesh) -> None:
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


def test_a_run_explains_itself_without_the_store(client: Client, mesh: FakeMesh) -> None:
    mesh.store.perform([creation()])
    run = client.run(RUN)
    mesh.alice.store_error = mesh.bob.store_error = "disk full"
    assert str(run.explain()) == "run of 'simple' pauses: the store does not answer: disk full"
