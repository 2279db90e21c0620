"""`meshflow node --lifetime`, with real processes."""

import pytest

from meshflow.protocol.records import State
from tests.skips import STRESS
from tests.system.real_mesh import finish

pytestmark = pytest.mark.system

WAITING = """
import time
from pathlib import Path
from meshflow.models import Dag
from meshflow.tasks import PythonTask

def wait(data, store, signal, context):
    if not (began := Path(store.get("began"))).exists():
        signal.redis.set("key", "kept")
        began.touch()
        time.sleep(600)
    assert signal.redis.get("key") == b"kept"

dag = Dag("main")
dag.define({PythonTask("wait", wait): None})
"""


def test_an_idle_guest_leaves_and_bad_options_are_refused(make_mesh):
    mesh = make_mesh()
    mesh.start("guest", ("workflow", "dag", "task"), 1, "--lifetime", "8h", "--idle", "0.3s")
    assert mesh.await_exit("guest") == 0
    for options, message in {
        "--lifetime 8:00": "must be a duration",
        "--idle 5m": "for nodes with a --lifetime",
        "--lifetime 1h --queues dag": "manages no runs",
    }.items():
        refused = mesh.cli("node", *options.split())
        assert (refused.returncode, message in refused.stderr) == (2, True), refused.stderr


@STRESS
def test_a_task_and_its_keys_outlive_the_guest_that_cuts_it(make_mesh):
    mesh = make_mesh()
    mesh.start("login", ("workflow", "dag"), 1)
    mesh.await_ready()
    run = mesh.submit(mesh.write("waiting.py", WAITING), {"began": str(began := mesh.folder / "began")})
    for lifetime in ("15s", "45s", "100s"):  # On a busy machine, the time may be over before the task has begun.
        if not began.exists():
            mesh.start("guest", ("workflow", "task"), 1, "--lifetime", lifetime)
            assert mesh.await_exit("guest") == 0
    assert began.exists(), run.explain()
    assert {each.member.queues for each in mesh.client().nodes() if each.member.is_guest} == {("task",)}
    mesh.start("next", ("task",), 1, "--lifetime", "1h")
    assert finish(run) is State.COMPLETED
    (task,) = run.view().tasks
    assert (task.attempt > 1, task.failures, task.raises, task.needs[:9]) == (True, 0, 0, "duration=")
