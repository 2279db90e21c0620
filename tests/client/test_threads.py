"""A client that many threads use at once."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import meshflow
from meshflow import task, workflow
from meshflow.protocol.records import State
from tests.client.fake_mesh import FakeMesh
from tests.descriptors import baseline_descriptor_count, descriptor_count
from tests.patience import PATIENCE_S

COUNT = 50


def test_concurrent_requests_share_bounded_connection_pool():
    fake = FakeMesh()
    together = threading.Barrier(COUNT)
    with meshflow.Client(mesh=fake.connect()) as client, ThreadPoolExecutor(COUNT) as pool:
        own = len(fake.links)

        def ask(_):
            together.wait(PATIENCE_S)
            return client.runs(), [node.member.name for node in client.nodes()], client.mesh.node_name("")

        assert list(pool.map(ask, range(COUNT))) == [([], ["alice", "bob"], "")] * COUNT
        assert len([link for link in fake.links[own:] if not link.is_closed]) <= 8
    assert all(link.is_closed for link in fake.links)


@task
def nothing():
    pass


@workflow
def short():
    nothing()


@pytest.mark.system
def test_threads_waiting_for_run_do_not_each_open_connection():
    with meshflow.local(2) as client, ThreadPoolExecutor(COUNT) as pool:
        before = baseline_descriptor_count()
        run = client.submit(short)
        together = threading.Barrier(COUNT)

        def wait(_):
            together.wait(PATIENCE_S)
            state = client.run(run.id).wait(PATIENCE_S)
            together.wait(PATIENCE_S)
            return state, descriptor_count() - before

        states, counts = zip(*pool.map(wait, range(COUNT)), strict=True)
        assert set(states) == {State.COMPLETED}
        assert max(counts) < 2 * COUNT  # A connection has four.
