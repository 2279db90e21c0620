"""The link between the host of the store and another one is cut, and stays so."""

import pytest

from meshflow.testing.lab.nodes import LabMesh
from tests.patience import PATIENCE_S
from tests.skips import STRESS
from tests.system.real_mesh import eventually

pytestmark = [pytest.mark.system, STRESS]

FLOW = """
from meshflow import Client, task, workflow

@task(queue="near")
def make(*, signal):
    signal.redis.incr("count")
    return bytes(9_000_000)

@task(queue="far")
def double(data, *, signal):
    return signal.redis.incr("count"), data * 2

@task(queue="near")
def measure(pair):
    return pair[0], len(pair[1])

@workflow
def flow():
    return measure(double(make()))

if __name__ == "__main__":
    with Client() as client:
        print(*client.submit(flow).result())
"""


def test_jobs_large_values_keys_and_the_store_go_around_it(lab):
    with LabMesh(lab) as mesh:
        for name, queues in {"near": "workflow,dag,near", "far": "far", "between": "other"}.items():
            mesh.add_node(lab.add_host(name), "--queues", queues, "--slots", "1")
        mesh.start()
        mesh.await_members()
        near, far, between = lab.hosts.values()
        (between.home / "flow.py").write_text(FLOW)

        def run():
            return between.run("timeout", str(PATIENCE_S), between.python, "flow.py").split()

        assert run() == ["2", "18000000"]
        far.drop("input", "output", peer=near.ip)
        count, size = run()
        assert (int(count) >= 4, size) == (True, "18000000")
        eventually(
            lambda: "go through between" in between.run(between.python, "-m", "meshflow", "status"), "it is named"
        )
